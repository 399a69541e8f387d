//! Runs the nodes of `dyn node start`: usually one, and several on a host with many cores.

mod events;
pub mod folders;
mod gateway;
mod run;
mod start;
mod systemd;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread::{self, Scope};
use std::time::Duration;

use dynkv_client::ring::{Member, NodeId};
use dynkv_node::{MEMORY_BYTES_MIN, NodeConfig};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use self::gateway::{Https, SharedGateway};
pub use self::run::Outcome;
use self::run::{End, run_once};
pub use self::start::Start;
use crate::DaemonError;
use crate::block_on;
use crate::config::{Engine, NodeFile};
use crate::files;
use crate::messages;
use crate::reload;
use crate::signals::{Reload, Stop};
use dynkv_admin::text;

/// The pause before a node that could not be added is started again.
const RETRY: Duration = Duration::from_secs(30);

/// The stack of a node's thread: as large as that of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// A node to run.
struct HostedNode {
    /// The id in its certificate.
    id: NodeId,
    /// Where it keeps its data.
    engine: Engine,
    /// Its share of the settings of the process.
    config: NodeConfig,
    /// The member as which the node joins, if it is to join.
    join: Option<Member>,
}

/// What the nodes of a process share.
struct Host {
    options: Start,
    /// The configuration file at the start.
    settings: NodeFile,
    gateway: SharedGateway,
    /// All nodes that the process has started.
    nodes: Mutex<Vec<NodeId>>,
    /// Why all nodes stop, once they do.
    stopping: watch::Sender<Option<&'static str>>,
}

impl Host {
    /// A host without running nodes.
    fn new(options: Start, https: Option<Https>) -> Host {
        Host {
            settings: options.files.settings().unwrap_or_default(),
            options,
            gateway: SharedGateway::new(https),
            nodes: Mutex::default(),
            stopping: watch::Sender::new(None),
        }
    }

    /// Runs `nodes` until they end, each on a thread of its own. When the files change, it starts
    /// the further nodes that they name.
    ///
    /// If a node fails, all stop in order, so that a service manager starts them again. A node
    /// ends alone if it leaves the cluster, cannot join, or was added and has not served yet.
    fn run(&self, nodes: Vec<HostedNode>) -> Result<Outcome, DaemonError> {
        let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
        systemd::expect(&ids);
        self.gateway.expect(&ids);
        thread::scope(|scope| {
            // The scope waits for the nodes, also after an error or a panic of this thread.
            let _stop_all = StopAll(self);
            let (ended, ends) = mpsc::unbounded_channel();
            let (running, departed) = Default::default();
            let threads = Threads { host: self, scope, ended, running, departed, retries: false };
            block_on(threads.supervise(nodes, ends))?
        })
    }

    fn stop(&self, reason: &'static str) {
        self.stopping.send_modify(|first| *first = first.or(Some(reason)));
    }

    fn is_stopping(&self) -> bool {
        self.stopping.borrow().is_some()
    }

    /// Logs the settings that have changed since the start, and that no reload applies.
    fn note_changed_settings(&self) {
        let Ok(present) = self.options.files.settings() else { return };
        let names = text::join(present.awaiting_restart(&self.settings));
        if !names.is_empty() {
            tracing::warn!(
                target: reload::LOG_TARGET,
                "these changed settings take effect only after a restart: {names}"
            );
        }
    }

    /// Why the process would not start with its present settings. Nodes report their certificates
    /// themselves.
    fn settings_error(&self) -> Option<String> {
        let read = self.options.clone().resolve().and_then(|(_, https)| {
            let mut paths = https.iter().flat_map(|(_, files)| files.paths());
            Ok(paths.try_for_each(|path| files::read_text(&path).map(drop))?)
        });
        match read {
            Ok(()) | Err(DaemonError::NodeCertificate(..)) => None,
            Err(error) => Some(error.to_string()),
        }
    }

    /// Runs one node until it ends.
    fn run_node(&self, mut node: HostedNode) -> Result<End, DaemonError> {
        block_on(async {
            let mut stop = Stop::listen()?.or_after(self.stopping.subscribe());
            let mut reload = Reload::listen()?;
            reload.watch(self.options.files.paths(self.gateway.files()));
            loop {
                // A disk that turned out to be an old copy is set aside by the next start.
                match run_once(self, &mut node, &mut stop, &mut reload).await? {
                    End::Again => {}
                    end => return Ok(end),
                }
            }
        })?
    }
}

struct StopAll<'a>(&'a Host);

impl Drop for StopAll<'_> {
    fn drop(&mut self) {
        self.0.stop("the end of another node");
    }
}

/// How the thread of a node has ended.
type Ended = (NodeId, thread::Result<Result<End, DaemonError>>);

/// The threads of the nodes.
struct Threads<'scope, 'env> {
    host: &'env Host,
    scope: &'scope Scope<'scope, 'env>,
    /// Each thread sends one message.
    ended: mpsc::UnboundedSender<Ended>,
    running: BTreeSet<NodeId>,
    /// The nodes that are no members any more. A reload does not start them again.
    departed: BTreeSet<NodeId>,
    /// Whether a node waits for its next attempt.
    retries: bool,
}

impl Threads<'_, '_> {
    async fn supervise(
        mut self,
        nodes: Vec<HostedNode>,
        mut ends: mpsc::UnboundedReceiver<Ended>,
    ) -> Result<Outcome, DaemonError> {
        let host = self.host;
        // Before anything else: a signal must not end the process while a store opens.
        let (mut stop, mut reload) = (Stop::listen()?, Reload::listen()?);
        reload.watch(host.options.files.paths(None));
        self.start(nodes)?;
        let mut result = Ok(Outcome::Stopped);
        while !self.running.is_empty() {
            tokio::select! {
                Some((node, ended)) = ends.recv() => {
                    let ended = ended.unwrap_or_else(|panic| resume_unwind(panic));
                    match (&result, self.note_end(node, ended)) {
                        // Only one error can be returned.
                        (Err(_), Err(error)) => messages::error(&error),
                        (Ok(_), Err(error)) => result = Err(error),
                        (Ok(outcome), Ok(end)) => result = Ok(end.max(*outcome)),
                        (Err(_), Ok(_)) => {}
                    }
                }
                // A thread that has just begun does not listen for signals yet.
                signal = stop.recv() => host.stop(signal),
                () = reload.recv() => {
                    reload.watch(host.options.files.paths(None));
                    host.note_changed_settings();
                    self.grow();
                }
                () = sleep(RETRY), if self.retries => self.grow(),
            }
        }
        result
    }

    fn start(&mut self, nodes: Vec<HostedNode>) -> Result<(), DaemonError> {
        let (host, mut all) = (self.host, self.host.nodes.lock());
        let new: Vec<NodeId> =
            nodes.iter().map(|it| it.id).filter(|id| !all.contains(id)).collect();
        all.extend(new);
        for node in nodes {
            let (id, ended) = (node.id, self.ended.clone());
            let mut thread = thread::Builder::new().stack_size(STACK_BYTES);
            if all.len() > 1 {
                // Log lines name the node by it.
                thread = thread.name(format!("node {id}"));
            }
            let run = move || {
                drop(ended.send((id, catch_unwind(AssertUnwindSafe(|| host.run_node(node))))));
            };
            thread.spawn_scoped(self.scope, run).map_err(|error| {
                DaemonError::Refused(format!(
                    "cannot start a thread for node {id} ({error}): raise the limit on processes"
                ))
            })?;
            self.running.insert(id);
        }
        Ok(())
    }

    /// Starts the nodes of the present files that do not run.
    fn grow(&mut self) {
        self.retries = false;
        // The running nodes report files that cannot be read.
        let Ok((_, identities)) = self.host.options.files.read() else { return };
        let has = |id: &NodeId| identities.iter().any(|it| it.name().node_id() == Some(id));
        // These are the files of another host, whose nodes must not run twice.
        if !self.running.iter().all(has) || self.host.is_stopping() {
            return;
        }
        let started = self.host.options.clone().resolve().and_then(|(mut nodes, _)| {
            nodes.retain(|it| !self.running.contains(&it.id) && !self.departed.contains(&it.id));
            let Some(first) = nodes.first() else { return Ok(()) };
            let ids = text::join(nodes.iter().map(|node| node.id));
            if first.config.memory_bytes.is_some_and(|bytes| bytes < MEMORY_BYTES_MIN) {
                return Err(DaemonError::Refused(format!(
                    "each node needs {}, which is not left for {ids}: give the process more memory",
                    text::bytes(MEMORY_BYTES_MIN)
                )));
            }
            tracing::info!("starting {ids}; the running nodes keep their memory until a restart");
            self.start(nodes)
        });
        if let Err(error) = started {
            tracing::error!("the process adds no node: {error}");
        }
    }

    /// Lets the other nodes stop, unless `node` ends alone. Returns its part in the outcome.
    fn note_end(
        &mut self,
        node: NodeId,
        ended: Result<End, DaemonError>,
    ) -> Result<Outcome, DaemonError> {
        self.running.remove(&node);
        let host = self.host;
        let others_go_on = !self.running.is_empty();
        let failure = match ended {
            Ok(End::Departed(_)) if others_go_on => {
                self.departed.insert(node);
                None
            }
            Ok(End::NotJoined(error)) if others_go_on => Some(error),
            Err(error) if others_go_on && !host.gateway.counts(node) => Some(error),
            ended => {
                host.stop("the end of another node");
                return ended.and_then(End::outcome);
            }
        };
        if let Some(error) = failure {
            let pause = RETRY.as_secs();
            tracing::error!("node {node} is not added, and tries again in {pause} s: {error}");
            self.retries = true;
        }
        if !host.is_stopping() {
            systemd::tell(node, "left", &format!("node {node} has ended, and the others go on"));
        }
        Ok(Outcome::Stopped)
    }
}

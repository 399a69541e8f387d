//! Runs the nodes of `dyn node start`: usually one, and several on a machine with many cores.

mod events;
mod run;

use std::net::SocketAddr;
use std::panic::resume_unwind;
use std::thread;

use dynkv_client::ring::{Member, NodeId};
use dynkv_node::NodeConfig;
use tokio::sync::watch;

use self::run::{End, run_once};
use crate::connection::block_on;
use crate::daemon::config::Engine;
use crate::daemon::http::HttpsFiles;
use crate::daemon::reload::NodeFiles;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output;
use crate::signals::{Reload, Stop};

/// Where to answer HTTP requests, and with which certificate.
pub(crate) type Https = (SocketAddr, HttpsFiles);

/// A node to run.
pub(crate) struct HostedNode {
    pub(crate) engine: Engine,
    pub(crate) config: NodeConfig,
    /// The member as which the node joins, if it is to join.
    pub(crate) join: Option<Member>,
    /// The address of the HTTP gateway, if this node starts it.
    pub(crate) http: Option<Https>,
}

/// What the nodes of a process share.
pub(crate) struct Host {
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) files: NodeFiles,
    pub(crate) json: bool,
}

impl Host {
    /// Runs `nodes` until they end, each on a thread of its own.
    ///
    /// If one fails, all stop in order, so that a service manager starts them again. A node that
    /// leaves the cluster ends alone.
    pub(crate) fn run(&self, mut nodes: Vec<HostedNode>) -> Result<Exit, CliError> {
        let stopping = &watch::Sender::new(false);
        if nodes.len() == 1
            && let Some(node) = nodes.pop()
        {
            return self.run_node(node, stopping).map(End::exit);
        }
        thread::scope(|scope| {
            let start = |node: HostedNode| {
                // Log lines name the node by it.
                let name = node.config.identity.name().node_id().map(|id| format!("node {id}"));
                let thread = thread::Builder::new().name(name.unwrap_or_default());
                let started = thread.spawn_scoped(scope, || self.run_node(node, stopping));
                started.inspect_err(|_| stopping.send_modify(|stopping| *stopping = true))
            };
            let started: Vec<_> = nodes.into_iter().map(start).collect();
            let mut result = Ok(Exit::Ok);
            for thread in started {
                let ended = match thread.map(thread::ScopedJoinHandle::join) {
                    Ok(Ok(ended)) => ended,
                    Ok(Err(panic)) => resume_unwind(panic),
                    Err(error) => Err(CliError::Refused(format!(
                        "cannot start a thread for each node ({error}): raise the limit on processes"
                    ))),
                };
                match (&result, ended) {
                    // Only one error can be returned.
                    (Err(_), Err(error)) => output::error(&error),
                    (Ok(_), Err(error)) => result = Err(error),
                    (Ok(exit), Ok(end)) => result = Ok(worse(*exit, end.exit())),
                    (Err(_), Ok(_)) => {}
                }
            }
            result
        })
    }

    /// Runs one node until it ends. After that the others stop, unless it has only departed.
    fn run_node(
        &self,
        mut node: HostedNode,
        stopping: &watch::Sender<bool>,
    ) -> Result<End, CliError> {
        let mut stop_others = StopOthers { stopping, wanted: true };
        let end = block_on(async {
            // Before anything else: a signal must not end the process while the store opens.
            let mut stop = Stop::listen()?.or_after(stopping.subscribe());
            let mut reload = Reload::listen()?;
            reload.watch(self.files.paths(node.http.as_ref().map(|(_, files)| files)));
            loop {
                // A disk that turned out to be an old copy is set aside by the next start.
                match run_once(self, &mut node, &mut stop, &mut reload).await? {
                    End::Again => {}
                    end => return Ok(end),
                }
            }
        })?;
        stop_others.wanted = !matches!(end, End::Departed(_));
        Ok(end)
    }
}

fn worse(a: Exit, b: Exit) -> Exit {
    if b as u8 > a as u8 { b } else { a }
}

/// Lets the other nodes of the process stop when the thread of a node ends, also after a panic.
struct StopOthers<'a> {
    stopping: &'a watch::Sender<bool>,
    wanted: bool,
}

impl Drop for StopOthers<'_> {
    fn drop(&mut self) {
        if self.wanted {
            self.stopping.send_replace(true);
        }
    }
}

//! One node of a development cluster, on a thread of its own.

use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc as blocking;
use std::thread::{self, JoinHandle};

use dynkv_client::proto::{Create, NodeInfo};
use dynkv_client::ring::{Member, NodeId};
use dynkv_node::{JoinError, Node, NodeConfig, NotServing, StartError, migrate_store};
use tokio::runtime;
use tokio::sync::{mpsc, oneshot, watch};

use super::faults;
use super::state::{Run, SharedState};
use crate::DaemonError;
use crate::messages;

/// A running node. It has its own thread and runtime, as a process of its own would: a node is
/// fastest on one thread.
pub(crate) struct Host {
    /// The node's id and address.
    pub(crate) info: NodeInfo,
    /// Whether the cluster was founded before this start.
    pub(crate) founded: bool,
    commands: mpsc::Sender<Command>,
    serving: watch::Receiver<Serving>,
    /// Exists while the node is paused. A message continues the node, and dropping this kills it.
    paused: Option<blocking::Sender<()>>,
    thread: JoinHandle<()>,
}

/// A command for the thread of a node. The thread shuts the node down when all senders are gone.
enum Command {
    CreateCluster(Create, oneshot::Sender<Result<(), String>>),
    /// Do nothing until there is a message. The other sender learns that the pause has begun.
    Pause(blocking::Receiver<()>, oneshot::Sender<()>),
    Crash,
}

/// Whether the node serves requests.
#[derive(Clone, Debug)]
enum Serving {
    NotYet,
    Yes,
    /// It never will, and has ended.
    Left,
    /// It never will.
    No(String),
}

/// Reports that the thread of a node ends, unless that is expected.
struct Alarm {
    node: NodeId,
    expected: bool,
    ended: mpsc::UnboundedSender<NodeId>,
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if !self.expected {
            // Fails only if `dyn dev` is ending.
            let _ = self.ended.send(self.node);
        }
    }
}

impl Host {
    /// Starts a node at the address of `config`. With `any_port` it takes another port if that one
    /// is in use. If the node ends by itself, its id is sent to `ended`.
    pub(crate) async fn start(
        node: NodeId,
        config: NodeConfig,
        any_port: bool,
        shared: Arc<SharedState>,
        ended: mpsc::UnboundedSender<NodeId>,
    ) -> Result<Host, DaemonError> {
        let (ready, started) = oneshot::channel();
        let (commands, received) = mpsc::channel(1);
        let (serves, serving) = watch::channel(Serving::NotYet);
        let failed = |error: std::io::Error| {
            DaemonError::Refused(format!(
                "cannot start a thread for node {node} ({error}): raise the limit on processes"
            ))
        };
        let runtime =
            runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let running = Running { node, shared, commands: received, serves };
        let thread = thread::Builder::new()
            // Log lines name the node by it.
            .name(format!("node {node}"))
            .spawn(move || {
                let mut alarm = Alarm { node, expected: false, ended };
                let shared = running.shared.clone();
                alarm.expected = runtime.block_on(running.run(config, any_port, ready));
                // Its tasks and its socket end here.
                drop(runtime);
                shared.set_run(node, Run::Stopped);
            })
            .map_err(failed)?;
        match started.await {
            Ok(Ok((info, founded))) => {
                Ok(Host { info, founded, commands, serving, paused: None, thread })
            }
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(stopped(node)),
        }
    }

    /// Founds the cluster at this node.
    pub(crate) async fn create_cluster(&self, request: Create) -> Result<(), DaemonError> {
        let node = self.info.id;
        let (reply, replied) = oneshot::channel();
        let sent = self.commands.send(Command::CreateCluster(request, reply)).await;
        sent.map_err(|_| stopped(node))?;
        let result = replied.await.map_err(|_| stopped(node))?;
        result.map_err(|reason| DaemonError::Refused(format!("node {node}: {reason}")))
    }

    /// Waits until the node serves requests, or has ended because it had left the cluster.
    pub(crate) async fn serving(&self) -> Result<(), DaemonError> {
        let (node, mut serving) = (self.info.id, self.serving.clone());
        let known = serving.wait_for(|serving| !matches!(serving, Serving::NotYet)).await;
        match &*known.map_err(|_| stopped(node))? {
            Serving::No(reason) => Err(DaemonError::Refused(format!("node {node}: {reason}"))),
            _ => Ok(()),
        }
    }

    /// Lets the node do nothing, like SIGSTOP. Returns when it does nothing.
    pub(crate) async fn pause(&mut self) -> Result<(), DaemonError> {
        let (sender, receiver) = blocking::channel();
        let (began, begun) = oneshot::channel();
        let sent = self.commands.send(Command::Pause(receiver, began)).await;
        sent.map_err(|_| stopped(self.info.id))?;
        self.paused = Some(sender);
        begun.await.map_err(|_| stopped(self.info.id))
    }

    /// Continues a paused node, like SIGCONT.
    pub(crate) fn resume(&mut self) {
        if let Some(paused) = self.paused.take() {
            // Fails only if the thread has ended.
            let _ = paused.send(());
        }
    }

    /// Kills the node, like SIGKILL: running requests are lost, and no peer is told. Returns when
    /// its port and its disk are free. Blocks.
    pub(crate) fn crash(mut self) {
        match self.paused.take() {
            Some(paused) => drop(paused),
            // Fails only if the thread has ended.
            None => drop(self.commands.blocking_send(Command::Crash)),
        }
        self.join();
    }

    /// Shuts the node down, like SIGTERM. Returns when its data is on disk. Blocks.
    pub(crate) fn stop(mut self) {
        self.resume();
        self.join();
    }

    fn join(self) {
        drop(self.commands);
        if self.thread.join().is_err() {
            tracing::error!(node = %self.info.id, "the node panicked");
        }
    }
}

/// The error for a node that has ended by itself.
pub fn stopped(node: NodeId) -> DaemonError {
    DaemonError::Refused(format!(
        "node {node} has stopped unexpectedly: see the log above, or set DYN_LOG=debug and start again"
    ))
}

/// Why a node ends.
enum End {
    Stopped,
    Crashed,
    Left(NotServing),
    /// Its disk is an old copy. The next start sets the copy aside.
    OldDisk(NotServing),
}

/// The state of a node's thread.
struct Running {
    node: NodeId,
    shared: Arc<SharedState>,
    commands: mpsc::Receiver<Command>,
    serves: watch::Sender<Serving>,
}

impl Running {
    /// Runs the node until it is stopped. Returns whether this end was expected, or reported by
    /// `ready`.
    async fn run(
        mut self,
        mut config: NodeConfig,
        any_port: bool,
        ready: oneshot::Sender<Result<(NodeInfo, bool), StartError>>,
    ) -> bool {
        let mut started = self.start(&config).await;
        if any_port && matches!(started, Err(StartError::Bind(_))) {
            config.listen = SocketAddr::new(config.listen.ip(), 0);
            started = self.start(&config).await;
        }
        // Sending fails only if `dyn dev` is ending. Then the result does not matter.
        let mut node = match started {
            Ok(node) => node,
            Err(error) => {
                let _ = ready.send(Err(error));
                return true;
            }
        };
        let _ = ready.send(Ok((node.info().clone(), node.is_founded())));
        // One restart is enough: the new disk is empty, and so not an old copy.
        let mut may_restart = true;
        loop {
            match self.execute(&node, may_restart).await {
                End::Crashed => {
                    node.abort();
                    return true;
                }
                End::Stopped => {
                    node.shutdown().await;
                    return true;
                }
                End::Left(reason) => {
                    messages::note(format_args!("node {} has ended: {reason}", self.node));
                    node.shutdown().await;
                    self.shared.remove(self.node);
                    let _ = self.serves.send(Serving::Left);
                    return true;
                }
                End::OldDisk(reason) => {
                    messages::note(format_args!("node {} starts again: {reason}", self.node));
                    // At the address that the other nodes and the cluster file have.
                    config.listen = node.local_addr();
                    node.shutdown().await;
                    node = match self.start(&config).await {
                        Ok(node) => node,
                        Err(error) => {
                            messages::note(format_args!("the node cannot start: {error}"));
                            return false;
                        }
                    };
                    may_restart = false;
                }
            }
        }
    }

    async fn start(&self, config: &NodeConfig) -> Result<Node, StartError> {
        let start =
            || Node::start_wrapped(config.clone(), faults::wrap(self.shared.clone(), self.node));
        let node = match start().await {
            Err(StartError::Migration { path, .. }) => {
                migrate_store(&path).await?;
                start().await?
            }
            started => started?,
        };
        self.shared.set_running(self.node, node.local_addr());
        Ok(node)
    }

    /// Executes commands until the node is to end.
    async fn execute(&mut self, node: &Node, may_restart: bool) -> End {
        let serves = &self.serves;
        let mut served =
            pin!(serve(node, self.shared.regions.member(self.node), serves, may_restart));
        let mut refused = pin!(async {
            match node.refused().await {
                reason @ NotServing::OldDisk { .. } if may_restart => reason,
                // The node stays, and tells clients the reason.
                _ => pending().await,
            }
        });
        let mut gone = pin!(node.gone());
        loop {
            let command = tokio::select! {
                command = self.commands.recv() => command,
                never = &mut served => match never {},
                reason = &mut refused => return End::OldDisk(reason),
                reason = &mut gone => return End::Left(reason),
            };
            match command {
                None => return End::Stopped,
                Some(Command::Crash) => return End::Crashed,
                Some(Command::CreateCluster(request, reply)) => {
                    let founded = node.create_cluster(request).await;
                    drop(reply.send(founded.map(drop).map_err(|error| error.to_string())));
                }
                Some(Command::Pause(message, began)) => {
                    self.shared.set_run(self.node, Run::Paused);
                    let _ = began.send(());
                    // Blocks the only thread that serves this node.
                    if message.recv().is_err() {
                        return End::Crashed;
                    }
                    self.shared.set_run(self.node, Run::Running);
                }
            }
        }
    }
}

/// Joins the cluster if the node is no member yet, and reports when it serves.
async fn serve(
    node: &Node,
    member: Member,
    serves: &watch::Sender<Serving>,
    may_restart: bool,
) -> Infallible {
    let joined = async {
        node.join(member).await?;
        node.serving().await.map_err(JoinError::NotServing)
    };
    let serving = match joined.await {
        Ok(()) => Some(Serving::Yes),
        // The node ends, or starts again.
        Err(JoinError::NotServing(NotServing::Gone { .. })) => None,
        Err(JoinError::NotServing(NotServing::OldDisk { .. })) if may_restart => None,
        Err(reason) => Some(Serving::No(reason.to_string())),
    };
    if let Some(serving) = serving {
        let _ = serves.send(serving);
    }
    pending().await
}

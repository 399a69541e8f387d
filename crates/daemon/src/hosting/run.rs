//! One node, from its start to its end.

use std::convert::Infallible;
use std::time::Duration;

use dynkv_admin::problems::of_zones;
use dynkv_client::ring::{Departure, Member, NodeId};
use dynkv_node::{JoinError, Node as RunningNode, NodeConfig, NotServing, StoreEnd};
use tokio::time::sleep;

use super::events::Events;
use super::{Host, HostedNode};
use crate::DaemonError;
use crate::config::Engine;
use crate::messages;
use crate::signals::{Reload, Stop};

/// A node that does not serve after this time says what it waits for. Nodes gossip every second, so
/// a member of a founded cluster usually serves before that and says nothing.
const QUIET: Duration = Duration::from_secs(2);

/// Why a run of the node ended.
enum RunEnd {
    Signal(&'static str),
    /// The node has left the cluster or was removed.
    Departed(NotServing),
    /// The node must not serve.
    Refused(NotServing),
    /// The cluster does not let the node join.
    NotJoined(String),
    /// The store can no longer be used by this run.
    Store(StoreEnd),
}

/// How a process has ended without an error. Of its nodes, the last of these counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The nodes have stopped in order, or have left the cluster.
    Stopped,
    /// A node was removed, or its id had left before the start.
    Removed,
    /// A second signal has stopped a node at once.
    Interrupted,
}

/// What follows from the end of a run.
pub(super) enum End {
    /// The node is to be started again.
    Again,
    /// The process stops.
    Stopped(Outcome),
    /// The node is no member any more. Other nodes of the process go on.
    Departed(Outcome),
    /// The cluster does not let the node join. Other nodes of the process go on.
    NotJoined(DaemonError),
}

impl End {
    pub(super) fn outcome(self) -> Result<Outcome, DaemonError> {
        match self {
            End::Again => Ok(Outcome::Stopped),
            End::Stopped(outcome) | End::Departed(outcome) => Ok(outcome),
            End::NotJoined(error) => Err(error),
        }
    }
}

/// Runs the node until it ends.
pub(super) async fn run_once(
    host: &Host,
    hosted: &mut HostedNode,
    stop: &mut Stop,
    reload: &mut Reload,
) -> Result<End, DaemonError> {
    let HostedNode { config, engine, join, .. } = hosted;
    let join = join.as_ref();
    let cluster = config.identity.name().cluster().to_owned();
    let node = match engine {
        Engine::Disk => RunningNode::start(config.clone()).await?,
        Engine::Memory => {
            tracing::warn!("the node keeps its data only in memory: a restart loses all of it");
            RunningNode::start_in_memory(config.clone()).await?
        }
    };
    let id = node.id();
    node.set_neighbours(host.nodes.lock().clone());
    let events = Events::new(host.options.json, &node);
    events
        .tell("listening", &format!("node {id} of cluster {cluster} listens on {}", events.listen));
    match host.gateway.attach(&node, config.identity.clone()).await {
        Ok(Some((http, redis))) => {
            events.tell_port("http", "HTTP at https", http);
            redis.inspect(|it| events.tell_port("redis", "Redis clients at rediss", *it));
        }
        Ok(None) => {}
        Err(error) => {
            node.shutdown().await;
            return Err(error);
        }
    }
    let end = tokio::select! {
        signal = stop.recv() => RunEnd::Signal(signal),
        departed = node.gone() => RunEnd::Departed(departed),
        end = node.store_ended() => RunEnd::Store(end),
        never = follow_reloads(host, &node, config, reload) => match never {},
        end = serve(host, &node, join, &events) => match end {
            // The process stays and tells clients the reason. A service manager would restart it
            // again and again, and no restart helps.
            RunEnd::Refused(
                reason @ (NotServing::Duplicate { .. }
                | NotServing::GivenUp { .. }
                | NotServing::Feature { .. }
                | NotServing::NotFounded(_)),
            ) => {
                events.tell("refusing", &format!("node {id} does not serve: {reason}"));
                stop.recv().await;
                RunEnd::Refused(reason)
            }
            end => end,
        },
    };
    // An id that had left before this run is used again by mistake, which is an error.
    let has_left = events.was_member.get()
        && matches!(node.membership().departure(&id), Some(Departure::Left));
    match &end {
        RunEnd::Signal(signal) => events.tell("stopping", &format!("node {id} stops on {signal}")),
        RunEnd::Refused(reason @ NotServing::OldDisk { .. }) => {
            events.tell("restarting", &format!("node {id} starts again: {reason}"));
        }
        RunEnd::Store(StoreEnd::Reopen { reason }) => events.tell(
            "restarting",
            &format!("node {id} starts again, because its disk accepts writes again. It had failed: {reason}"),
        ),
        RunEnd::Departed(_) if has_left => events.tell(
            "left",
            &format!("node {id} has left cluster {cluster}: other nodes have all of its data"),
        ),
        _ => {}
    }
    let shutdown = async {
        if matches!(end, RunEnd::Departed(_)) {
            host.gateway.count(id, false).await;
        }
        host.gateway.detach(id, matches!(end, RunEnd::Signal(_))).await;
        node.shutdown().await;
    };
    // Only a second signal interrupts, also if the node has begun to stop for another reason.
    let mut is_signalled = matches!(end, RunEnd::Signal(_));
    let second_signal = async {
        if !is_signalled {
            stop.recv().await;
            is_signalled = true;
        }
        stop.recv().await
    };
    tokio::select! {
        () = shutdown => events.tell("stopped", &format!("node {id} has stopped")),
        signal = second_signal => {
            messages::note(format_args!(
                "{signal} again: stopped at once; the outcome of running requests is unknown"
            ));
            return Ok(End::Stopped(Outcome::Interrupted));
        }
    }
    match end {
        RunEnd::Signal(_) => Ok(End::Stopped(Outcome::Stopped)),
        RunEnd::Departed(_)
        | RunEnd::Refused(NotServing::OldDisk { .. })
        | RunEnd::Store(StoreEnd::Reopen { .. })
            if is_signalled =>
        {
            Ok(End::Stopped(Outcome::Stopped))
        }
        RunEnd::Departed(_) if has_left => Ok(End::Departed(Outcome::Stopped)),
        RunEnd::Departed(reason) => {
            messages::error(&reason);
            Ok(End::Departed(Outcome::Removed))
        }
        RunEnd::Refused(NotServing::OldDisk { .. }) | RunEnd::Store(StoreEnd::Reopen { .. }) => {
            Ok(End::Again)
        }
        RunEnd::Store(end) => Err(DaemonError::Refused(format!("node {id} has stopped: {end}"))),
        RunEnd::Refused(reason) => Err(DaemonError::Refused(reason.to_string())),
        RunEnd::NotJoined(reason) => Ok(End::NotJoined(DaemonError::Refused(reason))),
    }
}

/// Reads the files of the node again when they change, and on each SIGHUP. A later start of the
/// node uses the new certificates, too.
async fn follow_reloads(
    host: &Host,
    node: &RunningNode,
    config: &mut NodeConfig,
    reload: &mut Reload,
) -> Infallible {
    loop {
        reload.recv().await;
        reload.watch(host.options.files.paths(host.gateway.files()));
        node.set_settings_error(host.settings_error());
        if let Some(identity) = host.options.files.reload(node) {
            config.identity = identity;
        }
        host.gateway.renew(node.id(), config.identity.clone()).await;
    }
}

/// Joins if asked to, and reports when the node serves. Returns when it must not serve.
async fn serve(host: &Host, node: &RunningNode, join: Option<&Member>, events: &Events) -> RunEnd {
    let joined = async {
        let Some(member) = join else { return Ok(()) };
        let neighbours = host.nodes.lock().clone();
        if node.join_beside(member.clone(), &neighbours).await? {
            let text =
                format!("node {} has joined: `dyn transfers` shows what moves to it", node.id());
            events.was_member.set(true);
            events.tell("joined", &text);
            for problem in of_zones(node.membership().ring()) {
                tracing::warn!("{problem}: {}", problem.help);
            }
        }
        Ok::<(), JoinError>(())
    };
    let served = async {
        tokio::select! {
            biased;
            joined = joined => joined?,
            () = tell_waiting(node, join, events) => {}
        }
        tokio::select! {
            biased;
            served = node.serving() => served.map_err(JoinError::NotServing),
            () = tell_waiting(node, join, events) => Ok(()),
        }
    };
    match served.await {
        Ok(()) => {
            events.was_member.set(true);
            host.gateway.count(node.id(), true).await;
            events.tell("serving", &format!("node {} serves at {}", node.id(), events.address));
            RunEnd::Refused(node.refused().await)
        }
        // `Node::gone` ends the run, after the other nodes know of the departure.
        Err(JoinError::NotServing(NotServing::Gone { .. })) => std::future::pending().await,
        Err(JoinError::NotServing(reason)) => RunEnd::Refused(reason),
        Err(reason) => RunEnd::NotJoined(reason.to_string()),
    }
}

/// Tells what the node waits for, whenever that changes. Never returns.
async fn tell_waiting(node: &RunningNode, join: Option<&Member>, events: &Events) {
    let mut last = None;
    loop {
        sleep(QUIET).await;
        let reason = node.not_serving();
        if reason != last
            && let Some(reason) = &reason
        {
            events.tell("waiting", &waiting_text(node.id(), reason, join.is_some()));
        }
        last = reason;
    }
}

/// What a node waits for, and what the operator can do about it.
fn waiting_text(id: NodeId, reason: &NotServing, joins: bool) -> String {
    match reason {
        NotServing::NotFounded(reason) => reason.to_string(),
        NotServing::NotMember { .. } if joins => {
            format!("node {id} waits for a member to let it join")
        }
        reason => format!("node {id} does not serve yet: {reason}"),
    }
}

//! One node, from its start to its end.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use dynkv_client::ring::{Departure, Member, NodeId};
use dynkv_node::{JoinError, Node as RunningNode, NodeConfig, NotServing, StoreEnd};
use tokio::time::sleep;

use super::events::Events;
use super::{Host, HostedNode, Https};
use crate::daemon::config::Engine;
use crate::daemon::http::{Http, Listen, Upstream};
use crate::error::CliError;
use crate::exit::Exit;
use crate::output;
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

/// What follows from the end of a run.
pub(super) enum End {
    /// The node is to be started again.
    Again,
    /// The process stops.
    Stopped(Exit),
    /// The node is no member any more. Other nodes of the process go on.
    Departed(Exit),
}

impl End {
    pub(super) fn exit(self) -> Exit {
        match self {
            End::Again => Exit::Ok,
            End::Stopped(exit) | End::Departed(exit) => exit,
        }
    }
}

/// Runs the node until it ends.
pub(super) async fn run_once(
    host: &Host,
    hosted: &mut HostedNode,
    stop: &mut Stop,
    reload: &mut Reload,
) -> Result<End, CliError> {
    let HostedNode { config, engine, join, http } = hosted;
    let (join, http) = (join.as_ref(), http.as_ref());
    let cluster = config.identity.name().cluster().to_owned();
    let node = match engine {
        Engine::Disk => RunningNode::start(config.clone()).await?,
        Engine::Memory => {
            tracing::warn!("the node keeps its data only in memory: a restart loses all of it");
            RunningNode::start_in_memory(config.clone()).await?
        }
    };
    let id = node.id();
    let events = Events::new(host.json, &node);
    events
        .tell("listening", &format!("node {id} of cluster {cluster} listens on {}", events.listen));
    let gateway = match start_http(host, &node, config, http).await {
        Ok(gateway) => gateway,
        Err(error) => {
            node.shutdown().await;
            return Err(error);
        }
    };
    if let Some(gateway) = &gateway {
        events.tell_http(gateway.address);
    }
    let end = tokio::select! {
        signal = stop.recv() => RunEnd::Signal(signal),
        departed = node.gone() => RunEnd::Departed(departed),
        end = node.store_ended() => RunEnd::Store(end),
        never = follow_reloads(host, &node, config, http, gateway.as_ref(), reload) => match never {},
        end = serve(&node, join, &events) => match end {
            // The process stays and tells clients the reason. A service manager would restart it
            // again and again, and no restart helps.
            RunEnd::Refused(
                reason @ (NotServing::Duplicate { .. }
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
        // Its last requests need the node.
        if let Some(gateway) = gateway {
            gateway.stop().await;
        }
        node.shutdown().await;
    };
    tokio::select! {
        () = shutdown => events.tell("stopped", &format!("node {id} has stopped")),
        signal = stop.recv() => {
            output::note(format_args!(
                "{signal} again: stopped at once; the outcome of running requests is unknown"
            ));
            return Ok(End::Stopped(Exit::Interrupted));
        }
    }
    match end {
        RunEnd::Signal(_) => Ok(End::Stopped(Exit::Ok)),
        RunEnd::Departed(_) if has_left => Ok(End::Departed(Exit::Ok)),
        RunEnd::Departed(reason) => {
            output::error(&CliError::Refused(reason.to_string()));
            Ok(End::Departed(Exit::Refused))
        }
        RunEnd::Refused(NotServing::OldDisk { .. }) | RunEnd::Store(StoreEnd::Reopen { .. }) => {
            Ok(End::Again)
        }
        RunEnd::Store(end) => Err(CliError::Refused(format!("node {id} has stopped: {end}"))),
        RunEnd::Refused(reason) => Err(CliError::Refused(reason.to_string())),
        RunEnd::NotJoined(reason) => Err(CliError::Refused(reason)),
    }
}

/// Reads the files of the node again when they change, and on each SIGHUP. A later start of the
/// node uses the new certificates, too.
async fn follow_reloads(
    host: &Host,
    node: &RunningNode,
    config: &mut NodeConfig,
    http: Option<&Https>,
    gateway: Option<&Http>,
    reload: &mut Reload,
) -> Infallible {
    loop {
        reload.recv().await;
        let https = http.map(|(_, files)| files);
        reload.watch(host.files.paths(https));
        if let Some(identity) = host.files.reload(node) {
            config.identity = identity;
        }
        let upstream = Upstream::Node { identity: config.identity.clone(), seeds: Vec::new() };
        if let Some((gateway, files)) = gateway.zip(https)
            && let Err(error) = gateway.reload(files, &upstream)
        {
            tracing::error!("node {} keeps its HTTPS certificate: {error}", node.id());
        }
    }
}

/// Starts the HTTP gateway if there is to be one. It is a client of this node.
async fn start_http(
    host: &Host,
    node: &RunningNode,
    config: &NodeConfig,
    http: Option<&Https>,
) -> Result<Option<Http>, CliError> {
    let Some((address, files)) = http.cloned() else { return Ok(None) };
    let mut own = node.local_addr();
    if own.ip().is_unspecified() {
        own.set_ip(match own.ip() {
            IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    let upstream =
        Upstream::Node { identity: config.identity.clone(), seeds: vec![own.to_string()] };
    Http::start(Listen::Https(address, files), upstream, host.nodes.clone()).await.map(Some)
}

/// Joins if asked to, and reports when the node serves. Returns when it must not serve.
async fn serve(node: &RunningNode, join: Option<&Member>, events: &Events) -> RunEnd {
    let joined = async {
        let Some(member) = join else { return Ok(()) };
        if node.join(member.clone()).await? {
            let text =
                format!("node {} has joined: `dyn transfers` shows what moves to it", node.id());
            events.was_member.set(true);
            events.tell("joined", &text);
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

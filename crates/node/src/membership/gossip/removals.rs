//! Fetches histories that remove nodes, and looks whether removed nodes still run.
//!
//! See `docs/internals/protocols/removed-nodes.md`.

use std::{error::Error, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Frame, NodeInfo, Removals, Split, View, ViewReply};
use dynkv_ring::{Entry, History, NodeId};
use dynkv_vclock::HybridTime;
use tokio::time::sleep;

use crate::{core::Core, membership::gossip::rounds::others, peers::Patience, placement::is_up};

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after a history that was not taken. Gossip names its sender again.
const FETCH_PAUSE: Duration = Duration::from_millis(250);

/// The cluster dials one removed node in each period, for 30 days after its removal.
const PROBE_PERIOD: Duration = Duration::from_secs(5);
const PROBED_FOR_MS: u64 = 30 * 24 * 3_600_000;

/// Takes the whole history of each node whose gossip has contained a new removal.
pub(super) async fn fetch(core: &Core) {
    loop {
        let peer = core.gossip.sender_of_removal().await;
        if let Err(error) = fetch_from(core, peer).await.map_err(|error| error.to_string()) {
            tracing::debug!(%peer, %error, "a history was not taken");
            sleep(FETCH_PAUSE).await;
        }
    }
}

async fn fetch_from(core: &Core, peer: NodeId) -> Result<(), Box<dyn Error>> {
    let frame = Frame::new(&View { view: Default::default() }, Bytes::new());
    let call =
        core.peers.call_with(peer, Class::Background, frame, FETCH_TIMEOUT, Patience::WhileHeard);
    let reply: ViewReply = call.await?.message()?;
    let history = History::from_bytes(&reply.history.ok_or("the answer has no history")?)?;
    if !core.cluster.take_removals(&history, peer) {
        return Err("it comes from a removed side".into());
    }
    core.gossip.take_history(&history);
    Ok(())
}

/// Two sides that have removed each other make no other contact, so neither would report the split.
pub(super) async fn probe(core: &Core) {
    let mut turn = 0;
    while !core.gossip.is_silent() {
        sleep(PROBE_PERIOD).await;
        let nodes = to_probe(core);
        let Some(info) = nodes.get(turn % nodes.len().max(1)) else { continue };
        if let Some(history) = core.peers.history_at(info).await {
            core.cluster.note_excluded(info.id);
            if let Err(split) = Split::check(&core.cluster.view().history, &history) {
                // The other side counts all of these as its members.
                split.here.iter().for_each(|node| core.cluster.note_excluded(*node));
                core.cluster.note_split(split);
                continue;
            }
        }
        turn += 1;
    }
}

/// The recently removed nodes, the latest first, if this node is the first member that is up.
fn to_probe(core: &Core) -> Vec<NodeInfo> {
    let (view, me) = (core.cluster.view(), &core.cluster.me);
    let mut members = view.membership.members().map(|state| state.member.id);
    if view.removed.is_empty() || members.find(|node| is_up(core, node)) != Some(me.id) {
        return Vec::new();
    }
    let since_ms = core.env.wall_ms().saturating_sub(PROBED_FOR_MS);
    let is_recent = |entry: &&Entry| HybridTime::from_u64(entry.time()).wall_ms() >= since_ms;
    let recent = view.history.entries().rev().take_while(is_recent).filter_map(Removals::node_of);
    let others = others(&core.cluster);
    let is_free = |it: &NodeInfo| others.iter().chain([me]).all(|used| used.address != it.address);
    recent.filter_map(|node| core.cluster.addresses.get(&node)).filter(is_free).collect()
}

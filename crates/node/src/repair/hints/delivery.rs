//! Delivers hints to their targets: oldest first, in batches, also without client traffic.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::DecodeError;
use dynkv_replica::{
    Replica,
    hints::QueuedHint,
    partitions::{MergeError, Standing},
    record::{Incoming, Key, parse_record_key, unreadable},
};
use dynkv_ring::NodeId;
use dynkv_store::{Durability, Purpose, StorageError};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{sync::oneshot, time::MissedTickBehavior};

use crate::{
    background::{Work, turn},
    core::Core,
    peers::PeerError,
    placement::losses::{Fate, with_fate},
    remote::{self, SendError, SendOptions, Source, StampedState},
};

/// How often delivery is attempted. It also starts when a target comes up.
const PERIOD: Duration = Duration::from_secs(1);

/// Limits for the hints being sent to one target. They are high enough that the target can store
/// many hints with one sync.
const IN_FLIGHT_MAX: usize = 64;
const BYTES_IN_FLIGHT_MAX: u64 = 8 * 1024 * 1024;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Delivers the hints of this node to their targets.
pub(crate) struct HintDelivery {
    pub(super) core: Arc<Core>,
}

impl HintDelivery {
    pub(crate) fn new(core: Arc<Core>) -> HintDelivery {
        HintDelivery { core }
    }
}

impl HintDelivery {
    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        let mut ticks = tokio::time::interval(PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Each target has its own pass, so that a slow one does not delay the others.
        let mut passes = FuturesUnordered::new();
        let mut targets = BTreeSet::new();
        let mut came_up = core.peers.watch_up();
        loop {
            tokio::select! {
                biased;
                Some(target) = passes.next() => {
                    targets.remove(&target);
                    continue;
                }
                // The first hint for a target was stored, or an operator asks for delivery.
                () = core.replica.hints.wake.notified() => {}
                () = came_up.changed() => {}
                _ = ticks.tick() => {}
            }
            let oldest = core
                .read_apart(Work::HintDelivery, |replica| {
                    if let Err(error) = replica.hints.recount_if_stale() {
                        tracing::debug!(%error, "the hints could not be counted again");
                    }
                    replica.hints.oldest_since_ms()
                })
                .await
                .flatten()
                .unwrap_or_default();
            let totals = core.replica.hints.totals();
            tell(core, totals.values().map(|totals| totals.hints).sum(), oldest);
            for target in totals.into_keys() {
                if targets.insert(target) {
                    let core = &core;
                    passes.push(async move {
                        deliver_all(core, target).await;
                        target
                    });
                }
            }
        }
    }
}

/// Announces the number and age of this node's hints by gossip.
fn tell(core: &Core, hints: u64, oldest_since_ms: Option<u64>) {
    let now_ms = core.env.wall_ms();
    core.gossip
        .set_hints(hints, oldest_since_ms.map(|since_ms| now_ms.saturating_sub(since_ms) / 1000));
}

/// Delivers the hints for `target` until none is left, or until delivery fails.
async fn deliver_all(core: &Core, target: NodeId) {
    let hints = &core.replica.hints;
    let mut after = None;
    let mut refused: Option<String> = None;
    let (begun, mut has_gap) = (hints.now(), false);
    while !core.cluster.outdated.initialized() && may_deliver(core, target) {
        let read = move |replica: &Arc<Replica>| {
            replica.hints.page(&target, after, IN_FLIGHT_MAX, BYTES_IN_FLIGHT_MAX)
        };
        let page = core.read_apart(Work::HintDelivery, read).await.flatten();
        let (batch, more) = match page {
            Ok(page) => page,
            Err(error) => {
                return hints.note_outcome(target, Some(format!("the store of hints: {error}")));
            }
        };
        after = batch.last().map(|queued| queued.sequence).or(after);
        let mut under_way: FuturesUnordered<_> =
            batch.iter().map(|queued| deliver(core, target, queued)).collect();
        let mut lost = None;
        while let Some(outcome) = under_way.next().await {
            match outcome {
                Ok(()) => {}
                Err(Undelivered::Changed) => has_gap = true,
                Err(Undelivered::Refused(reason)) => refused = Some(reason),
                Err(Undelivered::NoAnswer(reason)) => lost = Some(reason),
            }
        }
        if let Some(reason) = lost {
            return hints.note_outcome(target, Some(reason));
        }
        if let (Some(through), None, false) = (after, &refused, has_gap) {
            hints.note_delivered(target, begun, through);
        }
        if !more {
            break;
        }
    }
    hints.note_outcome(target, refused);
}

/// Why a hint was not delivered.
enum Undelivered {
    /// This hint cannot be delivered. Others may be.
    Refused(String),
    /// The target, or this node's store, does not answer.
    NoAnswer(String),
    /// The hint has changed before all successors of its target had it. The next pass repeats it.
    Changed,
}

/// Delivers one hint, and removes it once its target has it on disk.
async fn deliver(core: &Core, target: NodeId, queued: &QueuedHint) -> Result<(), Undelivered> {
    let Some(_permit) = core.background.permit(Work::HintDelivery).await else {
        return Err(Undelivered::NoAnswer("other background work comes first".into()));
    };
    turn().await;
    let (bucket, name) = parse_record_key(&queued.record_key).ok_or_else(|| {
        Undelivered::Refused("a hint is stored under a key of an unknown form".into())
    })?;
    let key = Key::new(bucket, name, core.cluster.view().membership.partitions());
    if is_refilling(core, target, &key) {
        return Err(undelivered(target, SendError::Refilling));
    }
    let source = Source::Hint(target);
    let (stamped, damaged) = match remote::read_local(core, &key, &source) {
        Ok(Some(stamped)) => match Incoming::verify(stamped.state.clone(), stamped.marks) {
            Ok(_) => (Some(stamped), None),
            Err(error @ DecodeError::Newer { .. }) => {
                return Err(Undelivered::Refused(unreadable(error).to_string()));
            }
            // The target would always refuse a damaged state.
            Err(error) => (Some(stamped), Some(error.to_string())),
        },
        // Delivered in the meantime.
        Ok(None) => return Ok(()),
        Err(StorageError::Damaged { reason }) => (None, Some(reason)),
        Err(error @ StorageError::Newer { .. }) => {
            return Err(Undelivered::Refused(error.to_string()));
        }
        Err(error) => return Err(Undelivered::NoAnswer(format!("the store of hints: {error}"))),
    };
    let stamped = match (stamped, damaged) {
        (Some(stamped), None) => stamped,
        (stamped, reason) => {
            tracing::error!(%target, ?reason, "a hint is damaged and is removed: its target lacks a write until anti-entropy has compared the replicas");
            core.replica.metrics.hints_damaged.inc();
            return remove(core, target, queued, stamped.map(|stamped| stamped.state))
                .await
                .map(drop);
        }
    };
    let homes = core.partitions.members(key.partition).homes.clone();
    let state = if homes.contains(&target) {
        match give(core, target, &key, &source, stamped).await {
            Ok(taken) => taken,
            // Delivered or collected in the meantime.
            Err(SendError::Gone) => return Ok(()),
            Err(error) => return Err(undelivered(target, error)),
        }
    } else {
        // The target is no longer a home replica. The hint goes to all current ones, because it is
        // not known which of them have the write.
        let given = give_to_members(core, &homes, target, &key, &source, stamped).await?;
        given.ok_or(Undelivered::Changed)?
    };
    if remove(core, target, queued, Some(state)).await? {
        core.metrics.hints_delivered.inc();
    } else {
        // A later write was merged into the hint, so it will be delivered again.
        core.metrics.hints_changed.inc();
    }
    Ok(())
}

/// Whether hints for `target` can be delivered: to itself, or, if it has left, to the replicas that
/// replaced it.
fn may_deliver(core: &Core, target: NodeId) -> bool {
    core.peers.is_reachable(target) || core.cluster.view().membership.departure(&target).is_some()
}

/// Whether the new disk of `target` is not yet a replica of the key. It goes if the former disk
/// returns, so it must not get the last copy of a write.
fn is_refilling(core: &Core, target: NodeId, key: &Key) -> bool {
    let view = core.cluster.view();
    let members = core.partitions.members(key.partition);
    with_fate(&view, &members, Fate::Missing).any(|replica| replica.node == target)
}

/// Sends a state to `to` and asks for a durable write, because the hint is removed afterwards.
/// Returns the state that `to` has stored.
async fn give(
    core: &Core,
    to: NodeId,
    key: &Key,
    source: &Source,
    stamped: StampedState,
) -> Result<Bytes, SendError> {
    let options = SendOptions {
        class: Class::Background,
        durable: true,
        hint_for: None,
        timeout: CALL_TIMEOUT,
    };
    let (reply, taken) = remote::send(core, to, key, source, stamped, options).await?;
    // This node may not know of the new disk yet.
    if Standing::of(reply.stamp) == Standing::LacksData {
        return Err(SendError::Refilling);
    }
    Ok(taken)
}

fn undelivered(to: NodeId, error: SendError) -> Undelivered {
    match error {
        SendError::Peer(PeerError::Refused(failure)) => {
            Undelivered::Refused(format!("{to} refuses a hint: {failure}"))
        }
        SendError::Refilling => Undelivered::Refused(format!("{to}: {error}")),
        error => Undelivered::NoAnswer(error.to_string()),
    }
}

/// Sends the hint to all current home replicas, because `target` is no longer one. Returns the
/// state that all of them have stored, or `None` if the hint has changed or is gone.
async fn give_to_members(
    core: &Core,
    homes: &[NodeId],
    target: NodeId,
    key: &Key,
    source: &Source,
    stamped: StampedState,
) -> Result<Option<Bytes>, Undelivered> {
    let state = stamped.state.clone();
    for &home in homes {
        let taken = if home == core.cluster.me.id {
            take_here(core, key, stamped.clone())
                .await
                .map(|()| state.clone())
                .map_err(SendError::Here)
        } else {
            give(core, home, key, source, stamped.clone()).await
        };
        match taken {
            // The state was read again for this replica, and the others have an older one.
            Ok(taken) if taken != state => return Ok(None),
            Ok(_) => {}
            Err(SendError::Gone) => return Ok(None),
            Err(error) => {
                return Err(match undelivered(home, error) {
                    // The failure concerns one successor, not the target. Other hints for the
                    // target may go to other replicas.
                    Undelivered::NoAnswer(reason) => Undelivered::Refused(format!(
                        "{target} is no longer a home replica of the key, and its successor {home} cannot take the hint: {reason}"
                    )),
                    refused => refused,
                });
            }
        }
    }
    Ok(Some(state))
}

/// Merges a state into this node's own record, and waits until it is on disk.
async fn take_here(core: &Core, key: &Key, stamped: StampedState) -> Result<(), MergeError> {
    let incoming = Incoming::verify(stamped.state, stamped.marks).map_err(unreadable)?;
    let conflict = core.cluster.view().buckets.get(&key.bucket).conflict;
    core.replica.merge(key, incoming, conflict, Durability::Disk, Purpose::NewValue).await.map(drop)
}

async fn remove(
    core: &Core,
    target: NodeId,
    queued: &QueuedHint,
    delivered: Option<Bytes>,
) -> Result<bool, Undelivered> {
    let failed =
        |error: StorageError| Undelivered::NoAnswer(format!("the store of hints: {error}"));
    let (sender, removed) = oneshot::channel();
    core.replica
        .hints
        .remove_delivered(target, queued, delivered, |outcome| drop(sender.send(outcome)))
        .map_err(failed)?;
    removed.await.unwrap_or(Err(StorageError::Closed)).map_err(failed)
}

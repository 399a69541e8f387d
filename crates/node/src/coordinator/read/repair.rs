//! Read repair: updates replicas that returned an older state (paper, section 5).

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Conflict, State};
use dynkv_replica::{
    partitions::MergeError,
    record::{Incoming, Key, Place},
};
use dynkv_ring::NodeId;
use dynkv_store::{Durability, Purpose};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;

use crate::{
    background::Work,
    coordinator::read::Read,
    core::Core,
    remote::{self, SendOptions, Source, StampedState},
};

/// How long to wait after the answer for slower replicas, which may need repair, too.
const STRAGGLERS: Duration = Duration::from_secs(2);

impl Read<'_> {
    /// Adds to the trace which replicas need repair or are late, and that the quorum is met.
    pub(super) fn note_outcome(&self) {
        let trace = &self.context.trace;
        if trace.is_on() {
            for home in self.behind().map(|(_, behind)| behind).unwrap_or_default() {
                trace.add(home, || "is behind: read repair updates it after the answer".into());
            }
        }
        let me = self.core.cluster.me.id;
        self.context.note_outcome(me, self.decisions.quorum(), "replicas have answered");
    }

    /// The merged state, and the home replicas that hold a different one. `None` if there are none.
    fn behind(&self) -> Option<(Bytes, BTreeSet<NodeId>)> {
        if !self.from_fallback && self.merged.held().all(|(_, held)| held == self.merged.own) {
            return None;
        }
        let encoded = self.merged.state.encode();
        let digest = State::digest(&encoded).ok()?;
        let behind = self.merged.held().filter(|(_, held)| *held != Some(digest));
        Some((encoded, behind.map(|(home, _)| home).collect()))
    }

    /// Waits for slower replicas, then writes the merged state to all that hold a different one.
    pub(super) async fn repair(&mut self) {
        let mut _permit = None;
        if let Some(large_bytes) = self.turn.end() {
            // A large state awaits no late answer, to free its memory. A later get can repair it.
            let Some(permit) = self.context.queues.repairs.enter_now(large_bytes) else { return };
            _permit = Some(permit);
        } else if !self.answers.is_empty() {
            self.take_stragglers(self.context.deadline.min(Instant::now() + STRAGGLERS)).await;
        }
        if let Some((encoded, behind)) = self.behind() {
            // Boxed, so that the task of a plain get stays small.
            Box::pin(self.update(behind, encoded)).await;
        }
    }

    /// Writes the merged state, which is `encoded`, to the home replicas that are `behind`.
    async fn update(&mut self, behind: BTreeSet<NodeId>, encoded: Bytes) {
        let Some(_permit) = self.core.background.permit(Work::ReadRepair).await else { return };
        let Some(marks) = self.merged.marks() else { return };
        let me = self.core.cluster.me.id;
        let source = Source::At(Place::of(&self.context.members.homes, &me), self.conflict);
        let options = SendOptions {
            class: Class::Background,
            durable: false,
            hint_for: None,
            timeout: STRAGGLERS,
        };
        let mut repairs = FuturesUnordered::new();
        let mut own_behind = false;
        for home in behind {
            self.core.metrics.read_repairs.inc();
            if home == me {
                let incoming = Incoming::new(encoded.clone(), self.merged.state.clone(), marks);
                own_behind = matches!(
                    self.core
                        .replica
                        .merge(
                            self.key,
                            incoming,
                            self.conflict,
                            Durability::Memory,
                            Purpose::NewValue
                        )
                        .await,
                    Err(MergeError::Behind(_))
                );
            } else {
                let held = StampedState::new(encoded.clone(), marks);
                repairs.push(remote::send(self.core, home, self.key, &source, held, options));
            }
        }
        while let Some(repaired) = repairs.next().await {
            if let Err(error) = repaired {
                tracing::debug!(%error, "a replica was not repaired");
            }
        }
        if own_behind {
            let mut others = self.merged.different();
            others.retain(|node| *node != me);
            ask_again(self.core, self.key, self.conflict, others).await;
        }
    }
}

/// Repairs this node's copy after it has refused a state as too old.
///
/// The state was read before the other replicas had made the promises that this node has made. They
/// make them now, and read again.
async fn ask_again(core: &Core, key: &Key, conflict: Conflict, others: Vec<NodeId>) {
    for other in others {
        let Ok((marks, state)) = remote::fetch(core, other, key, STRAGGLERS).await else {
            continue;
        };
        let Ok(incoming) = Incoming::verify(state, marks) else { continue };
        if let Err(error) =
            core.replica.merge(key, incoming, conflict, Durability::Memory, Purpose::NewValue).await
        {
            tracing::debug!(%error, "the copy on this node was not repaired");
        }
    }
}

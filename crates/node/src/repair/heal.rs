//! Repairs damaged records from the other home replicas.
//!
//! A damaged header may have contained a version, or the context of a delete, that no other replica
//! has. That is lost, as with a lost disk.
//!
//! **Damaged header.** The node answers requests for the key with an error until *all* other home
//! replicas have answered, and then stores the union of their states. A single answer is not
//! enough. Suppose that this node and `b` have acknowledged a put, which `c` lacks. If this node
//! took over the state of `c`, only `b` would still have the put, and a read from this node and `c`
//! would miss it. A home replica that reports its own copy as damaged counts as answered. One that
//! fails in any other way does not, because it may have the last intact copy.
//!
//! **No other replica has a state.** The record stays, because removing it would turn an error into
//! "not found" without evidence. The exception is a key that the digest index lists as deleted: the
//! other replicas may have removed its tombstone already. This node then starts a round of garbage
//! collection for the key. The round removes the record after it has proved that no node holds an
//! older state.
//!
//! **Damaged value.** The header still lists the versions, so one intact copy of the value is
//! enough.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_proto::{Failure, FailureCode, Marks};
use dynkv_replica::{
    Replica,
    partitions::MergeError,
    record::{Incoming, Key, parse_record_key},
};
use dynkv_ring::NodeId;
use dynkv_store::{Space, StorageError};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{sync::oneshot, time::timeout};

use crate::{background::Work, core::Core, gc::GarbageCollector, peers::PeerError, remote};

/// The pause before records that could not be healed are tried again.
const PERIOD: Duration = Duration::from_secs(5);

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Heals the damaged records of this node.
pub(crate) struct Healer {
    core: Arc<Core>,
    gc: Arc<GarbageCollector>,
}

impl Healer {
    pub(crate) fn new(core: Arc<Core>, gc: Arc<GarbageCollector>) -> Healer {
        Healer { core, gc }
    }
}

impl Healer {
    /// Heals until the node stops.
    pub(crate) async fn run(self) {
        let core = &self.core;
        let damaged = &core.replica.damaged;
        loop {
            drop(timeout(PERIOD, damaged.wake.notified()).await);
            for record in damaged.all() {
                let Some(_permit) = core.background.permit(Work::AntiEntropy).await else { break };
                match self.heal(&record).await {
                    Ok(true) => damaged.remove(&record),
                    Ok(false) => {}
                    Err(error) => tracing::debug!(%error, "a damaged record was not healed"),
                }
            }
        }
    }

    /// Tries to heal one record. Returns whether it is intact, or no longer on this node.
    async fn heal(&self, record: &Bytes) -> Result<bool, MergeError> {
        let core = &self.core;
        let view = core.cluster.view();
        let Some((bucket, key)) = parse_record_key(record) else { return Ok(true) };
        let key = Key::new(bucket, key, view.membership.partitions());
        let (homes, holds) = core
            .partitions
            .look(key.partition.0, |it| (it.members.homes.clone(), it.rules.holds()));
        // Also heal records that will be handed over: damaged ones cannot be.
        if !holds {
            return Ok(true);
        }
        let conflict = view.buckets.get(&key.bucket).conflict;
        let mut answers: FuturesUnordered<_> = homes
            .iter()
            .filter(|home| **home != core.cluster.me.id)
            .map(|home| ask(core, *home, &key))
            .collect();
        let (mut union, mut all_answered): (Option<Incoming>, bool) = (None, true);
        let mut marks = None;
        while let Some(copy) = answers.next().await {
            let read_under = match &copy {
                PeerCopy::Intact(incoming) => Some(incoming.marks),
                PeerCopy::Absent(marks) => Some(*marks),
                PeerCopy::Damaged | PeerCopy::Unknown => None,
            };
            if let Some(read_under) = read_under {
                let Some(both) = marks.unwrap_or(read_under).merged(read_under) else {
                    // One of the nodes has an old disk, and will detect that itself.
                    return Ok(false);
                };
                marks = Some(both);
            }
            match (copy, &mut union) {
                (PeerCopy::Intact(incoming), None) => union = Some(incoming),
                (PeerCopy::Intact(incoming), Some(union)) => {
                    union.state.merge(incoming.state, conflict);
                    union.bytes = union.state.encode();
                }
                (PeerCopy::Absent(_) | PeerCopy::Damaged, _) => {}
                (PeerCopy::Unknown, _) => all_answered = false,
            }
        }
        let (Some(mut union), Some(marks)) = (union, marks) else {
            self.gc.collect_damaged(&view, &key).await?;
            return Ok(is_gone(core, &key)?);
        };
        union.marks = marks;
        let (sender, healed) = oneshot::channel();
        core.replica
            .heal(&key, union, all_answered, conflict, |outcome| drop(sender.send(outcome)))?;
        healed.await.unwrap_or(Err(StorageError::Closed.into()))
    }
}

/// The answer of another home replica.
enum PeerCopy {
    Intact(Incoming),
    Absent(Marks),
    Damaged,
    /// The replica may hold versions that all others lack.
    Unknown,
}

/// Whether neither the record nor an index entry for it exists.
fn is_gone(core: &Core, key: &Key) -> Result<bool, StorageError> {
    let Replica { trees, storage, .. } = &*core.replica;
    Ok(trees.committed_summary(&key.at())?.is_none()
        && storage.get(Space::Records, &key.record)?.is_none())
}

async fn ask(core: &Core, home: NodeId, key: &Key) -> PeerCopy {
    match remote::fetch(core, home, key, CALL_TIMEOUT).await {
        Ok((marks, state)) if state.is_empty() => PeerCopy::Absent(marks),
        // A home replica verifies its state before it sends it, so its stored copy is intact.
        Ok((marks, state)) => {
            Incoming::verify(state, marks).map_or(PeerCopy::Unknown, PeerCopy::Intact)
        }
        Err(PeerError::Refused(failure)) if reports_damage(home, &failure) => PeerCopy::Damaged,
        Err(_) => PeerCopy::Unknown,
    }
}

/// Whether `home` has refused a read because its record is damaged.
///
/// A full, failing or closed store answers with the same code. Released nodes tell damage apart
/// only by the message, so its text is part of the protocol. An unreadable block proves nothing,
/// because the next read may succeed.
fn reports_damage(home: NodeId, failure: &Failure) -> bool {
    let beginning = format!("node {home}: a stored record is damaged: ");
    let reason = failure.message.strip_prefix(&beginning);
    let is_lost = reason.is_some_and(|reason| reason != StorageError::UNREADABLE_BLOCK);
    failure.code == FailureCode::Storage && is_lost
}

#[cfg(test)]
mod tests {
    use dynkv_store::DiskProblem;

    use super::*;

    #[test]
    fn only_a_damaged_record_counts_as_lost() {
        let counts = |error: StorageError| {
            let failure = Failure::not_done(FailureCode::Storage, format!("node n2: {error}"));
            reports_damage("n2".parse().unwrap(), &failure)
        };
        let damaged = StorageError::Damaged { reason: "a record is cut short".into() };
        assert!(!counts(StorageError::Failed { reason: damaged.to_string() }));
        assert!(!counts(StorageError::Newer { reason: "it has format 2".into() }));
        assert!(!counts(DiskProblem::Stalled { seconds: 9 }.into()));
        assert!(!counts(StorageError::Closed));
        // The words with which released nodes report an `EIO`.
        let reason = "a block of the store is unreadable; the node's next start rebuilds the store";
        assert!(!counts(StorageError::Damaged { reason: reason.into() }));
        assert!(counts(damaged));
    }
}

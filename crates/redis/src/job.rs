//! The operations of one connection on one key, from their arrival to their replies.
//!
//! Invariant: a job is written only if its connection was open after the read. Otherwise a client
//! could give up a `SET` at a paused gateway, log out at another one, and the `SET` would then read
//! the logout and replace it. A job that has read earlier is dropped, or is checked again.

use std::collections::BTreeSet;

use bytes::Bytes;
use dynkv_client::proto::PutId;
use dynkv_client::{Error, Fetched, Sibling};
use dynkv_http::port::Peer;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::draft::Draft;
use crate::found::Found;
use crate::operation::{Copied, Operation};
use crate::reply::{Reply, TRY_AGAIN, bulk, unsupported};
use crate::store::{Key, Written};

/// Operations of one connection that take effect together.
pub(crate) struct Job {
    pub(crate) operations: Vec<Operation>,
    pub(crate) deadline: Instant,
    /// Why its latest attempt was refused. It gets this reply when its time is up.
    pub(crate) refusal: Option<Reply>,
    /// Without `safety`: the beginning of its first attempt that another write has refused.
    pub(crate) starves_since: Option<Instant>,
    /// The new key of a `RENAME` when its old key was last found unchanged.
    checked: Option<Assigned>,
    peer: Peer,
    replies: oneshot::Sender<Result<Done, Reply>>,
}

impl Job {
    pub(crate) fn new(
        operations: Vec<Operation>,
        deadline: Instant,
        peer: Peer,
        replies: oneshot::Sender<Result<Done, Reply>>,
    ) -> Job {
        Job {
            operations,
            deadline,
            refusal: None,
            starves_since: None,
            checked: None,
            peer,
            replies,
        }
    }

    pub(crate) fn is_blind(&self) -> bool {
        Operation::are_blind(&self.operations)
    }

    /// Sends the `replies` of the `draft`, which has been `written`.
    pub(crate) fn answer(self, mut replies: Vec<Reply>, draft: &Draft<'_>, written: &Written) {
        let mut copied = Copied::Nothing;
        for (operation, reply) in self.operations.iter().zip(&mut replies) {
            match (operation, &written.touched) {
                (Operation::GetExpire(_), Some(touched)) => {
                    if let Some(value) = draft.prolonged_value(touched) {
                        *reply = bulk(value);
                    }
                }
                (Operation::Become { .. }, _) => {
                    let id = written.id.filter(|_| self.copies_over(draft.found).is_none());
                    let writes = id.and_then(|id| draft.writes_of_copy(id));
                    copied = writes.map_or(Copied::ForGood, Copied::Created);
                }
                _ => {}
            }
        }
        drop(self.replies.send(Ok(Done { replies, copied })));
    }

    /// The name and the `writes` of the old key, if this job copies it over other data.
    fn copies_over(&self, found: &Found) -> Option<(&Bytes, u128)> {
        let [Operation::Become { origin, .. }] = &self.operations[..] else { return None };
        let is_other = found.data.exists() && origin.copied != Copied::Created(found.writes);
        is_other.then_some((&origin.name, origin.writes))
    }

    /// Whether this job is a `RENAME` that would replace other data, although its old key has
    /// changed. That data may be a newer copy, which another `RENAME` of the same key has made.
    async fn is_outdated(
        &mut self,
        key: &Key<'_>,
        read: &Fetched,
        found: &Found,
    ) -> Result<bool, Error> {
        let Some((name, writes)) = self.copies_over(found) else { return Ok(false) };
        let assigned = Assigned::of(&read.siblings);
        let is_ordered = key.rules(found).is_ordered;
        // Each further read before the write gives the writers of a busy key time to refuse it.
        if self.checked.as_ref().is_some_and(|it| !assigned.may_be_copied_since(it, is_ordered)) {
            return Ok(false);
        }
        let old = Box::pin(Key { name, ..*key }.read()).await?;
        self.checked = Some(assigned);
        Ok(old.writes != writes)
    }
}

/// The writes that have made the values of a key, or of its fields. Increments are not among them.
struct Assigned(BTreeSet<PutId>);

impl Assigned {
    fn of(siblings: &[Sibling]) -> Assigned {
        let assigns = |it: &&Sibling| it.element.as_ref().is_none_or(|it| it.value.is_some());
        Assigned(siblings.iter().filter(assigns).map(|it| it.put_id).collect())
    }

    /// A copy assigns. If the changes of the key have one order, it also replaces all earlier ones.
    fn may_be_copied_since(&self, earlier: &Assigned, is_ordered: bool) -> bool {
        !self.0.is_subset(&earlier.0) && (!is_ordered || self.0.is_disjoint(&earlier.0))
    }
}

/// The outcome of a job.
#[derive(Default)]
pub(crate) struct Done {
    /// One for each operation. A copy whose old key has changed is not run, and has none.
    pub(crate) replies: Vec<Reply>,
    pub(crate) copied: Copied,
}

/// Answers and removes the jobs that fail a check.
pub(crate) fn refuse(batch: &mut Vec<Job>, check: impl Fn(&Job) -> Result<(), Reply>) {
    for job in std::mem::take(batch) {
        match check(&job) {
            Ok(()) => batch.push(job),
            Err(error) => drop(job.replies.send(Err(error))),
        }
    }
}

/// Answers and removes the jobs that must not run on this read. Returns whether the others may.
pub(crate) async fn check_after_read(
    batch: &mut Vec<Job>,
    key: &Key<'_>,
    read: &Fetched,
    found: &Found,
) -> bool {
    refuse(batch, |job| {
        if job.peer.has_left() {
            Err(unsupported("the client has closed its side: keep it open until the reply"))
        } else if Instant::now() < key.deadline {
            Ok(())
        } else {
            Err(Reply::Error(TRY_AGAIN, "the gateway was paused: repeat it".into()))
        }
    });
    let Some(first) = batch.first_mut() else { return false };
    let outdated = first.is_outdated(key, read, found).await;
    if outdated == Ok(false) {
        return true;
    }
    drop(batch.remove(0).replies.send(outdated.map(|_| Done::default()).map_err(Reply::from)));
    false
}

/// The operations of each job.
pub(crate) fn operations(batch: &[Job]) -> Vec<&[Operation]> {
    batch.iter().map(|job| &job.operations[..]).collect()
}

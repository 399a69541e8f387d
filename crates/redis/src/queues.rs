//! The writes that wait for one key. They share a read and a write, instead of racing each other.
//!
//! Invariant: a job is written only if its connection was open after the read. Otherwise a client
//! could give up a `SET` at a paused gateway, log out at another one, and the `SET` would then read
//! the logout and replace it. A job that has read earlier is dropped, or is checked again.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_client::proto::Lifetime;
use dynkv_client::{Client, Error, Fetched};
use dynkv_http::port::Peer;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::draft::{Draft, not_shortened};
use crate::found::Found;
use crate::operation::{Copied, Data, NEVER, Operation, Read};
use crate::plan::plan;
use crate::rename::Assigned;
use crate::reply::{Reply, TRY_AGAIN, UNKNOWN, bulk, error};
use crate::sharing::run_first_jobs;
use crate::store::{Basis, Failure, Key, Written, time_left};

/// The jobs that share a write.
const BATCH_MAX: usize = 128;

/// After so many conflicts in a row, the nodes' word "invalid" is passed on.
const INVALID_MAX: u32 = 3;

/// How often a map gets its first expiry again. Another client may have deleted and created it.
const EXPIRE_AGAIN_MAX: u32 = 3;

/// The pause after a conflict is random, and at most this long for each conflict in a row.
const PAUSE: Duration = Duration::from_millis(1);

/// A bucket and a key.
type Address = (Arc<str>, Bytes);

/// A connection has one job for a key at a time, so the limit of connections bounds a queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queues(Arc<Mutex<HashMap<Address, mpsc::UnboundedSender<Job>>>>);

/// Operations of one connection that take effect together.
struct Job {
    operations: Vec<Operation>,
    deadline: Instant,
    /// The beginning of its first attempt that another write has refused.
    starves_since: Option<Instant>,
    /// The new key of a `RENAME` when its old key was last found unchanged.
    checked: Option<Assigned>,
    peer: Peer,
    replies: oneshot::Sender<Result<Done, Reply>>,
}

impl Job {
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
        let is_ordered = key.rules(found).is_ordered();
        // Each further read before the write gives the writers of a busy key time to refuse it.
        if self.checked.as_ref().is_some_and(|it| !assigned.may_be_copied_since(it, is_ordered)) {
            return Ok(false);
        }
        let old = Box::pin(Key { name, ..*key }.read()).await?;
        self.checked = Some(assigned);
        Ok(old.writes != writes)
    }
}

/// The outcome of a job.
#[derive(Default)]
pub(crate) struct Done {
    /// One for each operation. A copy whose old key has changed is not run, and has none.
    pub(crate) replies: Vec<Reply>,
    pub(crate) copied: Copied,
}

impl Queues {
    /// Returns a reply for each operation, or one error for all.
    pub(crate) async fn run(
        &self,
        key: &Key<'_>,
        operations: Vec<Operation>,
        peer: Peer,
    ) -> Result<Done, Reply> {
        let (replies, answered) = oneshot::channel();
        let deadline = key.deadline;
        let job = Job { operations, deadline, starves_since: None, checked: None, peer, replies };
        self.push(key, job);
        let text = "the gateway has stopped or crashed during the command: read the key";
        answered.await.unwrap_or_else(|_| Err(Reply::Error(UNKNOWN, text.into())))
    }

    fn push(&self, key: &Key<'_>, job: Job) {
        let address = (key.bucket.into(), key.name.clone());
        let mut queues = self.0.lock();
        let unsent = match queues.get(&address) {
            // This fails if the task of the queue has crashed.
            Some(queue) => queue.send(job).err().map(|error| error.0),
            None => Some(job),
        };
        if let Some(job) = unsent {
            let (queue, arrivals) = mpsc::unbounded_channel();
            queues.insert(address.clone(), queue);
            // Boxed, because Tokio would copy the large task several times.
            tokio::spawn(Box::pin(self.clone().drain(key.client.clone(), address, job, arrivals)));
        }
    }

    async fn drain(
        self,
        client: Client,
        address: Address,
        first: Job,
        mut arrivals: mpsc::UnboundedReceiver<Job>,
    ) {
        // `alone`: the first jobs, which run one by one, because their common write was refused.
        let (mut jobs, mut alone, mut conflicts) = (VecDeque::from([first]), 0_usize, 0);
        let mut is_contended = false;
        loop {
            {
                let mut queues = self.0.lock();
                jobs.extend(std::iter::from_fn(|| arrivals.try_recv().ok()));
                if jobs.is_empty() {
                    queues.remove(&address);
                    return;
                }
            }
            let count = if alone > 0 { 1 } else { jobs.len().min(BATCH_MAX) };
            let mut batch: Vec<Job> = jobs.drain(..count).collect();
            let begun = Instant::now();
            let failure = attempt(&client, &address, &mut batch, is_contended).await.err();
            match failure {
                Some(Failure::Changed) => {
                    conflicts += 1;
                    // The other jobs may have shared only the guard of the first one.
                    if let Some(first) = batch.first_mut() {
                        first.starves_since.get_or_insert(begun);
                        batch.rotate_left(1);
                    }
                }
                Some(Failure::Invalid(_)) if conflicts < INVALID_MAX => conflicts += 1,
                Some(Failure::Invalid(error) | Failure::Other(error)) => match error.code() {
                    Some("ERR" | "OOM") if batch.len() > 1 => alone = batch.len(),
                    _ => refuse(&mut batch, |_| Err(error.clone())),
                },
                None => conflicts = 0,
            }
            is_contended |= conflicts > 0;
            if batch.is_empty() {
                (alone, conflicts) = (alone.saturating_sub(1), 0);
            } else if conflicts > 1 {
                sleep((PAUSE * conflicts.min(8)).mul_f64(rand::random())).await;
            }
            batch.into_iter().rev().for_each(|job| jobs.push_front(job));
        }
    }
}

/// Answers and removes the jobs that fail a check.
fn refuse(batch: &mut Vec<Job>, check: impl Fn(&Job) -> Result<(), Reply>) {
    for job in std::mem::take(batch) {
        match check(&job) {
            Ok(()) => batch.push(job),
            Err(error) => drop(job.replies.send(Err(error))),
        }
    }
}

/// Reads the key, runs the jobs, and writes the result. Leaves the unanswered jobs in `batch`.
async fn attempt(
    client: &Client,
    (bucket, name): &Address,
    batch: &mut Vec<Job>,
    is_contended: bool,
) -> Result<(), Failure> {
    refuse(batch, |job| time_left(job.deadline).map(drop));
    let Some(deadline) = batch.iter().map(|job| job.deadline).min() else { return Ok(()) };
    // Another node may take a life for ended a moment before the leader does.
    let mut operations = batch.iter().flat_map(|job| &job.operations);
    let reads_at_leader =
        is_contended || operations.any(|it| matches!(it, Operation::Read(Read::Ttl { .. })));
    let key = Key { client, bucket, name, deadline, reads_at_leader };
    let only_adds = batch.iter().all(|job| job.operations[0].only_adds());
    let deletes = batch.iter().flat_map(|job| &job.operations).any(Operation::deletes);
    let read = key.read_for_write(only_adds, deletes).await;
    let read = read.map_err(|error| Failure::Other(error.into()))?;
    let read_at = Instant::now();
    refuse(batch, |job| match job.peer.has_left() {
        true => Err(error("the client has closed its side: keep it open until the reply")),
        false if Instant::now() < deadline => Ok(()),
        false => Err(Reply::Error(TRY_AGAIN, "the gateway was paused: repeat it".into())),
    });
    let found = key.found(&read);
    if let Some(first) = batch.first_mut()
        && let outdated @ (Ok(true) | Err(_)) = first.is_outdated(&key, &read, &found).await
    {
        drop(batch.remove(0).replies.send(outdated.map(|_| Done::default()).map_err(Reply::from)));
        return Ok(());
    }
    let jobs = Vec::from_iter(batch.iter().map(|job| &job.operations[..]));
    let (draft, replies) = run_first_jobs(&found, key.rules(&found), &jobs);
    let starves_since = batch[..replies.len()].iter().filter_map(|job| job.starves_since).min();
    let is_blind = jobs[..replies.len()].iter().all(|job| Operation::are_blind(job));
    let basis = Basis::new(read, read_at, starves_since, is_blind);
    let Written { id, quantities, touched, .. } = key.write(&basis, plan(&draft)).await?;
    let prolonged = touched.and_then(|touched| draft.prolonged_value(&touched));
    let has_kept_life = has_kept_life(&key, &draft).await?;
    for (job, mut replies) in batch.drain(..replies.len()).zip(replies) {
        let mut copied = Copied::Nothing;
        for (operation, reply) in job.operations.iter().zip(&mut replies) {
            if let Some(corrected) = draft.correct(operation, reply, &quantities) {
                *reply = corrected;
            } else if let (Operation::GetExpire(_), Some(value)) = (operation, &prolonged) {
                *reply = bulk(value.clone());
            } else if let Operation::Become { .. } = operation {
                let id = id.filter(|_| job.copies_over(&found).is_none());
                let writes = id.and_then(|id| draft.writes_of_copy(id));
                copied = writes.map_or(Copied::ForGood, Copied::Created);
            } else if has_kept_life && operation.limits_life(reply) {
                *reply = not_shortened();
            }
        }
        drop(job.replies.send(Ok(Done { replies, copied })));
    }
    Ok(())
}

/// Whether a map without `one_life` has ignored its first expiry. After `PERSIST`, it has the
/// latest possible one, which readers cannot tell from none.
async fn has_kept_life(key: &Key<'_>, draft: &Draft<'_>) -> Result<bool, Failure> {
    let lasts = |data: &Data, expires_ms| matches!(data, Data::Map(_)) && expires_ms == NEVER;
    let Draft { found, is_replaced, expires_ms, .. } = *draft;
    let is_first = !is_replaced && expires_ms != NEVER && lasts(&found.data, found.expires_ms);
    if !is_first || draft.rules.one_life {
        return Ok(false);
    }
    let unsure = |error| Failure::Other(Reply::from(error).after("the key may lack its expiry"));
    for repeated in 0..=EXPIRE_AGAIN_MAX {
        if repeated > 0 {
            key.expire(Lifetime::UntilMs(expires_ms)).await.map_err(unsure)?;
        }
        let after = key.read().await.map_err(unsure)?;
        if !lasts(&after.data, after.expires_ms) {
            return Ok(false);
        }
    }
    Ok(true)
}

//! The writes that wait for one key. They share a read and a write, instead of racing each other.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_client::Client;
use dynkv_http::port::Peer;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::attempt::attempt;
use crate::before_safety;
use crate::buckets::has_safety;
use crate::job::{Done, Job, refuse};
use crate::operation::Operation;
use crate::reply::{LIMIT, Reply, UNKNOWN, UNSUPPORTED};
use crate::store::{Failure, Key, time_left};

/// The jobs that share a write.
const BATCH_MAX: usize = 128;

/// After so many refusals in a row, the nodes' word "invalid" is passed on.
const INVALID_MAX: u32 = 3;

/// The pause after a refusal is random. Its limit grows by this time with each refusal in a row.
const PAUSE: Duration = Duration::from_millis(1);

/// After so many refusals in a row, a failure is more likely than a race, and the pauses are long.
const RACES_MAX: u32 = 8;
const LONG_PAUSE: Duration = Duration::from_millis(100);

/// A bucket and a key.
type Address = (Arc<str>, Bytes);

/// A connection has one job for a key at a time, so the limit of connections bounds a queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queues(Arc<Mutex<HashMap<Address, mpsc::UnboundedSender<Job>>>>);

impl Queues {
    /// Returns a reply for each operation, or one error for all.
    pub(crate) async fn run(
        &self,
        key: &Key<'_>,
        operations: Vec<Operation>,
        peer: Peer,
    ) -> Result<Done, Reply> {
        let (replies, answered) = oneshot::channel();
        self.push(key, Job::new(operations, key.deadline, peer, replies));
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
        let mut jobs = VecDeque::from([first]);
        // So many of the first jobs run one by one, because their common write was refused.
        let mut alone = 0_usize;
        let mut refusals = 0;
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
            let has_safety = has_safety(&client.view());
            let mut batch =
                next_batch(&mut jobs, if alone > 0 { 1 } else { BATCH_MAX }, has_safety);
            refuse(&mut batch, |job| match time_left(job.deadline) {
                Ok(_) => Ok(()),
                Err(error) => Err(job.refusal.clone().unwrap_or(error)),
            });
            let Some(deadline) = batch.iter().map(|job| job.deadline).min() else {
                alone = alone.saturating_sub(1);
                continue;
            };
            let key =
                Key { client: &client, bucket: &address.0, name: &address.1, deadline, has_safety };
            let attempted = if has_safety {
                attempt(&key, &mut batch).await
            } else {
                Box::pin(before_safety::attempt(&key, &mut batch, is_contended)).await
            };
            match attempted {
                Err(Failure::Refused(refusal)) if has_safety => {
                    refusals += 1;
                    batch.iter_mut().for_each(|job| job.refusal = Some(refusal.clone()));
                    // Without a majority, the blind jobs must not wait for the decided ones.
                    jobs.extend(batch.drain(..));
                }
                Err(Failure::Refused(_)) => refusals += 1,
                Err(Failure::Invalid(_)) if refusals < INVALID_MAX => refusals += 1,
                Err(Failure::Invalid(error) | Failure::Other(error)) => {
                    let may_be_of_one =
                        matches!(error.code(), Some("ERR" | "OOM" | LIMIT | UNSUPPORTED));
                    if batch.len() > 1 && may_be_of_one {
                        alone = batch.len();
                    } else {
                        refuse(&mut batch, |_| Err(error.clone()));
                        refusals = 0;
                    }
                }
                Ok(()) => refusals = 0,
            }
            is_contended |= refusals > 0;
            if batch.is_empty() {
                alone = alone.saturating_sub(1);
            }
            batch.into_iter().rev().for_each(|job| jobs.push_front(job));
            if refusals > 1 {
                let is_long = has_safety && refusals > RACES_MAX;
                let longest = if is_long { LONG_PAUSE } else { PAUSE * refusals.min(RACES_MAX) };
                sleep(longest.mul_f64(rand::random())).await;
            }
        }
    }
}

/// Takes the first job, and further ones up to `count`. A blind job must not share the turn of a
/// decided one, which a cut refuses.
fn next_batch(jobs: &mut VecDeque<Job>, count: usize, has_turns: bool) -> Vec<Job> {
    let is_blind = jobs.front().is_some_and(Job::is_blind);
    let mut batch = Vec::new();
    for _ in 0..jobs.len() {
        let Some(job) = jobs.pop_front() else { break };
        if batch.len() < count && (!has_turns || job.is_blind() == is_blind) {
            batch.push(job);
        } else {
            jobs.push_back(job);
        }
    }
    batch
}

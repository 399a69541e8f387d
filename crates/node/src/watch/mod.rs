//! Answers the clients that watch a bucket, from this node's own records.
//!
//! See `docs/internals/protocols/watch.md`.

mod expiries;
mod saved;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};
use dynkv_net::Responder;
use dynkv_proto::{
    Digest, Failure, FailureCode, Frame, KEY_BYTES_MAX, PartitionSet, State, WatchPoll,
    WatchPollReply, WatchStart, WatchStartReply, WatchedKey, check_bucket_name,
};
use dynkv_replica::{
    Replica,
    changes::{Changes, Found, LOGS_MAX},
    record::{Key, shown},
};
use dynkv_ring::{PartitionCount, Position};
use dynkv_store::StorageError;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    task::yield_now,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

use crate::{
    core::Core,
    tasks,
    watch::expiries::{Expiries, Left, RESCAN_WORK},
};

/// The polls that a node holds at once.
const POLLS_MAX: usize = 10_000;

/// The longest wait of a poll.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The changed keys in an answer.
const PAGE_KEYS: usize = 64;

/// An answer ends with the record that exceeds this length.
const PAGE_BYTES: usize = 64 * 1024;

/// The answers that are read at once. Other requests take turns with them.
const READS_AT_ONCE: usize = 2;

/// How long an answer waits for its turn, and for room in the byte budget.
const TURN_WAIT_MAX: Duration = Duration::from_secs(5);
const ROOM_PAUSE: Duration = Duration::from_millis(10);

/// How often a watched node checks its [`Standing`], and logs the values that have expired.
const CHECK_PERIOD: Duration = Duration::from_millis(500);

/// What decides whether a client should follow this node.
#[derive(Debug, Default, PartialEq, Eq)]
struct Standing {
    partitions: PartitionSet,
    is_isolated: bool,
}

/// The watches of a node.
pub(crate) struct Watches {
    core: Arc<Core>,
    /// With the number of changes of configurations at which it was made; `None`: not serving.
    standing: Mutex<(Option<u64>, Arc<Standing>)>,
    /// Notified when a watch starts.
    started: Notify,
    polls: Arc<Semaphore>,
    reads: Semaphore,
    expiries: Expiries,
}

impl Watches {
    pub(crate) fn new(core: Arc<Core>) -> Watches {
        let (polls, reads) = (Arc::new(Semaphore::new(POLLS_MAX)), Semaphore::new(READS_AT_ONCE));
        let (started, expiries) = (Notify::new(), Expiries::new(core.clone()));
        if saved::load(&core, &expiries) {
            started.notify_one();
        }
        Watches { core, standing: Mutex::default(), started, polls, reads, expiries }
    }

    /// Saves the logs for the next start. Called at the end of a clean stop.
    pub(crate) async fn save(&self) {
        if let Err(error) = saved::save(&self.core, &self.expiries).await {
            tracing::warn!(%error, "the logs of watches were not saved: the watches will reset");
        }
    }

    /// Makes sure that no key from before this call is saved. Called when an operator erases data.
    pub(crate) fn keep_off_disk(&self) {
        self.expiries.keep_off_disk();
        self.changes().keep_off_disk();
    }

    fn changes(&self) -> &Changes {
        &self.core.replica.records.changes
    }

    /// Keeps the standing current, logs expiries and ends unused logs. Sleeps while there are none.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.started.notified().await;
            while self.changes().expire() {
                self.check_standing();
                let next_check = Instant::now() + CHECK_PERIOD;
                let mut left = self.expiries.advance(None).await;
                while left != Left::Nothing && Instant::now() < next_check {
                    yield_now().await;
                    let mut permit = None;
                    // Neither a first scan nor the next check waits for the pause of a rescan.
                    if left == Left::Rescans {
                        let waiting =
                            timeout_at(next_check, self.core.background.permit(RESCAN_WORK));
                        let Ok(Some(granted)) = waiting.await else { break };
                        permit = Some(granted);
                    }
                    left = self.expiries.advance(permit).await;
                }
                sleep_until(next_check).await;
            }
            self.expiries.advance(None).await;
        }
    }

    /// Renews the standing. If it has changed, wakes the polls, so that their clients hear of it.
    fn check_standing(&self) -> Arc<Standing> {
        let Core { cluster, partitions, peers, replica, .. } = &*self.core;
        let view = cluster.view();
        let reaches_most = view.most_hosts(|id| id == cluster.me.id || peers.is_up(id));
        let version = cluster.serving(&view).is_ok().then(|| partitions.changes());
        let (known, old) = self.standing.lock().clone();
        let partitions = match version {
            None => PartitionSet::default(),
            _ if version == known => old.partitions.clone(),
            _ => {
                let all = view.membership.partitions().ids().map(|partition| partition.0);
                all.filter(|partition| self.has(*partition)).collect()
            }
        };
        let is_isolated = !reaches_most || replica.storage.problem().is_some();
        let new = Arc::new(Standing { partitions, is_isolated });
        *self.standing.lock() = (version, new.clone());
        if new != old {
            self.changes().wake_all();
        }
        new
    }

    /// The standing, if the node serves. A node that is starting has no gap in its saved logs.
    fn serving_standing(&self) -> Result<Arc<Standing>, Failure> {
        if let (Some(_), standing) = &*self.standing.lock() {
            return Ok(standing.clone());
        }
        self.core.cluster.serving(&self.core.cluster.view())?;
        Ok(self.check_standing())
    }

    fn has(&self, partition: u32) -> bool {
        !self.core.partitions.lacks_data(partition)
    }

    fn overloaded(&self, reason: &str) -> Failure {
        self.core.metrics.watch_refused.inc();
        let message = format!("node {} {reason}: try again later", self.core.cluster.me.id);
        Failure::not_done(FailureCode::Overloaded, message)
    }

    pub(crate) fn start(&self, request: &WatchStart) -> Result<WatchStartReply, Failure> {
        let view = self.core.cluster.view();
        self.core.cluster.serving(&view)?;
        check_bucket_name(&request.bucket)
            .map_err(|error| Failure::not_done(FailureCode::Invalid, error.to_string()))?;
        let log = self.changes().start(&request.bucket, || self.core.env.random());
        let full = || self.overloaded(&format!("logs the changes of {LOGS_MAX} buckets already"));
        let (log, position) = log.ok_or_else(full)?;
        self.expiries.begin(&request.bucket, log, position);
        self.started.notify_one();
        let Standing { partitions, is_isolated } = &*self.check_standing();
        let (partitions, is_isolated) = (partitions.clone(), *is_isolated);
        Ok(WatchStartReply { log, position, partitions, is_isolated, view: view.digest })
    }

    /// Answers a poll in a new task. Meanwhile it does not count as a request of its connection.
    pub(crate) fn poll(self: &Arc<Self>, poll: WatchPoll, mut responder: Responder) {
        let refuse = |responder: Responder, failure: Failure| {
            responder.send(Frame::new(&failure, Bytes::new()));
        };
        if poll.prefix.len() > KEY_BYTES_MAX as usize
            || poll.partitions.as_bytes().len() > PartitionSet::BYTES_MAX
            || check_bucket_name(&poll.bucket).is_err()
        {
            let message = "the bucket, the prefix or the partitions of a watch are invalid";
            return refuse(responder, Failure::not_done(FailureCode::Invalid, message));
        }
        let Ok(place) = self.polls.clone().try_acquire_owned() else {
            return refuse(responder, self.overloaded(&format!("serves {POLLS_MAX} watches")));
        };
        responder.park();
        self.expiries.cover(&poll.bucket, poll.log, &poll.prefix);
        let watches = self.clone();
        tasks::spawn(async move {
            watches.core.metrics.watch_polls.inc();
            match watches.answer(Arc::new(poll), &responder).await {
                Ok((reply, body)) => responder.send(Frame::new(&reply, body)),
                Err(failure) => refuse(responder, failure),
            }
            watches.core.metrics.watch_polls.dec();
            drop(place);
        });
    }

    async fn answer(
        &self,
        poll: Arc<WatchPoll>,
        responder: &Responder,
    ) -> Result<(WatchPollReply, Bytes), Failure> {
        let wait = Duration::from_millis(poll.wait_ms.into()).min(WAIT_MAX);
        let mut position = poll.position;
        let mut may_wait = true;
        let (changed, position, is_isolated) = loop {
            let standing = self.serving_standing()?;
            if !poll.partitions.is_subset(&standing.partitions) {
                return Ok(self.gap());
            }
            match self.changes().find(&poll, position, PAGE_KEYS, may_wait) {
                Found::Gap => return Ok(self.gap()),
                Found::Keys(keys, next) => break (keys, next, standing.is_isolated),
                Found::Wait(mut woken) => {
                    // An isolated node answers soon, so that the client looks for a better one.
                    let wait = if standing.is_isolated { wait / 10 } else { wait };
                    let woken = match timeout(wait, &mut woken).await {
                        Ok(woken) => woken.ok(),
                        Err(_) => {
                            self.changes().wake(&poll);
                            woken.try_recv().ok()
                        }
                    };
                    (position, may_wait) = (woken.unwrap_or(position), false);
                }
            }
        };
        let reply = WatchPollReply {
            has_gap: false,
            keys: Vec::new(),
            position,
            reserved: (),
            is_isolated,
        };
        if changed.is_empty() || responder.is_closed() {
            return Ok((reply, Bytes::new()));
        }
        let begun = Instant::now();
        let _turn = self.reads.acquire().await;
        yield_now().await;
        while !responder.has_room() {
            if begun.elapsed() > TURN_WAIT_MAX {
                return Err(self.overloaded("has no memory left for watches"));
            }
            sleep(ROOM_PAUSE).await;
        }
        self.read(poll, changed, reply).await
    }

    fn gap(&self) -> (WatchPollReply, Bytes) {
        self.core.metrics.watch_gaps.inc();
        let reply = WatchPollReply {
            has_gap: true,
            keys: Vec::new(),
            position: 0,
            reserved: (),
            is_isolated: false,
        };
        (reply, Bytes::new())
    }

    /// Adds the changed keys to `reply`.
    async fn read(
        &self,
        poll: Arc<WatchPoll>,
        changed: Vec<(u64, Bytes)>,
        reply: WatchPollReply,
    ) -> Result<(WatchPollReply, Bytes), Failure> {
        let core = &self.core;
        let view = core.cluster.view();
        let mut page = Page {
            poll,
            partitions: view.membership.partitions(),
            view: view.digest,
            now_ms: core.now().map(|now| now.earliest_ms),
            reply,
            body: BytesMut::new(),
            read: BTreeSet::new(),
        };
        let read = core.replica.read_without_delay(move |replica| {
            page.add_changed(replica, changed)?;
            Ok(page)
        });
        let page = read.await.map_err(|error: PageError| {
            let code = match error {
                PageError::NoTime => FailureCode::Stale,
                PageError::Storage(_) => FailureCode::Storage,
            };
            Failure::not_done(code, format!("node {}: {error}", core.cluster.me.id))
        })?;
        // After the read: the records of a partition that has moved away look deleted.
        if !page.read.iter().all(|partition| self.has(*partition)) {
            return Ok(self.gap());
        }
        core.metrics.watch_keys_sent.inc_by(page.reply.keys.len() as u64);
        Ok((page.reply, page.body.freeze()))
    }
}

#[derive(Debug, thiserror::Error)]
enum PageError {
    #[error("it has not heard another machine's clock yet, so it cannot tell when values expire")]
    NoTime,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// An answer that is being read.
struct Page {
    poll: Arc<WatchPoll>,
    partitions: PartitionCount,
    view: Digest,
    now_ms: Option<u64>,
    reply: WatchPollReply,
    body: BytesMut,
    /// The partitions that were read.
    read: BTreeSet<u32>,
}

impl Page {
    fn add(&mut self, key: Bytes, state: &State) -> Result<(), PageError> {
        let now_ms = if state.has_expiry() { self.now_ms.ok_or(PageError::NoTime)? } else { 0 };
        let position = Position::of(&self.poll.bucket, &key);
        let (state, values) = shown(state, position, now_ms, None, self.view);
        self.body.put_slice(&values);
        let body_bytes = values.len() as u32;
        self.reply.keys.push(WatchedKey { key: key.into(), state, body_bytes });
        Ok(())
    }

    fn add_changed(
        &mut self,
        replica: &Replica,
        changed: Vec<(u64, Bytes)>,
    ) -> Result<(), PageError> {
        let (mut seen, mut bytes) = (BTreeSet::new(), 0);
        for (position, key) in changed.into_iter().filter(|(_, key)| seen.insert(key.clone())) {
            if bytes >= PAGE_BYTES {
                self.reply.position = position;
                break;
            }
            let key = Key::new(self.poll.bucket.clone(), key, self.partitions);
            self.read.insert(key.partition.0);
            let record = replica.read(&key)?;
            bytes += key.key.len() + record.as_ref().map_or(0, |record| record.state.len());
            let state = record.map(|record| replica.verify(&record, &key.record)).transpose()?;
            self.add(key.key, &state.unwrap_or_default())?;
        }
        Ok(())
    }
}

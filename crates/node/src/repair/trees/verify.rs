//! Verifications that operators request: a [scrub](super::scrub) at a chosen rate, which then waits
//! until the damaged records are healed or cannot be.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use dynkv_proto::{
    Failure, FailureCode, KeyName, RunState, StopVerifyReply, VerifyPhase, VerifyReply, VerifyRun,
    VerifyStatusReply,
};
use dynkv_replica::{hints::check::Checked, record::parse_record_key, scrub::CHUNK_BYTES};
use tokio::time::{Instant, sleep};

use crate::{
    core::Core,
    repair::trees::{
        scrub::{Observer, RETRY_PAUSE, Step, Walk},
        service::TreeUpkeep,
        verification::Run,
    },
};

/// The default for the bytes read each second: a fraction of what any disk can do.
const RATE_BYTES: u64 = 32 * 1024 * 1024;

/// The slowest rate. With less, a verification would hardly end.
const RATE_BYTES_MIN: u64 = 1024;

/// Records checked in one step: half a millisecond if they are cached.
const RECORDS: usize = 64;

/// The pause after each `RECORDS` at any rate: reading takes at most half of the time.
const PAUSE: Duration = Duration::from_millis(1);

/// The cost of one step without any record, measured in records.
const PARTITION: usize = 4;

/// If no record is healed for this long, no more is expected: replicas answer within five seconds,
/// and healing tries again every five.
const HEALING: Duration = Duration::from_secs(12);
const HEALING_PERIOD: Duration = Duration::from_millis(100);

/// Limit for the damaged records whose repair is followed. The node does not note more, either.
const FOLLOWED_MAX: usize = 10_000;

/// Limit for the keys in a reply.
const KEYS_TOLD: usize = 100;

/// A verification ends as failed after this many errors.
const ERRORS_MAX: u64 = 1000;

impl TreeUpkeep {
    /// Starts a verification, or changes the rate of the one in progress.
    pub(crate) fn start_verification(
        &self,
        rate_bytes: Option<u64>,
    ) -> Result<VerifyReply, Failure> {
        let core = &self.core;
        let view = core.cluster.view();
        if let Err(reason) = core.cluster.serving(&view) {
            return Err(Failure::not_done(FailureCode::NotServing, reason.to_string()));
        }
        let trees = &core.replica.trees;
        let mut latest = self.verification.latest();
        let rate_bytes = rate_bytes.map(|rate| rate.max(RATE_BYTES_MIN));
        let started = latest.as_ref().is_none_or(|run| !run.is_running());
        if started {
            let number = latest.as_ref().map_or(0, |run| run.number) + 1;
            *latest = Some(Run {
                number,
                state: RunState::Running,
                phase: VerifyPhase::Records,
                rate_bytes: rate_bytes.unwrap_or(RATE_BYTES),
                begun: Instant::now(),
                ended: None,
                steps: 0,
                records: 0,
                hints: 0,
                bytes: 0,
                damaged: 0,
                followed: BTreeSet::new(),
                unhealed: BTreeSet::new(),
                hints_damaged: 0,
                drifts_before: core.replica.metrics.tree_drifts.get(),
                drifts_after: None,
                errors: 0,
                last_errors: VecDeque::new(),
            });
            trees.wake.notify_one();
        } else if let (Some(run), Some(rate_bytes)) = (latest.as_mut(), rate_bytes) {
            run.rate_bytes = rate_bytes;
            trees.wake.notify_one();
        }
        drop(latest);
        let run = self.latest_run().expect("a verification was started if there was none");
        Ok(VerifyReply { started, run })
    }

    /// Answers with the progress of the verification.
    pub(crate) fn verification_status(&self) -> VerifyStatusReply {
        let core = &self.core;
        VerifyStatusReply { node: core.cluster.me.id, run: self.latest_run() }
    }

    /// Stops the verification in progress.
    pub(crate) fn stop_verification(&self) -> StopVerifyReply {
        let core = &self.core;
        let verification = &self.verification;
        let stopped = verification
            .running()
            .and_then(|number| verification.change(number, |run| run.end(core, RunState::Stopped)));
        StopVerifyReply { stopped: stopped.is_some(), run: self.latest_run() }
    }

    fn latest_run(&self) -> Option<VerifyRun> {
        let core = &self.core;
        let trees = &core.replica.trees;
        let hints: u64 = core.replica.hints.totals().values().map(|totals| totals.hints).sum();
        let mut latest = self.verification.latest();
        let run = latest.as_mut()?;
        if run.is_running() {
            run.update_unhealed(core);
        }
        let ms = |since: Instant, until: Instant| until.duration_since(since).as_millis() as u64;
        let now = Instant::now();
        // Each record is read by the index and then listed. Each hint has a queue entry.
        let steps_all = match run.state {
            RunState::Done => run.steps,
            _ => (2 * trees.entries() + 2 * hints).max(run.steps),
        };
        let name = |record: &Bytes| {
            let (bucket, key) = parse_record_key(record)?;
            Some(KeyName { bucket, key: key.into() })
        };
        // Records whose repair is not followed do not count as healed.
        let not_followed = run.damaged.saturating_sub(run.followed.len() as u64);
        Some(VerifyRun {
            number: run.number,
            state: run.state,
            phase: run.phase,
            rate_bytes: run.rate_bytes,
            age_ms: ms(run.begun, now),
            took_ms: ms(run.begun, run.ended.unwrap_or(now)),
            steps: run.steps,
            steps_all,
            records: run.records,
            hints: run.hints,
            bytes: run.bytes,
            damaged: run.damaged,
            healed: run.damaged - not_followed - run.unhealed.len() as u64,
            hints_damaged: run.hints_damaged,
            drifts: run
                .drifts_after
                .unwrap_or(core.replica.metrics.tree_drifts.get())
                .saturating_sub(run.drifts_before),
            errors: run.errors,
            last_errors: run.last_errors.iter().cloned().collect(),
            unhealed: run.unhealed.iter().filter_map(name).take(KEYS_TOLD).collect(),
        })
    }
}

/// Runs a verification in steps.
pub(super) struct Verifier {
    pub(super) number: u64,
    walk: Walk,
    /// Records seen since the last pause.
    seen: usize,
    /// Bytes read beyond the allowed rate, as of `since`.
    owed_bytes: u64,
    since: Instant,
    /// After the end of the scrub: how many records are not healed yet, and since when this number
    /// is unchanged.
    healing: Option<(usize, Instant)>,
}

impl Verifier {
    pub(super) fn new(core: &Core, number: u64) -> Verifier {
        // The slow scrub may have read a part of a partition. The verification must begin at its
        // first record.
        core.replica.trees.abandon_checks();
        let since = Instant::now();
        Verifier { number, walk: Walk::default(), seen: 0, owed_bytes: 0, since, healing: None }
    }

    /// Runs until `until`, or until there is nothing to do for now. Returns when to continue.
    pub(super) async fn advance(&mut self, upkeep: &TreeUpkeep, until: Instant) -> Instant {
        let (core, verification) = (&upkeep.core, &upkeep.verification);
        loop {
            let (number, phase) = (self.number, self.walk.phase());
            let seen = verification.change(number, |run| {
                if self.healing.is_none() {
                    run.phase = phase;
                }
                (run.rate_bytes, run.bytes / run.records.max(1))
            });
            let now = Instant::now();
            // An operator has stopped it in the meantime.
            let Some((rate_bytes, record_bytes)) = seen else { return now };
            if let Some(healing) = self.healing {
                self.update_unhealed(upkeep, healing);
                return now + HEALING_PERIOD;
            }
            let due = self.due(now, rate_bytes);
            if due > now || now >= until {
                return due;
            }
            // Large records are read a few at a time. Otherwise, one page would exceed the rate by
            // far.
            let max = (CHUNK_BYTES / record_bytes.max(1)).clamp(1, RECORDS as u64) as usize;
            let mut observer = RunObserver { upkeep, number, bytes: 0 };
            let went = self.walk.advance(core, max, &mut observer).await;
            self.owed_bytes += observer.bytes;
            match went {
                Step::Advanced(seen) => {
                    self.seen += seen + PARTITION;
                    if self.seen >= RECORDS {
                        self.seen = 0;
                        sleep(PAUSE).await;
                    }
                }
                Step::Blocked => return Instant::now() + RETRY_PAUSE,
                Step::Finished => {
                    self.healing = Some((usize::MAX, Instant::now()));
                    verification.change(number, |run| run.phase = VerifyPhase::Healing);
                    core.replica.damaged.wake.notify_one();
                }
            }
        }
    }

    /// When reading may continue, at the given rate.
    fn due(&mut self, now: Instant, rate_bytes: u64) -> Instant {
        let paid = now.saturating_duration_since(self.since).as_secs_f64() * rate_bytes as f64;
        self.owed_bytes = self.owed_bytes.saturating_sub(paid as u64);
        self.since = now;
        now + Duration::from_secs_f64(self.owed_bytes as f64 / rate_bytes as f64)
    }

    fn update_unhealed(&mut self, upkeep: &TreeUpkeep, (left, since): (usize, Instant)) {
        let now = Instant::now();
        let core = &upkeep.core;
        upkeep.verification.change(self.number, |run| {
            run.update_unhealed(core);
            if run.unhealed.is_empty() || now - since >= HEALING {
                run.end(core, RunState::Done);
            } else if run.unhealed.len() < left {
                self.healing = Some((run.unhealed.len(), now));
            }
        });
    }
}

/// The observer of a requested verification.
struct RunObserver<'a> {
    upkeep: &'a TreeUpkeep,
    number: u64,
    /// Bytes read in this step.
    bytes: u64,
}

impl RunObserver<'_> {
    fn change(&self, change: impl FnOnce(&mut Run)) {
        self.upkeep.verification.change(self.number, change);
    }
}

impl Observer for RunObserver<'_> {
    fn record(&mut self, record: &Bytes, bytes: u64, whole: bool) {
        self.bytes += bytes;
        self.change(|run| {
            run.steps += 1;
            run.records += 1;
            run.bytes += bytes;
            if !whole {
                run.damaged += 1;
                if run.followed.len() < FOLLOWED_MAX {
                    // Copied, because the key may be a slice of a whole block.
                    let record = Bytes::copy_from_slice(record);
                    run.followed.insert(record);
                }
            }
        });
    }

    fn listed(&mut self, records: u64, bytes: u64) {
        self.bytes += bytes;
        self.change(|run| run.steps += records);
    }

    fn hints(&mut self, checked: &Checked) {
        self.bytes += checked.bytes;
        self.change(|run| {
            run.steps += checked.seen as u64;
            run.hints += checked.hints;
            run.bytes += checked.bytes;
            run.hints_damaged += checked.damaged.len() as u64;
            checked.damaged.iter().for_each(|reason| run.add_error(reason.clone()));
        });
    }

    fn error(&mut self, error: String) {
        let core = &self.upkeep.core;
        self.change(|run| {
            run.errors += 1;
            run.add_error(error);
            if run.errors >= ERRORS_MAX {
                run.end(core, RunState::Failed);
            }
        });
    }
}

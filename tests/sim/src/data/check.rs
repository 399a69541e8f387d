//! The promises of expiry, maps and conditions, checked against the journal.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_proto::FailureCode;
use tokio::time::Instant;

use crate::{
    buckets::Bucket,
    checker::{Circumstances, Violation},
    data::{
        journal::{Answer, OfKey, Read, Requests, Seen, Write},
        lifetimes::Lifetimes,
    },
    history::Key,
    plan::{Fault, Place, Plan},
    world::{TrueClock, machine_of},
};

/// Clocks count whole milliseconds.
const ROUNDING_MS: u64 = 5;

/// A node waits this long for the clock of another. A slow answer makes values expire late.
const SAMPLE_MS_MAX: u64 = 2_500;

/// A broken promise, and what was observed.
type Verdict = Result<(), (&'static str, String)>;

/// By how much the wrong clocks of a plan may move an expiry.
#[derive(Clone, Copy)]
pub(super) struct Slack {
    pub(super) early_ms: u64,
    pub(super) late_ms: u64,
    /// Whether all clocks are right.
    is_exact: bool,
}

impl Slack {
    fn of(plan: &Plan) -> Slack {
        let (mut ahead, mut behind) = (vec![0; plan.nodes], vec![0; plan.nodes]);
        let mut paused_ms = 0;
        for planned in &plan.faults {
            match planned.fault {
                Fault::Clock(node, skew_ms) => {
                    let node = machine_of(node, plan.machines);
                    let worst = if skew_ms > 0 { &mut ahead[node] } else { &mut behind[node] };
                    *worst = skew_ms.unsigned_abs().max(*worst);
                }
                Fault::Pause(_) => paused_ms += planned.lasts_ms,
                _ => {}
            }
        }
        ahead.sort_unstable();
        behind.sort_unstable();
        let [worst, second] =
            [1, 2].map(|rank| ahead[plan.nodes - rank] + behind[plan.nodes - rank]);
        // The worst clock can delay an expiry at a node that has heard only one other since its
        // start. It never hastens one.
        let late_ms = if plan.keeps_processes() { second } else { worst };
        Slack {
            early_ms: second + ROUNDING_MS,
            late_ms: late_ms + paused_ms + SAMPLE_MS_MAX,
            is_exact: worst == 0,
        }
    }
}

/// Whether all nodes reach each other all the time, and so agree on the leaders of keys.
fn views_agree(plan: &Plan) -> bool {
    plan.faults.iter().all(|planned| {
        matches!(
            planned.fault,
            Fault::Clock(..) | Fault::Cut(Place::Session(_), _) | Fault::Cut(_, Place::Session(_))
        )
    })
}

/// Whether the quorums of all clients meet. Those of both regions use the same keys.
fn is_strict(key: &Key) -> bool {
    key.bucket.quorums_meet() && !key.bucket.quorum().is_regional()
}

/// Checks all promises.
pub(crate) fn check(
    journal: &Requests,
    plan: &Plan,
    circumstances: Circumstances,
    clock: TrueClock,
) -> Result<(), Violation> {
    let (slack, views_agree) = (Slack::of(plan), views_agree(plan));
    for (key, requests) in &journal.of_key {
        // Conditional writes are ordered under every fault that spares their copies.
        let Circumstances { disks_lost, disk_replaced, two_disks, .. } = circumstances;
        let keeps_copies = key.bucket.disks(two_disks) > 0 && disks_lost == 0 && !disk_replaced;
        let is_ordered = views_agree || keeps_copies;
        let verdict = match requests.counts.is_empty() {
            true => Checker::new(key, requests, circumstances, slack, clock)
                .check(is_ordered, views_agree),
            false => counter(requests, is_ordered),
        };
        verdict.map_err(|(promise, what)| Violation { promise, key: Some(key.clone()), what })?;
    }
    Ok(())
}

fn counter(requests: &OfKey, is_ordered: bool) -> Verdict {
    let last = requests.reads.iter().filter(|read| read.is_last).flat_map(|read| &read.seen);
    let count: usize = last.filter_map(|seen| seen.name.parse().ok()).max().unwrap_or(0);
    let done = requests.counts.iter().filter(|answer| answer.done_at().is_some()).count();
    let possible = requests.counts.iter().filter(|answer| !answer.is_refusal()).count();
    let what = format!("the counter is {count} after {done} to {possible} updates");
    match count {
        _ if count > possible => Err(("an update counts once", what)),
        _ if count < done && is_ordered => Err(("no update is lost", what)),
        _ => Ok(()),
    }
}

/// Checks the requests of one key.
struct Checker<'a> {
    requests: &'a OfKey,
    /// By the name of a value or an element: its write, and the writes that may have replaced it.
    added: BTreeMap<&'a str, &'a Write>,
    replaced: BTreeMap<&'a str, Vec<(&'a Write, &'a Seen)>>,
    is_lww: bool,
    /// Whether acknowledged writes survive the faults, and whether every read sees them.
    is_durable: bool,
    is_fresh: bool,
    is_disk_lost: bool,
    slack: Slack,
    clock: TrueClock,
    lifetimes: Lifetimes<'a>,
}

impl<'a> Checker<'a> {
    fn new(
        key: &Key,
        requests: &'a OfKey,
        Circumstances { disks_lost, disk_replaced, two_disks, .. }: Circumstances,
        slack: Slack,
        clock: TrueClock,
    ) -> Checker<'a> {
        let (mut added, mut replaced) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for write in requests.writes.iter().filter(|write| !write.answer.is_refusal()) {
            added.extend(write.adds.iter().map(|name| (name.as_str(), write)));
            for seen in &write.replaces {
                replaced.entry(seen.name.as_str()).or_default().push((write, seen));
            }
        }
        let is_fresh = is_strict(key) && !disk_replaced;
        Checker {
            requests,
            added,
            replaced,
            is_lww: key.bucket == Bucket::Lww,
            is_durable: disks_lost < key.bucket.disks(two_disks),
            is_fresh,
            is_disk_lost: disks_lost > 0,
            slack,
            clock,
            lifetimes: Lifetimes::new(requests, is_fresh, slack, clock),
        }
    }

    fn check(&self, is_ordered: bool, views_agree: bool) -> Verdict {
        for read in &self.requests.reads {
            self.shows_whole_writes_once(read)?;
            read.seen.iter().try_for_each(|seen| self.expires_on_time(read, seen))?;
            if self.is_fresh || read.is_last && self.is_durable {
                self.lacks_nothing(read)
                    .map_err(|what| ("an acknowledged write stays until its time", what))?;
                self.shows_nothing_replaced(read)
                    .map_err(|what| ("what was replaced or removed never returns", what))?;
            }
        }
        self.values_keep_their_dots().map_err(|what| ("a touch writes no version", what))?;
        for write in self.requests.writes.iter().filter(|write| write.is_conditional) {
            if let (Some(ended_at), true) = (write.answer.done_at(), self.is_fresh) {
                self.condition_was_true(write, ended_at)
                    .map_err(|what| ("a condition sees every write acknowledged before", what))?;
            }
        }
        if is_ordered {
            self.one_wins(views_agree)
                .map_err(|what| ("one racing conditional writer wins", what))?;
        }
        Ok(())
    }

    /// Holds for stale reads, too.
    fn shows_whole_writes_once(&self, read: &Read) -> Verdict {
        let mut names = BTreeSet::new();
        if let Some(twice) = read.seen.iter().find(|seen| !names.insert(seen.name.as_str())) {
            return Err(("a write takes effect once", format!("{} was read twice", twice.name)));
        }
        for name in &names {
            let Some(write) = self.added.get(name) else {
                return Err(("a refused write is never seen", format!("{name} was read")));
            };
            let is_lacking = |added: &&String| {
                !names.contains(added.as_str())
                    && !self.may_be_replaced(added, read.ended_at)
                    && !self.may_be_over(write, read)
            };
            let stays = |seen: &&Seen| seen.field.is_some() && names.contains(seen.name.as_str());
            let what = match (write.adds.iter().find(is_lacking), write.replaces.iter().find(stays))
            {
                (Some(lacking), _) => format!("{name} was read without {lacking}"),
                (_, Some(stays)) => format!("{name} was read with {}", stays.name),
                (None, None) => continue,
            };
            return Err(("the edits of a change take effect together", what));
        }
        Ok(())
    }

    fn values_keep_their_dots(&self) -> Result<(), String> {
        let mut dots = BTreeMap::new();
        for seen in self.requests.reads.iter().flat_map(|read| &read.seen) {
            let first = *dots.entry(&seen.name).or_insert(&seen.dot);
            let is_single = || self.single_at(self.added[seen.name.as_str()]).is_some();
            if seen.field.is_none() && *first != seen.dot && is_single() {
                return Err(format!("{} was read as {first} and as {}", seen.name, seen.dot));
            }
        }
        Ok(())
    }

    fn expires_on_time(&self, read: &Read, seen: &Seen) -> Verdict {
        let (write, name) = (self.added[seen.name.as_str()], &seen.name);
        let Some(first_ms) = self.ends_from_ms(write, read) else {
            let expires = |_| Err(("only a lifetime ends a value", format!("{name} expires")));
            return seen.expires_ms.map_or(Ok(()), expires);
        };
        // A write without a certain answer can be applied at any later time.
        let stamped_by = self.single_at(write).unwrap_or(read.ended_at);
        let last_ms = self.lifetimes.ends_by_ms(write, stamped_by, read.ended_at);
        let Some(expires_ms) = seen.expires_ms.filter(|ms| (first_ms..=last_ms).contains(ms))
        else {
            let what =
                format!("{name} expires at {:?}, not {first_ms}..{last_ms}", seen.expires_ms);
            return Err(("a lifetime counts from its write, window or touch", what));
        };
        match self.clock.ms_at(read.began_at).saturating_sub(expires_ms) {
            over_ms if over_ms > self.slack.late_ms => {
                Err(("an expired value is hidden", format!("{name} was read {over_ms} ms late")))
            }
            _ => Ok(()),
        }
    }

    /// The earliest expiry that `read` may find for what `write` has added.
    fn ends_from_ms(&self, write: &Write, read: &Read) -> Option<u64> {
        // A touch may have missed the second copy of a put.
        let is_touched = write.change.is_some() || self.single_at(write).is_some();
        self.lifetimes.ends_from_ms(write, is_touched.then_some(read.began_at))
    }

    fn may_be_over(&self, write: &Write, read: &Read) -> bool {
        self.ends_from_ms(write, read).is_some_and(|ms| ms <= self.clock.ms_at(read.ended_at))
    }

    /// When a put was acknowledged, if it has certainly taken effect only once.
    fn single_at(&self, write: &Write) -> Option<Instant> {
        match write.answer {
            Answer::Done { at, possible_duplicate: false } if !self.is_disk_lost => Some(at),
            _ => None,
        }
    }

    fn may_be_replaced(&self, name: &str, until: Instant) -> bool {
        let mut writes = self.replaced.get(name).into_iter().flatten();
        writes.any(|(write, _)| write.began_at <= until)
    }

    fn lacks_nothing(&self, read: &Read) -> Result<(), String> {
        for (name, write) in &self.added {
            let is_due = write.answer.done_at().is_some_and(|at| at < read.began_at);
            if is_due
                && !self.may_be_over(write, read)
                && !self.may_be_replaced(name, read.ended_at)
                && !self.may_have_lost(write)
                && read.seen.iter().all(|seen| seen.name != *name)
            {
                return Err(format!("{name} is missing at {} ms", self.clock.ms_at(read.ended_at)));
            }
        }
        Ok(())
    }

    /// The other puts and deletes of an `lww` key, if `write` competes with them.
    fn rivals(&self, write: &Write) -> impl Iterator<Item = &Write> {
        self.requests.writes.iter().filter(move |other| {
            self.is_lww
                && write.change.is_none()
                && !other.answer.is_refusal()
                && !std::ptr::eq(*other, write)
        })
    }

    /// Whether `first` certainly has an earlier timestamp than `second`.
    fn is_before(&self, first: &Write, second: &Write) -> bool {
        let done_at = first.answer.done_at().filter(|_| !self.is_disk_lost);
        let ended_ms = done_at.map(|at| self.clock.ms_at(at) + ROUNDING_MS);
        self.slack.is_exact && ended_ms.is_some_and(|ms| ms < self.clock.ms_at(second.began_at))
    }

    fn may_have_lost(&self, write: &Write) -> bool {
        self.rivals(write).any(|other| !self.is_before(other, write))
    }

    /// Whether each read of a value began after its put was acknowledged. An earlier read may know
    /// only one of two copies.
    fn is_read_whole(&self, name: &str) -> bool {
        let shows_it = |read: &&Read| read.seen.iter().any(|seen| seen.name == name);
        let mut reads = self.requests.reads.iter().filter(shows_it);
        let done_at = self.added[name].answer.done_at().filter(|_| !self.is_disk_lost);
        done_at.is_some_and(|done_at| reads.all(|read| done_at <= read.began_at))
    }

    fn shows_nothing_replaced(&self, read: &Read) -> Result<(), String> {
        let is_done = |write: &Write| write.answer.done_at().is_some_and(|at| at < read.began_at);
        for seen in &read.seen {
            let is_it = |gone: &Seen| {
                gone.dot == seen.dot || seen.field.is_some() || self.is_read_whole(&seen.name)
            };
            let mut replaced = self.replaced.get(seen.name.as_str()).into_iter().flatten();
            let write = self.added[seen.name.as_str()];
            if replaced.any(|(write, gone)| is_done(write) && is_it(gone))
                || self.rivals(write).any(|other| is_done(other) && self.is_before(write, other))
            {
                return Err(format!(
                    "{} is back at {} ms",
                    seen.name,
                    self.clock.ms_at(read.ended_at)
                ));
            }
        }
        Ok(())
    }

    /// A condition that held is like a get that has returned what the writer expected.
    fn condition_was_true(&self, write: &Write, ended_at: Instant) -> Result<(), String> {
        let (seen, began_at) = (write.replaces.clone(), write.began_at);
        let mut read = Read { seen, began_at, ended_at, is_last: false };
        let passed = |what| format!("{:?} passed, as if {what}", write.adds);
        self.lacks_nothing(&read).map_err(passed)?;
        // A tag does not tell the two copies of one put apart.
        let is_single = |seen: &Seen| self.single_at(self.added[seen.name.as_str()]).is_some();
        read.seen.retain(|seen| is_single(seen) || self.is_read_whole(&seen.name));
        self.shows_nothing_replaced(&read).map_err(passed)
    }

    /// Applies if the key takes only conditional puts that never expire, so that no state repeats.
    /// Unless the views agree, a write with an unknown outcome may lie beside the winner.
    fn one_wins(&self, views_agree: bool) -> Result<(), String> {
        let writes = &self.requests.writes;
        if !writes.iter().all(|write| write.is_conditional && write.ttl_ms.is_none()) {
            return Ok(());
        }
        let mut races = BTreeMap::<Vec<&str>, Vec<Answer>>::new();
        for write in writes {
            let expected = write.replaces.iter().map(|seen| seen.name.as_str()).collect();
            races.entry(expected).or_default().push(write.answer);
        }
        for (expected, answers) in races {
            let winners = answers.iter().filter(|answer| answer.done_at().is_some()).count();
            let all_lost = answers.iter().all(|answer| answer.is_refusal())
                && answers.contains(&Answer::NotDone(Some(FailureCode::Condition)));
            if winners > 1 || views_agree && (all_lost || expected.len() > 1) {
                return Err(format!("{winners} of {} replaced {expected:?}", answers.len()));
            }
        }
        Ok(())
    }
}

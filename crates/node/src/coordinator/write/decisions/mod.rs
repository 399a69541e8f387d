//! All decisions of a replication: when a write is acknowledged, late, or handed to a fallback.
//!
//! [`Decisions`] does no I/O. A write tells it each answer and the end of each wait, and sends what
//! it asks for. `specification.rs` drives it through every order of answers. `.ci/mutations`
//! compiles these two files by themselves, so they use nothing else of this crate.
//!
//! Invariant: every home replica gets the version, directly or through a hint, whatever the client
//! was answered. No acknowledgement counts twice ([`Quorum`]).
//!
//! A fallback stands in for a home replica that cannot be reached or has failed. It also does for
//! one that is [late](late_after), and is silent or hangs. A replica that is only slow is awaited,
//! because the next read could otherwise miss the write.

#[cfg(test)]
mod specification;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use dynkv_quorum::{Contact, Quorum, Verdict, majority};

/// A replica is late after this multiple of the usual latency, within the bounds below.
const LATE_FACTOR: u32 = 4;
pub(super) const LATE_MIN: Duration = Duration::from_millis(100);
const LATE_MAX: Duration = Duration::from_secs(1);

/// A home replica has this much more time for each byte of the state.
pub(super) const LATE_PER_BYTE: Duration = Duration::from_nanos(500);

/// How often a write that waits for a home replica looks whether it has fallen silent.
const LOOK_PERIOD: Duration = Duration::from_millis(20);

/// A home replica also counts as hanging when a write has only this much time left, or half of its
/// time. A fallback can then still save the write.
const FALLBACK_TIME: Duration = Duration::from_millis(250);

/// The time after which a home replica is late with a write of `bytes`. `usual` is the latency of
/// the slowest one.
pub(super) fn late_after(usual: Duration, bytes: usize, time_left: Duration) -> Duration {
    let limit = disk_late_after(usual).min(LATE_MAX) + LATE_PER_BYTE * bytes as u32;
    // Leave the fallbacks enough time to answer before the deadline.
    limit.min(time_left / 3)
}

/// The time after which the coordinator's disk is late, if other disks take the `usual` time.
pub(super) fn disk_late_after(usual: Duration) -> Duration {
    LATE_MIN.max(usual * LATE_FACTOR)
}

/// What is fixed when a replication begins.
#[derive(Clone)]
pub(super) struct Goal<'a, Id> {
    /// The coordinator.
    pub(super) me: Id,
    /// The home replicas, in the order of the preference list.
    pub(super) homes: &'a [Id],
    /// Whether the coordinator has written its record, and not a hint.
    pub(super) is_home: bool,
    /// Home replicas of which a majority should have the write. Often there are none.
    pub(super) preferred: Vec<Id>,
    /// Whether the write must stay durable without the coordinator's region.
    pub(super) is_remote: bool,
    /// Whether the replicas of an earlier epoch have met the quorum. The write then waits for no
    /// late replica.
    pub(super) is_done: bool,
    /// The length of the state.
    pub(super) bytes: usize,
    pub(super) deadline: Instant,
    /// A home replica that reacts, but has not answered after this time, hangs.
    pub(super) hangs_after: Duration,
    /// The further time that a test gives to a late replica.
    pub(super) slack: Duration,
}

/// What a write can find out about the cluster.
pub(super) trait Facts<Id> {
    fn now(&self) -> Instant;
    /// Whether a request to `node` may succeed.
    fn is_reachable(&self, node: Id) -> bool;
    /// Whether `node` has room for hints.
    fn takes_hints(&self, node: Id) -> bool;
    /// Whether the latest request to `node` has failed.
    fn is_failing(&self, node: Id) -> bool;
    /// Whether `home`, which was asked, does not even react to probes.
    fn is_silent(&self, home: Id) -> bool;
    fn share_host(&self, one: Id, other: Id) -> bool;
    /// The usual duration of a write at the slowest home replica that the quorum needs.
    fn usual_latency(&self) -> Duration;
    /// The further time to allow for the answers of `nodes`, because of their distance.
    fn travel_time(&self, nodes: impl Iterator<Item = Id>) -> Duration;
    /// The preference list after the home replicas, without the coordinator.
    fn fallbacks(&self) -> VecDeque<Id>;
    /// Whether the partition has another epoch by now.
    fn has_moved(&self) -> bool;
}

/// What a write does for its [`Decisions`].
pub(super) trait Effects<Id>: Facts<Id> {
    /// Sends the version to `contact`. If that is the coordinator, it keeps a hint.
    fn send(&mut self, contact: Contact<Id>);
    fn report(&mut self, problem: Problem<Id>);
}

/// Why a node will not have the version, although it has not refused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Problem<Id> {
    /// The home replica is not sent the version.
    Unreachable(Id),
    /// The write waits no longer for this node.
    Late(Id),
    /// No node has stored a hint for this home replica.
    NoHint(Id),
}

/// The answer of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// It has stored the version, at the epoch of the write.
    Stored,
    /// It has stored the version, but is no home replica of this epoch.
    StoredElsewhere,
    /// It has given its promise to another conditional write.
    Overtaken,
    Failed,
}

/// The state of one replication, at one epoch.
#[derive(Clone)]
pub(super) struct Decisions<'a, Id> {
    goal: Goal<'a, Id>,
    quorum: Quorum<'a, Id>,
    /// The fallbacks not asked yet, in the order of the preference list. Looked up when needed.
    fallbacks: Option<VecDeque<Id>>,
    /// The home replicas whose slots the coordinator has tried to fill itself.
    tried_here: Vec<Id>,
    begun: Instant,
    late_at: Instant,
    /// The end of the present wait; `None` after the deadline.
    look_at: Option<Instant>,
    is_late: bool,
    has_asked_sync: bool,
    is_overtaken: bool,
}

impl<'a, Id: Copy + Ord> Decisions<'a, Id> {
    /// Sends the version to all home replicas. `own` is the copy that the coordinator is writing.
    pub(super) fn begin(
        goal: Goal<'a, Id>,
        mut quorum: Quorum<'a, Id>,
        own: Option<Contact<Id>>,
        write: &mut impl Effects<Id>,
    ) -> Self {
        let Goal { me, homes, bytes, deadline, .. } = goal;
        let begun = write.now();
        let time_left = deadline.saturating_duration_since(begun);
        let late_at = begun + late_after(write.usual_latency(), bytes, time_left);
        if let Some(own) = own {
            quorum.asked(own);
        }
        let own_slot = own.map(|own| own.slot);
        let mut decisions = Decisions {
            goal,
            quorum,
            fallbacks: None,
            tried_here: own_slot.into_iter().collect(),
            begun,
            late_at,
            look_at: Some(late_at),
            is_late: false,
            has_asked_sync: false,
            is_overtaken: false,
        };
        for &home in homes.iter().filter(|home| **home != me && Some(**home) != own_slot) {
            if write.is_reachable(home) {
                decisions.ask_home(home, write);
            } else {
                write.report(Problem::Unreachable(home));
                decisions.replace(home, write);
            }
        }
        if let Some(slot) = own_slot.filter(|slot| *slot != me && write.is_reachable(*slot)) {
            decisions.ask_home(slot, write);
        }
        decisions
    }

    /// The answers so far.
    pub(super) fn quorum(&self) -> &Quorum<'a, Id> {
        &self.quorum
    }

    /// Until when the write waits for the next answer. `None`: the client gets its answer now.
    pub(super) fn waits_until(&self, facts: &impl Facts<Id>) -> Option<Instant> {
        let may_wait = !(self.goal.is_done && self.is_late);
        let waits = may_wait && self.quorum.verdict() == Verdict::Waiting
            || !self.is_late && (self.awaits_home(facts) || self.awaits_other_host(facts))
            || may_wait && self.awaits_preferred(facts);
        self.look_at.filter(|_| waits)
    }

    /// Whether the write should go to the next members of its partition, and has the time.
    pub(super) fn starts_over(&self, facts: &impl Facts<Id>) -> bool {
        let quorum = &self.quorum;
        let can_gain = match quorum.verdict() {
            // Sealed home replicas have stored the version, but serve no request at this epoch.
            Verdict::Missed => quorum.uncounted().next().is_some(),
            // A get of the next replicas could miss a write that too few home replicas have.
            Verdict::Met => quorum.got().homes < quorum.need().replicas && facts.has_moved(),
            Verdict::Waiting => false,
        };
        can_gain && !self.goal.is_done && facts.now() < self.goal.deadline
    }

    /// Counts an answer. It may come after the client's own answer.
    pub(super) fn on_answer(
        &mut self,
        contact: Contact<Id>,
        answer: Answer,
        write: &mut impl Effects<Id>,
    ) {
        match answer {
            Answer::Stored => self.quorum.answered(contact),
            Answer::StoredElsewhere => self.quorum.answered_uncounted(contact),
            Answer::Overtaken => {
                self.quorum.failed(contact);
                self.is_overtaken = true;
                let awaited = self.quorum.outstanding().copied();
                let failing = awaited.filter(|it| write.is_failing(it.node)).collect();
                self.stop_waiting_for(failing, write);
            }
            Answer::Failed => {
                self.quorum.failed(contact);
                if self.quorum.candidate_for(&contact.slot).is_none() {
                    self.replace(contact.slot, write);
                }
            }
        }
    }

    /// Ends a wait without an answer. Replaces the home replicas that are silent or hang.
    pub(super) fn on_timeout(&mut self, write: &mut impl Effects<Id>) {
        let now = write.now();
        if now >= self.goal.deadline {
            self.look_at = None;
            return;
        }
        self.is_late = true;
        self.look_at = Some(self.goal.deadline.min(now + LOOK_PERIOD));
        if self.quorum.verdict() != Verdict::Waiting {
            return;
        }
        let gone = self.silent_or_hanging(write);
        self.sync_elsewhere(write);
        for home in gone {
            self.replace_late(home, write);
        }
        if self.is_overtaken && now >= self.late_at + self.travel_time(write) + self.goal.slack {
            self.stop_waiting_for(self.quorum.outstanding().copied().collect(), write);
        }
    }

    fn ask(&mut self, contact: Contact<Id>, write: &mut impl Effects<Id>) {
        self.quorum.asked(contact);
        write.send(contact);
    }

    fn ask_home(&mut self, home: Id, write: &mut impl Effects<Id>) {
        // The coordinator's own copy is durable, and further durable ones may be on any replica.
        let durable = self.quorum.need().durable > u8::from(!self.goal.is_remote);
        self.ask(Contact { node: home, slot: home, durable }, write);
    }

    /// Stores the state as a hint for `home`: on a fallback, or here if no other node can take it.
    fn replace(&mut self, home: Id, write: &mut impl Effects<Id>) {
        if !self.ask_fallback(home, write) && !self.keep_here(home, write) {
            write.report(Problem::NoHint(home));
        }
    }

    fn replace_late(&mut self, home: Id, write: &mut impl Effects<Id>) {
        // If no fallback is left, a coordinator that is a home replica waits until `home` fails
        // before it keeps the hint. Such a hint does not count, so it would only add load now.
        if !self.ask_fallback(home, write) && !self.goal.is_home {
            self.keep_here(home, write);
        }
    }

    /// Asks the next fallback to keep a hint for `home`. Returns whether there was one.
    fn ask_fallback(&mut self, home: Id, write: &mut impl Effects<Id>) -> bool {
        let fallbacks = self.fallbacks.get_or_insert_with(|| write.fallbacks());
        while let Some(fallback) = fallbacks.pop_front() {
            if write.is_reachable(fallback) && write.takes_hints(fallback) {
                self.ask(Contact { node: fallback, slot: home, durable: true }, write);
                return true;
            }
        }
        false
    }

    /// Keeps a hint for `home` on the coordinator. Returns `false` if it has tried that before.
    fn keep_here(&mut self, home: Id, write: &mut impl Effects<Id>) -> bool {
        if self.tried_here.contains(&home) {
            return false;
        }
        self.tried_here.push(home);
        self.ask(Contact { node: self.goal.me, slot: home, durable: true }, write);
        true
    }

    /// The own disk may hang. A replica that has the version in memory can be the durable one.
    fn sync_elsewhere(&mut self, write: &mut impl Effects<Id>) {
        if self.has_asked_sync || self.quorum.got().durable >= self.quorum.need().durable {
            return;
        }
        let in_memory = self.quorum.answers().find(|contact| !contact.durable).copied();
        if let Some(contact) = in_memory {
            self.has_asked_sync = true;
            self.ask(Contact { durable: true, ..contact }, write);
        }
    }

    /// An overtaken write may need a sick replica for its majority. The next attempt does not, so
    /// it ends sooner than a wait for a node that is late, or that has just failed to answer.
    fn stop_waiting_for(&mut self, sick: Vec<Contact<Id>>, write: &mut impl Effects<Id>) {
        for contact in sick {
            self.quorum.failed(contact);
            write.report(Problem::Late(contact.node));
        }
    }

    /// Whether a hint has completed the quorum, which near home replicas may still meet by
    /// themselves. They are worth the usual wait: a read of home replicas does not see the hint.
    fn awaits_home(&self, facts: &impl Facts<Id>) -> bool {
        let may_answer_soon = |node: Id| {
            node == self.goal.me
                || !facts.is_failing(node) && facts.travel_time([node].into_iter()).is_zero()
        };
        let quorum = &self.quorum;
        let lacking = usize::from(quorum.need().replicas.saturating_sub(quorum.got().homes));
        let awaited = quorum.outstanding().filter(|it| it.node == it.slot);
        quorum.verdict() == Verdict::Met
            && lacking > 0
            && awaited.filter(|it| may_answer_soon(it.node)).count() >= lacking
    }

    /// Whether a majority of the [preferred](Goal::preferred) replicas has yet to acknowledge, and
    /// can do so without those that are silent or hang. If that majority is all of them, one sick
    /// disk would stall the region, so they are awaited only until they are late.
    fn awaits_preferred(&self, facts: &impl Facts<Id>) -> bool {
        let Decisions { goal: Goal { preferred, .. }, quorum, .. } = self;
        let needs_all = majority(preferred.len()) == preferred.len();
        if preferred.is_empty() || needs_all && self.is_late || quorum.verdict() != Verdict::Met {
            return false;
        }
        let has_answered = |home: &Id| quorum.answers().any(|it| it.node == *home);
        let is_awaited = |home: &Id| {
            quorum.outstanding().any(|it| it.node == *home) && !self.is_gone(*home, facts)
        };
        let answered = preferred.iter().filter(|it| has_answered(it)).count();
        let possible = preferred.iter().filter(|it| has_answered(it) || is_awaited(it)).count();
        (answered + 1..=possible).contains(&majority(preferred.len()))
    }

    /// Whether a fallback has acknowledged on the host of another copy, while a node on a further
    /// host may still answer. That one is worth the usual wait: the first two may share a disk.
    fn awaits_other_host(&self, facts: &impl Facts<Id>) -> bool {
        let answers = self.quorum.answers();
        let has_copy = |node: Id| {
            answers.clone().any(|other| other.node != node && facts.share_host(node, other.node))
        };
        answers.clone().any(|contact| contact.node != contact.slot && has_copy(contact.node))
            && self.quorum.outstanding().any(|contact| !has_copy(contact.node))
    }

    /// The home replicas for which a fallback may stand in, and none does yet. The coordinator's
    /// own copy needs no fallback, because no other node would be faster.
    fn silent_or_hanging(&self, facts: &impl Facts<Id>) -> Vec<Id> {
        let is_awaited = |home: &Id| {
            *home != self.goal.me
                && !self.quorum.is_filled(home)
                && self.quorum.candidate_for(home) == Some(*home)
        };
        let awaited = self.goal.homes.iter().copied().filter(is_awaited);
        awaited.filter(|home| self.is_gone(*home, facts)).collect()
    }

    /// Whether a home replica that has not answered is silent or hangs.
    fn is_gone(&self, home: Id, facts: &impl Facts<Id>) -> bool {
        let now = facts.now();
        let waited = now - self.begun;
        let transfer = LATE_PER_BYTE * self.goal.bytes as u32;
        let reserve = waited.min(FALLBACK_TIME + self.travel_time(facts) + transfer);
        let is_last_chance = now + reserve >= self.goal.deadline;
        let hangs = waited >= self.goal.hangs_after;
        is_last_chance || hangs || home != self.goal.me && facts.is_silent(home)
    }

    fn travel_time(&self, facts: &impl Facts<Id>) -> Duration {
        facts.travel_time(self.goal.homes.iter().copied())
    }
}

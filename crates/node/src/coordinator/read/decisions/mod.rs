//! All decisions of a read: which nodes it asks, how long it waits, and when it has enough.
//!
//! [`Decisions`] does no I/O. A read tells it each answer, and carries out the [`Step`] that it
//! returns. `specification.rs` drives it through every order of answers. `.ci/mutations` compiles
//! these two files by themselves, so they use nothing else of this crate.
//!
//! A *witness* is a home replica that has answered, and has copied the partition.
//!
//! # When a read asks a fallback
//!
//! It does so only after it has asked all home replicas, and never if `pr = r`. A fallback then
//! stands in for one home replica:
//!
//! - At once, if that replica has failed, and the other nodes that were asked cannot suffice.
//! - When its answer is late, if that replica is down or silent. An answer is late after 75 to
//!   500 ms, and later from a far node. A replica that still reacts to probes is *slow*, and is
//!   replaced only when it [hangs](Goal::hangs_after). While one of the asked home replicas is
//!   slow, no late one is replaced.
//!
//! Invariant: a read with fewer than `r` witnesses waits while a home replica is slow, even if its
//! quorum is met. Suppose that it did not: `a` and `b` acknowledge a delete, and `c` has yet to
//! store it. A get counts `c` and a fallback, because `a` and `b` read slowly, and returns the
//! deleted value.
//!
//! With regions, `r` witnesses need not meet a write. So a read also waits for half of its
//! [preferred](Goal::preferred) replicas, unless they are down, silent or hang.
//!
//! # When a read may say "absent"
//!
//! A fallback seldom has the key, and a new disk lacks it until it has copied the partition. Their
//! empty answers meet the default quorum, although another replica has the key. So "absent" needs
//! `r` witnesses. With fewer, the first of these cases decides:
//!
//! 1. The partition waits for lost disks: fewer are never enough.
//! 2. An empty disk has answered: all home replicas must have answered, and one must be a witness.
//! 3. There is a witness, and at most one home replica is none: that is enough, so one sick host
//!    delays no answer.
//! 4. Otherwise, there must be a witness, and each home replica must have answered or be down.
//!
//! A map needs a witness, too, because a hint may have only some of its fields and additions. So
//! does each read [before a delete](Purpose::BeforeDelete), which would leave the older values.
//!
//! The read [before a write](Purpose::BeforeWrite) needs no witness if all home replicas are down.
//! Before a put, it also stops waiting for slow replicas and for witnesses after half of its time,
//! or when no further answer can come. A put that has missed a value only adds a sibling. Case 1
//! holds for that read, too.

pub(super) mod lack;
#[cfg(test)]
mod specification;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use dynkv_quorum::{Contact, Quorum, Verdict};

/// Another replica is asked after this multiple of the slowest home replica's usual latency, within
/// the bounds below.
const HEDGE_FACTOR: u32 = 4;
const HEDGE_MIN: Duration = Duration::from_millis(5);
const HEDGE_MAX: Duration = Duration::from_millis(500);

/// Another replica is asked after this time at the latest, if the first one answers nothing else.
const SILENT_AFTER: Duration = Duration::from_millis(70);

/// A read waits at least this long for a silent home replica, which may only have paused.
const FALLBACK_DELAY: Duration = Duration::from_millis(70);

/// How often a read that waits for a home replica looks whether it has fallen silent.
const LOOK_PERIOD: Duration = Duration::from_millis(20);

/// What is fixed when a read begins.
#[derive(Clone)]
pub(super) struct Goal<'a, Id> {
    /// The coordinator.
    pub(super) me: Id,
    /// The home replicas, in the order of the preference list.
    pub(super) homes: &'a [Id],
    /// Home replicas of which most have each write that the read should see. Often there are none.
    pub(super) preferred: Vec<Id>,
    /// Further such groups, which matter only while no value is found.
    pub(super) regions: Vec<Vec<Id>>,
    pub(super) purpose: Purpose,
    /// The number of promises that the read of a conditional write needs.
    pub(super) promises: Option<u8>,
    pub(super) begun: Instant,
    pub(super) deadline: Instant,
    /// A home replica that reacts, but has not answered after this time, hangs.
    pub(super) hangs_after: Duration,
    /// How long a read waits for the next members of its partition before it starts over.
    pub(super) pause: Duration,
}

/// What a read is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It needs its quorum.
    Plain,
    /// A write follows, which must stay possible. After `proof_until`, the read goes on with
    /// fallbacks, and without a proof of absence.
    BeforeWrite { proof_until: Option<Instant> },
    /// A delete of all values follows.
    BeforeDelete,
    /// It must see all writes of the bucket's quorum. Only home replicas count.
    AllWrites,
}

/// What a read can find out about the cluster, and about the answers that it has merged.
pub(super) trait Facts<Id> {
    fn now(&self) -> Instant;
    /// Whether a request to `node` may succeed.
    fn is_reachable(&self, node: Id) -> bool;
    /// Whether `home` has left the cluster, or is another node that is down, and not only slow.
    fn is_down(&self, home: Id) -> bool;
    /// Whether `node` has answered any request within `time`.
    fn has_answered_within(&self, node: Id, time: Duration) -> bool;
    /// Whether `home`, which was asked, does not even react to probes.
    fn is_silent(&self, home: Id) -> bool;
    /// The usual duration of a read at the slowest home replica, without its distance.
    fn usual_latency(&self) -> Duration;
    /// The further time to allow for the answers of `nodes`, because of their distance.
    fn travel_time(&self, nodes: impl Iterator<Item = Id>) -> Duration;
    /// The preference list after the home replicas, without the coordinator.
    fn fallbacks(&self) -> VecDeque<Id>;
    /// Whether the partition waits for lost disks.
    fn waits_for_disks(&self) -> bool;
    /// Whether the home replicas that were read have every write of the bucket's quorum.
    fn sees_all_writes(&self, is_read: impl Fn(&Id) -> bool) -> bool;
    /// Whether the answers have a value, even an expired one.
    fn has_value(&self) -> bool;
    fn has_unexpired_value(&self) -> bool;
    /// Whether the answers have a field of a map or a counter.
    fn has_map(&self) -> bool;
    /// Whether `home` is asked for a promise.
    fn is_voter(&self, home: Id) -> bool;
    /// Whether `home` has promised the ballot of the conditional write.
    fn has_promised(&self, home: Id) -> bool;
    /// Whether a home replica has promised another ballot.
    fn has_rival(&self) -> bool;
}

/// What a node says about itself in its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// It serves the partition at the epoch of the read.
    Serving,
    /// It is sealed or at another epoch. It counts like a fallback, but is a witness.
    Sealed,
    /// It has not copied the partition. It counts like a fallback, and is no witness.
    Empty,
}

/// What a read does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step<Id> {
    /// Ask this node, too.
    Ask(Contact<Id>),
    /// Wait for an answer. If none arrives until then, call [`Decisions::waited_in_vain`].
    Wait(Instant),
    /// The answers suffice.
    Done,
    /// Start over with the next members of the partition.
    StartOver,
    /// No node is left to ask. [`Decisions::lack`] says what is missing.
    Fail,
    /// The deadline has passed. [`Decisions::lack`] says what is missing.
    TimeOut,
    /// Too few home replicas have answered for the promises, and no more will.
    FailWithoutPromises,
}

/// What a read knows of a home replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Home {
    Unasked,
    Awaited,
    Witness,
    /// It has answered, but has not copied the partition yet.
    Empty,
    /// Its answer was withdrawn, because it is older than a round of garbage collection.
    Outdated {
        was_empty: bool,
    },
    /// Its node runs, but serves no requests at all.
    OutOfService,
    Failed,
}

impl Home {
    fn has_answered(self) -> bool {
        matches!(self, Home::Witness | Home::Empty)
    }

    fn has_empty_disk(self) -> bool {
        matches!(self, Home::Empty | Home::Outdated { was_empty: true })
    }
}

/// Whether the nodes that were asked suffice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outlook {
    Enough,
    /// They may still meet the quorum.
    AwaitQuorum,
    /// They have met the quorum, but a home replica among them has yet to answer.
    AwaitWitnesses,
    /// They cannot suffice.
    AskMore,
}

/// When a read asks further nodes because answers are late.
#[derive(Clone, Copy)]
struct Hedging {
    /// An answer is late after this time.
    late: Duration,
    /// No fallback stands in for a late home replica before this.
    fallbacks_at: Instant,
    /// When the read next considers it.
    next_at: Instant,
}

/// The state of one read, without the states that it has received.
#[derive(Clone)]
pub(super) struct Decisions<'a, Id> {
    goal: Goal<'a, Id>,
    quorum: Quorum<'a, Id>,
    /// The home replicas, in the order in which they are asked.
    homes: Vec<(Id, Home)>,
    /// The fallbacks not asked yet. Looked up when needed.
    fallbacks: Option<VecDeque<Id>>,
    /// Planned at the first wait.
    hedging: Option<Hedging>,
    may_hedge: bool,
    /// Whether the latest wait was for witnesses.
    awaits_witnesses: bool,
    has_waited_in_vain: bool,
}

/// The events of a read.
impl<'a, Id: Copy + Ord> Decisions<'a, Id> {
    /// Begins a read that has asked for the coordinator's `own` copy. `others` are the other home
    /// replicas, in the order in which to ask them.
    pub(super) fn new(
        goal: Goal<'a, Id>,
        mut quorum: Quorum<'a, Id>,
        own: Contact<Id>,
        others: &[Id],
    ) -> Self {
        debug_assert!(quorum.need().homes <= quorum.need().replicas);
        quorum.asked(own);
        let mut homes = Vec::with_capacity(goal.homes.len());
        if own.node == own.slot {
            homes.push((own.node, Home::Awaited));
        }
        homes.extend(others.iter().map(|home| (*home, Home::Unasked)));
        Decisions {
            goal,
            quorum,
            homes,
            fallbacks: None,
            hedging: None,
            may_hedge: true,
            awaits_witnesses: false,
            has_waited_in_vain: false,
        }
    }

    pub(super) fn answered(&mut self, contact: Contact<Id>, answer: Answer) {
        match answer {
            Answer::Serving => self.quorum.answered(contact),
            Answer::Sealed | Answer::Empty => self.quorum.answered_uncounted(contact),
        }
        self.end_wait(contact, if answer == Answer::Empty { Home::Empty } else { Home::Witness });
    }

    pub(super) fn failed(&mut self, contact: Contact<Id>, is_out_of_service: bool) {
        self.quorum.failed(contact);
        self.end_wait(contact, if is_out_of_service { Home::OutOfService } else { Home::Failed });
    }

    /// Takes back an answer that has turned out to be outdated.
    pub(super) fn withdraw(&mut self, contact: Contact<Id>) {
        self.quorum.withdraw(contact);
        if let Some(home) = self.home_mut(contact) {
            debug_assert!(home.has_answered());
            *home = Home::Outdated { was_empty: *home == Home::Empty };
        }
    }

    pub(super) fn waited_in_vain(&mut self) {
        self.has_waited_in_vain = true;
    }

    fn end_wait(&mut self, contact: Contact<Id>, outcome: Home) {
        if let Some(home) = self.home_mut(contact) {
            debug_assert_eq!(*home, Home::Awaited);
            *home = outcome;
        }
    }

    /// `None` for a fallback.
    fn home_mut(&mut self, contact: Contact<Id>) -> Option<&mut Home> {
        self.homes.iter_mut().find(|(id, _)| *id == contact.node).map(|(_, home)| home)
    }
}

/// Which nodes a read asks, and when.
impl<Id: Copy + Ord> Decisions<'_, Id> {
    /// The next of the nodes that a read asks at once: as many as the quorum needs, and for
    /// promises all voters that are reachable.
    pub(super) fn next_at_start(&mut self, facts: &impl Facts<Id>) -> Option<Contact<Id>> {
        if self.goal.promises.is_some()
            && let Some(home) =
                self.ask_home(|home| facts.is_voter(home) && facts.is_reachable(home))
        {
            return Some(home);
        }
        if self.outlook(facts) == Outlook::AskMore { self.ask_next(facts, false) } else { None }
    }

    /// The next step after the start, after a step that asks, or after an event.
    pub(super) fn next(&mut self, facts: &impl Facts<Id>) -> Step<Id> {
        if std::mem::take(&mut self.has_waited_in_vain) {
            if facts.now() >= self.goal.deadline {
                return Step::TimeOut;
            }
            if !self.awaits_witnesses
                && let Some(contact) = self.hedge(facts)
            {
                return Step::Ask(contact);
            }
        }
        if self.are_promises_out_of_reach() {
            return Step::FailWithoutPromises;
        }
        let outlook = self.outlook(facts);
        match outlook {
            Outlook::Enough if self.awaits_promises(facts) => self.may_hedge = false,
            Outlook::Enough => return Step::Done,
            Outlook::AskMore => {
                return self.ask_next(facts, false).map_or_else(|| self.give_up(facts), Step::Ask);
            }
            Outlook::AwaitQuorum | Outlook::AwaitWitnesses => {}
        }
        self.awaits_witnesses = outlook == Outlook::AwaitWitnesses;
        let hedge_at = self.hedging(facts).next_at;
        let until = if self.awaits_witnesses {
            facts.now() + LOOK_PERIOD
        } else if self.may_hedge {
            hedge_at
        } else {
            self.goal.deadline
        };
        Step::Wait(until.min(self.goal.deadline))
    }

    /// Asks one more home replica, or else a fallback in place of one that has failed. With
    /// `for_late`, also in place of one that has not answered. `None` if no node is left to ask.
    fn ask_next(&mut self, facts: &impl Facts<Id>, for_late: bool) -> Option<Contact<Id>> {
        if let Some(home) = self.ask_home(|_| true) {
            return Some(home);
        }
        if !self.may_use_fallbacks() {
            return None;
        }
        let is_vacant = |home: &&Id| match self.quorum.candidate_for(home) {
            None => true,
            Some(candidate) => for_late && candidate == **home && !self.quorum.is_filled(home),
        };
        let slot = *self.goal.homes.iter().find(is_vacant)?;
        let fallbacks = self.fallbacks.get_or_insert_with(|| facts.fallbacks());
        let node =
            std::iter::from_fn(|| fallbacks.pop_front()).find(|it| facts.is_reachable(*it))?;
        debug_assert!(!self.has(Home::Unasked), "home replicas come before fallbacks");
        debug_assert!(!self.goal.homes.contains(&node) && node != self.goal.me);
        let contact = Contact { node, slot, durable: false };
        self.quorum.asked(contact);
        Some(contact)
    }

    /// Asks the first suitable home replica that was not asked yet.
    fn ask_home(&mut self, is_suitable: impl Fn(Id) -> bool) -> Option<Contact<Id>> {
        let mut homes = self.homes.iter_mut();
        let (id, home) = homes.find(|(id, home)| *home == Home::Unasked && is_suitable(*id))?;
        *home = Home::Awaited;
        let contact = Contact { node: *id, slot: *id, durable: false };
        self.quorum.asked(contact);
        Some(contact)
    }

    fn may_use_fallbacks(&self) -> bool {
        self.quorum.need().homes < self.quorum.need().replicas
    }

    /// Asks a further node if an answer is late enough, and plans when to consider the next one.
    fn hedge(&mut self, facts: &impl Facts<Id>) -> Option<Contact<Id>> {
        let Hedging { late, fallbacks_at, .. } = *self.hedging(facts);
        let due_at = if !self.has(Home::Unasked) {
            let is_slow = self.may_use_fallbacks() && self.awaits_slow_home(facts);
            if is_slow {
                self.hedging(facts).next_at = facts.now() + LOOK_PERIOD;
                return None;
            }
            fallbacks_at
        } else if self.awaits_quiet_node(facts) {
            self.goal.begun
        } else {
            self.goal.begun + late
        };
        let due_at = due_at + self.travel_time(facts);
        if facts.now() < due_at {
            self.hedging(facts).next_at = due_at;
            return None;
        }
        let contact = self.ask_next(facts, true);
        self.may_hedge = contact.is_some();
        self.hedging(facts).next_at = facts.now() + late_after(facts) + self.travel_time(facts);
        contact
    }

    fn hedging(&mut self, facts: &impl Facts<Id>) -> &mut Hedging {
        let begun = self.goal.begun;
        self.hedging.get_or_insert_with(|| {
            let late = late_after(facts);
            let next_at = begun + late.min(SILENT_AFTER);
            Hedging { late, fallbacks_at: (next_at + FALLBACK_DELAY).max(begun + late), next_at }
        })
    }

    /// Whether a home replica that was asked is merely slow.
    fn awaits_slow_home(&self, facts: &impl Facts<Id>) -> bool {
        let mut homes = self.quorum.outstanding().filter(|contact| contact.node == contact.slot);
        homes.any(|contact| self.is_only_slow(facts, contact.node))
    }

    /// Whether `home`, which has yet to answer, is neither down nor silent, and does not hang.
    fn is_only_slow(&self, facts: &impl Facts<Id>, home: Id) -> bool {
        let waited = facts.now() - self.goal.begun;
        let hangs = waited >= self.goal.hangs_after;
        let is_gone = hangs || home != self.goal.me && facts.is_silent(home);
        let may_be_replaced = is_gone && waited >= FALLBACK_DELAY;
        !may_be_replaced && !self.is_down(facts, home)
    }

    /// Whether a node that was asked has answered no request at all for a while.
    fn awaits_quiet_node(&self, facts: &impl Facts<Id>) -> bool {
        let mut others = self.quorum.outstanding().filter(|it| it.node != self.goal.me);
        others.any(|contact| !facts.has_answered_within(contact.node, SILENT_AFTER))
    }

    fn travel_time(&self, facts: &impl Facts<Id>) -> Duration {
        facts.travel_time(self.quorum.outstanding().map(|contact| contact.node))
    }

    /// The last step of a read that has no node left to ask.
    fn give_up(&mut self, facts: &impl Facts<Id>) -> Step<Id> {
        let time_left = self.goal.deadline.saturating_duration_since(facts.now());
        // A further read would time out, and blame replicas that are well.
        let is_last = time_left.is_zero()
            || self.has_empty_disk() && time_left <= self.goal.pause + self.hedging(facts).late;
        let may_be_moving = self.quorum.uncounted().next().is_some();
        if may_be_moving && !is_last { Step::StartOver } else { Step::Fail }
    }
}

/// After this time, an answer is late.
fn late_after<Id>(facts: &impl Facts<Id>) -> Duration {
    (facts.usual_latency() * HEDGE_FACTOR).clamp(HEDGE_MIN, HEDGE_MAX)
}

/// When a read has enough.
impl<Id: Copy + Ord> Decisions<'_, Id> {
    fn outlook(&self, facts: &impl Facts<Id>) -> Outlook {
        if self.goal.purpose == Purpose::AllWrites {
            return self.outlook_for_all_writes(facts);
        }
        match self.quorum.verdict() {
            Verdict::Met => self.outlook_beyond_quorum(facts),
            Verdict::Waiting => Outlook::AwaitQuorum,
            Verdict::Missed => Outlook::AskMore,
        }
    }

    /// The quorum is met, but perhaps only with fallbacks or empty disks.
    fn outlook_beyond_quorum(&self, facts: &impl Facts<Id>) -> Outlook {
        let of_slow_homes = self.outlook_for_slow_homes(facts);
        if let Some(outlook) = of_slow_homes.or_else(|| self.outlook_for_groups(facts))
            && !self.gives_up_proof(facts)
        {
            return outlook;
        }
        if self.has_found_value(facts) {
            return Outlook::Enough;
        }
        let waits = facts.waits_for_disks();
        if self.is_proven_absent(facts, waits) {
            return Outlook::Enough;
        }
        let has_asked_all = !self.has(Home::Unasked);
        let may_answer = |it: &Contact<Id>| it.node != it.slot || !self.is_down(facts, it.node);
        let may_learn = has_asked_all && self.quorum.outstanding().any(may_answer);
        let is_hopeless = self.proof_until().is_some() && has_asked_all && !may_learn;
        // A put goes on without the proof, unless its write could get lost with the new disks.
        if (self.gives_up_proof(facts) || is_hopeless) && !waits {
            Outlook::Enough
        } else if may_learn {
            Outlook::AwaitWitnesses
        } else {
            Outlook::AskMore
        }
    }

    /// With fewer than `r` witnesses, a read asks each home replica that is not down, and waits for
    /// the slow ones. `None` if nothing of that is left to do.
    fn outlook_for_slow_homes(&self, facts: &impl Facts<Id>) -> Option<Outlook> {
        if self.has_r_witnesses() {
            None
        } else if self.with(|it| it == Home::Unasked).any(|home| !self.is_down(facts, home)) {
            Some(Outlook::AskMore)
        } else {
            self.awaits_slow_home(facts).then_some(Outlook::AwaitWitnesses)
        }
    }

    /// A read asks and awaits the replicas of each group until half of them are witnesses. `None`
    /// if nothing of that is left to do.
    fn outlook_for_groups(&self, facts: &impl Facts<Id>) -> Option<Outlook> {
        let regions = self.goal.regions.iter().filter(|_| !facts.has_unexpired_value());
        let lacks_half = |group: &&Vec<Id>| {
            2 * group.iter().filter(|home| self.is_witness(home)).count() < group.len()
        };
        let mut homes = regions.chain([&self.goal.preferred]).filter(lacks_half).flatten();
        if homes.clone().any(|home| self.is(home, Home::Unasked) && !self.is_down(facts, *home)) {
            return Some(Outlook::AskMore);
        }
        let is_awaited =
            |home: &Id| self.is(home, Home::Awaited) && self.is_only_slow(facts, *home);
        homes.any(is_awaited).then_some(Outlook::AwaitWitnesses)
    }

    fn outlook_for_all_writes(&self, facts: &impl Facts<Id>) -> Outlook {
        let is_sealed = |home: &Id| self.quorum.uncounted().any(|it| it == *home);
        let counts = |home: &Id| self.is_witness(home) && !is_sealed(home);
        if facts.sees_all_writes(counts) {
            Outlook::Enough
        } else if facts.sees_all_writes(|home| counts(home) || self.is(home, Home::Awaited)) {
            Outlook::AwaitQuorum
        } else {
            Outlook::AskMore
        }
    }

    fn gives_up_proof(&self, facts: &impl Facts<Id>) -> bool {
        self.proof_until().is_some_and(|until| facts.now() >= until)
    }

    /// `None` unless the read may guess.
    fn proof_until(&self) -> Option<Instant> {
        match self.goal.purpose {
            Purpose::BeforeWrite { proof_until } => proof_until,
            _ => None,
        }
    }

    fn is_before_write(&self) -> bool {
        matches!(self.goal.purpose, Purpose::BeforeWrite { .. })
    }

    /// With fewer than `r` witnesses, an expired value does not count, because a replica that has
    /// not answered may have a touch.
    fn has_found_value(&self, facts: &impl Facts<Id>) -> bool {
        if self.has_r_witnesses() {
            return facts.has_value();
        }
        let needs_witness = self.goal.purpose == Purpose::BeforeDelete
            || facts.has_map() && !self.is_before_write();
        facts.has_unexpired_value() && (self.witnesses() > 0 || !needs_witness)
    }

    /// The four cases at the top of this file. `waits`: whether the partition waits for lost disks.
    fn is_proven_absent(&self, facts: &impl Facts<Id>, waits: bool) -> bool {
        let witnesses = self.witnesses();
        if waits {
            return self.has_r_witnesses();
        }
        if self.has_empty_disk() {
            let have_all_answered = self.homes.iter().all(|(_, home)| home.has_answered());
            return self.has_r_witnesses() || have_all_answered && witnesses > 0;
        }
        let all_but_one = self.homes.len().saturating_sub(1);
        if witnesses > 0 && (self.has_r_witnesses() || witnesses >= all_but_one) {
            return true;
        }
        let are_others_down = self.with(|it| !it.has_answered()).all(|it| self.is_down(facts, it));
        are_others_down && (witnesses > 0 || self.is_before_write())
    }

    fn is_down(&self, facts: &impl Facts<Id>, home: Id) -> bool {
        // Another node coordinates only if the single replica has not answered. The failure of one
        // node must not delay a put any further, and a put loses nothing by a wrong "absent".
        let is_passed_over =
            self.goal.homes.len() == 1 && home != self.goal.me && self.proof_until().is_some();
        self.is(&home, Home::OutOfService) || is_passed_over || facts.is_down(home)
    }

    /// Fallbacks cannot help with promises.
    fn are_promises_out_of_reach(&self) -> bool {
        let Some(needed) = self.goal.promises else { return false };
        self.with(Home::has_answered).count() < needed.into() && !self.has(Home::Awaited)
    }

    /// Whether promises are missing that may still come.
    fn awaits_promises(&self, facts: &impl Facts<Id>) -> bool {
        let Some(needed) = self.goal.promises else { return false };
        let are_missing = self.promisers(facts).count() < needed.into();
        are_missing && !facts.has_rival() && self.has(Home::Awaited)
    }
}

/// The outcome of a read.
impl<'a, Id: Copy + Ord> Decisions<'a, Id> {
    pub(super) fn quorum(&self) -> &Quorum<'a, Id> {
        &self.quorum
    }

    pub(super) fn is_witness(&self, home: &Id) -> bool {
        self.is(home, Home::Witness)
    }

    /// The number of home replicas in the answer. A sealed one does not count for a quorum, but it
    /// is a witness.
    pub(super) fn homes_to_report(&self) -> u8 {
        match self.quorum.got().homes {
            0 => self.witnesses() as u8,
            counted => counted,
        }
    }

    /// The home replicas that have promised, and whose states are merged.
    pub(super) fn promisers(&self, facts: &impl Facts<Id>) -> impl Iterator<Item = Id> {
        self.with(Home::has_answered).filter(|home| facts.has_promised(*home))
    }

    fn witnesses(&self) -> usize {
        self.homes.iter().filter(|(_, home)| *home == Home::Witness).count()
    }

    fn has_r_witnesses(&self) -> bool {
        self.witnesses() >= self.quorum.need().replicas.into()
    }

    fn has_empty_disk(&self) -> bool {
        self.homes.iter().any(|(_, home)| home.has_empty_disk())
    }

    fn has(&self, wanted: Home) -> bool {
        self.homes.iter().any(|(_, home)| *home == wanted)
    }

    fn is(&self, id: &Id, wanted: Home) -> bool {
        self.homes.iter().any(|(other, home)| *home == wanted && other == id)
    }

    fn with(&self, is_wanted: fn(Home) -> bool) -> impl Iterator<Item = Id> {
        self.homes.iter().filter(move |(_, home)| is_wanted(*home)).map(|(id, _)| *id)
    }
}

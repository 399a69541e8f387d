//! Drives [`Decisions`] through every order of answers, for every condition of the home replicas
//! `a`, `b` and `c`. The fallbacks `d` and `e` seldom have hints. `a` or `d` coordinates.
//!
//! A key had the value 1, and its latest write has the value 2.

use std::{
    cell::Cell,
    collections::VecDeque,
    time::{Duration, Instant},
};

use dynkv_quorum::{Contact, Hosts, Need, Quorum};

use super::{Answer, Decisions, Facts, Goal, Purpose, Step};
use Condition::*;

const HOMES: [char; 3] = ['a', 'b', 'c'];

const PROMPT: Duration = Duration::from_millis(1);
const FAILOVER: Duration = Duration::from_millis(300);
const SLOW: Duration = Duration::from_millis(1_000);
const HANGS_AFTER: Duration = Duration::from_millis(2_000);
const DEADLINE: Duration = Duration::from_millis(5_000);

/// A read that takes more steps does not end.
const STEPS_MAX: usize = 60;

/// The condition of a node. It has the latest write, unless its comment says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Current,
    /// It has the former value.
    Behind,
    /// It has missed both writes.
    Missed,
    /// It may have acknowledged the write, but has a new disk.
    Empty,
    /// It has the former value. The write may have been acknowledged at the next epoch.
    Sealed,
    /// It may have acknowledged the write, but its disk is an old copy. Its answer is withdrawn.
    Outdated,
    Slow,
    /// It reacts to probes, but never answers.
    Hanging,
    /// It answers with an error.
    Failing,
    Silent,
    OutOfService,
    Down,
}

/// The conditions in which a node can coordinate.
const RUNNING: [Condition; 9] =
    [Current, Behind, Missed, Empty, Sealed, Outdated, Slow, Hanging, Failing];

impl Condition {
    fn value(self) -> Option<u8> {
        match self {
            Missed | Empty | Outdated => None,
            Behind | Sealed => Some(1),
            _ => Some(2),
        }
    }

    /// How long its answer takes.
    fn latency(self) -> Option<Duration> {
        match self {
            Slow => Some(SLOW),
            Hanging | Silent => None,
            _ => Some(PROMPT),
        }
    }

    fn is_down(self) -> bool {
        matches!(self, Down | OutOfService)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Get,
    /// A get of a partition that waits for lost disks.
    WithLostDisks,
    /// A conditional write: it needs two promises.
    Conditional,
    /// A get of a map, of which the fallbacks have the former value.
    Map,
    /// A get with `r = 1` that prefers all three home replicas.
    Preferring,
    /// A read with `r = 1` before a delete, with one region. The fallbacks have the former value.
    BeforeDelete,
    BeforePut,
    /// The read of a write that needs no witness, but never guesses.
    BeforeChange,
    AllWrites,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    kind: Kind,
    r: u8,
    pr: u8,
    me: char,
    homes: [Condition; 3],
    are_fallbacks_up: bool,
}

impl Case {
    fn of(&self, node: char) -> Condition {
        match HOMES.iter().position(|home| *home == node) {
            Some(at) => self.homes[at],
            None if !self.are_fallbacks_up && node != self.me => Down,
            None if self.needs_witness_for_values() => Behind,
            None => Missed,
        }
    }

    fn needs_witness_for_values(&self) -> bool {
        matches!(self.kind, Kind::Map | Kind::BeforeDelete)
    }

    fn is_before_write(&self) -> bool {
        matches!(self.kind, Kind::Conditional | Kind::BeforePut | Kind::BeforeChange)
    }

    fn count(&self, conditions: &[Condition]) -> u8 {
        self.homes.iter().filter(|it| conditions.contains(it)).count() as u8
    }

    /// Whether a read of `r` home replicas must meet one that has acknowledged the latest write.
    fn overlaps(&self) -> bool {
        self.count(&[Behind, Missed]) < self.r
    }
}

/// The cluster, and what a read has done to it so far.
#[derive(Clone)]
struct World {
    case: Case,
    begun: Instant,
    elapsed: Duration,
    asked: Vec<Contact<char>>,
    /// The answers that are on their way, and when they arrive.
    due: Vec<(Contact<char>, Duration)>,
    /// The home replicas whose answers are merged.
    heard: Vec<char>,
    value: Option<u8>,
    has_asked_watch: Cell<bool>,
}

impl Facts<char> for World {
    fn now(&self) -> Instant {
        self.begun + self.elapsed
    }
    fn is_reachable(&self, node: char) -> bool {
        self.case.of(node) != Down
    }
    fn is_down(&self, home: char) -> bool {
        self.case.of(home) == Down
    }
    fn has_answered_within(&self, node: char, _: Duration) -> bool {
        !matches!(self.case.of(node), Silent | Down)
    }
    fn is_silent(&self, home: char) -> bool {
        self.has_asked_watch.set(true);
        matches!(self.case.of(home), Silent | Down)
    }
    fn usual_latency(&self) -> Duration {
        PROMPT
    }
    fn travel_time(&self, _: impl Iterator<Item = char>) -> Duration {
        Duration::ZERO
    }
    fn fallbacks(&self) -> VecDeque<char> {
        ['d', 'e'].into_iter().filter(|node| *node != self.case.me).collect()
    }
    fn waits_for_disks(&self) -> bool {
        self.case.kind == Kind::WithLostDisks
    }
    fn sees_all_writes(&self, is_read: impl Fn(&char) -> bool) -> bool {
        HOMES.iter().filter(|home| is_read(home)).count() >= self.case.r.into()
    }
    fn has_value(&self) -> bool {
        self.value.is_some()
    }
    fn has_unexpired_value(&self) -> bool {
        self.value.is_some()
    }
    fn has_map(&self) -> bool {
        self.case.kind == Kind::Map && self.value.is_some()
    }
    fn is_voter(&self, _: char) -> bool {
        true
    }

    fn has_promised(&self, home: char) -> bool {
        !matches!(self.case.of(home), Empty | Sealed)
    }
    fn has_rival(&self) -> bool {
        false
    }
}

impl World {
    fn ask(&mut self, contact: Contact<char>) {
        if contact.node != contact.slot && contact.node != self.case.me {
            self.check_fallback(contact.slot);
        }
        self.check(self.asked.iter().all(|it| it.node != contact.node), "a node is asked twice");
        self.asked.push(contact);
        let latency = self.case.of(contact.node).latency();
        self.due.extend(latency.map(|latency| (contact, self.elapsed + latency)));
    }

    fn deliver(&mut self, at: usize, read: &mut Decisions<'_, char>) {
        let (contact, due) = self.due.remove(at);
        self.elapsed = self.elapsed.max(due);
        let condition = self.case.of(contact.node);
        let answer = match condition {
            Failing | Down | OutOfService => {
                return read.failed(contact, condition == OutOfService);
            }
            Sealed => Answer::Sealed,
            Empty => Answer::Empty,
            _ => Answer::Serving,
        };
        read.answered(contact, answer);
        self.value = self.value.max(condition.value());
        if condition == Outdated {
            read.withdraw(contact);
        } else if contact.node == contact.slot {
            self.heard.push(contact.node);
        }
    }

    #[track_caller]
    fn check(&self, holds: bool, fault: &str) {
        let World { case, elapsed, asked, heard, value, .. } = self;
        assert!(
            holds,
            "{fault}: {case:?} after {elapsed:?}, {asked:?}, heard {heard:?}, {value:?}"
        );
    }

    fn check_fallback(&self, slot: char) {
        let was_asked = |home: &char| self.asked.iter().any(|it| it.node == *home);
        let is_strict = self.case.pr == self.case.r || self.case.kind == Kind::AllWrites;
        self.check(!is_strict, "a strict read asks a fallback");
        self.check(HOMES.iter().all(was_asked), "a fallback comes before a home replica");
        self.check(self.case.of(slot) != Slow, "a fallback stands in for a slow replica");
    }

    /// The home replicas that are in one of these conditions, and whose answers are not merged.
    fn unheard(&self, is_meant: impl Fn(Condition) -> bool) -> usize {
        let homes = HOMES.iter().filter(|home| !self.heard.contains(home));
        homes.filter(|home| is_meant(self.case.of(**home))).count()
    }

    fn witnesses(&self) -> u8 {
        self.heard.iter().filter(|home| self.case.of(**home) != Empty).count() as u8
    }

    fn check_end(&self, step: Step<char>, read: &Decisions<'_, char>) {
        let case = self.case;
        self.check(self.elapsed <= DEADLINE, "the read outlasts its deadline");
        self.check_progress(step);
        if step == Step::StartOver {
            self.check(case.count(&[Sealed, Empty]) > 0, "a read starts over without a move");
        }
        if step != Step::Done {
            return;
        }
        if case.overlaps() && self.value != Some(2) {
            // Promise 4.
            self.check(case.pr < case.r, "a strict read is stale");
            self.check(case.kind != Kind::AllWrites, "a read of all writes misses one");
            // Promise 14: only a fault excuses a sloppy read.
            let is_excused =
                self.witnesses() >= case.r || self.unheard(|it| matches!(it, Current | Slow)) == 0;
            self.check(is_excused, "a read passes over a replica that is well");
        }
        if case.kind == Kind::Conditional {
            let may_promise = self.unheard(|it| matches!(it, Current | Slow));
            let is_enough = read.promisers(self).count() >= 2 || may_promise == 0;
            self.check(is_enough, "a leader does not wait for promises");
        }
        if case.needs_witness_for_values() {
            self.check(self.witnesses() > 0, "a map or a delete rests on hints alone");
        }
        let has_heard_half =
            self.witnesses() >= 2 || self.unheard(|it| matches!(it, Current | Slow)) == 0;
        if case.kind == Kind::Preferring {
            self.check(has_heard_half, "a read passes over a preferred replica");
        }
        if self.value.is_none() {
            let may_miss = case.kind == Kind::BeforeDelete && !has_heard_half;
            self.check(!may_miss, "a delete passes over a region");
            self.check_absent(read);
        }
    }

    /// Promise 15.
    fn check_absent(&self, read: &Decisions<'_, char>) {
        let case = self.case;
        let witnesses = self.witnesses();
        let is_shown = (read.homes_to_report() == 0) == (witnesses == 0);
        self.check(is_shown, "the answer hides whether a home replica has confirmed it");
        if witnesses >= case.r || case.kind == Kind::BeforePut {
            return;
        }
        self.check(case.kind != Kind::WithLostDisks, "absent, although lost disks may have it");
        self.check(witnesses > 0 || case.is_before_write(), "absent without a witness");
        if self.heard.len() > witnesses.into() {
            let is_proven = self.heard.len() == 3 && witnesses > 0;
            self.check(is_proven, "absent by the word of an empty disk");
        } else if witnesses < 2 {
            self.check(self.unheard(|it| !it.is_down()) == 0, "absent, although a replica is up");
        }
    }

    /// Promises 10 and 14: what a read must achieve, and at which cost.
    fn check_progress(&self, step: Step<char>) {
        let case = self.case;
        let is_done = step == Step::Done;
        if case.me == 'a' && case.count(&[Current]) == 3 {
            let asks_all = matches!(case.kind, Kind::Conditional | Kind::Preferring);
            let needed = if asks_all { 3 } else { case.r.into() };
            let may_watch = case.kind == Kind::Preferring;
            let is_cheap = self.asked.len() == needed && (may_watch || !self.has_asked_watch.get());
            self.check(is_done && is_cheap, "a healthy read does more than it must");
        }
        if case.r == 3 {
            return;
        }
        if case.count(&[Current]) >= 2 || case.kind == Kind::Get && case.count(&[Missed]) >= 2 {
            self.check(is_done && self.elapsed <= FAILOVER, "one sick replica delays a read");
        }
        let has_fallbacks = case.kind == Kind::Get && case.pr < 2 && case.are_fallbacks_up;
        if has_fallbacks && case.count(&[Current]) == 1 {
            if case.count(&[Silent, Down, OutOfService, Failing]) == 2 {
                self.check(is_done && self.elapsed <= FAILOVER, "fallbacks do not stand in");
            } else if case.count(&[Hanging]) == 2 {
                self.check(is_done, "a read waits for hanging replicas for ever");
            }
        }
        if case.kind == Kind::BeforeChange
            && case.are_fallbacks_up
            && case.homes.iter().all(|it| it.is_down())
        {
            self.check(is_done, "fallbacks do not answer for dead replicas");
        }
    }
}

/// Carries out steps until the read ends, and follows each order of the answers that are due.
fn explore(mut read: Decisions<'_, char>, mut world: World, steps: usize) -> usize {
    for steps in steps..STEPS_MAX {
        let until = match read.next(&world) {
            Step::Ask(contact) => {
                world.ask(contact);
                continue;
            }
            Step::Wait(until) => until - world.begun,
            end => {
                world.check_end(end, &read);
                return 1;
            }
        };
        // A long wait ends late, as on a busy machine. That also keeps the search short.
        let until = until.max((world.elapsed * 3 / 2).min(DEADLINE));
        let first = world.due.iter().map(|(_, at)| *at).min().filter(|at| *at <= until);
        let Some(first) = first else {
            world.elapsed = until;
            read.waited_in_vain();
            continue;
        };
        let may_come = (0..world.due.len()).filter(|at| world.due[*at].1 <= first + SLOW / 10);
        let follow = |at| {
            let mut read = read.clone();
            let mut world = world.clone();
            world.deliver(at, &mut read);
            explore(read, world, steps + 1)
        };
        return may_come.map(follow).sum();
    }
    world.check(false, "the read does not end");
    0
}

/// Checks one case. Returns the number of its orders.
fn check(case: Case, begun: Instant) -> usize {
    let purpose = match case.kind {
        Kind::BeforePut => Purpose::BeforeWrite { proof_until: Some(begun + DEADLINE / 2) },
        Kind::BeforeChange | Kind::Conditional => Purpose::BeforeWrite { proof_until: None },
        Kind::BeforeDelete => Purpose::BeforeDelete,
        Kind::AllWrites => Purpose::AllWrites,
        _ => Purpose::Plain,
    };
    let goal = Goal {
        me: case.me,
        homes: &HOMES,
        preferred: if case.kind == Kind::Preferring { HOMES.into() } else { Vec::new() },
        regions: if case.kind == Kind::BeforeDelete { vec![HOMES.into()] } else { Vec::new() },
        purpose,
        promises: (case.kind == Kind::Conditional).then_some(2),
        begun,
        deadline: begun + DEADLINE,
        hangs_after: HANGS_AFTER,
        pause: Duration::from_millis(50),
    };
    let need = match purpose {
        Purpose::AllWrites => Need { replicas: 1, durable: 0, homes: 1 },
        _ => Need { replicas: case.r, durable: 0, homes: case.pr },
    };
    let hosts = Hosts::default();
    let own = Contact { node: case.me, slot: 'a', durable: false };
    let others = Vec::from_iter(HOMES.into_iter().filter(|home| *home != case.me));
    let mut read = Decisions::new(goal, Quorum::new(need, &HOMES, &hosts), own, &others);
    let mut world = World {
        case,
        begun,
        elapsed: Duration::ZERO,
        asked: Vec::new(),
        due: Vec::new(),
        heard: Vec::new(),
        value: None,
        has_asked_watch: Cell::new(false),
    };
    world.ask(own);
    while let Some(contact) = read.next_at_start(&world) {
        world.ask(contact);
    }
    explore(read, world, 0)
}

/// Checks a kind of read in all clusters.
fn check_all(kind: Kind, r: u8, pr: u8) {
    let all = [&RUNNING[..], &[Silent, OutOfService, Down]].concat();
    let begun = Instant::now();
    let mut cases = 0;
    let mut orders = 0;
    for (me, are_fallbacks_up) in [('a', true), ('a', false), ('d', true)] {
        for &a in if me == 'a' { &RUNNING[..] } else { &all } {
            for &b in &all {
                for &c in &all {
                    let case = Case { kind, r, pr, me, homes: [a, b, c], are_fallbacks_up };
                    cases += 1;
                    orders += check(case, begun);
                }
            }
        }
    }
    assert!(orders > cases, "only {orders} orders of {cases} cases were tried");
}

#[test]
fn sloppy_gets() {
    for (r, pr) in [(1, 0), (2, 0), (2, 1), (3, 0)] {
        check_all(Kind::Get, r, pr);
    }
}

#[test]
fn strict_gets() {
    for r in 1..=3 {
        check_all(Kind::Get, r, r);
    }
}

#[test]
fn gets_of_endangered_partitions() {
    check_all(Kind::WithLostDisks, 2, 0);
}

#[test]
fn gets_of_maps() {
    check_all(Kind::Map, 2, 0);
}

#[test]
fn reads_with_groups_of_replicas() {
    check_all(Kind::Preferring, 1, 0);
    check_all(Kind::BeforeDelete, 1, 0);
}

#[test]
fn reads_for_writes_and_exports() {
    for kind in [Kind::BeforePut, Kind::BeforeChange, Kind::Conditional, Kind::AllWrites] {
        check_all(kind, 2, 0);
    }
}

//! Drives [`Decisions`] through every order of answers, for every condition of the home replicas
//! `a`, `b` and `c`, and of the fallbacks `d` and `e`. `a` or `d` coordinates.

use std::{
    collections::{BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use dynkv_quorum::{Contact, Hosts, Need, Quorum, Verdict};

use super::{Answer, Decisions, Effects, Facts, Goal, LATE_MIN, Problem};
use Condition::*;

const HOMES: [char; 3] = ['a', 'b', 'c'];

const PROMPT: Duration = Duration::from_millis(1);
const FAILOVER: Duration = Duration::from_millis(300);
const SLOW: Duration = Duration::from_millis(1_000);
const HANGS_AFTER: Duration = Duration::from_millis(2_000);
const DEADLINE: Duration = Duration::from_millis(5_000);

/// A write that takes more steps does not end.
const STEPS_MAX: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Well,
    /// It stores the version, but has another epoch.
    Sealed,
    /// It stores the version, but has promised another ballot if the write is conditional.
    Outbid,
    Slow,
    /// It reacts to probes, but never answers.
    Hanging,
    /// It answers with an error.
    Failing,
    Silent,
    Down,
    /// A fallback without room for hints.
    Full,
}

/// The conditions in which a home replica can coordinate.
const RUNNING: [Condition; 6] = [Well, Sealed, Outbid, Slow, Hanging, Failing];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Plain,
    Conditional,
    /// Its deadline comes before a replica counts as hanging.
    Hurried,
    /// It prefers all three home replicas.
    Preferring,
    /// It prefers `a` and `b`, which are a whole region.
    InSmallRegion,
    /// It must stay durable without the coordinator.
    Remote,
    /// The fallback `d` runs on the host of `a`.
    SharingHost,
    /// The partition gets other replicas meanwhile.
    Moving,
    /// The replicas of the former epoch have acknowledged it.
    Done,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    kind: Kind,
    need: Need,
    me: char,
    homes: [Condition; 3],
    fallbacks: [Condition; 2],
}

impl Case {
    fn of(&self, node: char) -> Condition {
        [&self.homes[..], &self.fallbacks].concat()[usize::from(node as u8 - b'a')]
    }

    fn count(&self, conditions: &[Condition]) -> u8 {
        self.homes.iter().filter(|it| conditions.contains(it)).count() as u8
    }

    fn deadline(&self) -> Duration {
        if self.kind == Kind::Hurried { HANGS_AFTER * 3 / 4 } else { DEADLINE }
    }

    fn preferred(&self) -> &'static [char] {
        match self.kind {
            Kind::Preferring => &HOMES,
            Kind::InSmallRegion => &HOMES[..2],
            _ => &[],
        }
    }
}

/// The cluster, and what a write has done to it so far.
#[derive(Clone)]
struct World {
    case: Case,
    begun: Instant,
    elapsed: Duration,
    asked: Vec<Contact<char>>,
    /// The answers that are on their way, and when they arrive. A timeout is the last answer.
    due: Vec<(Contact<char>, Duration)>,
    /// The nodes that have stored the version, and have said so.
    stored: Vec<(Contact<char>, Answer)>,
    problems: Vec<Problem<char>>,
}

impl Facts<char> for World {
    fn now(&self) -> Instant {
        self.begun + self.elapsed
    }
    fn is_reachable(&self, node: char) -> bool {
        self.case.of(node) != Down
    }
    fn takes_hints(&self, node: char) -> bool {
        self.case.of(node) != Full
    }
    fn is_failing(&self, node: char) -> bool {
        self.case.of(node) == Down
    }
    fn is_silent(&self, home: char) -> bool {
        matches!(self.case.of(home), Silent | Down)
    }
    fn share_host(&self, one: char, other: char) -> bool {
        self.case.kind == Kind::SharingHost && matches!((one, other), ('a', 'd') | ('d', 'a'))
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
    fn has_moved(&self) -> bool {
        self.case.kind == Kind::Moving
    }
}

impl Effects<char> for World {
    fn send(&mut self, contact: Contact<char>) {
        let case = self.case;
        self.check(!self.asked.contains(&contact), "a node is asked twice");
        self.check(!matches!(case.of(contact.node), Down | Full), "a useless node is asked");
        if contact.node != contact.slot {
            self.check(contact.durable, "a hint stays in memory");
        }
        if contact.node != contact.slot && !self.asked.is_empty() {
            let is_sick = matches!(case.of(contact.slot), Hanging | Failing | Silent | Down);
            self.check(is_sick, "a fallback stands in for a replica that works");
        }
        if case.kind == Kind::Remote {
            self.check(contact.durable, "a remote write is on one disk");
        }
        self.asked.push(contact);
        let latency = match case.of(contact.node) {
            Slow => SLOW,
            Hanging | Silent => 2 * DEADLINE,
            _ => PROMPT,
        };
        self.due.push((contact, self.elapsed + latency));
    }

    fn report(&mut self, problem: Problem<char>) {
        self.problems.push(problem);
    }
}

impl World {
    fn deliver(&mut self, at: usize, write: &mut Decisions<'_, char>) {
        let (contact, due) = self.due.remove(at);
        self.elapsed = self.elapsed.max(due);
        let answer = match self.case.of(contact.node) {
            Hanging | Failing | Silent | Down | Full => Answer::Failed,
            _ if contact.node != contact.slot => Answer::StoredElsewhere,
            Sealed => Answer::StoredElsewhere,
            Outbid if self.case.kind == Kind::Conditional => Answer::Overtaken,
            Well | Outbid | Slow => Answer::Stored,
        };
        if answer != Answer::Failed {
            self.stored.push((contact, answer));
        }
        write.on_answer(contact, answer, self);
    }

    #[track_caller]
    fn check(&self, holds: bool, fault: &str) {
        let World { case, elapsed, asked, stored, .. } = self;
        assert!(holds, "{fault}: {case:?} after {elapsed:?}, {asked:?}, stored {stored:?}");
    }

    /// The nodes with a copy that `counts`.
    fn holders(&self, counts: impl Fn(Contact<char>, Answer) -> bool) -> BTreeSet<char> {
        let copies = self.stored.iter().filter(|(contact, answer)| counts(*contact, *answer));
        copies.map(|(contact, _)| contact.node).collect()
    }

    /// The number of home replicas that have acknowledged at the epoch of the write.
    fn homes(&self) -> u8 {
        self.holders(|_, answer| answer == Answer::Stored).len() as u8
    }

    /// Checks the moment at which the client gets its answer.
    fn check_end(&self, write: &Decisions<'_, char>) {
        let case = self.case;
        let is_done = write.quorum().verdict() == Verdict::Met;
        self.check(self.elapsed <= case.deadline(), "the write outlasts its deadline");
        if is_done {
            self.check_acknowledged();
        }
        self.check_progress(is_done);
        let has_too_few = self.homes() < case.need.replicas;
        let has_sealed = self.holders(|it, _| it.node == it.slot && case.of(it.node) == Sealed);
        let may_gain = if is_done {
            case.kind == Kind::Moving && has_too_few
        } else {
            !has_sealed.is_empty() && self.elapsed < case.deadline() && case.kind != Kind::Done
        };
        self.check(write.starts_over(self) == may_gain, "a write does not follow its partition");
    }

    /// Promises 1 and 4.
    fn check_acknowledged(&self) {
        let Case { need, kind, .. } = self.case;
        let copies = self.holders(|_, answer| answer != Answer::Overtaken);
        let disks = self.holders(|it, answer| it.durable && answer != Answer::Overtaken);
        self.check(copies.len() >= need.replicas.into(), "too few nodes have the write");
        self.check(disks.len() >= need.durable.into(), "too few disks have the write");
        self.check(self.homes() >= need.homes, "too few home replicas have the write");
        if self.case.count(&[Well]) >= need.replicas && self.case.count(&[Sealed]) == 0 {
            self.check(self.homes() >= need.replicas, "a hint overtakes a replica that is well");
        }
        if kind == Kind::Preferring && self.case.count(&[Well, Slow]) >= 2 {
            let preferred = self.holders(|it, _| it.node == it.slot).len();
            self.check(preferred >= 2, "a write passes over a preferred replica");
        }
        let is_late = self.elapsed >= LATE_MIN;
        if kind == Kind::SharingHost && copies == BTreeSet::from(['a', 'd']) && !is_late {
            let is_near = |(_, at): &(_, Duration)| *at <= self.elapsed + PROMPT;
            let is_other = |(it, _): &&(Contact<char>, _)| !copies.contains(&it.node);
            let may_come = self.due.iter().filter(is_other).any(is_near);
            self.check(!may_come, "two copies share a host without need");
        }
    }

    /// Promises 3, 10 and 14: what a write must achieve, and at which cost.
    fn check_progress(&self, is_done: bool) {
        let case = self.case;
        let is_quick = self.elapsed <= FAILOVER;
        let well = case.count(&[Well]);
        if case.kind == Kind::Done {
            return self.check(is_quick, "a write that is done waits for a late replica");
        }
        if case.me == 'a' && well == 3 {
            let is_cheap = self.asked.len() == 3 && self.elapsed == PROMPT;
            self.check(is_done && is_cheap, "a healthy write does more than it must");
            let syncs = self.asked.iter().filter(|it| it.durable).count();
            let needs_one = case.need.durable < 2 && case.kind != Kind::Remote;
            self.check(syncs <= 1 || !needs_one, "a write syncs more disks than it must");
        }
        // Then the client repeats the write at another node.
        let has_lost_its_disk = case.need.durable == 1 && case.of(case.me) == Failing;
        if well >= case.need.replicas.max(2) && !has_lost_its_disk {
            self.check(is_done && is_quick, "one sick replica delays a write");
        }
        if case.kind == Kind::Conditional && case.count(&[Outbid]) > 0 {
            self.check(is_quick, "an overtaken write waits for a sick replica");
        }
        let may_be_sloppy = case.need.homes == 0 && case.need.replicas == 2;
        if may_be_sloppy && case.of(case.me) == Well && case.fallbacks == [Well; 2] {
            self.check(is_done, "a write fails although fallbacks are well");
            let may_wait = case.count(&[Slow, Hanging]) > 0;
            self.check(is_quick || may_wait, "fallbacks do not stand in");
            self.check(self.elapsed < 2 * HANGS_AFTER, "a hanging replica takes all the time");
        }
    }

    /// Promise 6: delivers the remaining answers, and checks that no home replica is left out.
    fn finish(&mut self, mut write: Decisions<'_, char>) {
        while let Some(at) = (0..self.due.len()).min_by_key(|at| self.due[*at].1) {
            self.deliver(at, &mut write);
        }
        for home in HOMES {
            let is_served = self.stored.iter().any(|(contact, _)| contact.slot == home);
            let is_reported = self.problems.contains(&Problem::NoHint(home));
            let may_fail = self.case.of(self.case.me) != Well;
            self.check(is_served || is_reported && may_fail, "a home replica gets no hint");
        }
    }
}

/// Waits until the write ends, and follows each order of the answers that are due.
fn explore(mut write: Decisions<'_, char>, mut world: World, steps: usize) -> usize {
    for steps in steps..STEPS_MAX {
        let Some(until) = write.waits_until(&world) else {
            world.check_end(&write);
            world.finish(write);
            return 1;
        };
        // A long wait ends late, as on a busy machine. That also keeps the search short.
        let delayed = world.elapsed + (world.elapsed / 2).min(FAILOVER / 2);
        let until = (until - world.begun).max(delayed.min(world.case.deadline()));
        let first = world.due.iter().map(|(_, at)| *at).min().filter(|at| *at <= until);
        let Some(first) = first else {
            world.elapsed = until;
            write.on_timeout(&mut world);
            continue;
        };
        let may_come = (0..world.due.len()).filter(|at| world.due[*at].1 <= first + 10 * PROMPT);
        let follow = |at| {
            let mut write = write.clone();
            let mut world = world.clone();
            world.deliver(at, &mut write);
            explore(write, world, steps + 1)
        };
        return may_come.map(follow).sum();
    }
    world.check(false, "the write does not end");
    0
}

/// Checks one case. Returns the number of its orders.
fn check(case: Case, begun: Instant) -> usize {
    let goal = Goal {
        me: case.me,
        homes: &HOMES,
        is_home: case.me == 'a',
        preferred: case.preferred().into(),
        is_remote: case.kind == Kind::Remote,
        is_done: case.kind == Kind::Done,
        bytes: 0,
        deadline: begun + case.deadline(),
        hangs_after: HANGS_AFTER,
        slack: Duration::ZERO,
    };
    let mut world = World {
        case,
        begun,
        elapsed: Duration::ZERO,
        asked: Vec::new(),
        due: Vec::new(),
        stored: Vec::new(),
        problems: Vec::new(),
    };
    let hosts = Hosts::default();
    let quorum = Quorum::new(case.need, &HOMES, &hosts);
    let own = Contact { node: case.me, slot: 'a', durable: true };
    world.send(own);
    let write = Decisions::begin(goal, quorum, Some(own), &mut world);
    explore(write, world, 0)
}

/// Checks a kind of write in all clusters.
fn check_all(kind: Kind, [replicas, durable, homes]: [u8; 3]) {
    let all = [&RUNNING[..], &[Silent, Down]].concat();
    let need = Need { replicas, durable, homes };
    let begun = Instant::now();
    let mut cases = 0;
    let mut orders = 0;
    for (me, fallbacks) in [
        ('a', [Well, Well]),
        ('a', [Full, Well]),
        ('a', [Failing, Down]),
        ('d', [Well, Well]),
        ('d', [Well, Down]),
    ] {
        for &a in if me == 'a' { &RUNNING[..] } else { &all } {
            for &b in &all {
                for &c in &all {
                    cases += 1;
                    orders += check(Case { kind, need, me, homes: [a, b, c], fallbacks }, begun);
                }
            }
        }
    }
    assert!(orders > cases, "only {orders} orders of {cases} cases were tried");
}

#[test]
fn sloppy_writes() {
    for need in [[1, 1, 0], [2, 1, 0], [2, 2, 0], [2, 2, 1], [3, 3, 0]] {
        check_all(Kind::Plain, need);
    }
}

#[test]
fn strict_writes() {
    check_all(Kind::Plain, [2, 2, 2]);
    check_all(Kind::Conditional, [2, 2, 2]);
}

#[test]
fn writes_with_little_time() {
    check_all(Kind::Hurried, [2, 2, 0]);
}

#[test]
fn writes_with_regions_and_hosts() {
    check_all(Kind::Preferring, [1, 1, 0]);
    check_all(Kind::InSmallRegion, [2, 2, 0]);
    check_all(Kind::Remote, [2, 1, 0]);
    check_all(Kind::SharingHost, [2, 2, 0]);
}

#[test]
fn writes_during_a_move() {
    check_all(Kind::Moving, [2, 2, 0]);
    check_all(Kind::Done, [2, 2, 0]);
}

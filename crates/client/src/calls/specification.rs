//! Drives the rules of waiting with thousands of requests, in steps of a millisecond.
//!
//! The watch, the ranking and the decisions are the real ones. The three nodes are plain queues.

use std::collections::VecDeque;
use std::time::Duration;

use dynkv_net::Liveness;
use dynkv_net::silence::{Signs, Silence};
use dynkv_ring::NodeId;
use tokio::time::Instant;

use super::attempts::RetryPolicy;
use super::health::{Health, Reach};
use super::waiting::{Choice, Step, Time, Waiting, Work, compared};

/// The fault begins and the requests end at these times. Four requests arrive each millisecond.
const ONSET: u64 = 300;
const END: u64 = 2000;
const REQUESTS: usize = 4 * END as usize;

/// The first node falls sick, unless the fault says otherwise. The client prefers that node.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// Nothing fails, or only a link between two nodes.
    None,
    /// It is killed, paused or cut off, or its packets are lost.
    Dead,
    /// It stops for so long.
    Stall(u64),
    Flap,
    Starve,
    /// Lost packets hold up its stream for 30 ms at a time.
    Loss,
    /// It refuses all requests.
    Restart,
    /// It answers only probes, because it is cut off from its peers.
    Peers,
    /// It answers no writes, because its disk hangs.
    Freeze,
    /// Its healthy disk stalls for 135 ms.
    Flush,
    /// It never answers one get in a hundred.
    SlowKey,
    /// All nodes together serve three requests of four.
    Overload,
    /// All disks stall for 400 ms.
    CommonStall,
}

impl Fault {
    fn reacts(self, node: usize, ms: u64) -> bool {
        let Some(lasted) = ms.checked_sub(ONSET).filter(|_| node == 0) else { return true };
        match self {
            Fault::Dead => false,
            Fault::Stall(stall) => lasted >= stall,
            Fault::Flap => lasted % 1000 >= 500,
            Fault::Starve => lasted % 52 >= 50,
            Fault::Loss => lasted % 70 >= 30,
            _ => true,
        }
    }

    /// The number of requests that a node ends in this millisecond.
    fn capacity(self, node: usize, ms: u64) -> usize {
        match self {
            _ if ms < ONSET => 12,
            _ if !self.reacts(node, ms) => 0,
            Fault::CommonStall if ms < ONSET + 400 => 0,
            Fault::Flush if node == 0 && ms < ONSET + 135 => 0,
            Fault::Overload => 1,
            Fault::Starve if node == 0 => 1,
            _ => 12,
        }
    }

    fn swallows(self, number: usize, work: Work) -> bool {
        self == Fault::Peers
            || self == Fault::Freeze && work == Work::Write
            || self == Fault::SlowKey && number.is_multiple_of(200)
    }
}

/// Every other request is a get. The others are writes of this kind.
type Kind = (RetryPolicy, Choice);
const GETS: Kind = (RetryPolicy::Read, Choice::Fastest);
const STRINGS: Kind = (RetryPolicy::Put, Choice::Fastest);
/// Puts in a cluster whose level has no marks.
const UNMARKED: Kind = (RetryPolicy::Put, Choice::Other);
const HASHES: Kind = (RetryPolicy::Put, Choice::Leader);
const COUNTERS: Kind = (RetryPolicy::AtMostOnce, Choice::Leader);
const CONDITIONS: Kind = (RetryPolicy::Promised, Choice::Leader);
const TURNS: Kind = (RetryPolicy::Turn, Choice::Leader);
const KINDS: [Kind; 5] = [STRINGS, UNMARKED, HASHES, COUNTERS, CONDITIONS];

pub(super) fn attempt(node: NodeId, policy: RetryPolicy, choice: Choice, at: Instant) -> Waiting {
    Waiting {
        node,
        policy,
        choice,
        began_at: at,
        sent_at: at,
        bytes: 0,
        farthest: Duration::ZERO,
        liveness_before: Liveness::Steady,
        planned: None,
    }
}

struct Node {
    id: NodeId,
    /// The numbers of requests, and when they were sent.
    queue: VecDeque<(usize, u64)>,
    is_probed: bool,
    signs: Signs,
    silence: Silence,
}

struct Request {
    kind: Kind,
    begun: u64,
    /// The node that has the request or will get it, and the further ones.
    nodes: VecDeque<usize>,
    /// The latest attempt, and the liveness at its latest decision.
    attempt: Option<(Waiting, Liveness)>,
    is_over: bool,
}

#[derive(Debug, Default)]
struct Outcome {
    /// The longest waits of a get and of a write.
    longest: [u64; 2],
    hedges: usize,
    repeated_writes: usize,
    unknown: usize,
    /// When a caller last gave up.
    given_up_at: u64,
    leaders_left: u64,
    /// Whether the first node has a penalty at the end.
    avoids_first: bool,
}

struct World {
    fault: Fault,
    timeout: u64,
    begun: Instant,
    ms: u64,
    health: Health,
    nodes: Vec<Node>,
    requests: Vec<Request>,
    outcome: Outcome,
}

impl World {
    fn now(&self) -> Instant {
        self.begun + Duration::from_millis(self.ms)
    }

    fn begin(&mut self, kind: Kind) {
        let now = self.now();
        let reach = |node: &Node| (node.id, Reach::from(node.silence.liveness()));
        let mut homes = Vec::from_iter(self.nodes.iter().map(reach));
        if kind.1 == Choice::Leader {
            homes.rotate_left(self.requests.len() % 3);
            self.health.put_leader_first(&mut homes, now);
        } else {
            self.health.rank(&mut homes, None, |_| Duration::ZERO, now);
        }
        let index = |(id, _)| self.nodes.iter().position(|node| node.id == id).unwrap();
        let nodes = homes.into_iter().map(index).collect();
        self.requests.push(Request { kind, begun: self.ms, nodes, attempt: None, is_over: false });
    }

    fn end(&mut self, number: usize) {
        let request = &mut self.requests[number];
        request.is_over = true;
        let longest = &mut self.outcome.longest[Work::of(request.kind.0) as usize];
        *longest = (self.ms - request.begun).max(*longest);
    }

    fn serve(&mut self, index: usize) {
        let now = self.now();
        for _ in 0..self.fault.capacity(index, self.ms) {
            let node = &mut self.nodes[index];
            let Some((number, sent)) = node.queue.pop_front() else { break };
            let work = Work::of(self.requests[number].kind.0);
            if index == 0 && self.ms >= ONSET && self.fault.swallows(number, work) {
                continue;
            }
            node.signs.answers += 1;
            if !self.requests[number].is_over {
                self.health.answered(node.id, work, Duration::from_millis(self.ms - sent), now);
                self.end(number);
            }
        }
        let node = &mut self.nodes[index];
        if self.fault.reacts(index, self.ms) && std::mem::take(&mut node.is_probed) {
            node.signs.answers += 1;
        }
        if self.ms.is_multiple_of(5) {
            node.is_probed |= node.silence.look(node.signs, now);
        }
    }

    fn advance(&mut self, number: usize) {
        let now = self.now();
        let request = &mut self.requests[number];
        let (policy, choice) = request.kind;
        if self.ms >= request.begun + self.timeout {
            if let Some((attempt, _)) = &request.attempt {
                let time = Time::of(Duration::from_millis(self.timeout), Duration::ZERO);
                self.health.doubts.timed_out(attempt, now);
                self.health.failed(attempt.node, time, now);
            }
            self.outcome.given_up_at = self.ms;
            return self.end(number);
        }
        let Some(&index) = request.nodes.front() else { return };
        let liveness = compared(self.nodes[index].silence.liveness(), || true);
        let node = &mut self.nodes[index];
        let Some((attempt, seen)) = &mut request.attempt else {
            let needs_live_node = matches!(request.kind, COUNTERS | CONDITIONS);
            let refuses = self.fault == Fault::Restart && index == 0 && self.ms >= ONSET;
            if refuses || needs_live_node && liveness > Liveness::Quiet {
                self.health.failed(node.id, Time::Enough, now);
                request.nodes.pop_front();
            } else if !needs_live_node || liveness == Liveness::Steady {
                node.queue.push_back((number, self.ms));
                let mut attempt = attempt(node.id, policy, choice, now);
                attempt.liveness_before = liveness;
                attempt.planned = Some(now);
                request.attempt = Some((attempt, liveness));
            }
            return;
        };
        let has_changed = std::mem::replace(seen, liveness) != liveness;
        if !has_changed && attempt.planned.is_none_or(|planned| now < planned) {
            return;
        }
        match self.health.decide(attempt, liveness, now) {
            Step::Wait(_) => {}
            Step::Abandon if request.kind == COUNTERS => {
                self.outcome.unknown += 1;
                self.end(number);
            }
            Step::Abandon | Step::Hedge(_) => {
                request.attempt = None;
                request.nodes.pop_front();
                self.outcome.hedges += usize::from(!request.nodes.is_empty());
                self.outcome.repeated_writes += usize::from(Work::of(policy) == Work::Write);
            }
        }
    }
}

fn run(fault: Fault, writes: Kind, timeout: u64) -> Outcome {
    let begun = Instant::now();
    let node = |id: &str| Node {
        id: id.parse().unwrap(),
        queue: VecDeque::new(),
        is_probed: false,
        signs: Signs::default(),
        silence: Silence::new(Signs::default(), begun),
    };
    let mut world = World {
        fault,
        timeout,
        begun,
        ms: 0,
        health: Health::default(),
        nodes: ["a", "b", "c"].map(node).into(),
        requests: Vec::new(),
        outcome: Outcome::default(),
    };
    let mut open = Vec::new();
    while world.ms < END || !open.is_empty() {
        (0..3).for_each(|index| world.serve(index));
        if world.ms < END {
            for kind in [GETS, writes, GETS, writes] {
                open.push(world.requests.len());
                world.begin(kind);
            }
        }
        open.retain(|number| !world.requests[*number].is_over);
        open.iter().for_each(|number| world.advance(*number));
        world.ms += 1;
    }
    let avoids_first = world.health.is_suspect(world.nodes[0].id, world.now());
    Outcome { leaders_left: world.health.leaders_left, avoids_first, ..world.outcome }
}

/// Runs each fault with each kind of writes.
#[track_caller]
fn check(faults: &[Fault], kinds: &[Kind], timeout: u64, holds: impl Fn(Kind, &Outcome) -> bool) {
    for &fault in faults {
        for &kind in kinds {
            let outcome = run(fault, kind, timeout);
            assert!(holds(kind, &outcome), "{fault:?} {kind:?}: {outcome:?}");
        }
    }
}

/// Whether the sick leader was left, and only once.
fn has_moved_once(kind: Kind, outcome: &Outcome) -> bool {
    outcome.leaders_left == u64::from(kind.1 == Choice::Leader)
}

#[test]
fn healthy_nodes_get_no_hedges() {
    check(&[Fault::None], &KINDS, 5000, |_, it| it.hedges == 0 && it.leaders_left == 0);
}

#[test]
fn silent_node_is_left_at_once() {
    check(&[Fault::Dead, Fault::Flap, Fault::Restart], &KINDS, 5000, |kind, it| {
        let write = if kind == COUNTERS { 220 } else { 85 };
        it.longest[0] <= 35
            && it.longest[1] <= write
            && it.unknown <= 15
            && has_moved_once(kind, it)
    });
}

#[test]
fn put_with_a_mark_leaves_a_quiet_node() {
    check(&[Fault::Dead], &[STRINGS], 5000, |_, it| it.longest[1] <= 60 && it.avoids_first);
    check(&[Fault::Dead], &[UNMARKED], 5000, |_, it| it.longest[1] >= 70);
}

#[test]
fn put_is_not_repeated_while_its_first_attempt_counts_as_early() {
    check(&[Fault::Dead, Fault::Peers], &[STRINGS], 5000, |_, it| it.longest[1] >= 50);
}

#[test]
fn lossy_link_makes_no_marks() {
    check(&[Fault::Loss], &[STRINGS, UNMARKED], 5000, |_, it| it.repeated_writes == 0);
}

#[test]
fn few_puts_leave_a_quiet_node_in_ten_minutes() {
    let (begun, mut health) = (Instant::now(), Health::default());
    let (policy, choice) = STRINGS;
    let mut hedges_at = |minute| {
        let sent_at = begun + Duration::from_mins(minute);
        let now = sent_at + Duration::from_millis(60);
        let steps = (0..100).map(|_| {
            let mut put = attempt("a".parse().unwrap(), policy, choice, sent_at);
            health.decide(&mut put, Liveness::Quiet, now)
        });
        steps.filter(|step| matches!(step, Step::Hedge(_))).count()
    };
    assert_eq!([0, 9, 10].map(&mut hedges_at), [48, 0, 48]);
}

#[test]
fn put_stays_at_a_quiet_node_if_another_one_is_far() {
    let sent_at = Instant::now();
    let (policy, choice) = STRINGS;
    let leaves = |farthest_ms| {
        let mut put = attempt("a".parse().unwrap(), policy, choice, sent_at);
        put.farthest = Duration::from_millis(farthest_ms);
        let now = sent_at + Duration::from_millis(70);
        matches!(Health::default().decide(&mut put, Liveness::Quiet, now), Step::Hedge(_))
    };
    assert_eq!([0, 10, 80].map(leaves), [true, false, false]);
}

#[test]
fn starved_node_is_left() {
    check(&[Fault::Starve], &KINDS, 5000, |kind, it| {
        it.longest[0] <= 35 && it.longest[1] <= 220 && it.unknown <= 15 && has_moved_once(kind, it)
    });
}

/// A stuck node itself refuses counters and conditions.
#[test]
fn stuck_node_is_emptied_beyond_the_budget() {
    check(&[Fault::Peers, Fault::Freeze], &[STRINGS, UNMARKED, HASHES], 5000, |kind, it| {
        it.longest[0] <= 125 && it.longest[1] <= 175 && it.hedges > 100 && has_moved_once(kind, it)
    });
}

#[test]
fn short_stall_or_slow_get_moves_no_leader() {
    check(&[Fault::Stall(65), Fault::Loss, Fault::SlowKey], &KINDS, 5000, |_, it| {
        it.longest[0] <= 105 && it.longest[1] <= 75 && it.unknown == 0 && it.leaders_left == 0
    });
}

#[test]
fn long_queue_of_turns_leaves_only_a_leader_that_has_failed() {
    let sent_at = Instant::now();
    let (policy, choice) = TURNS;
    let step = |liveness| {
        let mut turn = attempt("a".parse().unwrap(), policy, choice, sent_at);
        Health::default().decide(&mut turn, liveness, sent_at + Duration::from_secs(1))
    };
    assert_eq!(step(Liveness::Quiet), Step::Wait(None));
    assert_eq!([Liveness::Faltering, Liveness::Silent].map(step), [Step::Abandon; 2]);
}

#[test]
fn overload_of_all_nodes_causes_no_storm() {
    check(&[Fault::Overload, Fault::CommonStall], &KINDS, 5000, |_, it| {
        it.hedges <= REQUESTS / 10 && it.unknown == 0 && it.leaders_left == 0
    });
}

#[test]
fn early_timeouts_move_no_healthy_leader() {
    for timeout in [1, 30] {
        check(
            &[Fault::Stall(65), Fault::Loss, Fault::Flush, Fault::CommonStall],
            &KINDS,
            timeout,
            |_, it| it.leaders_left == 0,
        );
    }
}

#[test]
fn callers_that_give_up_early_leave_a_sick_node() {
    check(&[Fault::Dead, Fault::Starve, Fault::Peers, Fault::Freeze], &KINDS, 30, |kind, it| {
        it.given_up_at <= ONSET + 300 && has_moved_once(kind, it)
    });
}

#[test]
fn increment_that_is_sent_late_gets_time_for_its_answer() {
    let began_at = Instant::now();
    let sent_at = began_at + Duration::from_millis(300);
    let (policy, choice) = COUNTERS;
    let mut late = Waiting { began_at, ..attempt("a".parse().unwrap(), policy, choice, sent_at) };
    let step = Health::default().decide(&mut late, Liveness::Faltering, sent_at);
    assert_eq!(step, Step::Wait(Some(sent_at + Duration::from_millis(140))));
}

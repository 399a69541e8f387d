//! Conditional writes under promises, with strict quorums. Any of three replicas may lead.
//!
//! Two clients put the key if it is absent. The first may retry, and a third client may replace the
//! first one's value. No step depends on time, so a leader may be paused or cut off at any point.

use crate::engine::{Coverage, Model, Violation};

const HOMES: usize = 3;

/// The attempts. Each writes its own version.
const FIRST: usize = 0;
const RIVAL: usize = 1;
const RETRY: usize = 2;
const SUCCESSOR: usize = 3;
const ATTEMPTS: usize = 4;

/// Versions by their attempts, or nodes: one bit each.
type Set = u8;

/// The versions with the put id of the first client.
const OF_FIRST: Set = 1 << FIRST | 1 << RETRY;

/// A retry finds the version of its first attempt, and is acknowledged.
pub const RETRY_WINS: &str = "a retry completes its first attempt";
/// A write that was not acknowledged is stored, although its rival has won.
pub const LOSER_STORED: &str = "a loser is stored beside the winner";

/// A mistake: it omits one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A replica acknowledges whatever it has promised since.
    PromiseBroken,
    /// A replica refuses only ballots below its promise, which a restart erases.
    OnlyLowerRefused,
    /// A replica whose answer the leader has not merged acknowledges without comparing the states.
    UnreadAcknowledges,
    /// A retry succeeds whenever it finds its version.
    RetryAlwaysWins,
    /// In an `lww` bucket, a retry succeeds if its version is the only one.
    SurvivorWins,
    /// In an `lww` bucket, a retry succeeds with the time of its first attempt.
    RetryKeepsItsTime,
    /// A version gets its timestamp when it is written.
    TimeAfterBallot,
}

/// The limits of an exploration.
#[derive(Clone, Copy, Debug)]
pub struct World {
    /// How often a node restarts and forgets its promise.
    pub restarts: u8,
    /// Whether a merge keeps only the latest version.
    pub is_lww: bool,
    /// Whether the first client retries.
    pub retries: bool,
    /// Whether a third client replaces the value of the first.
    pub replaces: bool,
    /// The planted mistake.
    pub bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Record {
    context: Set,
    gone: Set,
}

impl Record {
    fn siblings(self) -> Set {
        self.context & !self.gone
    }
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Node {
    record: Record,
    /// 0 for none.
    promised: u8,
    /// The state that the latest conditional write has left at its leader.
    written: Record,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
enum Phase {
    #[default]
    Unsent,
    Asks,
    Writes,
    Replicates,
    Over,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Attempt {
    phase: Phase,
    leader: u8,
    /// The other node whose promise and state the leader has.
    promiser: u8,
    /// What it has read, and later what it has written.
    record: Record,
    acknowledged_by: Set,
    /// Whether it replaces the first client's value, with no other write beside that.
    confirms: bool,
}

/// The nodes, the attempts, and what the clients were told.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
pub struct State {
    nodes: [Node; HOMES],
    attempts: [Attempt; ATTEMPTS],
    ballots: [u8; ATTEMPTS],
    times: [u8; ATTEMPTS],
    /// The attempts that were acknowledged, or that a retry would find confirmed.
    winners: Set,
    restarts: u8,
}

/// One atomic step. The first number is that of an attempt, or of the node that acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A node begins to lead with a ballot, and promises it.
    Lead(usize, usize, u8),
    /// Another replica promises the ballot, and the leader gets its state.
    Promise(usize, usize),
    /// The leader merges that state, checks the condition, and writes.
    Write(usize),
    /// A replica stores the write, and acknowledges it or not.
    Store(usize, usize),
    /// A hint, read repair or anti-entropy brings the copy of one node to another.
    Spread(usize, usize),
    /// A node restarts.
    Restart(usize),
}

impl World {
    fn has(self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn merged(self, state: &State, one: Record, other: Record) -> Record {
        let mut all = Record { context: one.context | other.context, gone: one.gone | other.gone };
        let siblings = (0..ATTEMPTS).filter(|it| all.siblings() & 1 << it != 0);
        if let Some(latest) = siblings.max_by_key(|it| state.times[*it]).filter(|_| self.is_lww) {
            all.gone = all.context & !(1 << latest);
        }
        all
    }

    fn may_send(self, state: &State, attempt: usize) -> bool {
        match attempt {
            RETRY => self.retries && state.attempts[FIRST].phase != Phase::Unsent,
            SUCCESSOR => self.replaces && state.times[FIRST] != 0,
            _ => true,
        }
    }

    fn write(self, state: &mut State, at: usize) {
        let (attempt, ballot) = (state.attempts[at], state.ballots[at]);
        let leader = usize::from(attempt.leader);
        let mut record = self.merged(state, state.nodes[leader].record, attempt.record);
        state.nodes[leader].record = record;
        state.attempts[at] = Attempt { phase: Phase::Over, ..Attempt::default() };
        let is_of_first = record.siblings() != 0 && record.siblings() & !OF_FIRST == 0;
        let is_as_written = state.nodes[leader].written == record || self.has(Bug::SurvivorWins);
        let is_sole = is_of_first && (!self.is_lww || is_as_written);
        let is_repeated = 1 << at & OF_FIRST != 0 && record.context & OF_FIRST != 0;
        let is_latest =
            (0..ATTEMPTS).all(|it| record.context & 1 << it == 0 || state.times[it] < ballot);
        let holds = match at {
            _ if is_repeated && self.has(Bug::RetryAlwaysWins) => true,
            _ if is_repeated => is_sole && (is_latest || !self.is_lww),
            SUCCESSOR => is_of_first && (is_latest || !self.is_lww),
            _ => record.siblings() == 0,
        };
        if !holds || state.nodes[leader].promised != ballot {
            return;
        }
        if !is_repeated || self.is_lww && !self.has(Bug::RetryKeepsItsTime) {
            let now = ATTEMPTS as u8 + 1 + state.times.iter().filter(|it| **it != 0).count() as u8;
            state.times[at] = if self.has(Bug::TimeAfterBallot) { now } else { ballot };
            record = Record { context: record.context | 1 << at, gone: record.context };
        }
        state.attempts[at] =
            Attempt { phase: Phase::Replicates, record, confirms: is_sole, ..attempt };
        // The leader's own transaction is committed at once. Later promises only see more.
        self.store(state, at, leader);
    }

    fn store(self, state: &mut State, at: usize, to: usize) {
        let (attempt, ballot, node) = (state.attempts[at], state.ballots[at], state.nodes[to]);
        let was_read = [attempt.leader, attempt.promiser].contains(&(to as u8));
        let is_seen = node.record.context & !attempt.record.context == 0;
        let promised = match was_read && !self.has(Bug::OnlyLowerRefused) {
            true => node.promised,
            false => node.promised.max(ballot),
        };
        let record = self.merged(state, node.record, attempt.record);
        state.nodes[to] = Node { record, promised, written: attempt.record };
        let holds = was_read || is_seen || self.has(Bug::UnreadAcknowledges);
        if holds && promised == ballot || self.has(Bug::PromiseBroken) {
            state.attempts[at].acknowledged_by |= 1 << to;
        }
        if state.attempts[at].acknowledged_by.count_ones() >= 2 {
            state.winners |= 1 << at | u8::from(attempt.confirms) << FIRST;
            state.attempts[at] = Attempt { phase: Phase::Over, ..Attempt::default() };
        }
    }

    fn check(self, state: &State, coverage: &mut Coverage) -> Result<(), Violation> {
        let fail = |promise| Violation::fail(promise, format!("{state:?}"));
        let has_rival_won = state.winners & 1 << RIVAL != 0;
        if has_rival_won && state.winners & OF_FIRST != 0 {
            return fail("one conditional writer wins");
        }
        let records = state.nodes.iter().map(|node| node.record);
        let all = records.fold(Record::default(), |all, one| self.merged(state, all, one));
        let is_rival_lost = has_rival_won && all.siblings() & 1 << RIVAL == 0;
        let is_first_lost =
            state.winners & OF_FIRST != 0 && all.siblings() & (OF_FIRST | 1 << SUCCESSOR) == 0;
        // A replica that forgets a ballot can promise a lower one, whose timestamp then loses.
        if (is_rival_lost || is_first_lost) && !(self.is_lww && state.restarts > 0) {
            return fail("a loser does not discard the winner");
        }
        if has_rival_won && all.context & OF_FIRST != 0 {
            coverage.record(LOSER_STORED);
        }
        if state.winners & 1 << RETRY != 0 && state.times[RETRY] == 0 {
            coverage.record(RETRY_WINS);
        }
        Ok(())
    }
}

impl Model for World {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        State::default()
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        let ballots = 2 + u8::from(self.retries) + u8::from(self.replaces);
        for (at, attempt) in state.attempts.iter().enumerate() {
            // The nodes are alike, so the first leader is always the same one.
            let nodes = if state.ballots == [0; ATTEMPTS] { 0..1 } else { 0..HOMES };
            let others = nodes.clone().filter(|node| *node != attempt.leader.into());
            match attempt.phase {
                Phase::Unsent if self.may_send(state, at) => {
                    for ballot in (1..=ballots).filter(|it| !state.ballots.contains(it)) {
                        let free = nodes.clone().filter(|it| state.nodes[*it].promised < ballot);
                        steps.extend(free.map(|node| Step::Lead(at, node, ballot)));
                    }
                }
                Phase::Asks => {
                    let free = others.filter(|it| state.nodes[*it].promised < state.ballots[at]);
                    steps.extend(free.map(|node| Step::Promise(at, node)));
                }
                Phase::Writes => steps.push(Step::Write(at)),
                Phase::Replicates => steps.extend(others.map(|node| Step::Store(at, node))),
                Phase::Unsent | Phase::Over => {}
            }
        }
        for (from, node) in state.nodes.iter().enumerate() {
            let lacks = |to: &usize| node.record.context & !state.nodes[*to].record.context != 0;
            steps.extend((0..HOMES).filter(lacks).map(|to| Step::Spread(from, to)));
            if state.restarts < self.restarts && node.promised != 0 {
                steps.push(Step::Restart(from));
            }
        }
    }

    fn weight(&self, _: &Step) -> u32 {
        1
    }

    fn apply(
        &self,
        state: &mut State,
        step: &Step,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        match *step {
            Step::Lead(at, node, ballot) => {
                (state.ballots[at], state.nodes[node].promised) = (ballot, ballot);
                (state.attempts[at].phase, state.attempts[at].leader) = (Phase::Asks, node as u8);
            }
            Step::Promise(at, node) => {
                state.nodes[node].promised = state.ballots[at];
                let (phase, promiser, record) =
                    (Phase::Writes, node as u8, state.nodes[node].record);
                state.attempts[at] = Attempt { phase, promiser, record, ..state.attempts[at] };
            }
            Step::Write(at) => self.write(state, at),
            Step::Store(at, node) => self.store(state, at, node),
            Step::Spread(from, to) => {
                state.nodes[to].record =
                    self.merged(state, state.nodes[to].record, state.nodes[from].record);
            }
            Step::Restart(node) => {
                state.nodes[node] = Node { record: state.nodes[node].record, ..Node::default() };
                state.restarts += 1;
                let is_led =
                    |it: &&mut Attempt| it.phase != Phase::Unsent && it.leader == node as u8;
                for attempt in state.attempts.iter_mut().filter(is_led) {
                    *attempt = Attempt { phase: Phase::Over, ..Attempt::default() };
                }
            }
        }
        self.check(state, coverage)
    }

    fn quiesce(&self, _: &mut State, _: &mut Vec<Step>, _: &mut Coverage) -> Result<(), Violation> {
        Ok(())
    }

    fn show_step(&self, _: &State, step: &Step) -> String {
        format!("{step:?}")
    }

    fn title(&self) -> String {
        format!("{self:?}")
    }

    fn show_state(&self, state: &State) -> String {
        format!("{state:?}")
    }
}

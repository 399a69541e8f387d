//! Conditional writes of one key with three home replicas.
//!
//! Two clients put the key if it is absent, and a third may write it without a condition. The rules
//! are in `docs/internals/protocols/conditions.md`. This model has one fixed leader, and the
//! questions of a retry. In [`promises`], any home replica leads.

pub mod promises;

use crate::engine::{Coverage, Model, Violation};

const HOMES: usize = 3;

/// The third client. The first two write with a condition, and only the first retries.
const PLAIN: usize = 2;
const CONDITIONAL: Set = 0b011;

/// The client of each attempt.
const CLIENT_OF: [usize; 4] = [0, 1, PLAIN, 0];
const RETRY: usize = 3;

/// Writes by their clients, or nodes: one bit each.
type Set = u8;

/// Both conditional writes are acknowledged.
pub const TWO_WINNERS: &str = "two conditional writers win";
/// A condition holds although a write was acknowledged before its client began.
pub const OVERLOOKED: &str = "a condition overlooks an acknowledged write";
/// A plain put and a conditional one are both acknowledged.
pub const PLAIN_BESIDE: &str = "a plain put lands beside the winner";
/// A client learns that the key has changed, but not whether its own write has done that.
pub const UNKNOWN: &str = "a failed condition leaves the outcome unknown";

/// What the third client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plain {
    /// Nothing.
    Rests,
    /// It puts a value.
    Puts,
    /// It deletes what its coordinator has, so that the condition can hold again.
    Deletes,
}

/// A mistake: it omits one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The condition is checked after the read, as a gateway would, and not inside the write.
    CheckedAtGateway,
    /// The replica that a client asks coordinates the write.
    AnyReplica,
    /// The leader reads no other replica first.
    NoRead,
    /// A retry does not ask what became of the first attempt.
    NoLookup,
    /// A node that does not answer a retry counts as one without the write.
    SilenceMeansNo,
    /// A node that has refused a retry still carries out the first attempt.
    LateAttemptAccepted,
}

/// The limits of an exploration.
#[derive(Clone, Copy, Debug)]
pub struct World {
    /// How often a node changes its mind on whether another is up. With 0, all views agree.
    pub doubts: u8,
    /// Whether `pr = pw = 2`. Otherwise a fallback stands in for a replica that seems down.
    pub is_strict: bool,
    /// Whether the first client may give up on an attempt and send another.
    pub retries: bool,
    /// What the third client does.
    pub plain: Plain,
    /// The planted mistake.
    pub bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Node {
    known: Set,
    deleted: Set,
    /// The nodes that it takes for down.
    suspects: Set,
    /// Whether it refuses the first attempt of the retried write.
    has_denied: bool,
}

/// How far the coordinator of an attempt is.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
enum Phase {
    #[default]
    Unsent,
    Reads,
    /// Asks this many further nodes about the first attempt.
    Asks(usize),
    Writes,
    Replicates,
    Over,
}

/// The nodes, the attempts, and what the clients were told.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
pub struct State {
    nodes: [Node; HOMES],
    /// The phase and the coordinator of each attempt.
    attempts: [(Phase, usize); 4],
    /// Whether a node has not answered the retry's question.
    is_uncertain: bool,
    acknowledged: Set,
    refused: Set,
    /// The clients that began after an acknowledgement.
    late: Set,
    doubts: u8,
}

/// One atomic step. The first number is that of an attempt, or of the node that acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A client sends an attempt to a node, which forwards it to the leader in its view.
    Send(usize, usize),
    /// The coordinator merges the copy of a replica. Its own stands for an empty fallback.
    Read(usize, usize),
    /// The retry asks the next node, which answers or not.
    Ask(bool),
    /// The coordinator checks the condition and writes.
    Write(usize),
    /// A replica stores the write, and the client is told. The coordinator stands for a fallback.
    Acknowledge(usize, usize),
    /// A late message, a hint or a repair brings the copy of one node to another.
    Spread(usize, usize),
    /// A node changes its mind on whether another is up.
    Doubt(usize, usize),
}

impl State {
    fn merge(&mut self, from: usize, to: usize) {
        self.nodes[to].known |= self.nodes[from].known;
        self.nodes[to].deleted |= self.nodes[from].deleted;
    }

    fn is_absent(&self, node: usize) -> bool {
        self.nodes[node].known & !self.nodes[node].deleted == 0
    }

    /// The attempt's client as a set; empty if the client has given the attempt up.
    fn listener(&self, attempt: usize) -> Set {
        let is_given_up = attempt == 0 && self.attempts[RETRY].0 != Phase::Unsent;
        if is_given_up { 0 } else { 1 << CLIENT_OF[attempt] }
    }

    fn stored(&self) -> Set {
        self.nodes.iter().fold(0, |all, node| all | node.known)
    }
}

impl World {
    fn has(self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn may_send(self, state: &State, attempt: usize) -> bool {
        let is_waiting = (state.acknowledged | state.refused) & 1 == 0;
        match attempt {
            PLAIN => self.plain != Plain::Rests,
            RETRY => self.retries && state.attempts[0].0 != Phase::Unsent && is_waiting,
            _ => true,
        }
    }

    /// The nodes that can complete a quorum of two with `node`.
    fn partners(self, state: &State, node: usize) -> impl Iterator<Item = usize> {
        let has_fallback = !self.is_strict && state.nodes[node].suspects != 0;
        (0..HOMES).filter(move |other| *other != node || has_fallback)
    }

    fn send(self, state: &mut State, attempt: usize, asked: usize) {
        let is_up = |home: &usize| state.nodes[asked].suspects & (1 << home) == 0;
        let leader = (0..asked).find(is_up).unwrap_or(asked);
        state.attempts[attempt] = match attempt {
            PLAIN => (Phase::Writes, asked),
            _ if self.has(Bug::AnyReplica) => (Phase::Reads, asked),
            _ => (Phase::Reads, leader),
        };
        if attempt < PLAIN && state.acknowledged != 0 {
            state.late |= 1 << attempt;
        }
    }

    fn read(self, state: &mut State, attempt: usize, from: usize, coverage: &mut Coverage) {
        let node = state.attempts[attempt].1;
        if !self.has(Bug::NoRead) {
            state.merge(from, node);
        }
        let asks = attempt == RETRY && !self.has(Bug::NoLookup);
        state.attempts[attempt].0 = if asks { Phase::Asks(HOMES - 1) } else { Phase::Writes };
        if self.has(Bug::CheckedAtGateway) && !state.is_absent(node) {
            self.refuse(state, attempt, coverage);
        }
    }

    fn ask(self, state: &mut State, answers: bool) {
        let (Phase::Asks(left), node) = state.attempts[RETRY] else { return };
        let other = (node + left) % HOMES;
        match (answers, state.nodes[other].known & 1 != 0) {
            (true, true) => state.merge(other, node),
            (true, false) => state.nodes[other].has_denied = true,
            (false, _) => state.is_uncertain |= !self.has(Bug::SilenceMeansNo),
        }
        state.attempts[RETRY].0 = if left > 1 { Phase::Asks(left - 1) } else { Phase::Writes };
    }

    fn write(self, state: &mut State, attempt: usize, coverage: &mut Coverage) {
        let (node, write) = (state.attempts[attempt].1, 1 << CLIENT_OF[attempt]);
        let holds = attempt == PLAIN || state.is_absent(node) || self.has(Bug::CheckedAtGateway);
        state.attempts[attempt].0 = Phase::Replicates;
        let own = &mut state.nodes[node];
        if attempt == PLAIN && self.plain == Plain::Deletes {
            own.deleted = own.known;
            state.attempts[attempt] = (Phase::Over, 0);
        } else if own.known & write != 0 {
            coverage.record("an attempt finds the write of another");
        } else if attempt == 0 && own.has_denied {
            state.attempts[attempt] = (Phase::Over, 0);
        } else if holds {
            own.known |= write;
        } else {
            self.refuse(state, attempt, coverage);
        }
    }

    fn refuse(self, state: &mut State, attempt: usize, coverage: &mut Coverage) {
        let (_, node) = std::mem::replace(&mut state.attempts[attempt], (Phase::Over, 0));
        state.nodes[node].has_denied |= attempt == RETRY && !self.has(Bug::LateAttemptAccepted);
        match attempt == RETRY && state.is_uncertain {
            true => coverage.record(UNKNOWN),
            false => state.refused |= state.listener(attempt),
        }
    }

    fn check(self, state: &State, coverage: &mut Coverage) -> Result<(), Violation> {
        let fail = |promise| Violation::fail(promise, format!("{state:?}"));
        let stored = state.stored();
        if state.refused & stored != 0 {
            return fail("a refused write is never stored");
        }
        if state.refused != 0 && stored == 0 {
            return fail("a write is refused only if another has come first");
        }
        // After a delete, the condition rightly holds for a second writer.
        if self.plain == Plain::Deletes {
            return Ok(());
        }
        if stored & CONDITIONAL == CONDITIONAL && self.doubts == 0 {
            return fail("one conditional write passes while the views agree");
        }
        if stored & state.late != 0 {
            if self.is_strict || self.doubts == 0 {
                return fail("a condition sees every write acknowledged before");
            }
            coverage.record(OVERLOOKED);
        }
        if state.acknowledged & CONDITIONAL == CONDITIONAL {
            coverage.record(TWO_WINNERS);
        }
        if state.acknowledged & CONDITIONAL != 0 && state.acknowledged & (1 << PLAIN) != 0 {
            coverage.record(PLAIN_BESIDE);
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
        for (attempt, &(phase, node)) in state.attempts.iter().enumerate() {
            let partners = self.partners(state, node);
            match phase {
                Phase::Unsent if self.may_send(state, attempt) => {
                    steps.extend((0..HOMES).map(|asked| Step::Send(attempt, asked)));
                }
                Phase::Reads => steps.extend(partners.map(|from| Step::Read(attempt, from))),
                Phase::Asks(_) => steps.extend([Step::Ask(true), Step::Ask(false)]),
                Phase::Writes => steps.push(Step::Write(attempt)),
                Phase::Replicates => {
                    steps.extend(partners.map(|to| Step::Acknowledge(attempt, to)));
                }
                Phase::Unsent | Phase::Over => {}
            }
        }
        for (node, other) in (0..HOMES).flat_map(|node| (0..HOMES).map(move |other| (node, other)))
        {
            let (from, to) = (state.nodes[node], state.nodes[other]);
            if from.known & !to.known != 0 || from.deleted & !to.deleted != 0 {
                steps.push(Step::Spread(node, other));
            }
            if node != other && state.doubts < self.doubts {
                steps.push(Step::Doubt(node, other));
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
            Step::Send(attempt, asked) => self.send(state, attempt, asked),
            Step::Read(attempt, from) => self.read(state, attempt, from, coverage),
            Step::Ask(answers) => self.ask(state, answers),
            Step::Write(attempt) => self.write(state, attempt, coverage),
            Step::Acknowledge(attempt, to) => {
                let (_, node) = std::mem::replace(&mut state.attempts[attempt], (Phase::Over, 0));
                state.merge(node, to);
                state.acknowledged |= state.listener(attempt);
            }
            Step::Spread(from, to) => state.merge(from, to),
            Step::Doubt(node, other) => {
                state.nodes[node].suspects ^= 1 << other;
                state.doubts += 1;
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

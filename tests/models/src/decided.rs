//! Commands whose reply depends on their read, with a ballot from the read to the write.
//!
//! The gateway computes each command from its read, so no leader compares a tag. Any of three
//! replicas may lead, and no step depends on time. A leader's turn may thus end at any point, and a
//! write may arrive however late.

use crate::engine::{Coverage, Model, Violation};

const HOMES: usize = 3;
const COMMANDS_MAX: usize = 4;

/// Commands or nodes: one bit each.
type Set = u8;

/// A reply shows a write that was not acknowledged.
pub const LOSER_SHOWN: &str = "a reply shows a write with an unknown outcome";
/// A command without a write is answered after it has stored its read.
pub const READ_STORED: &str = "a read is stored before its reply";
/// A write is acknowledged although its leader has a blind write that it has not read.
pub const BLIND_BESIDE: &str = "a blind write refuses no decided one";

/// What a client sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Replies the sum with its own increment, like `INCR`.
    Increment,
    /// Shows the increments and removes them, like `GETDEL`. Without any, it writes nothing.
    Take,
    /// Replies by what it has read and writes nothing, like a `SET NX` that fails.
    Look,
    /// Adds at any replica without a ballot, like `HSET`.
    Blind,
}

/// A mistake: it omits one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A replica acknowledges whatever it has promised since.
    PromiseBroken,
    /// A replica refuses only ballots below its promise, which a restart erases.
    OnlyLowerRefused,
    /// A replica that was not read acknowledges if the leader's copy covers its own. That is enough
    /// for a condition, which the leader checks in that copy.
    CopyCovers,
    /// A command without a write replies at once, although a promiser lacks a part of its read.
    ReadNotStored,
    /// A replica acknowledges such a read without looking at its promise.
    ReadStoredBlindly,
    /// A take removes all that its leader has when it writes.
    TakeRemovesCopy,
    /// A take ends the life of its map, and so removes all concurrent additions.
    TakeEndsLife,
}

/// The limits of an exploration.
#[derive(Clone, Copy, Debug)]
pub struct World {
    /// Up to four commands, which may overlap in any way.
    pub commands: &'static [Command],
    /// How often a node restarts and forgets its promise.
    pub restarts: u8,
    /// The planted mistake.
    pub bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Node {
    /// The writes that it has merged.
    copy: Set,
    /// 0 for none.
    promised: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
enum Phase {
    #[default]
    Unsent,
    Asks,
    Computes,
    Replicates,
    Answered,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Call {
    phase: Phase,
    ballot: u8,
    leader: u8,
    promisers: Set,
    /// The writes that the replies before its start have made or read.
    due: Set,
    /// The writes that it has read.
    read: Set,
    /// The state that its leader sends.
    sent: Set,
    /// The additions that it removes.
    removes: Set,
    acknowledged_by: Set,
}

/// The nodes and the commands.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
pub struct State {
    nodes: [Node; HOMES],
    calls: [Call; COMMANDS_MAX],
    /// The commands that have a write.
    written: Set,
    restarts: u8,
}

/// One atomic step. The first number is that of a command, or of the node that acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A node begins a turn with a ballot, promises it, and reads its copy.
    Lead(usize, usize, u8),
    /// Another replica promises the ballot, and the gateway gets the merged read.
    Promise(usize, usize),
    /// The write reaches the leader. Without a write, the leader begins to store the read.
    Write(usize),
    /// Another replica stores what the leader has sent, and acknowledges it or not.
    Store(usize, usize),
    /// A node stores a blind write.
    Add(usize, usize),
    /// A hint, read repair or anti-entropy brings the copy of one node to another.
    Spread(usize, usize),
    /// A node restarts. What it has sent stays on its way.
    Restart(usize),
}

fn members(set: Set) -> impl Iterator<Item = usize> {
    (0..COMMANDS_MAX).filter(move |it| set & 1 << it != 0)
}

fn includes(set: Set, part: Set) -> bool {
    part & !set == 0
}

impl State {
    fn answered(&self) -> impl Iterator<Item = usize> {
        (0..COMMANDS_MAX).filter(|it| self.calls[*it].phase == Phase::Answered)
    }

    /// What a command has read and written.
    fn outcome(&self, at: usize) -> Set {
        self.calls[at].read | self.written & 1 << at
    }

    fn answer(&mut self, at: usize) {
        let Call { ballot, due, read, removes, .. } = self.calls[at];
        let phase = Phase::Answered;
        self.calls[at] = Call { phase, ballot, due, read, removes, ..Call::default() };
    }
}

impl World {
    fn has(self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn takes(self, writes: Set) -> impl Iterator<Item = usize> {
        members(writes).filter(move |it| self.commands[*it] == Command::Take)
    }

    /// The additions that a reader of these `writes` finds.
    fn shown(self, state: &State, writes: Set) -> Set {
        let removes = |take: usize, at: usize| {
            let is_concurrent = state.calls[at].read & 1 << take == 0;
            state.calls[take].removes & 1 << at != 0 || self.has(Bug::TakeEndsLife) && is_concurrent
        };
        let additions = members(writes).filter(|it| self.commands[*it] != Command::Take);
        let left = additions.filter(|it| !self.takes(writes).any(|take| removes(take, *it)));
        left.map(|it| 1 << it).sum()
    }

    fn writes(self, state: &State, at: usize) -> bool {
        match self.commands[at] {
            Command::Take => self.shown(state, state.calls[at].read) != 0,
            command => command != Command::Look,
        }
    }

    fn promise(self, state: &mut State, at: usize, node: usize) {
        let call = &mut state.calls[at];
        let Node { copy, promised } = &mut state.nodes[node];
        let is_on_majority = *copy == call.read;
        *promised = call.ballot;
        call.phase = Phase::Computes;
        call.promisers |= 1 << node;
        call.read |= *copy;
        if !self.writes(state, at) && (is_on_majority || self.has(Bug::ReadNotStored)) {
            state.answer(at);
        }
    }

    fn write(self, state: &mut State, at: usize) {
        let Call { leader, read, .. } = state.calls[at];
        let leader = usize::from(leader);
        let copy = state.nodes[leader].copy | read;
        if self.writes(state, at) {
            state.written |= 1 << at;
            if self.commands[at] == Command::Take {
                let removed = if self.has(Bug::TakeRemovesCopy) { copy } else { read };
                state.calls[at].removes = self.shown(state, removed);
            }
        }
        state.calls[at].phase = Phase::Replicates;
        state.calls[at].sent = copy | state.outcome(at);
        self.store(state, at, leader);
    }

    fn store(self, state: &mut State, at: usize, to: usize) {
        let call = state.calls[at];
        let known = if self.has(Bug::CopyCovers) { call.sent } else { state.outcome(at) };
        let is_blind = self.has(Bug::ReadStoredBlindly) && state.written & 1 << at == 0;
        let node = &mut state.nodes[to];
        let was_read = call.promisers & 1 << to != 0;
        if !was_read || self.has(Bug::OnlyLowerRefused) {
            node.promised = node.promised.max(call.ballot);
        }
        let holds = node.promised == call.ballot && (was_read || includes(known, node.copy));
        node.copy |= call.sent;
        if holds || is_blind || self.has(Bug::PromiseBroken) {
            state.calls[at].acknowledged_by |= 1 << to;
        }
    }

    fn note_answer(self, state: &State, at: usize, coverage: &mut Coverage) {
        let Call { read, sent, .. } = state.calls[at];
        let is_blind = |it: usize| self.commands[it] == Command::Blind;
        if members(read).any(|it| state.calls[it].phase == Phase::Replicates) {
            coverage.record(LOSER_SHOWN);
        }
        if state.written & 1 << at == 0 {
            coverage.record(READ_STORED);
        } else if members(sent & !read).any(is_blind) {
            coverage.record(BLIND_BESIDE);
        }
    }

    fn check(self, state: &State) -> Result<(), Violation> {
        let fail = |promise| Violation::fail(promise, format!("{state:?}"));
        let decided = || state.answered().filter(|it| self.commands[*it] != Command::Blind);
        let follows = |later: usize, at| includes(state.calls[later].read, state.outcome(at));
        for at in decided() {
            if decided().any(|other| other != at && !follows(at, other) && !follows(other, at)) {
                return fail("of two decided commands, the later has read the earlier");
            }
            if !includes(state.calls[at].read, state.calls[at].due) {
                return fail("a command follows those that were answered before it");
            }
        }
        let mut left = self.shown(state, state.written);
        for take in self.takes(state.written) {
            left |= self.shown(state, state.calls[take].read);
        }
        let mut additions = members(state.written).filter(|it| self.commands[*it] != Command::Take);
        if additions.any(|it| left & 1 << it == 0) {
            return fail("a take removes only what it has shown");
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
        let decided = self.commands.iter().filter(|it| **it != Command::Blind).count() as u8;
        let is_new = |ballot: &u8| state.calls.iter().all(|call| call.ballot != *ballot);
        // The nodes are alike, so the first command always goes to the same one.
        let nodes = if *state == State::default() { 0..1 } else { 0..HOMES };
        for (at, (command, call)) in self.commands.iter().zip(state.calls).enumerate() {
            let free = |ballot| nodes.clone().filter(move |it| state.nodes[*it].promised < ballot);
            let is_other = |node: &usize| *node != call.leader.into();
            match call.phase {
                Phase::Unsent if *command == Command::Blind => {
                    steps.extend(nodes.clone().map(|node| Step::Add(at, node)));
                }
                Phase::Unsent => {
                    for ballot in (1..=decided).filter(is_new) {
                        steps.extend(free(ballot).map(|node| Step::Lead(at, node, ballot)));
                    }
                }
                Phase::Asks => {
                    let others = free(call.ballot).filter(is_other);
                    steps.extend(others.map(|node| Step::Promise(at, node)));
                }
                Phase::Computes => steps.push(Step::Write(at)),
                Phase::Replicates => {
                    let others = nodes.clone().filter(is_other);
                    steps.extend(others.map(|node| Step::Store(at, node)));
                }
                Phase::Answered => {}
            }
        }
        for (from, node) in state.nodes.iter().enumerate() {
            let lacks = |to: &usize| !includes(state.nodes[*to].copy, node.copy);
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
                let decided = state.answered().filter(|it| self.commands[*it] != Command::Blind);
                state.calls[at] = Call {
                    phase: Phase::Asks,
                    ballot,
                    leader: node as u8,
                    promisers: 1 << node,
                    due: decided.fold(0, |due, it| due | state.outcome(it)),
                    read: state.nodes[node].copy,
                    ..Call::default()
                };
                state.nodes[node].promised = ballot;
            }
            Step::Promise(at, node) => self.promise(state, at, node),
            Step::Write(at) => self.write(state, at),
            Step::Store(at, node) => {
                self.store(state, at, node);
                if state.calls[at].acknowledged_by.count_ones() >= 2 {
                    self.note_answer(state, at, coverage);
                    state.answer(at);
                }
            }
            Step::Add(at, node) => {
                state.calls[at].read = state.nodes[node].copy;
                state.nodes[node].copy |= 1 << at;
                state.written |= 1 << at;
                state.answer(at);
            }
            Step::Spread(from, to) => state.nodes[to].copy |= state.nodes[from].copy,
            Step::Restart(node) => {
                state.nodes[node].promised = 0;
                state.restarts += 1;
            }
        }
        self.check(state)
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

//! Disks that are missing, return, are given up, or are replaced in turn.
//!
//! One partition has three home replicas and a fallback. A change of its replicas is one step here;
//! [`reconfig`](crate::reconfig) has the messages. The rules are in
//! `docs/internals/protocols/lost-disks.md`.

use crate::engine::{Coverage, Model, Violation};

const HOMES: usize = 3;
const FALLBACK: usize = HOMES;

/// A set of writes, one bit each.
type Writes = u8;

/// What happens to the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// Nodes start on empty directories, and later on any of their former ones.
    Mounts,
    /// A disk is destroyed whenever all nodes are ready.
    Replaces,
}

/// A mistake: it omits one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A partition does not wait.
    NeverWaits,
    /// A partition waits only if all of its disks are missing.
    WaitsForLastDisk,
    /// Garbage is collected while a replica's disk is missing.
    CollectsMeanwhile,
    /// Every store that returns is set aside.
    SetsAside,
    /// New replicas do not read a returned store.
    IgnoresReturned,
    /// A node is ready before it has copied the partition.
    ReadyWhenEmpty,
    /// A node is ready although a hint waits.
    ReadyDespiteHint,
    /// A node is ready before the replicas have sent each other what they lack.
    ReadyWithoutSpreading,
}

/// The limits of an exploration.
#[derive(Clone, Copy, Debug)]
pub struct World {
    /// What happens to the disks.
    pub operator: Operator,
    /// How often a node starts on another store.
    pub starts: u8,
    /// The number of writes, at most 8.
    pub writes: u8,
    /// The planted mistake.
    pub bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct Store {
    node: usize,
    data: Writes,
    /// It has missed a round of garbage collection.
    is_old: bool,
    is_given_up: bool,
}

/// All stores, and what the cluster knows of them.
#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
pub struct State {
    stores: Vec<Store>,
    /// The store on which each node runs.
    mounted: [usize; HOMES + 1],
    /// The stores of the configuration.
    replicas: [usize; HOMES],
    /// Whether a node has another disk id than the configuration names.
    has_new_id: [bool; HOMES + 1],
    is_refilling: bool,
    /// The acknowledged writes that no operator has given up.
    promised: Writes,
    writes: u8,
    starts: u8,
}

/// One atomic step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Two nodes acknowledge a write. No other gets it.
    Write(usize, usize),
    /// A node starts on an empty store.
    StartEmpty(usize),
    /// A store is mounted again.
    Return(usize),
    /// The present store of a node becomes a replica.
    Reconfigure(usize),
    /// A round of garbage collection is decided, in any partition.
    Collect,
    /// An operator gives up the missing disks.
    Accept,
    /// The fallback delivers its hints to a home replica.
    Deliver(usize),
    /// The node with the new disk becomes ready.
    EndRefill,
}

impl State {
    fn on(&mut self, node: usize) -> &mut Writes {
        &mut self.stores[self.mounted[node]].data
    }

    fn held_by(&self, nodes: impl Iterator<Item = usize>) -> Writes {
        nodes.fold(0, |all, node| all | self.stores[self.mounted[node]].data)
    }

    /// The stores of the configuration that are not mounted.
    fn away(&self) -> impl Iterator<Item = usize> {
        self.replicas.into_iter().filter(|store| !self.mounted.contains(store))
    }

    fn misses_disk(&self) -> bool {
        self.away().any(|store| !self.stores[store].is_given_up)
    }

    fn start(&mut self, node: usize, store: Option<usize>) {
        self.mounted[node] = store.unwrap_or(self.stores.len());
        self.stores.extend(store.is_none().then(|| Store { node, ..Store::default() }));
        self.has_new_id[node] = node != FALLBACK;
        self.starts += 1;
    }
}

impl World {
    fn has(self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn waits(self, state: &State) -> bool {
        let most = if self.has(Bug::WaitsForLastDisk) { HOMES } else { HOMES / 2 + 1 };
        state.misses_disk() && state.away().count() >= most && !self.has(Bug::NeverWaits)
    }

    fn is_possible(self, state: &State, step: Step) -> bool {
        let mounts = self.operator == Operator::Mounts;
        let has_hints = state.stores[state.mounted[FALLBACK]].data != 0;
        match step {
            Step::Write(one, other) => {
                let is_strict =
                    other != FALLBACK && !state.has_new_id[one] && !state.has_new_id[other];
                state.writes < self.writes && (is_strict || !mounts)
            }
            Step::StartEmpty(_) | Step::Return(_) if state.starts == self.starts => false,
            Step::StartEmpty(node) => {
                if mounts {
                    node != FALLBACK
                } else {
                    !state.is_refilling
                }
            }
            Step::Return(store) => mounts && !state.mounted.contains(&store),
            Step::Reconfigure(node) => state.has_new_id[node] && !self.waits(state),
            Step::Collect => mounts && (!state.misses_disk() || self.has(Bug::CollectsMeanwhile)),
            Step::Accept => mounts && self.waits(state),
            Step::Deliver(node) => has_hints && !state.has_new_id[node],
            Step::EndRefill => {
                state.is_refilling
                    && (!state.has_new_id.contains(&true) || self.has(Bug::ReadyWhenEmpty))
                    && (!has_hints || self.has(Bug::ReadyDespiteHint))
            }
        }
    }

    /// Each promised write is on a running node, or on a disk that is awaited and can return.
    fn check(self, state: &State) -> Result<(), Violation> {
        let awaited = state.away().map(|store| state.stores[store]);
        let awaited = awaited.filter(|store| !store.is_old && self.waits(state));
        let kept = awaited.fold(state.held_by(0..=FALLBACK), |all, store| all | store.data);
        match state.promised & !kept {
            0 => Ok(()),
            lost => Violation::fail("only an operator gives up data", format!("writes {lost:b}")),
        }
    }
}

impl Model for World {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        let stores = (0..=FALLBACK).map(|node| Store { node, ..Store::default() }).collect();
        State { stores, mounted: [0, 1, 2, 3], replicas: [0, 1, 2], ..State::default() }
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        let mut all =
            vec![Step::Collect, Step::Accept, Step::EndRefill, Step::StartEmpty(FALLBACK)];
        for node in 0..HOMES {
            all.extend((node + 1..=FALLBACK).map(|other| Step::Write(node, other)));
            all.extend([Step::StartEmpty(node), Step::Reconfigure(node), Step::Deliver(node)]);
        }
        all.extend((0..state.stores.len()).map(Step::Return));
        steps.extend(all.into_iter().filter(|step| self.is_possible(state, *step)));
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
            Step::Write(one, other) => {
                let write = 1 << state.writes;
                *state.on(one) |= write;
                *state.on(other) |= write;
                state.promised |= write;
                state.writes += 1;
            }
            Step::StartEmpty(node) => {
                if self.operator == Operator::Replaces {
                    *state.on(node) = 0;
                    state.is_refilling = true;
                }
                state.start(node, None);
            }
            Step::Return(store) => {
                state.stores[store].is_old |= self.has(Bug::SetsAside);
                let Store { node, is_old, .. } = state.stores[store];
                coverage.record(if is_old { "a store is set aside" } else { "a store returns" });
                state.start(node, (!is_old).then_some(store));
            }
            Step::Reconfigure(node) => {
                let is_read = |home: &usize| {
                    state.mounted[*home] == state.replicas[*home]
                        && !(state.has_new_id[*home] && self.has(Bug::IgnoresReturned))
                };
                let read = state.held_by((0..HOMES).filter(is_read));
                *state.on(node) |= read;
                state.stores[state.mounted[node]].is_given_up = false;
                (state.replicas[node], state.has_new_id[node]) = (state.mounted[node], false);
            }
            Step::Collect => {
                for (at, store) in state.stores.iter_mut().enumerate() {
                    store.is_old |= !state.mounted.contains(&at);
                }
            }
            Step::Accept => {
                coverage.record("a loss is accepted");
                let away: Vec<usize> = state.away().collect();
                away.into_iter().for_each(|store| state.stores[store].is_given_up = true);
                let left = (0..HOMES).filter(|home| state.mounted[*home] == state.replicas[*home]);
                let left = left.filter(|home| !state.stores[state.mounted[*home]].is_given_up);
                state.promised &= state.held_by(left);
            }
            Step::Deliver(node) => {
                // A hint is for a replica that lacks the write.
                let hints = *state.on(FALLBACK) & !*state.on(node);
                *state.on(node) |= hints;
                *state.on(FALLBACK) &= !hints;
            }
            Step::EndRefill => {
                coverage.record("a refill ends");
                if !self.has(Bug::ReadyWithoutSpreading) && !self.has(Bug::ReadyWhenEmpty) {
                    let all = state.held_by(0..HOMES);
                    (0..HOMES).for_each(|home| *state.on(home) = all);
                }
                state.is_refilling = false;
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

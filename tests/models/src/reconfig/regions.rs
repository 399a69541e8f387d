//! Regions and changes of n: one write and one move, for all small pairs of configurations.
//!
//! The parent model shows that an epoch has one successor, so the vote is a single step here. The
//! numbers of rules are those of `docs/internals/protocols/regions.md`.

use crate::engine::{Coverage, Model, Violation};

/// A set of disks, one bit for each. The low byte is the client's region.
pub type Set = u16;

const NEAR: Set = 0x00ff;
const FAR: Set = 0xff00;

/// The quorum of the write and of all reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quorum {
    /// `pr` and `pw`.
    Numbers(u32, u32),
    /// `majority`.
    Majority,
    /// `local`.
    Local,
    /// `remote`.
    Remote,
    /// A conditional write with `majority`, and `local` reads.
    Condition,
}

/// A simpler rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Rule 1: a far coordinator of the write uses its own region.
    RegionOfCoordinator,
    /// Rule 2: a majority follows from the n of the history.
    MajorityOfHistory,
    /// Rule 2: numbers are capped at the n of the history.
    CappedAtHistory,
    /// n may rise although `pr + pw` then no longer exceeds it.
    StrictnessEnds,
    /// Rule 3: a `remote` write needs one region.
    RemoteStaysLocal,
    /// Rule 4: a conditional write needs only its majority.
    ConditionIgnoresRegion,
    /// Rule 6: a majority of all replicas is sealed.
    SealsIgnoreRegions,
    /// Rule 6: a region without a majority is left out.
    SealsSkipLostRegion,
    /// Rule 7: the replicas that stay read only if the total falls.
    RegionShrinksWithoutSync,
    /// Rule 8: a replica promises to a proposer that knows no regions.
    AnyProposer,
    /// Rule 9: any one replica confirms a disk.
    ConfirmedByAny,
    /// Rule 9: one of two replicas needs no confirmation, as without regions.
    PairUnconfirmed,
    /// Rule 10: a departed node has no region.
    RegionForgotten,
    /// Rule 11: the regions are ready although a replica does not know them.
    ReadyUnheard,
    /// Rule 11: the regions are ready although a replica is sealed.
    ReadyWhileSealed,
}

/// A move, and what may happen around it.
#[derive(Clone, Copy, Debug)]
pub struct World {
    /// The replicas of epochs 0 and 1.
    pub replicas: [Set; 2],
    /// The disks that are lost before the move, and are no replicas after it.
    pub lost: Set,
    /// How many of them may start again after the move.
    pub returns: u32,
    /// Whether the regions are named meanwhile, and the proposer has not heard of them.
    pub is_naming: bool,
    /// The quorum.
    pub quorum: Quorum,
    /// The planted mistake.
    pub bug: Option<Bug>,
}

/// The state of all disks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The disks with the acknowledged write.
    copies: Set,
    sealed: Set,
    gone: Set,
    returned: Set,
    /// The replicas that know no regions, and those that must still report that they do.
    ignorant: Set,
    unasked: Set,
    epoch: usize,
}

/// A step. Reads are no steps, because every possible read is checked in every state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// These replicas acknowledge the write.
    Write(Set),
    /// The disks are lost.
    Lose,
    /// A replica promises, and so learns of the lost disks.
    Seal(Set),
    /// The next replicas read the sealed ones, and are decided.
    Decide,
    /// A lost disk starts again.
    Return(Set),
    /// A replica hears of the regions.
    Learn(Set),
    /// A replica reports that it is ready for the regions.
    Report(Set),
}

fn each(set: Set) -> impl Iterator<Item = Set> {
    (0..Set::BITS).map(|bit| 1 << bit).filter(move |disk| set & disk != 0)
}

fn is_majority(set: Set, of: Set) -> bool {
    (set & of).count_ones() > of.count_ones() / 2
}

fn has_both_regions(set: Set) -> bool {
    set & NEAR != 0 && set & FAR != 0
}

impl World {
    /// All moves of up to six replicas, in which a region loses any of its replicas and gains up to
    /// two. In the last world, the regions are named during the move.
    pub fn all(bug: Option<Bug>) -> Vec<World> {
        let first = |count: u32| -> Set { (1 << count) - 1 };
        let mut moves = Vec::new();
        for (size, added) in (0..=4).flat_map(|size| (0..=2).map(move |added| (size, added))) {
            for leaving in 0..=size {
                let after = first(size + added) & !first(leaving);
                moves.extend((0..=leaving).map(|lost| [first(size), after, first(lost)]));
            }
        }
        let (quorum, replicas) = (Quorum::Local, [0x0307, 0x0301]);
        let usual = World { replicas, lost: 0, returns: 0, is_naming: false, quorum, bug };
        let mut worlds = Vec::new();
        for (near, far) in moves.iter().flat_map(|near| moves.iter().map(move |far| (near, far))) {
            let [before, after, lost] = [0, 1, 2].map(|at| near[at] | far[at] << 8);
            let n = before.count_ones().max(after.count_ones());
            if before == 0 || after == 0 || n > 6 {
                continue;
            }
            let n = if usual.has(Bug::StrictnessEnds) { before.count_ones() } else { n };
            let numbers = [Quorum::Numbers(2, n.max(3) - 1), Quorum::Numbers(n.max(3) - 1, 2)];
            let named = [Quorum::Majority, Quorum::Local, Quorum::Remote, Quorum::Condition];
            // The only disk of a partition has no replica that could refuse it.
            let (replicas, returns) = ([before, after], u32::from(before.count_ones() > 1));
            let world = |quorum| World { replicas, lost, returns, quorum, ..usual };
            worlds.extend(named.into_iter().chain(numbers).map(world));
        }
        worlds.push(World { is_naming: true, ..usual });
        worlds
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    /// Rules 1 to 4, and 10.
    fn is_quorum(&self, state: &State, epoch: usize, set: Set, is_write: bool) -> bool {
        let all = self.replicas[epoch];
        let n = |bug| {
            let of_history = if self.has(bug) { self.replicas[1] } else { all };
            all.count_ones().min(of_history.count_ones())
        };
        let region = match self.bug {
            Some(Bug::RegionOfCoordinator) if is_write => FAR,
            Some(Bug::RegionForgotten) => NEAR & !state.gone,
            _ => NEAR,
        };
        let local = is_majority(set, if all & region == 0 { all } else { all & region });
        let majority = set.count_ones() > n(Bug::MajorityOfHistory) / 2;
        match self.quorum {
            Quorum::Numbers(r, w) => {
                set.count_ones() >= n(Bug::CappedAtHistory).min(if is_write { w } else { r })
            }
            Quorum::Majority => majority,
            Quorum::Remote if is_write && !self.has(Bug::RemoteStaysLocal) => {
                local && has_both_regions(set) == has_both_regions(all)
            }
            Quorum::Condition if is_write => {
                majority && (local || self.has(Bug::ConditionIgnoresRegion))
            }
            _ => local,
        }
    }

    /// The replicas whose answers count at an epoch. An unsealed one may never hear of the next.
    fn serving(&self, state: &State, epoch: usize) -> Set {
        if epoch == 1 {
            return self.replicas[1];
        }
        let all = self.replicas[0];
        let unsealed = all & !state.sealed & !state.gone;
        // Rule 9.
        let is_confirmed = |disk: &Set| {
            let by = (unsealed | state.returned) & !disk;
            let region = all & if disk & NEAR == 0 { FAR } else { NEAR };
            let suffice = |of: Set| !is_majority(!by & !disk, of);
            suffice(all) && (by != 0 || region != *disk || self.has(Bug::PairUnconfirmed))
                || suffice(region) && by & region != 0
                || self.has(Bug::ConfirmedByAny) && by != 0
        };
        unsealed | each(state.returned).filter(is_confirmed).sum::<Set>()
    }

    /// Rule 6. If all remaining replicas are too few, all members vote.
    fn may_decide(&self, &State { sealed, gone, .. }: &State) -> bool {
        let [all, next] = self.replicas;
        let is_closed = |region: Set| {
            region == 0
                || is_majority(sealed, region)
                || self.has(Bug::SealsSkipLostRegion) && !is_majority(!gone, region)
        };
        let ignores_regions = all == next || self.is_naming || self.has(Bug::SealsIgnoreRegions);
        let open = all & !sealed;
        let stops_numbers = match self.quorum {
            Quorum::Numbers(r, w) => open.count_ones() < w && (open & !gone).count_ones() < r,
            _ => true,
        };
        open == gone
            || is_majority(sealed, all)
                && stops_numbers
                && (ignores_regions || is_closed(all & NEAR) && is_closed(all & FAR))
    }

    /// Rule 7.
    fn readers(&self) -> Set {
        let [all, next] = self.replicas;
        let shrinks = |region: Set| (next & region).count_ones() < (all & region).count_ones();
        let all_read = match self.has(Bug::RegionShrinksWithoutSync) {
            true => shrinks(NEAR | FAR),
            false => shrinks(NEAR) || shrinks(FAR),
        };
        if all_read { next } else { next & !all }
    }

    fn check(&self, state: &State) -> Result<(), Violation> {
        for epoch in 0..=state.epoch {
            let stale = self.serving(state, epoch) & !state.copies;
            if self.is_quorum(state, epoch, stale, false) {
                let what = format!("{stale:x} lack the write at epoch {epoch}");
                return Violation::fail("reads are fresh", what);
            }
        }
        let all = self.replicas[state.epoch];
        let copies = state.copies & all;
        if self.quorum == Quorum::Remote && has_both_regions(all) && !has_both_regions(copies) {
            return Violation::fail("a remote write is in two regions", format!("{copies:x}"));
        }
        Ok(())
    }
}

impl Model for World {
    type State = State;
    type Step = Step;

    fn start(&self) -> State {
        let ignorant = if self.is_naming { self.replicas[0] } else { 0 };
        State { ignorant, unasked: ignorant, ..State::default() }
    }

    fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        let unless = |bug, set: Set| if self.has(bug) { 0 } else { set };
        for epoch in (0..=state.epoch).filter(|_| state.copies == 0 && state.unasked == 0) {
            let serving = self.serving(state, epoch);
            let subsets =
                std::iter::successors(Some(serving), |set| Some(set.checked_sub(1)? & serving));
            let is_quorum = |set| self.is_quorum(state, epoch, set, true);
            let is_least = |set: &Set| is_quorum(*set) && !each(*set).any(|it| is_quorum(set ^ it));
            steps.extend(subsets.filter(is_least).map(Step::Write));
        }
        if state.gone != self.lost {
            steps.push(Step::Lose);
        } else if state.epoch == 0 {
            // Rule 8.
            let refusing =
                if self.is_naming { unless(Bug::AnyProposer, !state.ignorant) } else { 0 };
            steps.extend(each(self.serving(state, 0) & !refusing).map(Step::Seal));
            steps.extend(self.may_decide(state).then_some(Step::Decide));
        } else if state.returned.count_ones() < self.returns {
            steps.extend(each(state.gone & !state.returned).map(Step::Return));
        }
        steps.extend(each(state.ignorant).map(Step::Learn));
        // Rule 11. After the decision, the move lasts until the old replicas know of it.
        let unready =
            unless(Bug::ReadyUnheard, state.ignorant) | unless(Bug::ReadyWhileSealed, state.sealed);
        steps.extend(each(state.unasked & !unready).map(Step::Report));
    }

    fn weight(&self, _: &Step) -> u32 {
        1
    }

    fn apply(&self, state: &mut State, step: &Step, seen: &mut Coverage) -> Result<(), Violation> {
        match *step {
            Step::Write(set) => {
                seen.record("writes");
                state.copies = set;
            }
            Step::Lose => {
                state.gone = self.lost;
                // Nothing is promised about a write that has lost all its disks.
                if state.copies & !self.lost == 0 {
                    state.copies = 0;
                }
            }
            Step::Seal(disk) => state.sealed |= disk,
            Step::Decide => {
                seen.record("moves");
                state.epoch = 1;
                if state.copies & state.sealed != 0 {
                    state.copies |= self.readers();
                }
            }
            Step::Return(disk) => state.returned |= disk,
            Step::Learn(disk) => state.ignorant &= !disk,
            Step::Report(disk) => state.unasked &= !disk,
        }
        if state.copies == 0 { Ok(()) } else { self.check(state) }
    }

    fn quiesce(&self, _: &mut State, _: &mut Vec<Step>, _: &mut Coverage) -> Result<(), Violation> {
        Ok(())
    }

    fn show_step(&self, _: &State, step: &Step) -> String {
        format!("{step:x?}")
    }

    fn title(&self) -> String {
        format!("{self:x?}")
    }

    fn show_state(&self, state: &State) -> String {
        format!("{state:x?}")
    }
}

//! What the nodes do. The numbers are those of the rules in `docs/internals/protocols/keepers.md`.

use super::{
    Bug::{self, *},
    GOOD_DISK, Kind, Step,
    state::*,
};
use crate::engine::{Coverage, Violation};

/// One step in progress. Its methods return `None` if a node refuses.
pub(super) struct Rules<'a> {
    pub state: &'a mut State,
    pub bug: Option<Bug>,
    pub coverage: &'a mut Coverage,
    pub outcome: Result<(), Violation>,
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl State {
    /// The nodes that a new call would ask. There are none if the node may not begin it.
    pub(super) fn peers(&self, kind: Kind, at: usize) -> Set {
        let me = &self.nodes[at];
        let (wanted, is_keeper) = (self.wanted(me), me.role == Role::Keeper);
        let is_replica = self.is_replica(me.epoch, at, me.disk);
        match kind {
            Kind::Admit if me.role == Role::Unadmitted => ALL & !(1 << at),
            Kind::Enrol if me.role == Role::Outsider && (has(wanted, at) || me.version > 0) => ALL,
            Kind::Enrol if me.role == Role::Guest => ALL,
            Kind::Send if me.may_store() && me.version > 0 => wanted & !(1 << at),
            Kind::RollCall if is_replica && me.is_closed => me.listed & !wanted,
            Kind::RollCall if is_replica && me.history & LIMIT != 0 => ALL,
            Kind::Join if is_keeper && !is_replica && has(self.ring(me).0, at) => {
                self.epochs[me.epoch].0
            }
            Kind::Ask if is_keeper => wanted,
            _ => 0,
        }
    }
}

impl Rules<'_> {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub(super) fn take(&mut self, at: usize, step: Step) -> Option<()> {
        let state = &mut *self.state;
        let me = state.nodes[at];
        match step {
            Step::Begin(kind) => self.begin(kind, at)?,
            Step::Reach(kind, peers) => each(peers).for_each(|to| _ = self.reach(kind, at, to)),
            Step::End(kind) => {
                let call = state.calls.remove(state.find(kind, at)?);
                require(!call.is_void)?;
                self.end(&call)?;
            }
            Step::Run(kind, peers) => {
                self.begin(kind, at);
                self.take(at, Step::Reach(kind, peers));
                self.take(at, Step::End(kind))?;
            }
            Step::Collect(peers) => {
                for kind in [Kind::Send, Kind::Ask, Kind::Prepare, Kind::Decide, Kind::Remove] {
                    self.take(at, Step::Run(kind, peers));
                }
            }
            Step::Limit => state.nodes[at].history |= LIMIT,
            Step::Ring(homes, fallback) => {
                let entry = state.add_entry(at);
                state.rings.push((entry, homes, fallback));
            }
            Step::TellHistory(to) => each(to).for_each(|to| state.nodes[to].history |= me.history),
            Step::TellEpoch(to) => each(to).for_each(|to| state.nodes[to].adopt(me.epoch)),
            Step::Put | Step::Delete => {
                require(me.may_store())?;
                state.clock += 1;
                state.nodes[at].version = 2 * state.clock + u32::from(step == Step::Put);
            }
            // Rule 4.
            Step::Resign => {
                require(me.role == Role::Keeper && me.version == 0 && !has(state.wanted(&me), at))?;
                state.nodes[at].role = Role::Resigning;
                if self.bug == Some(ResignationDeletesMarks) {
                    state.nodes[at].sync();
                    state.nodes[at].marks = Marks::default();
                }
            }
            Step::Sync => state.nodes[at].sync(),
            Step::Seal => state.nodes[at].is_sealed |= state.is_replica(me.epoch, at, me.disk),
            Step::Switch => self.switch(at, self.state.ring(&me).0)?,
            Step::Stay => self.switch(at, self.state.epochs[me.epoch].0)?,
            Step::Refilled => {
                let is_settled = |it: &Node| it.history == me.history && state.missing(it) == 0;
                require(state.nodes.iter().all(is_settled) && state.unmounted[at].is_none())?;
                require(me.role != Role::Guest)?;
                state.nodes[at].is_refilling &= me.role == Role::Unadmitted;
            }
            Step::Crash => state.restart(at, me),
            Step::Snapshot => state.snapshots[at] = Some(Node { is_copy: true, ..me }),
            Step::Lose | Step::Unmount | Step::Restore => {
                let store =
                    if step == Step::Restore { state.snapshots[at]? } else { Node::default() };
                state.unmounted[at] = (step == Step::Unmount).then_some(me);
                state.replace_disk(at, store);
                state.disk_faults += 1;
            }
            Step::Return => {
                let store = state.unmounted[at].take()?;
                state.replace_disk(at, store);
            }
            Step::RollBack => {
                let old = state.snapshots[at].filter(|old| old.disk == me.disk)?;
                require(!state.has_rolled_back && old.role != Role::Unadmitted)?;
                let has_served =
                    (0..state.epochs.len()).any(|it| state.is_replica(it, at, me.disk));
                state.has_forgotten =
                    (has_served || me.joins > 0) && self.bug != Some(TrustInLists);
                state.has_rolled_back = true;
                state.disk_faults += 1;
                // A rollback takes longer than the first two steps of a round.
                state.calls.retain(|call| !matches!(call.kind, Kind::Ask | Kind::Prepare));
                state.restart(at, old);
            }
        }
        Some(())
    }

    fn begin(&mut self, kind: Kind, at: usize) -> Option<()> {
        self.call(kind, at, self.state.nodes[at], self.state.peers(kind, at))
    }

    fn call(&mut self, kind: Kind, from: usize, sender: Node, unreached: Set) -> Option<()> {
        require(unreached != 0 && self.state.find(kind, from).is_none())?;
        let answers = Vec::new();
        self.state.calls.push(Call { kind, from, sender, unreached, answers, is_void: false });
        Some(())
    }

    fn reach(&mut self, kind: Kind, from: usize, at: usize) -> Option<()> {
        let index = self.state.find(kind, from)?;
        let Call { sender, unreached, .. } = self.state.calls[index];
        require(has(unreached, at))?;
        self.state.calls[index].unreached &= !(1 << at);
        let answer = self.answer(kind, from, &sender, at)?;
        self.state.calls[index].answers.push((at, answer));
        Some(())
    }

    fn answer(&mut self, kind: Kind, from: usize, sender: &Node, at: usize) -> Option<Node> {
        let me = self.state.nodes[at];
        require(me.role != Role::Unadmitted || kind == Kind::Admit)?;
        let (is_same_history, round) = (me.history == sender.history, sender.marks.promise);
        match kind {
            Kind::Admit => self.state.nodes[at].history |= sender.history,
            Kind::Send => _ = self.accept(at, sender),
            // Rule 3.
            Kind::Enrol => {
                require(is_same_history)?;
                self.add_to_list(at, 1 << from);
                if !self.has(EnrolmentLeavesRound) {
                    self.state.nodes[at].pending = 0;
                }
            }
            // Rules 6 and 8.
            Kind::RollCall => {
                require(!me.is_refilling || self.has(NewDiskDenies))?;
                let enrols = self
                    .state
                    .find(Kind::Enrol, at)
                    .is_some_and(|it| !self.state.calls[it].is_void);
                let denies = match me.role {
                    Role::Outsider if enrols => self.has(DenialDuringEnrolment),
                    Role::Outsider => me.version == 0 || self.has(ReturnedDiskDenies),
                    Role::Resigning => self.has(DenialBeforeSync),
                    _ => false,
                };
                require(is_same_history)?;
                return Some(Node {
                    role: if denies { Role::Outsider } else { Role::Keeper },
                    ..me
                });
            }
            Kind::Join => {
                require(self.state.is_replica(sender.epoch, at, me.disk))?;
                let me = &mut self.state.nodes[at];
                me.sync();
                me.adopt(sender.epoch);
                me.is_sealed |= me.epoch == sender.epoch;
            }
            Kind::Ask
                if self.has(AskChecksNothing) || sender.history & LIMIT == 0 && is_same_history => {
            }
            Kind::Ask => {
                require(is_same_history && self.may_agree(at, sender.epoch))?;
                // A rolled-back disk may be a keeper that no list names.
                if self.state.is_replica(me.epoch, at, me.disk) && !self.has(AskListsNothing) {
                    self.add_to_list(at, self.state.wanted(&me));
                }
            }
            Kind::Prepare => {
                require(is_same_history && self.may_agree(at, sender.epoch))?;
                self.compare(at, sender.marks)?;
                require(round > me.marks.promise)?;
                let me = &mut self.state.nodes[at];
                (me.marks.promise, me.marks.agreed, me.pending) = (round, round, round);
            }
            Kind::Decide => {
                require(is_same_history && me.pending == round && me.marks.promise == round)?;
                self.state.nodes[at].sync();
                self.state.nodes[at].marks.decided = round;
            }
            Kind::Remove => {
                require(me.marks.promise == round && me.marks.decided == round)?;
                require(me.version == sender.version)?;
                self.state.nodes[at].version = 0;
                if me.version > self.state.removed.0 {
                    self.state.removed = (me.version, round);
                    require(sender.history & LIMIT != 0)?;
                    self.coverage.record("a tombstone is removed under the limit");
                }
            }
        }
        Some(self.state.nodes[at])
    }

    /// Rule 5.
    fn may_agree(&self, at: usize, epoch: usize) -> bool {
        let (state, me) = (&*self.state, &self.state.nodes[at]);
        let is_covered = me.is_closed && me.listed & !state.wanted(me) == 0;
        let fits_limit = (me.epoch == epoch && !me.is_sealed || self.has(RoundIgnoresEpochs))
            && (is_covered || !state.is_replica(me.epoch, at, me.disk) || self.has(NoLists));
        me.role == Role::Keeper
            && state.missing(me) == 0
            && (!me.is_refilling || self.has(NewDiskAgrees))
            && (fits_limit || me.history & LIMIT == 0)
    }

    fn end(&mut self, call: &Call) -> Option<()> {
        let (at, mut sender, me) = (call.from, call.sender, self.state.nodes[call.from]);
        let answered = call.answered(|_, _| true);
        let next = match call.kind {
            Kind::Admit => return self.admit(call),
            Kind::Enrol => return self.enrol(call),
            Kind::RollCall => return self.strike_off(call),
            Kind::Join => return self.join(call),
            Kind::Send => return self.hand_over(call),
            Kind::Ask => {
                self.state.clock += 1;
                sender.marks = call.latest(me.marks);
                // A round exceeds only the promises of its nodes. `at` stands for their clocks.
                let counter = (sender.marks.promise >> 16) + 1 + at as u32;
                sender.marks.promise = counter << 16 | self.state.clock;
                Kind::Prepare
            }
            Kind::Prepare => {
                if call.answered(|_, it| ![0, sender.version].contains(&it.version)) != 0 {
                    sender.version = 0;
                }
                Kind::Decide
            }
            Kind::Decide if sender.version > 0 && sender.version % 2 == 0 => Kind::Remove,
            Kind::Decide | Kind::Remove => return Some(()),
        };
        require(answered == self.state.wanted(&sender))?;
        self.call(next, at, sender, answered)
    }

    /// Rule 8.
    fn admit(&mut self, call: &Call) -> Option<()> {
        let newcomers = call.answered(|_, it| it.role == Role::Unadmitted).count_ones() as usize;
        require(2 * (call.answers.len() - newcomers) > NODES - 1 - newcomers)?;
        let me = &mut self.state.nodes[call.from];
        call.answers.iter().for_each(|(_, it)| me.history |= it.history);
        me.role = Role::Outsider;
        if me.history & LIMIT == 0 || self.has(NewDiskKeeps) {
            self.enter(call)?;
            self.state.nodes[call.from].sync();
            self.coverage.record("a disk is admitted without the limit");
        }
        Some(())
    }

    /// Rule 3.
    fn enrol(&mut self, call: &Call) -> Option<()> {
        let serving = |epoch| {
            call.answered(|at, it| {
                it.epoch == epoch
                    && self.state.is_replica(epoch, at, it.disk)
                    && (!it.is_sealed || self.has(SealedReplicasEnrol))
            })
        };
        let has_majority = (call.answers.iter().map(|(_, it)| serving(it.epoch)))
            .any(|serving| is_majority(serving) || serving != 0 && self.has(OneReplicaEnrols));
        if !has_majority && call.answers.len() < NODES {
            return self.enter_as_guest(call, serving(call.sender.epoch));
        }
        self.coverage.record(if has_majority { "replicas enrol" } else { "all members enrol" });
        self.enter(call)
    }

    /// Rule 9.
    fn enter_as_guest(&mut self, call: &Call, serving: Set) -> Option<()> {
        let theirs = call.answers.iter().find(|(at, _)| has(serving, *at))?.1.marks;
        let me = &mut self.state.nodes[call.from];
        require(has(self.state.epochs[call.sender.epoch].0, call.from))?;
        require(me.is_refilling && me.role == Role::Outsider && me.version == 0)?;
        require(me.marks.promise == 0)?;
        (me.role, me.marks) = (Role::Guest, Marks { promise: theirs.agreed, ..theirs });
        self.coverage.record("a new disk is a guest");
        Some(())
    }

    /// Takes over the marks, by rules 3 and 8.
    fn enter(&mut self, call: &Call) -> Option<()> {
        let me = self.state.nodes[call.from];
        let mut marks = call.latest(me.marks);
        let bug = self.bug.filter(|_| call.kind == Kind::Enrol);
        if me.version > 0 && bug != Some(RestoredLikeEmpty) {
            self.check_disk(call.from, marks)?;
            marks.agreed = me.marks.agreed;
            self.coverage.record("a restored or returned disk keeps its data");
        } else if bug == Some(NoMarks) {
            marks = me.marks;
        }
        self.state.nodes[call.from].role = Role::Entering(marks);
        Some(())
    }

    /// Voids the roll call even if the list names these nodes already.
    fn add_to_list(&mut self, at: usize, nodes: Set) {
        self.state.nodes[at].sync();
        self.state.nodes[at].listed |= nodes;
        if !self.has(AnyDenialCounts) {
            self.state.void(|call| (call.kind, call.from) == (Kind::RollCall, at));
        }
    }

    /// Rule 6.
    fn strike_off(&mut self, call: &Call) -> Option<()> {
        let mut me = self.state.nodes[call.from];
        me.sync();
        let silent = if self.has(SilenceDenies) { call.unreached } else { 0 };
        let denying = call.answered(|_, it| it.role == Role::Outsider) | silent;
        if me.is_closed && me.listed & denying != 0 {
            self.coverage.record("a node is struck off");
        }
        if !self.has(DenialWithoutPromise) {
            me.marks.promise = call.latest(me.marks).promise;
        }
        me.listed = (me.listed | call.answered(|_, _| true)) & !denying;
        call.answers.iter().for_each(|(at, it)| me.heard[*at] = Some(it.disk));
        me.is_closed |= each(ALL).all(|at| {
            let present = self.state.disk(me.history, at);
            me.heard[at].is_some_and(|disk| disk == present || self.has(FormerDiskCounts))
        });
        self.state.nodes[call.from] = me;
        Some(())
    }

    /// Rule 7.
    fn join(&mut self, call: &Call) -> Option<()> {
        let (at, me) = (call.from, self.state.nodes[call.from]);
        require(me.role == Role::Keeper && me.epoch == call.sender.epoch)?;
        let (read, missing) = (call.answered(|_, _| true), self.state.missing(&me));
        require(is_majority(read) || read | missing == self.state.epochs[me.epoch].0)?;
        call.answers.iter().try_for_each(|(_, source)| self.accept(at, source))?;
        self.state.nodes[at].marks.promise = call.latest(me.marks).promise;
        let listed = call.answers.iter().fold(0, |all, (_, it)| all | it.listed);
        self.add_to_list(at, if self.has(ListsStayBehind) { 0 } else { listed });
        let is_closed = call.answered(|_, it| !it.is_closed) == 0
            && (is_majority(read) || read != 0 && self.has(ListsOfMinority));
        let me = &mut self.state.nodes[at];
        (me.is_closed, me.heard, me.joins) = (is_closed, [None; NODES], me.epoch + 1);
        Some(())
    }

    /// The vote on the next replicas, as one step.
    fn switch(&mut self, at: usize, next: Set) -> Option<()> {
        let (nodes, state) = (self.state.nodes, &mut *self.state);
        let Node { epoch, history, .. } = nodes[at];
        if epoch + 1 < state.epochs.len() {
            // The proposer finds the accepted proposal.
            state.nodes[at].adopt(epoch + 1);
            return Some(());
        }
        let old = those(|it| state.is_replica(epoch, it, nodes[it].disk));
        let sealed = old & those(|it| nodes[it].epoch == epoch && nodes[it].is_sealed);
        let joined =
            those(|it| nodes[it].joins == epoch + 1 && nodes[it].disk == state.disk(history, it));
        let staying = those(|it| state.is_replica(epoch, it, state.disk(history, it)));
        require(next & !(joined | staying) == 0)?;
        if !is_majority(sealed) {
            require(sealed == old && nodes.iter().all(|it| it.history == history))?;
            self.coverage.record("all members vote");
        } else if next != staying {
            self.coverage.record("the partition moves");
        }
        state.epochs.push((next, history));
        state.nodes[at].adopt(epoch + 1);
        Some(())
    }

    /// A node that is no replica deletes a state that a replica has.
    fn hand_over(&mut self, call: &Call) -> Option<()> {
        let (at, me) = (call.from, self.state.nodes[call.from]);
        let latest = call.latest(me.marks);
        self.compare(at, latest)?;
        self.state.nodes[at].marks.promise = latest.promise;
        let replicas = self.state.epochs[me.epoch].0;
        require(
            !has(replicas, at) && replicas & call.answered(|_, it| it.version >= me.version) != 0,
        )?;
        self.state.nodes[at].version = 0;
        Some(())
    }

    /// Merges a state, like `MarksBook::check`.
    fn accept(&mut self, at: usize, sender: &Node) -> Option<()> {
        self.compare(at, sender.marks)?;
        let me = &mut self.state.nodes[at];
        require(
            sender.marks.promise >= me.marks.promise && sender.marks.agreed >= me.marks.decided,
        )?;
        if sender.marks.agreed < me.pending {
            me.pending = 0;
        }
        me.version = me.version.max(sender.version);
        Some(())
    }

    /// Rule 1.
    fn compare(&mut self, at: usize, theirs: Marks) -> Option<()> {
        let is_keeper = self.state.nodes[at].may_store();
        require(is_keeper || self.has(OutsiderCompares))?;
        self.check_disk(at, theirs)?;
        require(is_keeper)
    }

    fn check_disk(&mut self, at: usize, theirs: Marks) -> Option<()> {
        let me = self.state.nodes[at];
        if me.marks.agreed >= theirs.decided {
            return Some(());
        }
        if !me.is_copy && !self.state.has_forgotten {
            self.outcome = Violation::fail(GOOD_DISK, format!("n{at} sets its disk aside"));
        }
        self.coverage.record("an old disk is set aside");
        self.state.replace_disk(at, Node::default());
        None
    }
}

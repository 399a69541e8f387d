//! The steps of the nodes around their [`Partition`](dynkv_partition::Partition), which has the
//! rules of `docs/internals/protocols/keepers.md`.

use dynkv_partition::{Enrolment, Refusal, Role, Round, Succession};

use super::{
    Bug::{self, *},
    GOOD_DISK, Kind, Step,
    state::*,
};
use crate::engine::{Coverage, Violation};

/// All proposers use it, because [`Rules::switch`] stands for the whole vote.
const BALLOT: Round = Round(1, 0);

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
    /// The nodes that a new call would ask. `None` if the node may not begin it.
    pub(super) fn peers(&self, kind: Kind, at: usize) -> Option<Set> {
        let me = &self.nodes[at];
        let wanted = self.wanted(me);
        let is_keeper = me.part.is_enrolled();
        let needs_role = has(wanted, at) && !is_keeper || me.part.has_unlisted_data();
        Some(match kind {
            Kind::Admit if !me.is_admitted => ALL & !(1 << at),
            _ if !me.is_admitted => return None,
            Kind::Enrol if needs_role && !self.changes_role(at) => ALL,
            Kind::Send if me.may_store() && me.version > 0 => wanted & !(1 << at),
            Kind::RollCall if me.part.is_replica() && me.history & LIMIT != 0 => {
                let awaited = me.part.awaited(&each(wanted).collect(), &self.roster(me.history));
                require(!awaited.is_empty() || wanted & !me.told().listed != 0)?;
                set_of(&awaited)
            }
            Kind::Join
                if is_keeper && !me.part.is_replica() && has(self.ring(me.history).0, at) =>
            {
                self.epochs[me.epoch()].0
            }
            Kind::Ask if is_keeper => wanted,
            _ => return None,
        })
    }
}

impl Rules<'_> {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub(super) fn take(&mut self, at: usize, step: Step) -> Option<()> {
        let state = &mut *self.state;
        let Node { history, disk, .. } = state.nodes[at];
        let epoch = state.nodes[at].epoch();
        match step {
            Step::Begin(kind) => self.begin(kind, at)?,
            Step::Reach(kind, peers) => each(peers).for_each(|to| _ = self.reach(kind, at, to)),
            Step::End(kind) => {
                let call = state.calls.remove(state.find(kind, at)?);
                require(!call.is_void)?;
                self.end(call)?;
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
            Step::TellHistory(to) => each(to).for_each(|to| state.nodes[to].history |= history),
            Step::TellEpoch(to) => each(to).for_each(|to| state.adopt(to, epoch)),
            Step::Put | Step::Delete => {
                require(state.nodes[at].may_store())?;
                state.clock += 1;
                state.nodes[at].version = 2 * state.clock + u32::from(step == Step::Put);
            }
            Step::Resign => {
                require(!has(state.wanted(&state.nodes[at]), at) && !state.changes_role(at))?;
                let me = &mut state.nodes[at];
                require(me.is_admitted && me.part.role().is_some())?;
                // The model takes a hint for a record.
                require(me.part.release(epoch as u64))?;
                if me.version == 0 {
                    me.part.note_swept();
                } else {
                    me.part.hold();
                }
                me.unsynced = me.part.resign();
            }
            Step::Sync => state.nodes[at].sync(),
            Step::FailSync => state.nodes[at].fails_next_sync = true,
            Step::Seal => state.nodes[at].part.promise_ballot(epoch as u64, BALLOT, false),
            Step::Switch => self.switch(at, self.state.ring(history).0)?,
            Step::Stay => self.switch(at, self.state.epochs[epoch].0)?,
            Step::Refilled => {
                let is_settled = |it: &Node| it.history == history && state.missing(it) == 0;
                require(state.nodes.iter().all(is_settled) && state.unmounted[at].is_none())?;
                let me = &mut state.nodes[at];
                require(me.part.role() != Some(Role::Guest))?;
                me.is_refilling &= !me.is_admitted;
            }
            Step::Crash => state.restart(at, state.nodes[at].clone()),
            Step::Snapshot => {
                state.snapshots[at] = Some(Node { is_copy: true, ..state.nodes[at].clone() });
            }
            Step::Lose | Step::Unmount | Step::Restore => {
                let store = match step {
                    Step::Restore => state.snapshots[at].clone()?,
                    _ => Node::default(),
                };
                state.unmounted[at] = (step == Step::Unmount).then(|| state.nodes[at].clone());
                state.replace_disk(at, store);
                state.disk_faults += 1;
            }
            Step::Return => {
                let store = state.unmounted[at].take()?;
                state.replace_disk(at, store);
            }
            Step::RollBack => {
                let old = state.snapshots[at].clone().filter(|old| old.disk == disk)?;
                require(!state.has_rolled_back && old.is_admitted)?;
                let has_served = (0..state.epochs.len()).any(|it| state.is_replica(it, at, disk));
                state.has_forgotten =
                    (has_served || state.nodes[at].joins > 0) && self.bug != Some(TrustInLists);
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
        require(self.state.find(kind, at).is_none())?;
        let peers = self.state.peers(kind, at)?;
        let me = &mut self.state.nodes[at];
        if kind == Kind::Enrol {
            me.part.begin_enrolment();
        }
        let sender = Told { marks: me.part.durable_marks(), ..me.told() };
        self.call(kind, at, sender, peers)
    }

    fn call(&mut self, kind: Kind, from: usize, sender: Told, unreached: Set) -> Option<()> {
        require(self.state.find(kind, from).is_none())?;
        let part = &self.state.nodes[from].part;
        let roll_call = (kind == Kind::RollCall).then(|| part.begin_roll_call());
        let answers = Vec::new();
        let call = Call { kind, from, sender, roll_call, unreached, answers, is_void: false };
        self.state.calls.push(call);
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

    fn answer(&mut self, kind: Kind, from: usize, sender: &Told, at: usize) -> Option<Told> {
        let Node { history, disk, is_admitted, is_refilling, .. } = self.state.nodes[at];
        require(is_admitted || kind == Kind::Admit)?;
        let needs_history = !matches!(kind, Kind::Admit | Kind::Send | Kind::Join | Kind::Remove);
        let is_unchecked = kind == Kind::Ask && self.has(AskChecksNothing);
        require(history == sender.history || !needs_history || is_unchecked)?;
        let round = sender.marks.promise;
        match kind {
            Kind::Admit => self.state.nodes[at].history |= sender.history,
            Kind::Send => _ = self.accept(at, sender),
            Kind::Enrol => {
                let me = &mut self.state.nodes[at];
                let (service, marks) = me.part.enlist(from);
                me.commit(None, true)?;
                return Some(Told { serves_at: service.epoch(), marks, ..me.told() });
            }
            Kind::RollCall => require(!is_refilling || self.has(NewDiskDenies))?,
            Kind::Join => {
                require(self.state.is_replica(sender.epoch, at, disk))?;
                self.state.adopt(at, sender.epoch);
                let me = &mut self.state.nodes[at];
                me.part.promise_ballot(sender.epoch as u64, BALLOT, false);
                me.sync();
                // Its state carries these marks.
                return Some(Told { marks: me.part.durable_marks(), ..me.told() });
            }
            Kind::Ask if is_unchecked || history & LIMIT == 0 => {}
            Kind::Ask => require(self.may_agree(at, sender.epoch))?,
            Kind::Prepare => {
                require(self.may_agree(at, sender.epoch))?;
                let agreed = self.state.nodes[at].part.agree(round, sender.marks.decided);
                let unsynced = self.judged(at, agreed)?;
                self.state.nodes[at].commit(Some(unsynced), false)?;
            }
            Kind::Decide => {
                let me = &mut self.state.nodes[at];
                let unsynced = me.part.decide(round).ok()?;
                me.commit(Some(unsynced), false)?;
            }
            Kind::Remove => {
                let me = &mut self.state.nodes[at];
                require(me.part.may_drop(round) && me.version == sender.version)?;
                me.version = 0;
                if sender.version > self.state.removed.0 {
                    self.state.removed = (sender.version, round);
                    require(sender.history & LIMIT != 0)?;
                    self.coverage.record("a tombstone is removed under the limit");
                }
            }
        }
        Some(self.state.nodes[at].told())
    }

    fn may_agree(&mut self, at: usize, epoch: usize) -> bool {
        let me = &self.state.nodes[at];
        if self.state.missing(me) != 0 || me.is_refilling && !self.has(NewDiskAgrees) {
            return false;
        }
        let wanted = each(self.state.wanted(me)).collect();
        let roster = self.state.roster(me.history);
        me.history & LIMIT == 0
            || self.state.nodes[at].part.may_agree(epoch as u64, &wanted, &roster)
    }

    fn end(&mut self, call: Call) -> Option<()> {
        let at = call.from;
        let mut sender = call.sender;
        let answered = call.answered(|_| true);
        let next = match call.kind {
            Kind::Admit => return self.admit(&call),
            Kind::Enrol => return self.enrol(&call),
            Kind::RollCall => return self.strike_off(call),
            Kind::Join => return self.join(&call),
            Kind::Send => return self.hand_over(&call),
            Kind::Ask => {
                self.state.clock += 1;
                sender.marks = call.latest();
                // A round exceeds only the promises of its nodes. `at` stands for their clocks.
                let counter = sender.marks.promise.0 + 1 + at as u64;
                sender.marks.promise = Round(counter, self.state.clock.into());
                Kind::Prepare
            }
            Kind::Prepare => {
                if call.answered(|it| ![0, sender.version].contains(&it.version)) != 0 {
                    sender.version = 0;
                }
                Kind::Decide
            }
            Kind::Decide if sender.version > 0 && sender.version.is_multiple_of(2) => Kind::Remove,
            Kind::Decide | Kind::Remove => return Some(()),
        };
        require(answered == self.state.wanted_under(sender.history, sender.epoch))?;
        self.call(next, at, sender, answered)
    }

    fn admit(&mut self, call: &Call) -> Option<()> {
        let newcomers = call.answered(|it| !it.is_admitted).count_ones() as usize;
        require(2 * (call.answers.len() - newcomers) > NODES - 1 - newcomers)?;
        let keeps_all = self.has(NewDiskKeeps);
        let me = &mut self.state.nodes[call.from];
        call.answers.iter().for_each(|(_, it)| me.history |= it.history);
        let has_data = me.version > 0;
        let mut unsynced = None;
        if me.history & LIMIT != 0 && !keeps_all {
            me.part.admit(has_data);
        } else if has_data && me.part.has_missed(&call.latest()) {
            return self.judged(call.from, Err(Refusal::OldDisk));
        } else {
            me.part.load_role(Some(Role::Keeper));
            unsynced = Some(me.part.inherit(call.latest(), has_data));
            self.coverage.record("a disk is admitted without the limit");
        }
        me.commit(unsynced, false)?;
        me.stored.role = me.part.role();
        me.is_admitted = true;
        Some(())
    }

    /// Takes the first kind of enrolment for which the answers suffice.
    fn enrol(&mut self, call: &Call) -> Option<()> {
        let me = &self.state.nodes[call.from];
        let by_majority = |(_, it): &(usize, Told)| Enrolment::by_majority(it.epoch as u64, 3);
        let mut kinds =
            Vec::from_iter(call.answers.iter().map(|it| (by_majority(it), "replicas enrol")));
        kinds.push((Enrolment::by_all(NODES), "all members enrol"));
        let is_new_replica =
            me.is_refilling && has(self.state.epochs[call.sender.epoch].0, call.from);
        if is_new_replica && me.part.may_be_guest() {
            kinds.push((Enrolment::as_guest(call.sender.epoch as u64), "a new disk is a guest"));
        }
        for (enrolment, _) in &mut kinds {
            call.answers.iter().for_each(|(_, it)| enrolment.count(it.serves_at, it.marks));
        }
        let (enrolment, event) = kinds.into_iter().find(|(it, _)| it.missing() == 0)?;
        self.coverage.record(event);
        let enrolled = self.state.nodes[call.from].part.enrol(&enrolment);
        let unsynced = self.judged(call.from, enrolled)?;
        let me = &mut self.state.nodes[call.from];
        me.unsynced = Some(unsynced);
        if me.version > 0 {
            self.coverage.record("a restored or returned disk keeps its data");
        }
        Some(())
    }

    fn strike_off(&mut self, call: Call) -> Option<()> {
        let Call { from, sender, unreached, answers, .. } = call;
        let mut roll_call = call.roll_call?;
        let disk = |at| Some(self.state.disk(sender.history, at).into());
        for (at, told) in answers {
            if sender.is_closed && told.denial.is_some() {
                self.coverage.record("a node is struck off");
            }
            roll_call.count(at, disk(at), told.denial);
        }
        for at in each(unreached).filter(|_| self.bug == Some(SilenceDenies)) {
            roll_call.count(at, disk(at), Some(Round::default()));
        }
        let wanted = self.state.wanted_under(sender.history, self.state.nodes[from].epoch());
        roll_call.close(each(wanted).collect(), &self.state.roster(sender.history));
        let me = &mut self.state.nodes[from];
        require(me.part.is_changed_by(&roll_call))?;
        let unsynced = me.part.end_roll_call(roll_call);
        me.commit(Some(unsynced), true)
    }

    fn join(&mut self, call: &Call) -> Option<()> {
        let at = call.from;
        let epoch = call.sender.epoch;
        let me = &self.state.nodes[at];
        require(me.part.is_enrolled() && me.epoch() == epoch)?;
        let is_source = |it: &Told| it.is_sealed && it.epoch == epoch;
        let read = call.answered(is_source);
        require(is_majority(read) || read | self.state.missing(me) == self.state.epochs[epoch].0)?;
        let mut succession = Succession::new(epoch as u64);
        for (_, source) in call.answers.iter().filter(|(_, it)| is_source(it)) {
            self.accept(at, source)?;
            succession.count(3, each(source.listed), !source.is_closed, source.marks.promise);
        }
        let me = &mut self.state.nodes[at];
        let unsynced = me.part.succeed(succession);
        me.commit(Some(unsynced), true)?;
        me.joins = epoch + 1;
        Some(())
    }

    /// The vote on the next replicas, as one step.
    fn switch(&mut self, at: usize, next: Set) -> Option<()> {
        let state = &mut *self.state;
        let nodes = &state.nodes;
        let epoch = nodes[at].epoch();
        let history = nodes[at].history;
        if epoch + 1 < state.epochs.len() {
            // The proposer finds the accepted proposal.
            state.adopt(at, epoch + 1);
            return Some(());
        }
        let old = those(|it| state.is_replica(epoch, it, nodes[it].disk));
        let sealed = old & those(|it| nodes[it].epoch() == epoch && nodes[it].part.is_sealed());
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
        state.adopt(at, epoch + 1);
        Some(())
    }

    /// A node that is no replica deletes a state that a replica has.
    fn hand_over(&mut self, call: &Call) -> Option<()> {
        let at = call.from;
        let latest = call.latest();
        self.judged(at, self.state.nodes[at].part.compare(&latest))?;
        let me = &mut self.state.nodes[at];
        if me.part.is_behind(&latest) {
            let unsynced = me.part.promise(latest.promise);
            me.commit(Some(unsynced), false)?;
        }
        let replicas = self.state.epochs[me.epoch()].0;
        require(
            !has(replicas, at) && replicas & call.answered(|it| it.version >= me.version) != 0,
        )?;
        me.version = 0;
        Some(())
    }

    /// Merges a state.
    fn accept(&mut self, at: usize, sender: &Told) -> Option<()> {
        let checked = self.state.nodes[at].part.check(&sender.marks);
        self.judged(at, checked)?;
        let me = &mut self.state.nodes[at];
        me.version = me.version.max(sender.version);
        Some(())
    }

    /// Sets the disk aside if the rules call it old.
    fn judged<T>(&mut self, at: usize, result: Result<T, Refusal>) -> Option<T> {
        if matches!(result, Err(Refusal::OldDisk)) {
            if !self.state.nodes[at].is_copy && !self.state.has_forgotten {
                self.outcome = Violation::fail(GOOD_DISK, format!("n{at} sets its disk aside"));
            }
            self.coverage.record("an old disk is set aside");
            self.state.replace_disk(at, Node::default());
        }
        result.ok()
    }
}

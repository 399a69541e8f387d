//! Runs a history on real states, and shows each write and each read to the reference.

use std::{collections::BTreeMap, rc::Rc};

use dynkv_state::{
    vclock::{Dot, HybridTime, Siblings},
    *,
};

use crate::{
    history::{Answer, Bucket, Kind, Read, Ttl, Write, Writes},
    reference::{check_asking, check_read, check_refusal, check_write},
    savings::Past,
};

/// Lifetimes end at multiples of this time. Each step takes one millisecond.
const PERIOD_MS: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum How {
    Plain,
    Blind,
    Conditional,
    WithoutId,
}

/// What happens at one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A client reads and writes. The ttl counts periods.
    Send(Kind, Ttl, How),
    /// A write arrives again; 0 is the latest one.
    Repeat(usize),
    /// A client reads. The next write that needs a read uses this one, at any replica.
    ReadEarly,
    /// The replica merges the state of the replica that is so many places after it.
    Pull(usize),
    FreeBytes,
    Restart,
    /// All replicas agree on a state, and this one removes its garbage.
    Collect,
    /// If all replicas have the same step of a join, they agree on it. The last replica of three
    /// is a fallback, which also agrees if it has nothing.
    Agree,
    /// The replica takes the step that was last agreed on.
    Join,
    /// The replicas with a copy merge their states, agree, and take the step.
    JoinAll,
    /// The present period ends.
    Wait,
    /// Writes become able or unable to read other replicas.
    SwitchNetwork,
    /// In a shared bucket, the next clients begin or cease to ask for a life.
    SwitchClient,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Replica {
    state: Rc<State>,
    heard: Writes,
    repeated: Writes,
    actor: Actor,
}

/// What is needed to repeat a write.
#[derive(Clone)]
struct Sent {
    /// The state that the client has read.
    state: Rc<State>,
    ttl: Ttl,
    id: ChangeId,
    dot: Option<Dot<Actor>>,
}

#[derive(Clone)]
pub(crate) struct World {
    bucket: Bucket,
    facts: Facts,
    replicas: Vec<Replica>,
    writes: Vec<Write>,
    sent: Vec<Sent>,
    early: Option<(Read, Rc<State>)>,
    agreed: Option<JoinStep>,
    /// The increments that are negative.
    negative: Writes,
    /// The items that were repeated before the last collection.
    unmarked: Writes,
    is_connected: bool,
    asks_for_life: bool,
    now_ms: u64,
}

impl Replica {
    fn merge(&mut self, other: &Replica, conflict: Conflict) {
        assert_eq!(self.state.clash(&other.state), None);
        Rc::make_mut(&mut self.state).merge((*other.state).clone(), conflict);
        self.heard.0 |= other.heard.0;
        self.repeated.0 |= other.repeated.0;
    }

    fn read(&self, time: u64, world: &World) -> Read {
        // A sum and its offset cancel each other, so increments are added up first.
        let mut sums = BTreeMap::<_, i64>::new();
        for (dot, version) in self.state.visible_at(time) {
            let apart = Some(dot).filter(|it| !it.actor.is_tally());
            let amount: i64 = str::from_utf8(&version.value).unwrap().parse().unwrap();
            *sums.entry((apart, version.field(), version.expires_ms())).or_default() += amount;
        }
        let (mut answer, collected_at) = (Answer::new(), world.facts.floor_ms);
        for ((.., expiry), mut sum) in sums {
            while sum != 0 {
                let item = sum.trailing_zeros() as usize;
                assert!(item <= world.writes.len(), "a quantity is wrong");
                sum -= if world.negative.0 >> item & 1 == 1 { -1 << item } else { 1 << item };
                assert!(answer.insert(item, expiry).is_none(), "{item} counts twice");
            }
        }
        let fields = self.state.fields_at(time).into_iter();
        let quantities = fields.map(|(name, it)| (name, it.quantity().unwrap())).collect();
        let concurrent_delete = self.state.has_concurrent_delete(time);
        let Replica { heard, repeated, .. } = *self;
        Read { heard, repeated, time, collected_at, answer, concurrent_delete, quantities }
    }
}

impl World {
    pub(crate) fn new(bucket: Bucket, replicas: usize) -> World {
        let mut facts = Facts::at(0);
        facts.delete_wins = bucket == Bucket::DeleteWins;
        facts.conflict = if bucket == Bucket::Lww { Conflict::Lww } else { Conflict::Siblings };
        let joining = facts.joining.insert(Joining::default());
        (joining.idle_ms, joining.tallies_min, joining.entries_min) = (0, 2, 1);
        let replica = |n| Replica { actor: Actor(n as u64, 0), ..Replica::default() };
        let (replicas, (writes, sent, early)) =
            ((1..=replicas).map(replica).collect(), Default::default());
        World {
            bucket,
            facts,
            replicas,
            writes,
            sent,
            early,
            agreed: None,
            negative: Writes(0),
            unmarked: Writes(0),
            is_connected: false,
            asks_for_life: bucket == Bucket::Shared,
            now_ms: PERIOD_MS,
        }
    }

    /// Takes a step, and checks the result. Returns whether the step has had any effect.
    pub(crate) fn take(&mut self, at: usize, step: Step) -> bool {
        self.now_ms += 1;
        let before = (self.replicas.clone(), self.facts.floor_ms);
        match step {
            Step::Send(kind, ttl, how) => self.send(at, kind, ttl, how),
            Step::Repeat(back) => {
                if let Some(number) = self.writes.len().checked_sub(back + 1)
                    && self.writes[number].has_id
                {
                    self.write(at, self.writes[number].clone(), self.sent[number].clone());
                }
            }
            Step::ReadEarly => self.early = Some(self.read(at)),
            Step::Pull(ahead) => {
                let other = &before.0[(at + ahead) % before.0.len()];
                self.replicas[at].merge(other, self.facts.conflict);
            }
            Step::FreeBytes => {
                _ = Rc::make_mut(&mut self.replicas[at].state).free_expired(self.now_ms);
            }
            Step::Restart => self.replicas[at].actor.1 = self.now_ms,
            Step::Collect => self.collect(at),
            Step::Agree => self.agree(),
            Step::Join => self.join(at),
            Step::JoinAll => self.join_all(),
            Step::Wait => self.now_ms = self.now_ms.next_multiple_of(PERIOD_MS),
            Step::SwitchNetwork => self.is_connected ^= true,
            Step::SwitchClient => {
                self.asks_for_life ^= self.bucket == Bucket::Shared;
                return self.bucket == Bucket::Shared;
            }
        }
        let has_changed = before.0 != self.replicas || before.1 != self.facts.floor_ms;
        if has_changed {
            self.check_reads(at);
        }
        has_changed || matches!(step, Step::ReadEarly | Step::Wait | Step::SwitchNetwork)
    }

    /// Reads one replica and the merge of all, now and whenever a lifetime can end.
    fn check_reads(&self, at: usize) {
        let (mut forwards, mut backwards) = <(Replica, Replica)>::default();
        self.replicas.iter().for_each(|it| forwards.merge(it, self.facts.conflict));
        self.replicas.iter().rev().for_each(|it| backwards.merge(it, self.facts.conflict));
        let mut replicas = vec![&self.replicas[at], &forwards, &backwards];
        replicas.dedup_by(|a, b| a.heard == b.heard && a.state == b.state);
        for time in [self.now_ms, self.end_of(1), self.end_of(2)] {
            for replica in &replicas {
                let read = replica.read(time, self);
                check_read(self.bucket, &self.writes, &read);
            }
        }
        let first = forwards.clone();
        forwards.merge(&backwards, self.facts.conflict);
        backwards.merge(&first, self.facts.conflict);
        let digest = |it: &Replica| State::digest(&it.state.encode());
        assert!(forwards == backwards || digest(&forwards) == digest(&backwards), "no convergence");
    }

    /// Shows the state of each replica to its `Past`.
    pub(crate) fn check_savings(&self, pasts: &mut [Past]) {
        for (replica, past) in self.replicas.iter().zip(pasts) {
            past.check(&replica.state, self.facts.conflict, self.now_ms);
        }
    }

    fn end_of(&self, periods: u64) -> u64 {
        (self.now_ms / PERIOD_MS + periods) * PERIOD_MS
    }

    fn read(&self, at: usize) -> (Read, Rc<State>) {
        (self.replicas[at].read(self.now_ms, self), self.replicas[at].state.clone())
    }

    fn pull_all(&mut self, at: usize) {
        for other in self.replicas.clone() {
            self.replicas[at].merge(&other, self.facts.conflict);
        }
    }

    fn collect(&mut self, at: usize) {
        (0..2 * self.replicas.len()).for_each(|at| self.pull_all(at % self.replicas.len()));
        let left = without_garbage((*self.replicas[at].state).clone(), self.now_ms);
        let Replica { state, actor, repeated, .. } = &mut self.replicas[at];
        self.unmarked = *repeated;
        *state = Rc::new(left.unwrap_or_default());
        if state.context().highest(actor) == 0 {
            actor.1 = self.now_ms;
        }
        (self.agreed, self.facts.floor_ms) = (None, self.now_ms);
    }

    fn step_of(&self, at: usize) -> Option<JoinStep> {
        JoinStep::of(&self.replicas[at].state, self.facts.joining.unwrap())
    }

    /// The number of replicas without an empty fallback.
    fn copies(&self) -> usize {
        2 + self.replicas[2..].iter().filter(|it| !it.state.context().is_empty()).count()
    }

    fn agree(&mut self) {
        let step = self.step_of(0);
        if step.is_some() && (1..self.copies()).all(|at| self.step_of(at) == step) {
            (self.agreed, self.facts.floor_ms) = (step, self.now_ms);
        }
    }

    fn join(&mut self, at: usize) {
        if let Some(step) = self.step_of(at).filter(|it| Some(it) == self.agreed.as_ref()) {
            let Replica { state, actor, .. } = &mut self.replicas[at];
            if step.retires(actor) {
                actor.1 = self.now_ms;
            }
            step.apply(Rc::make_mut(state));
        }
    }

    fn join_all(&mut self) {
        (0..self.copies()).for_each(|at| self.pull_all(at));
        self.agree();
        (0..self.copies()).for_each(|at| self.join(at));
    }

    fn send(&mut self, at: usize, kind: Kind, ttl: Ttl, how: How) {
        let (read, state) = match (kind, how) {
            (Kind::Add(..) | Kind::Touch, _) | (_, How::Blind) => Default::default(),
            _ => self.early.take().unwrap_or_else(|| self.read(at)),
        };
        let shows_value = read.answer.keys().any(|n| self.writes[*n].field().is_none());
        if shows_value && matches!(kind, Kind::Assign(_) | Kind::Remove(_) | Kind::Clear) {
            // The client's read of the map has failed.
            return;
        }
        let (number, (past, found, left)) = (self.writes.len(), Default::default());
        let (is_blind, is_conditional) = (how == How::Blind, how == How::Conditional);
        let has_life = self.bucket == Bucket::DeleteWins
            || self.asks_for_life && matches!(kind, Kind::Put | Kind::Delete);
        let is_of_life = |n: &usize| self.writes[*n].field().is_none() && self.writes[*n].has_life;
        let write = Write {
            number,
            item: number,
            kind,
            ttl,
            has_life,
            is_edit: kind == Kind::Put && has_life && read.answer.keys().any(is_of_life),
            is_blind,
            is_conditional,
            has_id: how != How::WithoutId,
            is_too_late: false,
            read,
            past,
            asked_all: false,
            found,
            left,
        };
        self.negative.0 =
            self.negative.0 & !(1 << number) | u64::from(write.amount() < 0) << number;
        self.write(at, write, Sent { state, ttl, id: ChangeId::new(self.now_ms, 0), dot: None });
    }

    /// Does what a node does with an attempt.
    fn write(&mut self, at: usize, mut write: Write, sent: Sent) {
        // Each attempt counts its lifetime anew, but an export has a fixed expiry.
        write.ttl = match (sent.ttl, write.ttl) {
            (_, Ttl::Until(ms))
                if write.kind == Kind::Restore && sent.dot.is_some() && ms <= self.now_ms =>
            {
                return;
            }
            (Ttl::Until(periods), _) => Ttl::Until(self.end_of(periods)),
            (Ttl::Keep(periods), _) => Ttl::Keep(self.end_of(periods)),
            (Ttl::Window(periods), _) => Ttl::Window(self.end_of(periods)),
            (ttl, _) => ttl,
        };
        write.is_too_late = self.unmarked.0 >> write.item & 1 == 1;
        let operation = operation(&write, &sent);
        let mut facts = self.facts;
        facts.now = Facts::at(self.now_ms).now;
        facts.earlier_attempt = sent.dot;
        if write.has_life {
            facts.ask_for_life();
        }
        let asks =
            matches!(self.replicas[at].state.decide(&operation, &facts), Decision::ReadFirst(_));
        (write.number, write.found) = (self.writes.len(), self.read(at).0);
        check_asking(&self.writes, &write, asks);
        if asks {
            facts.merged = if self.is_connected { Merged::Majority } else { Merged::Minority };
        }
        write.asked_all = facts.merged == Merged::Majority;
        if write.asked_all {
            self.pull_all(at);
            write.found = self.read(at).0;
        }
        let Replica { state, heard, repeated, actor } = &mut self.replicas[at];
        let as_repeated = u64::from(write.number != write.item) << write.item;
        let applied = match state.decide(&operation, &facts) {
            Decision::Write(plan) => (**state).clone().apply(plan, &mut (*actor, self.now_ms)),
            Decision::Refused(refusal) => Err(refusal),
            Decision::Repeated(receipt) => {
                assert_ne!(write.number, write.item);
                repeated.0 |= as_repeated;
                Rc::make_mut(state).add_marks(&receipt.marks);
                return check_answer(self.bucket, state, &operation, &receipt);
            }
            Decision::ReadFirst(_) => panic!("a write reads twice"),
        };
        let applied = match applied {
            Ok(applied) => applied,
            Err(refusal) => return check_refusal(self.bucket, &self.writes, &write, &refusal),
        };
        *state = Rc::new(State::decode(applied.encoded).unwrap());
        write.past.0 = write.read.heard.0 | if write.is_conditional { heard.0 } else { 0 };
        heard.0 |= 1 << write.number;
        repeated.0 |= as_repeated;
        let seen = self.writes.iter().filter(|it| write.past.has(it));
        write.past.0 |= seen.fold(0, |past, it| past | it.past.0);
        write.left = self.read(at).0;
        let receipt = applied.receipt;
        self.sent.push(Sent { dot: receipt.dot, ..sent });
        self.writes.push(write);
        check_write(self.bucket, &self.writes, self.writes.last().unwrap());
        let state = &self.replicas[at].state;
        check_answer(self.bucket, state, &operation, &receipt);
        for (name, quantity) in receipt.quantities {
            let field = state.fields_at(self.now_ms).remove(&name).unwrap_or_default();
            assert_eq!(
                quantity,
                field.quantity(),
                "the writer gets another quantity than a reader"
            );
        }
    }
}

/// The writer's next put replaces no other item. After a repetition, it replaces every copy of its
/// own, also at a replica that has nothing else.
fn check_answer(bucket: Bucket, state: &State, operation: &Operation, receipt: &Receipt) {
    let Operation::Put(put) = operation else { return };
    for lives in [state.context(), &receipt.context].map(Lives::of) {
        let is_optional = bucket == Bucket::Shared && lives != Lives::default();
        assert_eq!(lives.is_optional, is_optional, "lives have the wrong kind");
    }
    let next_put = |mut state: State| {
        let next = Version::new(PutId(0), "0");
        state.put(Actor(9, 0), &receipt.context, next, Conflict::Siblings).unwrap();
        state
    };
    let left = next_put(state.clone());
    let mut others = state.siblings().iter().filter(|(_, it)| it.put_id != put.version.put_id);
    assert!(others.all(|(dot, _)| left.siblings().get(dot).is_some()), "an unseen item is covered");
    if put.repetition.is_some() && bucket != Bucket::Lww {
        let copy = Dot::new(Actor(8, 0), 1);
        let apart =
            Siblings::from_parts([copy].into_iter().collect(), [(copy, put.version.clone())]);
        assert!(next_put(apart.into()).siblings().get(&copy).is_none(), "an answer misses a copy");
    }
}

fn operation(write: &Write, &Sent { ref state, id, dot, .. }: &Sent) -> Operation {
    let (amount, seen) = (write.amount(), state.context_at(write.read.time));
    // With the same context, both kinds must have the same effect.
    let kind = [Repetition::SameContext, Repetition::Resumed][write.item % 2];
    let repetition = dot.map(|_| kind);
    let mut version = Version::new(id.into(), amount.to_string());
    let mut change = Change::new(id, if write.has_id { Delivery::WithId } else { Delivery::Once });
    change.expiry = match write.ttl {
        Ttl::Unset => MapExpiry::Kept,
        Ttl::Never => MapExpiry::Never,
        Ttl::Window(ms) => MapExpiry::Window(ms),
        Ttl::Until(ms) | Ttl::Keep(ms) => {
            version.set_expires_ms(Some(ms));
            MapExpiry::Sliding(ms)
        }
    };
    match write.kind {
        Kind::Put => {
            let mut put = Put::new(version, seen);
            put.if_tag = write.is_conditional.then(|| state.tag_at(write.read.time));
            (put.is_blind, put.keeps_touches) = (write.is_blind, matches!(write.ttl, Ttl::Keep(_)));
            put.repetition = repetition;
            Operation::Put(put)
        }
        Kind::Delete => {
            let mut delete = Put::delete(id.into(), seen);
            delete.repetition = repetition;
            Operation::Put(delete)
        }
        Kind::Touch => Operation::Touch(version.expires_ms().unwrap()),
        Kind::Restore => {
            version.time = HybridTime::from_parts(id.time_ms(), 0);
            Operation::Restore(id, Siblings::from_parts(seen, [(id.first_dot(), version)]).into())
        }
        Kind::Assign(field) => {
            Operation::Change(change.replacing(state, &[field]).assign(field, version.value))
        }
        Kind::Add(field, _) => Operation::Change(change.increment(field, amount)),
        Kind::Remove(field) => Operation::Change(change.replacing(state, &[field])),
        Kind::Clear => {
            change.seen = seen;
            Operation::Change(change)
        }
    }
}

//! Runs a history on real states, and compares each write and each read with the reference.

use std::collections::BTreeMap;

use dynkv_state::*;

use super::reference::{Heard, Set, Setting, Write};
use crate::savings::Past;

/// Lifetimes end at multiples of this time. Each step takes one millisecond.
const PERIOD_MS: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Edit {
    Add,
    AddWithId,
    Assign(&'static str),
    Remove(&'static str),
    /// Clears the map, and assigns a field.
    Replace,
    /// The same within the life of the map.
    Rewrite,
    /// Only the lifetime.
    Expire,
    Touch,
    Delete,
    /// Shows the map, and removes it under a condition.
    Take,
}

/// The numbers count periods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ttl {
    Unset,
    Never,
    Own(u64),
    OwnWindow(u64),
    Bucket(u64),
    BucketWindow(u64),
}

/// Like the steps of [`crate::world`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Send(Edit, Ttl),
    /// The latest change with an id arrives again, at a replica that has it.
    Repeat,
    /// The write before this step has only set a lifetime, and its client tries another replica.
    Retry,
    ReadEarly,
    Pull(usize),
    FreeBytes,
    Restart,
    Collect,
    JoinAll,
    Wait,
    SwitchNetwork,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Replica {
    state: State,
    heard: Set,
    actor: Actor,
}

impl Replica {
    fn merge(&mut self, other: &Replica) {
        assert_eq!(self.state.clash(&other.state), None);
        let before = self.state.clone();
        let merge = self.state.merge(other.state.clone(), Conflict::Siblings);
        assert_eq!(merge.changed, self.state != before);
        self.heard |= other.heard;
    }

    /// The items with their expiries. Item `n` has the value or amount 2 to the power of `n`.
    fn shown(&self, now_ms: u64) -> BTreeMap<usize, u64> {
        let mut sums = BTreeMap::<_, i64>::new();
        for (_, version) in self.state.visible_at(now_ms) {
            let amount: i64 = str::from_utf8(&version.value).unwrap().parse().unwrap();
            *sums.entry(version.expires_ms().unwrap()).or_default() += amount;
        }
        let items = |(ms, sum): (u64, i64)| {
            (0..64).filter(move |item| sum >> item & 1 == 1).map(move |item| (item, ms))
        };
        sums.into_iter().flat_map(items).collect()
    }
}

#[derive(Clone)]
pub(super) struct World {
    facts: Facts,
    replicas: Vec<Replica>,
    writes: Vec<Write>,
    /// A replica and the time at which a client has read it.
    early: Option<(Replica, u64)>,
    repeatable: Option<(usize, Operation)>,
    /// The latest write, if it has only set a lifetime.
    retriable: Option<(Edit, Ttl, Operation)>,
    is_connected: bool,
    has_joined_lives: bool,
    has_freed: bool,
    now_ms: u64,
}

impl World {
    pub(super) fn new(replicas: usize) -> World {
        let mut facts = Facts::at(0);
        facts.one_life = true;
        let joining = facts.joining.insert(Joining::default());
        (joining.idle_ms, joining.tallies_min, joining.entries_min) = (0, 2, 1);
        let replica = |n| Replica { actor: Actor(n as u64, 0), ..Replica::default() };
        World {
            facts,
            replicas: (1..=replicas).map(replica).collect(),
            writes: Vec::new(),
            early: None,
            repeatable: None,
            retriable: None,
            is_connected: false,
            has_joined_lives: false,
            has_freed: false,
            now_ms: PERIOD_MS,
        }
    }

    /// Takes a step, and checks the result.
    pub(super) fn take(&mut self, at: usize, step: Step) {
        self.now_ms += 1;
        let retriable = self.retriable.take();
        match step {
            Step::Send(edit, ttl) => self.send(at, edit, ttl),
            Step::Repeat => self.repeat(at),
            Step::Retry => retriable.into_iter().for_each(|sent| self.retry(at, sent)),
            Step::ReadEarly => self.early = Some((self.replicas[at].clone(), self.now_ms)),
            Step::Pull(ahead) => {
                let other = self.replicas[(at + ahead) % self.replicas.len()].clone();
                self.replicas[at].merge(&other);
            }
            Step::FreeBytes => {
                self.has_freed |= self.replicas[at].state.free_expired(self.now_ms) > 0;
            }
            Step::Restart => self.replicas[at].actor.1 = self.now_ms,
            Step::Collect => self.collect(at),
            Step::JoinAll => self.join_all(),
            Step::Wait => self.now_ms = self.end_of(1),
            Step::SwitchNetwork => self.is_connected ^= true,
        }
        self.check_reads(at);
    }

    /// The result of a read of all replicas: each item, with the periods that it has left.
    pub(super) fn result(&mut self) -> Vec<(usize, Option<u64>)> {
        self.agree();
        let left = |ms: u64| (ms != FOREVER_MS).then(|| ms / PERIOD_MS - self.now_ms / PERIOD_MS);
        self.replicas[0].shown(self.now_ms).into_iter().map(|(item, ms)| (item, left(ms))).collect()
    }

    /// Shows the state of each replica to its `Past`.
    pub(super) fn check_savings(&self, pasts: &mut [Past]) {
        for (replica, past) in self.replicas.iter().zip(pasts) {
            past.check(&replica.state, Conflict::Siblings, self.now_ms);
        }
    }

    pub(super) fn is_forgotten(&self) -> bool {
        self.replicas.iter().all(|it| it.state == State::default())
    }

    fn heard(&self, heard: Set) -> Heard<'_> {
        Heard(&self.writes, heard)
    }

    fn end_of(&self, periods: u64) -> u64 {
        (self.now_ms / PERIOD_MS + periods) * PERIOD_MS
    }

    fn check_reads(&mut self, at: usize) {
        for chosen in 1..1_usize << self.replicas.len() {
            let some = self.replicas.iter().enumerate().filter(|(at, _)| chosen >> at & 1 == 1);
            let heard = some.fold(0, |all, (_, it)| all | it.heard);
            self.has_joined_lives |= self.heard(heard).has_several_lives();
        }
        let (mut forwards, mut backwards) = <(Replica, Replica)>::default();
        self.replicas.iter().for_each(|it| forwards.merge(it));
        self.replicas.iter().rev().for_each(|it| backwards.merge(it));
        let latest = self.writes.iter().map(|it| it.life).max().unwrap_or(0);
        for time in [self.now_ms, self.end_of(1), self.end_of(2)] {
            for replica in [&self.replicas[at], &forwards, &backwards] {
                let heard = self.heard(replica.heard);
                let shown = replica.shown(time);
                heard.check_bounds(&shown, time, latest);
                let is_freed = self.has_freed && shown.is_empty();
                if !self.has_joined_lives && !is_freed {
                    assert_eq!(shown, heard.answer(time), "at {time}");
                }
            }
        }
        let first = forwards.clone();
        forwards.merge(&backwards);
        backwards.merge(&first);
        let digest = |it: &Replica| State::digest(&it.state.encode());
        assert_eq!(digest(&forwards), digest(&backwards), "no convergence");
    }

    fn pull_all(&mut self, at: usize) {
        self.replicas.clone().iter().for_each(|other| self.replicas[at].merge(other));
    }

    fn agree(&mut self) {
        (0..3 * self.replicas.len()).for_each(|at| self.pull_all(at % self.replicas.len()));
    }

    fn collect(&mut self, at: usize) {
        self.agree();
        let before = self.replicas[at].state.clone();
        let garbage = garbage_in(&before);
        let left = without_garbage(before.clone(), self.now_ms);
        if garbage.last_cutoff_ms > 0 {
            assert_eq!(garbage.leaves_nothing_at(self.now_ms), left.is_none());
        }
        // The round ends an expired life, also for the replicas that miss its removal.
        if before.visible().next().is_some() && before.visible_at(self.now_ms).next().is_none() {
            let ends_below = MapLife::of(before.context()).begun + 1;
            self.replicas.iter_mut().for_each(|it| it.heard |= 1 << self.writes.len());
            self.writes.push(Write { ends_below, ..Write::default() });
        }
        let Replica { state, actor, .. } = &mut self.replicas[at];
        *state = left.unwrap_or_default();
        if state.context().highest(actor) == 0 {
            actor.1 = self.now_ms;
        }
        self.facts.floor_ms = self.now_ms;
    }

    fn join_all(&mut self) {
        self.agree();
        for Replica { state, actor, .. } in &mut self.replicas {
            if let Some(step) = JoinStep::of(state, self.facts.joining.unwrap()) {
                if step.retires(actor) {
                    actor.1 = self.now_ms;
                }
                step.apply(state);
            }
        }
    }

    fn repeat(&mut self, at: usize) {
        if let Some((number, operation)) = self.repeatable.clone()
            && self.replicas[at].heard >> number & 1 == 1
        {
            drop(self.apply(at, &operation, false));
        }
    }

    fn retry(&mut self, at: usize, (edit, ttl, operation): (Edit, Ttl, Operation)) {
        let first = self.writes.len() - 1;
        self.attempt(at, edit, ttl, operation, Default::default());
        self.retriable = None;
        if let [one, other] = &mut self.writes[first..] {
            one.attempts = 1 << (first + 1);
            other.attempts = 1 << first;
            // If only one attempt has met the map, merges decide which of them counts.
            self.has_joined_lives |= one.setting.is_some() != other.setting.is_some();
        }
    }

    /// Does what a node does with an attempt. Also returns the replica as the write has found it.
    fn apply(
        &mut self,
        at: usize,
        operation: &Operation,
        is_default: bool,
    ) -> (Replica, Result<Receipt, Refusal>) {
        let mut facts = self.facts;
        (facts.now, facts.is_default) = (Facts::at(self.now_ms).now, is_default);
        if matches!(self.replicas[at].state.decide(operation, &facts), Decision::ReadFirst(_)) {
            facts.merged = if self.is_connected { Merged::Majority } else { Merged::Minority };
        }
        if facts.merged == Merged::Majority {
            self.pull_all(at);
        }
        let found = self.replicas[at].clone();
        let Replica { state, actor, .. } = &mut self.replicas[at];
        let written = state.write(operation, &facts, *actor);
        *state = State::decode(state.encode()).unwrap();
        (found, written)
    }

    fn send(&mut self, at: usize, edit: Edit, ttl: Ttl) {
        let (read, read_ms) = match edit {
            Edit::Add | Edit::AddWithId | Edit::Expire | Edit::Touch => Default::default(),
            _ => self.early.take().unwrap_or_else(|| (self.replicas[at].clone(), self.now_ms)),
        };
        let operation = self.operation(edit, ttl, &read.state, read_ms);
        self.attempt(at, edit, ttl, operation, (read, read_ms));
    }

    /// Carries out an operation whose writer has `read` this, and notes what it must have done.
    fn attempt(
        &mut self,
        at: usize,
        edit: Edit,
        ttl: Ttl,
        operation: Operation,
        (read, read_ms): (Replica, u64),
    ) {
        let number = self.writes.len();
        let now_ms = self.now_ms;
        let is_default = matches!(ttl, Ttl::Unset | Ttl::Bucket(_) | Ttl::BucketWindow(_));
        let (found, written) = self.apply(at, &operation, is_default);
        let life_read = MapLife::of(read.state.context());
        let items_read = read.shown(read_ms);
        let life_found = MapLife::of(found.state.context());
        let is_alive = !found.shown(now_ms).is_empty();
        let receipt = match written {
            Ok(Receipt { effect: Effect::Repeated, .. }) | Err(Refusal::Joined) => return,
            Ok(receipt) => receipt,
            Err(Refusal::Map(MapError::Changed)) => {
                let has_missed = found.heard & !read.heard != 0;
                return assert!(edit == Edit::Rewrite && has_missed, "a refusal");
            }
            Err(Refusal::Map(MapError::Ended)) => {
                let is_known = life_found.begun == life_read.begun;
                let is_right = match edit {
                    Edit::Expire => !is_alive,
                    _ => !(items_read.is_empty() || is_known && is_alive),
                };
                return assert!(is_right, "a refusal");
            }
            // Tallies that were joined have another tag, too.
            Err(Refusal::Condition) => {
                return assert!(found.state != read.state || !is_alive, "a refusal");
            }
            Err(refusal) => panic!("{refusal}"),
        };
        let life = MapLife::of(self.replicas[at].state.context());
        let is_late = !items_read.is_empty() && life_read.begun < life_found.ended;
        let mut write = Write { life: life.begun, ends_below: life.ended, ..Write::default() };
        let ends = matches!(edit, Edit::Delete | Edit::Replace) && life_read.is_open();
        // A take stores nothing of its writer's context.
        let told = if edit == Edit::Take { 0 } else { life_read.ended };
        let ended = life_found.ended.max(told);
        let ended = if ends { ended.max(life_read.begun + 1) } else { ended };
        assert!(life.ended >= ended || is_late, "a life goes on");
        assert!(life.ended <= ended || !is_alive, "a live map has ended");
        if !is_late || edit == Edit::Delete {
            self.describe(&mut write, edit, (&read, read_ms), &found);
            // An earlier life that has not ended is part of this one, unless a round may forget it.
            let oldest = self.facts.floor_ms.min(life.begun);
            let is_joined = (oldest..=life.begun).contains(&life_read.begun);
            let is_foreign = !items_read.is_empty() && !is_joined;
            let is_alive = is_alive && life_found.begun >= ended;
            let is_put = matches!(edit, Edit::Delete | Edit::Take);
            if write.adds.is_some() || is_alive && !is_foreign && !is_put {
                self.add_setting(&mut write, edit, ttl, &found);
            }
            if edit == Edit::Rewrite {
                write.replaces |= read.heard;
            }
        }
        self.replicas[at].heard |= 1 << number;
        let counts = write.adds.is_some_and(|(_, is_increment)| is_increment);
        let adds = write.adds.is_some();
        self.writes.push(write);
        let shown = self.replicas[at].shown(now_ms);
        assert!(!adds || shown.contains_key(&number), "an addition does not count");
        assert!(!adds || edit != Edit::Rewrite || shown.len() == 1, "a rewrite is merged");
        if counts {
            let of_field = shown.keys().filter(|it| self.writes[**it].adds.unwrap().0 == "x");
            let quantity = self.replicas[at].state.fields_at(now_ms)["x"].quantity();
            assert_eq!(receipt.quantities, [("x".into(), quantity)]);
            assert!(is_alive || of_field.count() == 1, "a new life is not empty");
        }
        if matches!(edit, Edit::Expire | Edit::Touch) {
            self.retriable = Some((edit, ttl, operation.clone()));
        }
        if !matches!(edit, Edit::Add | Edit::Touch | Edit::Delete | Edit::Take) {
            self.repeatable = Some((number, operation));
        }
    }

    /// Notes what a write adds and removes, if its writer has `read` this.
    fn describe(
        &self,
        write: &mut Write,
        edit: Edit,
        (read, read_ms): (&Replica, u64),
        found: &Replica,
    ) {
        write.adds = match edit {
            Edit::Add | Edit::AddWithId => Some(("x", true)),
            Edit::Assign(field) => Some((field, false)),
            Edit::Replace | Edit::Rewrite => Some(("y", false)),
            _ => None,
        };
        write.removes = match edit {
            Edit::Assign(field) | Edit::Remove(field) => {
                let is_named = |item: &usize| self.writes[*item].adds.unwrap().0 == field;
                // The coordinator also removes what the writer knows to be gone.
                let held = self.heard(found.heard).items().map(|(item, _)| item);
                let known = read.heard | self.heard(read.heard).removed();
                let held = held.filter(|item| known >> item & 1 == 1);
                let items = read.shown(read_ms).into_keys().chain(held).filter(is_named);
                items.fold(0, |all, item| all | 1 << item)
            }
            Edit::Replace | Edit::Rewrite | Edit::Delete => read.heard,
            Edit::Take => read.shown(read_ms).into_keys().fold(0, |all, item| all | 1 << item),
            _ => 0,
        };
    }

    /// The table of the protocol's page.
    fn add_setting(&self, write: &mut Write, edit: Edit, ttl: Ttl, found: &Replica) {
        let begins = write.life != MapLife::of(found.state.context()).begun;
        let present =
            self.heard(found.heard).setting().filter(|_| !begins && edit != Edit::Rewrite);
        let (is_own, until_ms) = present.unwrap_or((false, FOREVER_MS));
        let expires = until_ms != FOREVER_MS;
        let prolonged = match ttl {
            Ttl::Own(periods) if edit == Edit::Touch => Some(periods),
            Ttl::Bucket(periods) if !is_own && expires => Some(periods),
            _ => None,
        };
        let new: Option<Setting> = match ttl {
            _ if edit == Edit::Touch => None,
            Ttl::Never => Some((true, FOREVER_MS)),
            Ttl::Own(periods) => Some((true, self.end_of(periods))),
            _ if is_own => None,
            Ttl::OwnWindow(periods) => Some((true, self.end_of(periods))),
            Ttl::Bucket(periods) | Ttl::BucketWindow(periods) if !expires => {
                Some((false, self.end_of(periods)))
            }
            Ttl::Unset | Ttl::Bucket(_) | Ttl::BucketWindow(_) => None,
        };
        if let Ttl::OwnWindow(periods) | Ttl::Bucket(periods) | Ttl::BucketWindow(periods) = ttl {
            write.possible_ms = self.has_joined_lives.then(|| self.end_of(periods));
        }
        let is_emptied = write.adds.is_none()
            && self.heard(found.heard).items().all(|(item, _)| write.removes >> item & 1 == 1);
        write.setting = new.or(present.is_none().then_some((false, FOREVER_MS)));
        write.setting = write.setting.filter(|_| !is_emptied);
        if let Some(periods) = prolonged.filter(|_| !is_emptied) {
            write.prolongs = (self.heard(found.heard).winners(), self.end_of(periods));
        }
        write.replaces = if write.setting.is_some() { found.heard } else { 0 };
    }

    fn operation(&self, edit: Edit, ttl: Ttl, read: &State, read_ms: u64) -> Operation {
        let id = ChangeId::new(self.now_ms, 0);
        let amount = 1_i64 << self.writes.len();
        let delivery = if edit == Edit::Add { Delivery::Once } else { Delivery::WithId };
        let mut change = Change::new(id, delivery);
        change.expiry = match ttl {
            Ttl::Unset => MapExpiry::Kept,
            Ttl::Never => MapExpiry::Never,
            Ttl::Own(periods) | Ttl::Bucket(periods) => MapExpiry::Sliding(self.end_of(periods)),
            Ttl::OwnWindow(it) | Ttl::BucketWindow(it) => MapExpiry::Window(self.end_of(it)),
        };
        // A client can name only the elements that it was shown.
        let shown =
            if read.visible_at(read_ms).next().is_some() { read } else { &State::default() };
        let mut change = match (edit, change.expiry) {
            (Edit::Touch, MapExpiry::Sliding(until_ms)) => return Operation::Touch(until_ms),
            (Edit::Delete, _) => {
                return Operation::Put(Put::delete(id.into(), read.context_at(read_ms)));
            }
            (Edit::Take, _) => {
                let mut take = Put::delete(id.into(), read.context_at(read_ms));
                (take.if_tag, take.is_take) = (Some(read.tag_at(read_ms)), true);
                return Operation::Put(take);
            }
            (Edit::Add | Edit::AddWithId, _) => change.increment("x", amount),
            (Edit::Assign(it), _) => change.replacing(shown, &[it]).assign(it, amount.to_string()),
            (Edit::Remove(field), _) => change.replacing(shown, &[field]),
            (Edit::Replace | Edit::Rewrite, _) => change.assign("y", amount.to_string()),
            (Edit::Expire | Edit::Touch, _) => change,
        };
        change.seen = read.context_at(read_ms);
        change.is_rewrite = edit == Edit::Rewrite;
        Operation::Change(change)
    }
}

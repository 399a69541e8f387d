//! Checks what changes replace at the leader of a busy map, however late they arrive.

use dynkv_state::*;
use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};

/// A writer gives its change up after this time. Each step takes one millisecond.
const IN_TIME_MS: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edit {
    Increment,
    Assign,
    Remove,
    Rewrite,
    /// Reads the field, and removes it.
    Take,
    Expire,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A writer reads, and sends a change.
    Send(Edit, Delivery),
    /// One of the changes on their way arrives, and the leader's clock is right or has stopped.
    Arrive(usize, bool),
    /// The writers give up all changes that are on their way.
    Wait,
}

/// A set of writes. Write `n` has the value or amount 2 to the power of `n`.
type Items = i64;

struct Sent {
    edit: Edit,
    change: Change,
    item: Items,
    shown: Items,
    sent_ms: u64,
}

#[derive(Default)]
struct Leader {
    state: State,
    now_ms: u64,
    on_the_way: Vec<Sent>,
    /// When each write was sent.
    sent_ms: Vec<u64>,
    with_id: Items,
    /// When the change was sent that has given the map its lifetime.
    lifetime_sent_ms: u64,
}

fn facts(now_ms: u64) -> Facts {
    let mut facts = Facts::at(now_ms);
    facts.one_life = true;
    facts
}

impl Leader {
    fn items(&self) -> Items {
        self.state.fields_at(self.now_ms).get("a").map_or(0, |field| field.quantity().unwrap())
    }

    fn sent_from(&self, moment_ms: u64) -> Items {
        (0..self.sent_ms.len()).filter(|it| self.sent_ms[*it] >= moment_ms).map(|it| 1 << it).sum()
    }

    fn send(&mut self, edit: Edit, delivery: Delivery) {
        let item: Items = 1 << self.sent_ms.len();
        let id = ChangeId::new(if delivery == Delivery::Once { 0 } else { self.now_ms }, 0);
        let new = Change::new(id, delivery);
        let mut change = match edit {
            Edit::Increment => new.increment("a", item),
            Edit::Assign | Edit::Rewrite => {
                new.replacing(&self.state, &["a"]).assign("a", item.to_string())
            }
            Edit::Remove | Edit::Take => new.replacing(&self.state, &["a"]),
            Edit::Expire => new,
        };
        if edit == Edit::Expire {
            change.expiry = MapExpiry::Sliding(1_000_000 + self.now_ms);
        }
        change.is_ordered = true;
        change.is_rewrite = edit == Edit::Rewrite;
        change.replaced.take_if(|_| edit == Edit::Rewrite);
        change.unread = Some(if edit == Edit::Take { Unread::Refuse } else { Unread::Replace });
        change.late_from_ms = Some(self.now_ms + IN_TIME_MS);
        self.with_id |= if delivery == Delivery::Once { 0 } else { item };
        self.sent_ms.push(self.now_ms);
        self.on_the_way.push(Sent {
            edit,
            change,
            item,
            shown: self.items(),
            sent_ms: self.now_ms,
        });
    }

    fn arrive(&mut self, Sent { edit, change, item, shown, sent_ms }: Sent, has_stopped: bool) {
        let (before, late_ms) = (self.items(), sent_ms + IN_TIME_MS);
        let sets_lifetime = matches!(edit, Edit::Expire | Edit::Rewrite);
        // Only timestamps tell a leader of its pause, and they protect only elements.
        let has_stopped = has_stopped && !sets_lifetime && edit != Edit::Increment;
        let mut state = self.state.clone();
        let clock_ms = if has_stopped { sent_ms } else { self.now_ms };
        let written = state.write(&Operation::Change(change), &facts(clock_ms), Actor(1, 0));
        if let Err(refusal) = written {
            let may_fail = match edit {
                Edit::Take => true,
                _ => self.now_ms >= late_ms || before & !shown & self.with_id != 0,
            };
            let is_changed = refusal == MapError::Changed.into();
            return assert!(!is_changed || may_fail, "a blind change starves");
        }
        self.state = state;
        let expected = match edit {
            Edit::Increment => before | item,
            Edit::Assign | Edit::Rewrite => item,
            Edit::Remove | Edit::Take => 0,
            Edit::Expire => before,
        };
        assert_eq!(self.items(), expected, "the change has no place in the order");
        assert!(edit != Edit::Take || before == shown, "a reply misses what its change removes");
        assert_eq!(before & !expected & self.sent_from(late_ms), 0, "a later write is replaced");
        if expected == 0 {
            self.lifetime_sent_ms = 0;
        } else if sets_lifetime {
            assert!(self.lifetime_sent_ms < late_ms, "a later lifetime is replaced");
            self.lifetime_sent_ms = sent_ms;
        }
    }

    fn take(&mut self, step: Step) {
        self.now_ms += 1;
        match step {
            Step::Send(edit, delivery) => self.send(edit, delivery),
            Step::Arrive(_, _) if self.on_the_way.is_empty() => {}
            Step::Arrive(at, has_stopped) => {
                let sent = self.on_the_way.remove(at % self.on_the_way.len());
                self.arrive(sent, has_stopped);
            }
            Step::Wait => self.now_ms += IN_TIME_MS,
        }
    }
}

fn step() -> impl Strategy<Value = Step> {
    use Edit::*;
    let edit = select(&[Increment, Increment, Assign, Remove, Rewrite, Take, Take, Expire][..]);
    let delivery = select(&[Delivery::Once, Delivery::WithId][..]);
    prop_oneof![
        4 => (edit, delivery).prop_map(|(edit, delivery)| Step::Send(edit, delivery)),
        4 => (0..4_usize, any::<bool>()).prop_map(|(at, stops)| Step::Arrive(at, stops)),
        1 => Just(Step::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(1000)
    })]

    #[test]
    fn changes_replace_only_what_they_may(steps in vec(step(), 0..40)) {
        let mut leader = Leader::default();
        // Without a further field, each removal would empty the map, which refuses the others.
        let other = Change::new(ChangeId::new(0, 0), Delivery::Once).assign("b", "1");
        leader.state.write(&Operation::Change(other), &facts(0), Actor(1, 0)).unwrap();
        steps.into_iter().for_each(|step| leader.take(step));
    }
}

#[test]
fn repetitions_of_racing_changes_leave_one_of_them() {
    let assignment = |number, unread| {
        let change = Change::new(ChangeId::new(number, 0), Delivery::WithId);
        let mut change =
            change.replacing(&State::default(), &["a"]).assign("a", number.to_string());
        (change.is_ordered, change.unread, change.late_from_ms) = (true, Some(unread), Some(50));
        Operation::Change(change)
    };
    let (mut first, mut next) = <(State, State)>::default();
    first.write(&assignment(1, Unread::Replace), &facts(3), Actor(1, 0)).unwrap();
    let refusal = first.write(&assignment(2, Unread::Replace), &facts(4), Actor(1, 0));
    assert_eq!(refusal, Err(MapError::Changed.into()));
    for number in [2, 1] {
        next.write(&assignment(number, Unread::Keep), &facts(60), Actor(2, 0)).unwrap();
    }
    next.merge(first, Conflict::Siblings);
    assert_eq!(next.fields_at(61)["a"].quantity(), Some(2));
}

#[test]
fn id_with_a_further_edit_is_refused() {
    let change = Change::new(ChangeId::new(1, 0), Delivery::WithId).assign("a", "1");
    let mut state = State::default();
    let mut write = |change: &Change| {
        let operation = Operation::Change(change.clone());
        state.write(&operation, &facts(2), Actor(1, 0)).map(|receipt| receipt.effect)
    };
    assert_eq!(write(&change), Ok(Effect::Change));
    let longer = change.clone().assign("b", "1");
    assert_eq!(write(&longer), Err(Refusal::IdReused));
    assert_eq!(write(&longer.assign("c", "1")), Err(Refusal::IdReused));
    assert_eq!(write(&change), Ok(Effect::Repeated));
}

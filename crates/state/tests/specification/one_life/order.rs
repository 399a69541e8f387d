//! Checks which ordered changes their coordinator refuses.

use dynkv_state::*;

/// Makes a write from what its writer has read, and from its id.
type Writes = fn(&State, ChangeId) -> Operation;

fn assign(read: &State, id: ChangeId, field: &str, value: &'static str) -> Operation {
    let change = Change::new(id, Delivery::WithId).replacing(read, &[field]);
    Operation::Change(change.assign(field, value))
}

const ASSIGN: Writes = |read, id| assign(read, id, "a", "1");
const ASSIGN_TEXT: Writes = |read, id| assign(read, id, "a", "text");
const ASSIGN_OTHER: Writes = |read, id| assign(read, id, "b", "1");
const INCREMENT: Writes =
    |_, id| Operation::Change(Change::new(id, Delivery::Once).increment("a", 1));
const REMOVE: Writes =
    |read, id| Operation::Change(Change::new(id, Delivery::WithId).replacing(read, &["a"]));
const DELETE: Writes = |read, id| Operation::Put(Put::delete(id.into(), read.context().clone()));

fn write(state: &mut State, operation: &Operation) -> Result<Receipt, Refusal> {
    let mut facts = Facts::at(5);
    facts.one_life = true;
    state.write(operation, &facts, Actor(1, 0))
}

#[test]
fn ordered_change_is_refused_only_if_a_merge_would_have_no_order() {
    let ended = Some(MapError::Ended);
    let changed = Some(MapError::Changed);
    let cases = [
        (DELETE, ASSIGN_OTHER, ended.clone()),
        (REMOVE, ASSIGN_OTHER, ended),
        (ASSIGN, ASSIGN, changed.clone()),
        (INCREMENT, ASSIGN, changed.clone()),
        (INCREMENT, REMOVE, changed.clone()),
        (ASSIGN_TEXT, INCREMENT, changed),
        (ASSIGN_OTHER, ASSIGN, None),
        (ASSIGN, INCREMENT, None),
        (INCREMENT, INCREMENT, None),
        (DELETE, INCREMENT, None),
    ];
    for (number, (first, second, refusal)) in cases.into_iter().enumerate() {
        let mut read = State::default();
        write(&mut read, &ASSIGN(&State::default(), ChangeId::new(1, 0))).unwrap();
        let mut state = read.clone();
        write(&mut state, &first(&read, ChangeId::new(2, 0))).unwrap();

        let mut second = second(&read, ChangeId::new(3, 0));
        assert!(write(&mut state.clone(), &second).is_ok(), "case {number} without an order");
        let Operation::Change(change) = &mut second else { unreachable!() };
        change.is_ordered = true;
        assert_eq!(write(&mut state, &second).err(), refusal.map(Refusal::Map), "case {number}");
        if write(&mut read, &second).is_ok() && !second.is_once() {
            assert_eq!(write(&mut read, &second).unwrap().effect, Effect::Repeated);
        }
    }
}

#[test]
fn change_without_an_id_replaces_only_unread_writes_without_an_id() {
    for (is_rewrite, expected) in [(false, &["a", "b"][..]), (true, &["a"])] {
        let mut read = State::default();
        write(&mut read, &ASSIGN(&State::default(), ChangeId::new(1, 0))).unwrap();
        let mut state = read.clone();
        let without_id = Change::new(ChangeId::new(0, 0), Delivery::Once);
        let unread = without_id.clone().assign("a", "2").increment("a", 1).increment("b", 1);
        write(&mut state, &Operation::Change(unread)).unwrap();

        let mut change = without_id.replacing(&read, &["a"]);
        change.replaced.take_if(|_| is_rewrite);
        change.is_rewrite = is_rewrite;
        change.is_ordered = !is_rewrite;
        let change = Operation::Change(change.assign("a", "7"));

        let mut with_id = state.clone();
        write(&mut with_id, &ASSIGN(&state, ChangeId::new(2, 0))).unwrap();
        assert_eq!(write(&mut with_id, &change), Err(MapError::Changed.into()));

        write(&mut state, &change).unwrap();
        let fields = state.fields_at(5);
        assert_eq!(Vec::from_iter(fields.keys()), expected);
        assert_eq!((fields["a"].values.len(), fields["a"].quantity()), (1, Some(7)));
        assert_eq!(MapLife::of(state.context()), MapLife::of(read.context()));
    }
}

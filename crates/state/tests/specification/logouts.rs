//! Logouts between replicas with different floors, which the searched histories do not have.

use dynkv_state::*;

fn facts(floor_ms: u64) -> Facts {
    let mut facts = Facts::at(floor_ms + 50);
    (facts.delete_wins, facts.floor_ms) = (true, floor_ms);
    facts
}

fn put(id: u128, read: &State) -> Operation {
    Operation::Put(Put::new(Version::new(PutId(id), "session"), read.context().clone()))
}

fn delete(id: u128, read: &State) -> Operation {
    Operation::Put(Put::delete(PutId(id), read.context().clone()))
}

fn write(state: &mut State, id: u128, operation: fn(u128, &State) -> Operation) {
    state.write(&operation(id, state), &facts(100), Actor(1, 0)).unwrap();
}

#[test]
fn logout_ends_both_copies_of_a_second_login() {
    let mut one = State::default();
    write(&mut one, 1, put);
    write(&mut one, 2, delete);
    let mut other = one.clone();
    other.write(&put(3, &one), &facts(300), Actor(2, 0)).unwrap();
    write(&mut one, 3, put);
    write(&mut one, 4, delete);
    one.merge(other, Conflict::Siblings);
    assert!(one.is_absent());
}

#[test]
fn logout_spares_an_edit_without_a_life_after_the_bucket_has_lost_its_property() {
    let mut one = State::default();
    write(&mut one, 1, put);
    let (mut other, mut former) = (one.clone(), facts(100));
    (former.delete_wins, former.has_lives, former.life_is_optional) = (false, true, true);
    other.write(&put(2, &one), &former, Actor(2, 0)).unwrap();
    former.ask_for_life();
    one.write(&delete(3, &one), &former, Actor(1, 0)).unwrap();
    one.merge(other, Conflict::Siblings);
    assert!(one.find_put(PutId(2)).is_some());
}

#[test]
fn replica_with_an_earlier_session_takes_an_edit_by_itself() {
    let mut state = State::default();
    write(&mut state, 1, put);
    let behind = state.clone();
    write(&mut state, 2, delete);
    write(&mut state, 3, put);
    assert!(matches!(behind.decide(&put(4, &state), &facts(200)), Decision::Write(_)));
}

#[test]
fn second_login_reads_first_at_a_replica_without_the_key() {
    let mut state = State::default();
    write(&mut state, 1, put);
    write(&mut state, 2, delete);
    let (login, facts) = (put(3, &state), facts(300));
    assert!(matches!(state.decide(&login, &facts), Decision::Write(_)));
    assert!(matches!(State::default().decide(&login, &facts), Decision::ReadFirst(_)));
}

#[test]
fn late_logout_at_an_empty_replica_does_not_move_the_next_session() {
    let (mut state, mut empty) = <(State, State)>::default();
    write(&mut state, 1, put);
    empty.write(&delete(2, &state), &facts(300), Actor(2, 0)).unwrap();
    write(&mut state, 2, delete);
    write(&mut state, 3, put);
    let logout = delete(4, &state);
    state.merge(empty, Conflict::Siblings);
    write(&mut state, 5, put);
    state.write(&logout, &facts(300), Actor(1, 0)).unwrap();
    assert!(state.is_absent());
}

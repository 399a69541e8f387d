//! The copies of a repeated put. These cases need a gateway's second read, or many steps.

use dynkv_state::{vclock::CausalContext, *};
use proptest::{collection::vec, prelude::*};

use crate::{BUCKETS, LOGIN, LOGOUT, Step::*, run};

const NOW_MS: u64 = 1000;

fn put(id: u128, seen: CausalContext<Actor>) -> Put {
    Put::new(Version::new(PutId(id), id.to_string()), seen)
}

fn repetition(id: u128, seen: CausalContext<Actor>) -> Put {
    let mut put = put(id, seen);
    put.repetition = Some(Repetition::Resumed);
    put
}

fn write(state: &mut State, node: u64, put: Put) -> Result<Receipt, Refusal> {
    state.write(&Operation::Put(put), &Facts::at(NOW_MS), Actor(node, 0))
}

fn ids(state: &State) -> Vec<u128> {
    let mut ids: Vec<u128> = state.visible().map(|(_, version)| version.put_id.0).collect();
    ids.sort_unstable();
    ids
}

/// The first attempt of the put 1 at one replica, and its repetition at another one.
fn two_copies() -> (State, State) {
    let (mut first, mut second) = Default::default();
    write(&mut first, 1, put(1, CausalContext::new())).unwrap();
    write(&mut second, 2, repetition(1, CausalContext::new())).unwrap();
    (first, second)
}

#[test]
fn removed_put_stays_removed() {
    for &bucket in BUCKETS {
        for removal in [LOGIN, LOGOUT] {
            run(bucket, 3, &[(0, LOGIN), (1, Repeat(0)), (1, ReadEarly), (2, removal)]);
            // The last repetition is the latest write.
            run(bucket, 3, &[(0, LOGIN), (1, Repeat(0)), (1, removal), (2, Repeat(1))]);
        }
    }
}

#[test]
fn first_attempt_stores_no_mark() {
    let (first, second) = two_copies();
    assert_eq!((first.context().len(), second.context().len()), (1, 2));
}

#[test]
fn context_from_before_the_mark_replaces_both_copies() {
    let (first, mut both) = two_copies();
    both.merge(first.clone(), Conflict::Siblings);
    write(&mut both, 2, put(2, first.context_at(NOW_MS))).unwrap();
    assert_eq!(ids(&both), [2], "a copy stays");
}

#[test]
fn repetition_that_has_read_itself_removes_nothing() {
    let (mut first, second) = two_copies();
    let read = second.context_at(NOW_MS);
    let refusal = write(&mut State::default(), 3, repetition(1, read.clone()));
    assert_eq!(refusal, Err(Refusal::MissingAttempt), "a put is stored after its own repetition");
    write(&mut first, 1, repetition(1, read.clone())).unwrap();
    let mut renewing = Facts::at(NOW_MS);
    // The bucket has become one with `lww` since.
    (renewing.conflict, renewing.renews) = (Conflict::Lww, true);
    let mut before_the_mark = read.clone();
    PutMark::remove_from(&mut before_the_mark);
    for seen in [read, before_the_mark] {
        let mut second = second.clone();
        second.write(&Operation::Put(repetition(1, seen)), &renewing, Actor(2, 0)).unwrap();
        assert_eq!((ids(&first), ids(&second)), (vec![1], vec![1]), "a put removes itself");
    }
}

#[test]
fn late_attempt_finds_the_mark_of_a_replaced_put() {
    let (_, mut state) = two_copies();
    let read = state.context_at(NOW_MS);
    write(&mut state, 2, put(2, read)).unwrap();
    let receipt = write(&mut state, 2, put(1, CausalContext::new())).unwrap();
    assert_eq!((receipt.effect, ids(&state)), (Effect::Repeated, vec![2]));
}

/// The gateways of two puts read again for their repetitions. One put replaces its own first copy.
#[test]
fn answer_that_covers_a_replaced_copy_leaves_its_put() {
    let (mut state, mut behind) = <(State, State)>::default();
    write(&mut behind, 1, put(1, CausalContext::new())).unwrap();
    write(&mut state, 2, put(2, CausalContext::new())).unwrap();
    let first_copy = behind.context_at(NOW_MS);
    write(&mut state, 2, repetition(1, first_copy.clone())).unwrap();
    write(&mut behind, 1, repetition(1, CausalContext::new())).unwrap();
    let answer = write(&mut state, 2, repetition(2, first_copy)).unwrap();
    write(&mut behind, 1, put(3, answer.context)).unwrap();
    state.merge(behind, Conflict::Siblings);
    assert_eq!(ids(&state), [1, 3], "a concurrent put is lost");
}

#[test]
fn marks_have_a_limit_and_contexts_stay_short() {
    let (mut state, mut context) = <(State, CausalContext<Actor>)>::default();
    for id in 0..20 {
        context = write(&mut state, 1, repetition(id, context)).unwrap().context;
    }
    // The writer, the two current marks and eight earlier ones.
    assert_eq!((context.len(), state.context_at(NOW_MS).len()), (11, 11), "a context grows");

    let mark = state.find_mark(PutId(0)).unwrap().dot().actor;
    let marks = (state.context().len() as u64 - 1..PUT_MARKS_MAX as u64)
        .map(|number| (Actor(2 * number + 1, mark.1), 1));
    let full = vclock::Siblings::from_parts(CausalContext::from_parts(marks, []), []);
    state.merge(full.into(), Conflict::Siblings);
    let refusal = write(&mut state, 1, repetition(20, context.clone()));
    assert_eq!(refusal, Err(Refusal::MarkLimit { limit: PUT_MARKS_MAX }));
    write(&mut state, 1, put(21, context)).unwrap();
    assert_eq!(ids(&state), [21]);
}

#[test]
fn mark_goes_by_its_age_and_leaves_the_tombstone() {
    let (_, mut state) = two_copies();
    let delete = Put::delete(PutId(2), state.context_at(NOW_MS));
    let answer = write(&mut state, 2, delete).unwrap();
    let garbage = garbage_in(&state);
    assert_eq!((garbage.first_cutoff_ms, garbage.since_ms), (NOW_MS + 1, 0));
    assert!(!garbage.leaves_nothing_at(u64::MAX));
    assert_eq!(without_garbage(state.clone(), NOW_MS), Some(state.clone()), "a mark goes early");

    let mut left = without_garbage(state, NOW_MS + 1).expect("a tombstone goes early");
    assert_eq!((left.find_mark(PutId(1)), left.siblings().len()), (None, 1));
    assert!(garbage_in(&left).leaves_nothing);

    let mut later = Facts::at(2 * NOW_MS);
    later.floor_ms = NOW_MS + 1;
    let next = left.write(&Operation::Put(put(3, answer.context)), &later, Actor(2, 0)).unwrap();
    assert_eq!(next.context.len(), 1, "a writer keeps a collected mark");
}

/// Runs the attempts of puts without a context: each reads at its replica, and replaces what it
/// finds. Returns the merged replicas.
fn after_attempts(conflict: Conflict, steps: &[(usize, Option<u128>)]) -> State {
    after_late_attempts(conflict, steps, [0; 5], [0; 3])
}

/// So many repetitions have overtaken the first attempt of each put, and the time of each replica
/// is so far behind.
fn after_late_attempts(
    conflict: Conflict,
    steps: &[(usize, Option<u128>)],
    overtaking: [usize; 5],
    behind_ms: [u64; 3],
) -> State {
    let (mut replicas, mut attempts) = <([State; 3], [usize; 5])>::default();
    for (now_ms, &(at, id)) in (NOW_MS..).zip(steps) {
        let Some(id) = id else {
            replicas[at].merge(replicas[(at + 1) % 3].clone(), conflict);
            continue;
        };
        let is_first = attempts[id as usize] == overtaking[id as usize];
        let attempt = if is_first { put } else { repetition };
        let attempt = Operation::Put(attempt(id, replicas[at].context_at(now_ms)));
        let mut facts = Facts::at(now_ms - behind_ms[at]);
        facts.conflict = conflict;
        replicas[at].write(&attempt, &facts, Actor(at as u64 + 1, 0)).unwrap();
        attempts[id as usize] += 1;
    }
    let mut all = State::default();
    replicas.into_iter().for_each(|replica| _ = all.merge(replica, conflict));
    all
}

#[test]
fn repetitions_that_read_each_other_both_stay() {
    let steps = [(0, 1), (1, 2), (0, 1), (1, 2), (1, 1), (0, 2)].map(|(at, id)| (at, Some(id)));
    assert_eq!(ids(&after_attempts(Conflict::Siblings, &steps)), [1, 2], "no value is left");
}

/// Each side of a cut has the repetition of one put, and then gets the first attempt of the other.
#[test]
fn late_attempts_that_read_each_other_leave_one() {
    let steps = [(0, 1), (1, 2), (1, 1), (0, 2)].map(|(at, id)| (at, Some(id)));
    for (behind_ms, left) in [(0, &[1][..]), (1, &[1, 2]), (2, &[2])] {
        let state = after_late_attempts(Conflict::Siblings, &steps, [1; 5], [0, behind_ms, 0]);
        assert_eq!(ids(&state), left, "late attempts leave no value");
    }
}

#[test]
fn mark_is_later_than_those_that_its_put_has_read() {
    let (_, mut first) = two_copies();
    let (mut behind, read) = (State::default(), first.context_at(NOW_MS));
    write(&mut first, 2, put(2, read.clone())).unwrap();
    let again = Operation::Put(repetition(2, read));
    let answer = behind.write(&again, &Facts::at(0), Actor(3, 0)).unwrap();
    write(&mut behind, 3, put(3, answer.context)).unwrap();
    first.merge(behind, Conflict::Siblings);
    assert_eq!(ids(&first), [3], "a slow clock keeps a copy");
}

#[test]
fn copy_stays_if_it_has_replaced_an_unread_put() {
    let steps = [(0, 1), (0, 1), (0, 2), (1, 3), (1, 1)].map(|(at, id)| (at, Some(id)));
    assert_eq!(ids(&after_attempts(Conflict::Siblings, &steps)), [1, 2]);
}

/// The last copy of the put 1 discards the put 3, which discards the put 2.
#[test]
fn last_write_wins_among_copies() {
    let steps = [(0, Some(1)), (0, Some(1)), (0, Some(2)), (1, Some(3)), (0, None), (1, Some(1))];
    let (mut first, mut second) = <(State, State)>::default();
    let mut facts = Facts::at(NOW_MS);
    facts.conflict = Conflict::Lww;
    for (now_ms, (at, id)) in (NOW_MS..).zip(steps) {
        facts.now = Facts::at(now_ms).now;
        let attempt = match id {
            Some(2) => put(2, first.context_at(now_ms)),
            Some(id) => repetition(id, CausalContext::new()),
            None => {
                first.merge(second.clone(), Conflict::Lww);
                continue;
            }
        };
        let state = if at == 0 { &mut first } else { &mut second };
        state.write(&Operation::Put(attempt), &facts, Actor(at + 1, 0)).unwrap();
    }
    first.merge(second, Conflict::Lww);
    assert_eq!(ids(&first), [1], "the latest write is lost");
}

proptest! {
    #[test]
    fn attempts_leave_a_value(
        is_lww: bool,
        steps in vec((0..3_usize, prop::option::weighted(0.85, 1..5_u128)), 0..24),
        overtaking in prop::array::uniform5(0..3_usize),
        behind_ms in prop::array::uniform3(0..10_u64),
    ) {
        let conflict = if is_lww { Conflict::Lww } else { Conflict::Siblings };
        let has_put = steps.iter().any(|(_, id)| id.is_some());
        prop_assert_eq!(after_attempts(conflict, &steps).is_absent(), !has_put);
        let state = after_late_attempts(conflict, &steps, overtaking, behind_ms);
        prop_assert_eq!(state.is_absent(), !has_put);
    }
}

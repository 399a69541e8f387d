//! What conditional writes promise, what they leave possible, and why each rule is needed.

use dynkv_models::{
    conditions::{Bug, OVERLOOKED, PLAIN_BESIDE, Plain, TWO_WINNERS, UNKNOWN, World, promises},
    engine::{search::search, shrink::shrink},
};

const STATES_MAX: usize = 5_000_000;

const AGREED: World =
    World { doubts: 0, is_strict: false, retries: true, plain: Plain::Rests, bug: None };

/// The surprises that occur in any schedule. No schedule may break a promise.
fn possible(world: World) -> Vec<&'static str> {
    let search = search(&world, 200, STATES_MAX);
    if let Some(failure) = search.failed {
        panic!("{}", shrink(&world, failure).show(&world));
    }
    assert!(search.complete, "{} states were not enough", search.states);
    let surprises = [TWO_WINNERS, OVERLOOKED, PLAIN_BESIDE, UNKNOWN].into_iter();
    surprises.filter(|what| search.coverage.count(what) > 0).collect()
}

#[test]
fn one_writer_wins_while_the_views_agree() {
    assert_eq!(possible(AGREED), [UNKNOWN]);
    assert_eq!(possible(World { retries: false, ..AGREED }), [""; 0]);
    assert_eq!(possible(World { plain: Plain::Puts, ..AGREED }), [PLAIN_BESIDE, UNKNOWN]);
    assert_eq!(possible(World { plain: Plain::Deletes, ..AGREED }), [UNKNOWN]);
}

#[test]
fn several_can_win_while_the_views_differ() {
    let sloppy = World { doubts: 2, ..AGREED };
    assert_eq!(possible(sloppy), [TWO_WINNERS, OVERLOOKED, UNKNOWN]);
    assert_eq!(possible(World { doubts: 1, plain: Plain::Deletes, ..sloppy }), [UNKNOWN]);
}

#[test]
fn with_pr_and_pw_only_overlapping_writers_can_both_win() {
    let strict = World { doubts: 2, is_strict: true, ..AGREED };
    assert_eq!(possible(strict), [TWO_WINNERS, UNKNOWN]);
    let beside_plain = World { doubts: 1, retries: false, plain: Plain::Puts, ..strict };
    assert_eq!(possible(beside_plain), [TWO_WINNERS, PLAIN_BESIDE]);
}

#[test]
fn simpler_rules_break_a_promise() {
    let (one, fresh, refused) = ("one conditional write", "a condition sees", "a refused write");
    let two_leaders = World { doubts: 1, is_strict: true, ..AGREED };
    for (bug, world, promise) in [
        (Bug::CheckedAtGateway, World { retries: false, ..AGREED }, one),
        (Bug::AnyReplica, World { retries: false, ..AGREED }, one),
        (Bug::NoRead, World { plain: Plain::Puts, ..AGREED }, fresh),
        (Bug::NoRead, two_leaders, fresh),
        (Bug::NoLookup, two_leaders, refused),
        (Bug::SilenceMeansNo, two_leaders, refused),
        (Bug::LateAttemptAccepted, World { plain: Plain::Deletes, ..AGREED }, refused),
    ] {
        let failed = search(&World { bug: Some(bug), ..world }, 200, STATES_MAX).failed;
        let broken = failed.map(|failure| failure.violation.promise);
        assert!(broken.is_some_and(|broken| broken.starts_with(promise)), "{bug:?}: {broken:?}");
    }
}

const PROMISED: promises::World =
    promises::World { restarts: 1, is_lww: false, retries: true, replaces: false, bug: None };

#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn one_writer_wins_under_promises_in_every_schedule() {
    let replaced = promises::World { retries: false, replaces: true, ..PROMISED };
    let steady = promises::World { restarts: 0, ..PROMISED };
    for (world, is_lww) in
        [PROMISED, replaced, steady].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let world = promises::World { is_lww, ..world };
        let search = search(&world, 200, STATES_MAX);
        if let Some(failure) = search.failed {
            panic!("{}", shrink(&world, failure).show(&world));
        }
        assert!(search.complete, "{} states were not enough", search.states);
        assert!(search.coverage.count(promises::LOSER_STORED) > 0);
        assert_eq!(search.coverage.count(promises::RETRY_WINS) > 0, world.retries && !is_lww);
    }
}

#[test]
fn simpler_promises_let_two_writers_win() {
    use promises::{Bug, World};
    let (once, lww) = (World { retries: false, ..PROMISED }, World { is_lww: true, ..PROMISED });
    for (bug, world, promise) in [
        (Bug::PromiseBroken, once, "one conditional"),
        (Bug::OnlyLowerRefused, once, "one conditional"),
        (Bug::UnreadAcknowledges, once, "one conditional"),
        (Bug::RetryAlwaysWins, PROMISED, "one conditional"),
        (Bug::SurvivorWins, lww, "one conditional"),
        (Bug::RetryKeepsItsTime, World { restarts: 0, ..lww }, "a loser"),
        (Bug::TimeAfterBallot, World { restarts: 0, retries: false, ..lww }, "a loser"),
    ] {
        let failed = search(&World { bug: Some(bug), ..world }, 200, STATES_MAX).failed;
        let broken = failed.map(|failure| failure.violation.promise);
        assert!(broken.is_some_and(|broken| broken.starts_with(promise)), "{bug:?}: {broken:?}");
    }
}

//! Late attempts, and keys with a mix of lifetimes.

use dynkv_sim::data;

use crate::first_seeds;

#[test]
fn attempt_after_its_deadline_is_refused() {
    first_seeds(2).try_for_each(data::attempts_arrive_after_their_deadline).unwrap();
}

#[test]
fn replicas_remember_an_early_repetition() {
    first_seeds(2).try_for_each(data::attempts_arrive_after_an_early_repetition).unwrap();
}

#[test]
fn winner_outlasts_a_forgotten_ballot() {
    first_seeds(2).try_for_each(data::promise_is_lost_between_ballots).unwrap();
}

#[test]
fn winner_outlasts_a_ballot_of_the_same_time() {
    first_seeds(3).try_for_each(data::ballots_have_the_same_time).unwrap();
}

#[test]
fn wrong_clocks_keep_timestamps_in_order() {
    data::wrong_clocks_write_in_turn(1).unwrap();
    data::timestamp_of_the_future_is_replaced(1).unwrap();
    data::corrected_clock_leaves_the_future(1).unwrap();
    data::key_of_the_future_keeps_its_last_put(1).unwrap();
}

#[test]
fn map_expires_as_a_whole() {
    data::changes_follow_longer_lives(1).unwrap();
    data::lifetimes_follow_a_change_without_ttl(1).unwrap();
    data::carts_are_changed_beyond_a_cut(1).unwrap();
}

#[test]
fn map_has_one_life() {
    first_seeds(2).try_for_each(data::logout_of_a_map_outlasts_a_cut).unwrap();
    (0..3).try_for_each(data::sick_member_changes_no_lifetime).unwrap();
    (0..2).chain(first_seeds(6)).try_for_each(data::each_counter_of_a_limiter_ends).unwrap();
}

#[test]
fn write_keeps_what_it_could_not_read() {
    first_seeds(2).try_for_each(data::writes_follow_missed_touches).unwrap();
    data::expired_values_have_their_own_limit(1).unwrap();
}

#[test]
fn expired_copy_hides_no_live_one() {
    data::expired_copy_meets_touched_one(1).unwrap();
}

#[test]
fn stopped_clock_lets_no_late_attempt_pass() {
    first_seeds(3).try_for_each(data::attempts_arrive_after_a_pause).unwrap();
    data::touch_arrives_after_a_pause(1).unwrap();
}

#[test]
fn stopped_clock_lets_no_late_removal_pass() {
    use data::Removal::{Delete, Drop, Emptying, Field, Leave, Properties, Put};
    for removal in [Put, Delete, Field, Emptying, Drop, Properties, Leave] {
        for seed in first_seeds(2) {
            let verdict = data::removal_arrives_after_a_pause(seed, removal);
            assert!(verdict.is_ok(), "{removal:?}, seed {seed}: {verdict:?}");
        }
    }
}

#[test]
fn pause_ends_an_emptying_but_slowness_does_not() {
    for conflict in ["siblings", "lww"] {
        (0..4).try_for_each(|seed| data::emptying_goes_on_after_a_pause(seed, conflict)).unwrap();
    }
    data::slow_emptying_outlasts_its_deadline(1).unwrap();
}

#[test]
fn overtaken_emptying_deletes_no_later_write() {
    for conflict in ["siblings", "lww"] {
        for seed in 0..8 {
            let verdict = data::emptying_is_overtaken(seed, conflict);
            assert!(verdict.is_ok(), "{conflict}, seed {seed}: {verdict:?}");
        }
    }
}

#[test]
fn wrong_clocks_keep_no_key_from_an_emptying() {
    for conflict in ["siblings", "lww"] {
        data::emptying_spares_no_timestamp(1, conflict).unwrap();
    }
}

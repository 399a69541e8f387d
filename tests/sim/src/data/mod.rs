//! Expiry, maps and conditions: requests on keys of their own, and a checker for them.
//!
//! Values and the elements of maps are alike here: a write adds some, and replaces those that its
//! client has read. Each increment of a field is another power of two, so the amount of a tally
//! tells which increments it contains, and each of them is checked like an element.

pub mod aging;
mod check;
mod copies;
mod draw;
mod fields;
mod hollow;
mod joins;
mod journal;
mod late;
mod leaders;
mod lifetimes;
mod logout;
mod mixed;
mod once;
mod one_life;
mod removals;
mod replaced;
mod rivals;
mod sizes;
mod stage;
mod tallies;
mod worker;

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

pub(crate) use self::{check::check, sizes::match_disks};
pub use self::{
    copies::first_attempt_is_answered_late,
    draw::{draw, draw_regional, random_steps},
    fields::{
        change_keeps_a_lifetime_that_its_node_has_missed, change_touches_only_its_fields,
        clocks_return_from_the_future,
    },
    hollow::{
        expired_bytes_go_while_a_member_is_sick, expired_map_outlasts_a_lost_disk,
        minority_of_clocks_frees_nothing, touch_leaves_hollow_copies_alone,
        touched_copy_fills_hollow_ones,
    },
    joins::{busy_counter_is_joined, counters_outlast_restarts},
    journal::Journal,
    late::{
        attempts_arrive_after_a_pause, attempts_arrive_after_an_early_repetition,
        attempts_arrive_after_their_deadline, ballots_have_the_same_time,
        corrected_clock_leaves_the_future, key_of_the_future_keeps_its_last_put,
        promise_is_lost_between_ballots, timestamp_of_the_future_is_replaced,
        touch_arrives_after_a_pause, wrong_clocks_write_in_turn,
    },
    leaders::{
        LeaderFault, leader_fails, leader_is_nearly_full, rivals_race_beside_a_hanging_disk,
    },
    logout::{delete_wins_for_ever, logout_outlasts_its_edits},
    mixed::{
        carts_are_changed_beyond_a_cut, changes_follow_longer_lives,
        expired_copy_meets_touched_one, expired_values_have_their_own_limit,
        lifetimes_follow_a_change_without_ttl, writes_follow_missed_touches,
    },
    one_life::{
        each_counter_of_a_limiter_ends, logout_of_a_map_outlasts_a_cut,
        sick_member_changes_no_lifetime,
    },
    removals::{
        Removal, emptying_goes_on_after_a_pause, emptying_is_overtaken,
        emptying_spares_no_timestamp, removal_arrives_after_a_pause,
        slow_emptying_outlasts_its_deadline,
    },
    replaced::replaced_leader_lets_one_writer_win,
    rivals::{
        asked_node_forwards_nothing, failed_condition_stays_certain, forwarded_write_stays_unknown,
        full_leader_deletes, leaders_overtake_each_other, overtaken_leader_continues,
        refused_write_stays_refused, retry_needs_only_possible_writers,
    },
    sizes::{quota_refuses_only_growth, sizes_outlast_faults},
    tallies::{
        reset_takes_what_it_has_read, tally_ends_with_its_process, tally_ends_with_its_round,
        tally_is_used_for_another_field,
    },
    worker::Worker,
};
use crate::{
    checker::Violation,
    history::Key,
    plan::{Plan, Work},
    workload,
    world::World,
};
pub use once::{cut_leaves_one_change_unknown, withdrawn_change_is_not_written};

/// Random plans have these requests from this seed on.
pub const FIRST_SEED: u64 = 6_000_000;

/// A year in milliseconds.
pub const YEAR_MS: i64 = 365 * 24 * 60 * 60 * 1000;

/// A lifetime that outlasts every run.
pub const HOUR_MS: u64 = 60 * 60 * 1000;

/// An action of a client. A key holds a map, or a counter, or other values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Get, and keep the answer. The session's next write of the key uses it in place of a new get.
    Look,
    /// Get.
    Get,
    /// Put with the context of a get, and with this lifetime in milliseconds or that of the bucket.
    Put(Option<u64>),
    /// Put without a context, with this lifetime.
    BlindPut(u64),
    /// Put with this lifetime if the key is absent.
    Claim(u64),
    /// Get, wait for the next half second so that sessions race, and put if the key is unchanged.
    Swap,
    /// Add one to a counter with `update`.
    Count,
    /// Delete a value or a whole map with the context of a get.
    Delete,
    /// Change a map with up to three random edits: with an id, without one, or as the client
    /// chooses.
    Edit(Life),
    /// Increment a field of a map, with an id.
    Increment,
    /// Increment a field of a map, without an id.
    Add(Life),
    /// Leave so many ids in a map without a lifetime that it is busy.
    Crowd,
    /// Send an earlier change with an id again, perhaps that of another session.
    Repeat,
    /// Prolong the key by this many milliseconds.
    Touch(u64),
}

/// The lifetime of a change in milliseconds. All changes of a key have the same kind, and all its
/// windows the same length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Life {
    /// The map does not expire.
    Unlimited,
    /// It counts from the latest change.
    Sliding(u64),
    /// It counts from the first change.
    Window(u64),
}

/// The keys on which a plan takes these actions.
pub fn keys(plan: &Plan) -> BTreeSet<Key> {
    let steps = plan.sessions.iter().flat_map(|session| match &session.work {
        Work::Steps(steps) => &steps[..],
        Work::Random => &[],
    });
    let own = steps.filter(|step| matches!(step.action, workload::Action::Data(_)));
    own.map(|step| step.key.clone()).collect()
}

/// After the faults and the collection of garbage: repeats changes of maps, which the nodes have
/// forgotten by now, and reads every key from all replicas.
pub(crate) async fn finish(
    world: &mut World,
    plan: &Plan,
    journal: &Journal,
) -> Result<(), Violation> {
    let keys = keys(plan);
    if keys.is_empty() {
        return Ok(());
    }
    let client = world.client(Duration::from_secs(10)).await;
    let mut worker = Worker::new(99, client, world.log.clone(), plan.seed, journal);
    for key in keys {
        for _ in 0..8 {
            worker.act(&key, Action::Repeat).await;
        }
        if !worker.read_last(&key).await {
            let (promise, what) = ("after the faults every key can be read", "a get failed".into());
            return Err(Violation { promise, key: Some(key), what });
        }
    }
    Ok(())
}

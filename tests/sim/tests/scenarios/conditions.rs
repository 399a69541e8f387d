//! Conditional writes while a leader is sick, or competes with another one.

use dynkv_sim::{
    data::{self, LeaderFault},
    disk::Sickness,
};

use crate::first_seeds;

/// Returns the number of unknown outcomes. With `--nocapture`, prints the longest waits.
fn outlast(faults: &[LeaderFault]) -> usize {
    let runs = faults.iter().flat_map(|fault| crate::first_seeds(2).map(|seed| (seed, *fault)));
    let unknown = runs.map(|(seed, fault)| {
        let (longest, unknown) = data::leader_fails(seed, fault).unwrap();
        eprintln!("{fault:?}: at most {longest:?}, {unknown} unknown");
        unknown
    });
    unknown.sum()
}

#[test]
fn leader_that_cannot_write_is_passed_over() {
    assert_eq!(outlast(&[LeaderFault::Sick(Sickness::NearlyFull)]), 0);
    outlast(&[LeaderFault::Sick(Sickness::Hanging), LeaderFault::DiskFailed]);
}

#[test]
fn silent_leader_is_passed_over() {
    outlast(&[LeaderFault::Killed, LeaderFault::Paused, LeaderFault::PausedOften]);
}

/// In some runs, the pause begins after the leader has received a write, and earlier pauses have
/// raised the estimate of the round trip.
#[test]
fn leader_that_pauses_within_a_write_is_passed_over() {
    for seed in crate::first_seeds(14).map(|it| it + 2).chain([28, 39, 56]) {
        data::leader_fails(seed, LeaderFault::PausedOften).unwrap();
    }
}

#[test]
fn leader_that_is_cut_off_is_passed_over() {
    use LeaderFault::{CutFromAll, CutFromOne, Deaf, Mute};
    outlast(&[CutFromAll, CutFromOne, Deaf, Mute]);
}

#[test]
fn restarting_leader_delays_no_write() {
    outlast(&[LeaderFault::Restarting, LeaderFault::Wiped]);
}

#[test]
fn overtaken_leader_is_not_acknowledged() {
    first_seeds(2).try_for_each(data::overtaken_leader_continues).unwrap();
}

#[test]
fn overtaken_leader_waits_for_no_hanging_disk() {
    first_seeds(3).try_for_each(data::rivals_race_beside_a_hanging_disk).unwrap();
    first_seeds(3).try_for_each(data::leaders_overtake_each_other).unwrap();
}

#[test]
fn deletes_of_a_full_leader_keep_the_order() {
    first_seeds(2).try_for_each(data::full_leader_deletes).unwrap();
}

#[test]
fn retry_needs_only_possible_writers() {
    first_seeds(2).try_for_each(data::retry_needs_only_possible_writers).unwrap();
}

#[test]
fn failed_condition_stays_certain() {
    first_seeds(2).try_for_each(data::failed_condition_stays_certain).unwrap();
}

#[test]
fn retry_asks_the_receiver_of_a_forwarded_write() {
    data::forwarded_write_stays_unknown(1).unwrap();
}

#[test]
fn late_first_attempt_is_neither_forwarded_nor_written() {
    data::asked_node_forwards_nothing(1).unwrap();
    data::refused_write_stays_refused(1).unwrap();
}

#[test]
fn one_writer_wins_while_the_leader_is_replaced() {
    crate::first_seeds(6).try_for_each(data::replaced_leader_lets_one_writer_win).unwrap();
}

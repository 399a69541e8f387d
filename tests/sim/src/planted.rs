//! Hunts for the bugs of `tests/planted`. The checker must catch them, which shows what it
//! can find.

use std::time::{Duration, Instant};

use dynkv_planted::{Bug, IS_POSSIBLE, plant};

use crate::{
    batch::in_parallel,
    buckets::Bucket,
    founding, gc_rounds,
    history::Key,
    keeper_races, keepers, operators,
    plan::{FaultKind, Plan},
    plans::{self, data, garbage, membership, moving},
    regions::{given_up, scenarios as regions},
    report::Report,
    run::run_plan,
    sick::{Fault, Layout, Operation, Row},
    verdicts, watcher,
    workload::Action,
};

/// How to get a build that can plant bugs.
pub const HOW_TO_BUILD: &str = "this build has no bugs to plant: run `.ci/planted`, and then `target/planted/dynkv-sim` with the same arguments";

/// First seed of each hunt. It is fixed, so that the limits have a meaning.
const START: u64 = 1;

/// Number of seeds within which `bug` must be caught: a few times as many as needed.
fn seeds_max(bug: Bug) -> u64 {
    match bug {
        Bug::TimeOfOwnClock
        | Bug::TimeWithoutPeers
        | Bug::OwnClockIsSampled
        | Bug::ClockOfEachNode
        | Bug::ExpiredShown
        | Bug::MapKeepsEveryId
        | Bug::ConditionWithoutRead
        | Bug::ConditionAlwaysCertain
        | Bug::ConditionForgetsFormerLeader
        | Bug::ConditionOfLateAttempt
        | Bug::ForwardedAfterRetry
        | Bug::FullLeaderKept
        | Bug::PromiseBroken
        | Bug::UnreadReplicaAcknowledges
        | Bug::PromiseOfLeaderAlone
        | Bug::RetryWinsBesideRival
        | Bug::TimeAfterBallot
        | Bug::OneExpiryForKey
        | Bug::ChangeWithoutRead
        | Bug::WindowWithoutRead
        | Bug::StrictChangeAfterFailedRead
        | Bug::TallyOutlivesRestart
        | Bug::ForwardedAgainAfterSilence
        | Bug::CutoffOfOneClock
        | Bug::ChangeBelowFloor
        | Bug::YoungChangesForgotten
        | Bug::SealsIgnoreRegions
        | Bug::RegionShrinksWithoutSync
        | Bug::RegionOfCoordinator
        | Bug::MajorityOfHistory
        | Bug::CappedAtHistory
        | Bug::StrictnessEndsSilently
        | Bug::RegionForgotten
        | Bug::ConditionIgnoresRegion
        | Bug::RemoteStaysLocal
        | Bug::PairUnconfirmed
        | Bug::SealWaitsForEachRegion
        | Bug::RemovedNodesAccepted
        | Bug::SplitSidesMerged
        | Bug::RemovalsInPieces
        | Bug::DeadRegionOutlastsCopies
        | Bug::ReturnedNearDiskNotRead => 5,
        Bug::ResignsWithHints
        | Bug::SilentKeeperStruckOff
        | Bug::RefillIgnoresLists
        | Bug::ListCheckedOnce
        | Bug::NewDiskDenies
        | Bug::LossOfOldConfigurations
        | Bug::StrandedDiskRemovable
        | Bug::NewDiskAgrees => 3,
        Bug::FailingDiskCountsAsDamaged
        | Bug::GcAnyView
        | Bug::FoundingWithoutSilent
        | Bug::FoundingPromisedWithoutSeeds
        | Bug::FoundingSeedsNotAsked
        | Bug::FoundingsMixed
        | Bug::OwnAckFromMemory
        | Bug::HintRemovedBeforeAck
        | Bug::AcknowledgementsKept
        | Bug::EpochUnchecked
        | Bug::TransferTakenForDone
        | Bug::GcUnchecked
        | Bug::GcCopyUnmarked
        | Bug::GcBeforeDurable => 20,
        Bug::ActorReusedAfterRestart
        | Bug::DotReusedAfterFailedWrite
        | Bug::RetryWithoutQuorum
        | Bug::ReadOneFewer
        | Bug::DuplicatesUnreported
        | Bug::ComparisonSkipsSubtree
        | Bug::DamagedReadsAsAbsent
        | Bug::AdmittedByOne
        | Bug::RestoredTakenForEmpty
        | Bug::DiskNamedUnheard => 200,
        _ if scenario(bug).is_some() => 60,
        _ => 1_000,
    }
}

/// A seed that caught `bug` when this was written, if the hunt took long. It is tried first.
fn known_seed(bug: Bug) -> Option<u64> {
    match bug {
        Bug::HintRemovedThoughChanged => Some(94),
        Bug::NodeCountsTwice => Some(225),
        Bug::AcceptedIgnored => Some(65),
        Bug::SealTimesOut => Some(65),
        Bug::SealForgotten => Some(38),
        Bug::DecidedAfterOne => Some(269),
        Bug::RetryWithoutLookup => Some(115),
        Bug::HintToOneSuccessor => Some(63),
        Bug::AdoptedBeforeDecided => Some(27),
        Bug::GcRestamps => Some(43),
        Bug::RetryWithoutQuorum => Some(47),
        Bug::FreedByOwnClock => Some(3),
        Bug::GcKeylessDespiteHints => Some(28),
        Bug::DuplicatesUnreported => Some(9),
        Bug::ReadOneFewer => Some(9),
        Bug::SlotCountsTwice => Some(15),
        Bug::ReadFromUnsealed => Some(19),
        _ => None,
    }
}

/// The faults that can expose `bug`. With all kinds of faults the hunt would take long.
fn kinds(bug: Bug) -> &'static [FaultKind] {
    match bug {
        Bug::HintRemovedThoughChanged => &[FaultKind::Cut, FaultKind::SlowNode, FaultKind::Pause],
        Bug::SlotCountsTwice => &[FaultKind::SlowNode, FaultKind::Split, FaultKind::Pause],
        Bug::NodeCountsTwice => {
            &[FaultKind::Wipe, FaultKind::SlowNode, FaultKind::Split, FaultKind::Pause]
        }
        Bug::TombstoneByTime
        | Bug::GcHomesOnly
        | Bug::GcSomeHomes
        | Bug::GcReachableOnly
        | Bug::GcIgnoresHints
        | Bug::GcKeylessDespiteHints => {
            &[FaultKind::Cut, FaultKind::Kill, FaultKind::Pause, FaultKind::Split]
        }
        Bug::GcRestamps => {
            &[FaultKind::SlowNode, FaultKind::Storm, FaultKind::Cut, FaultKind::SlowDisk]
        }
        Bug::GcTwoPhases => &[FaultKind::Restore, FaultKind::Pause, FaultKind::Cut],
        Bug::CompactionKeepsActor | Bug::TreeNotTold => &[FaultKind::Cut],
        _ => &FaultKind::ALL,
    }
}

/// The plan of `seed` in the hunt for `bug`. Anti-entropy is off (odd seeds) where it would
/// repair the effects.
pub fn plan(bug: Bug, seed: u64) -> Plan {
    match bug {
        Bug::TimeOfOwnClock | Bug::CutoffOfOneClock | Bug::ExpiredShown => {
            data::one_clock_jumps_by_a_year(seed)
        }
        Bug::TimeWithoutPeers => data::wrong_clock_restarts_alone(seed),
        Bug::OwnClockIsSampled => data::wrong_clock_is_its_own_seed(seed),
        Bug::ClockOfEachNode => data::wrong_machine_restarts_alone(seed),
        Bug::ConditionWithoutRead => data::two_nodes_lead(seed),
        Bug::ConditionAlwaysCertain => data::winner_is_forgotten_before_its_retry(seed),
        Bug::ChangeBelowFloor | Bug::YoungChangesForgotten => {
            data::removed_changes_are_repeated(seed)
        }
        Bug::OneExpiryForKey | Bug::ChangeWithoutRead => data::node_misses_touches(seed),
        Bug::WindowWithoutRead => data::node_misses_a_window(seed),
        Bug::StrictChangeAfterFailedRead => data::lone_node_has_missed_a_touch(seed),
        Bug::ForwardedAgainAfterSilence => data::forwarder_hears_no_answer(seed),
        Bug::HintSharesActor => plans::fallback_writes_twice(2 * seed + 1),
        Bug::OwnAckFromMemory => plans::all_nodes_lose_power(seed),
        Bug::GcUnchecked => garbage::keys_change_during_rounds(seed),
        Bug::GcBeforeDurable => garbage::power_fails_during_rounds(seed),
        Bug::HintRemovedBeforeAck | Bug::HintRemovedOnMemoryAck => {
            plans::hint_target_loses_power(2 * seed + 1)
        }
        Bug::ComparisonSkipsSubtree => plans::unsynced_writes_are_lost(seed),
        Bug::DamagedReadsAsAbsent => plans::damaged_replica_beside_outdated_one(seed),
        Bug::FailingDiskCountsAsDamaged => plans::last_good_copy_is_on_a_failing_disk(seed),
        Bug::DiskNamedUnheard => plans::twin_on_an_empty_disk(seed),
        Bug::EmptyDiskProvesAbsence => plans::two_disks_are_replaced_at_once(seed),
        Bug::AdmittedByOne => plans::old_disk_meets_empty_disk(seed),
        Bug::RestoredTakenForEmpty => plans::snapshot_from_before_a_delete(seed),
        Bug::SealsOneFewer | Bug::SealsForWritesOnly => membership::node_leaves_while_cut_off(
            seed,
            3_900,
            Bucket::All,
            Action::Get,
            Action::PutAfterPut,
        ),
        Bug::SealsForReadsOnly => membership::node_leaves_while_cut_off(
            seed,
            3_900,
            Bucket::Each,
            Action::PutAfterPut,
            Action::Get,
        ),
        Bug::NoSealOnWrites | Bug::JoinedWithoutReading => membership::node_joins_under_load(seed),
        Bug::AcceptedIgnored
        | Bug::DecidedAfterOne
        | Bug::AdoptedBeforeDecided
        | Bug::SealTimesOut => membership::joining_node_is_cut_off(seed),
        Bug::SealForgotten => membership::old_replicas_restart_during_join(seed),
        Bug::TransferTakenForDone => moving::new_node_reaches_one_replica(seed),
        Bug::AcknowledgementsKept | Bug::EpochUnchecked => {
            moving::replaced_node_reaches_one_replica(seed)
        }
        Bug::GcCopyUnmarked => garbage::rounds_overtake_a_copy(seed),
        Bug::ShrinkWithoutSync => membership::cluster_shrinks_to_one(seed),
        Bug::DroppedWithoutPush | Bug::LeftAtOnce => membership::leaving_node_has_only_copy(seed),
        Bug::DroppedThoughJoining => membership::node_leaves_while_joining(seed),
        // The replicas choose the new configuration about a second after the node has joined.
        Bug::ReadFromUnsealed => {
            membership::replica_stays_at_old_epoch(seed, 6_500 + 10 * (seed % 40))
        }
        Bug::HintOfDepartedDropped | Bug::HintToOneSuccessor => {
            membership::hint_targets_are_replaced(seed)
        }
        _ => {
            let mut plan = Plan::draw_with(seed, kinds(bug));
            if bug == Bug::SlotCountsTwice {
                // If all home replicas are needed, a replica that counts twice is noticed soon.
                plan.keys = ["k0", "k1", "k2"].map(|name| Key::shared(Bucket::Wide, name)).into();
            }
            if bug.is_of_gc() {
                plan.grace_ms = Some([0, 100, 500][seed as usize % 3]);
            }
            plan
        }
    }
}

/// The scenario for a bug that no plan can expose.
fn scenario(bug: Bug) -> Option<founding::Scenario> {
    match bug {
        Bug::FoundingWithoutSilent => Some(founding::known_cluster_is_down),
        Bug::FoundingPromisedWithoutSeeds | Bug::FoundingSeedsNotAsked => {
            Some(founding::empty_disk_while_others_are_down)
        }
        Bug::FoundingAcceptedForgotten => Some(founding::restart_between_two_commands),
        Bug::PartitionGivenUpUnasked
        | Bug::ReturnedDiskSetAside
        | Bug::ReturnedDiskNotRead
        | Bug::NewDisksAloneAcknowledge
        | Bug::HintLeftToNewDisk
        | Bug::GcWithoutMissingDisk => Some(operators::volumes_are_missing),
        Bug::CacheKeepsReplaced | Bug::CacheSkipsChecksums => {
            Some(crate::reads::gets_return_only_the_current_record)
        }
        Bug::DeadReplicaHidesOthers => Some(crate::sick::conditions_beside_a_dead_host),
        Bug::ReadLeavesWithHint => Some(crate::data::replaced_leader_lets_one_writer_win),
        Bug::NoSealOnReads => Some(crate::seals::sealed_replica_serves_no_read),
        Bug::WriteReadsCache => Some(crate::reads::disk_loses_cached_records),
        Bug::FallbackForSlowReplica => {
            Some(|seed| crate::reads::slow_replicas_hide_no_write(seed, Duration::from_secs(1)))
        }
        Bug::LateReadCounts => Some(crate::reads::partitions_move_during_reads),
        Bug::AwaitedStoreSetAside => Some(operators::restored_stores_have_missed_a_round),
        Bug::GenerationsMixed => Some(operators::restore_is_partial),
        Bug::RefilledDespiteHints | Bug::RefilledWithoutSpreading => {
            Some(operators::disks_are_replaced_in_turn)
        }
        Bug::RefillSkipsAbsent => Some(operators::only_other_copy_is_absent),
        Bug::LossOfOldConfigurations => Some(verdicts::host_starts_after_replacements),
        Bug::StrandedDiskRemovable => Some(verdicts::removed_nodes_return),
        Bug::FoundingsMixed => Some(founding::two_foundings_meet),
        Bug::ConcurrentDeleteForgotten => Some(crate::data::logout_outlasts_its_edits),
        Bug::FirstAnswerAccepted => Some(crate::data::first_attempt_is_answered_late),
        Bug::DeadlineIgnored => Some(crate::data::attempts_arrive_after_their_deadline),
        Bug::StoppedClockTrusted => Some(crate::data::attempts_arrive_after_a_pause),
        Bug::RepetitionNotSought => Some(crate::data::attempts_arrive_after_an_early_repetition),
        Bug::TimeIgnoresContext => Some(crate::data::timestamp_of_the_future_is_replaced),
        Bug::FutureKeyUnread => Some(crate::data::key_of_the_future_keeps_its_last_put),
        Bug::TimeStaysAhead => Some(crate::data::corrected_clock_leaves_the_future),
        Bug::NameOutbids => Some(crate::data::ballots_have_the_same_time),
        Bug::OvertakenLeaderWaits => Some(crate::data::leaders_overtake_each_other),
        Bug::BallotOfOwnClock => Some(crate::data::promise_is_lost_between_ballots),
        Bug::ExpiredDroppedUnread => Some(crate::data::writes_follow_missed_touches),
        Bug::ForwardedAfterRetry => Some(crate::data::asked_node_forwards_nothing),
        Bug::ConditionOfLateAttempt => Some(crate::data::refused_write_stays_refused),
        Bug::ConditionForgetsFormerLeader => Some(crate::data::forwarded_write_stays_unknown),
        Bug::FullLeaderKept => Some(crate::data::leader_is_nearly_full),
        Bug::PromiseBroken
        | Bug::UnreadReplicaAcknowledges
        | Bug::PromiseOfLeaderAlone
        | Bug::RetryWinsBesideRival
        | Bug::TimeAfterBallot => Some(crate::data::overtaken_leader_continues),
        Bug::TallyOutlivesRestart => Some(crate::data::tally_ends_with_its_process),
        Bug::ExpiredBytesWaitForAll | Bug::FreedByOwnClock => {
            Some(crate::data::expired_bytes_go_while_a_member_is_sick)
        }
        Bug::FreedByHeardClocks => Some(crate::data::minority_of_clocks_frees_nothing),
        Bug::HollowIsTouched => Some(crate::data::touch_leaves_hollow_copies_alone),
        Bug::TalliesNeverJoined => Some(crate::data::busy_counter_is_joined),
        Bug::WatchLogIdReused | Bug::WatchLogOfEarlierRun => {
            Some(watcher::nodes_restart_while_away)
        }
        Bug::WatchOfFormerReplica => Some(watcher::one_node::former_replica_reports_a_gap),
        Bug::WatchOfIsolatedNode => Some(watcher::one_node::sick_node_sends_it_away),
        Bug::ExpiryNotLogged => Some(watcher::sick_member::expiries_are_reported),
        Bug::SyncedFromOneCopy => Some(watcher::sick_member::synced_beside_a_returned_node),
        Bug::WatchStaysAtSickNode => Some(watcher::sick_member::changes_pass_a_full_disk),
        Bug::WithdrawnChangeWritten => Some(crate::data::withdrawn_change_is_not_written),
        Bug::SealsIgnoreRegions => Some(regions::move_waits_for_each_region),
        Bug::RegionShrinksWithoutSync => Some(regions::one_region_shrinks_as_another_grows),
        Bug::RegionOfCoordinator => Some(regions::client_fails_over_to_far_nodes),
        Bug::MajorityOfHistory | Bug::CappedAtHistory => Some(regions::n_falls_during_a_cut),
        Bug::StrictnessEndsSilently => Some(regions::n_rises_under_a_strict_bucket),
        Bug::RegionForgotten => Some(regions::most_of_a_region_is_removed),
        Bug::ConditionIgnoresRegion => Some(regions::majority_has_one_near_replica),
        Bug::RemoteStaysLocal => Some(regions::region_is_given_up),
        Bug::PairUnconfirmed => Some(regions::only_near_disk_returns),
        Bug::SealWaitsForEachRegion => Some(regions::only_far_replica_dies_during_a_move),
        Bug::RemovedNodesAccepted => Some(given_up::living_region_is_removed),
        Bug::SplitSidesMerged => Some(given_up::spare_comes_from_the_removed_side),
        Bug::RemovalsInPieces => Some(given_up::third_party_meets_both_sides),
        Bug::DeadRegionOutlastsCopies => Some(given_up::dead_region_goes_before_any_copy),
        Bug::ReturnedNearDiskNotRead => Some(regions::one_of_two_near_volumes_returns),
        Bug::SilentKeeperStruckOff => Some(keepers::displaced_fallback_outlasts_a_move),
        Bug::ResignsWithHints => Some(keepers::displaced_fallback_keeps_its_hint),
        Bug::RefillIgnoresLists => Some(keepers::refill_waits_for_a_displaced_fallback),
        Bug::ListCheckedOnce => Some(keeper_races::enrolment_precedes_an_agreement),
        Bug::NewDiskDenies | Bug::NewDiskAgrees => Some(keeper_races::new_disk_is_asked),
        Bug::MapKeepsEveryId => {
            Some(|seed| Row::new(Fault::Killed, Layout::Unrelated, seed).check(Operation::Map))
        }
        _ => None,
    }
}

/// The promise that `bug` breaks at `seed`, and a description.
pub fn fault_at(bug: Bug, seed: u64) -> Option<(&'static str, String)> {
    if bug == Bug::GcAnyView {
        let violation = gc_rounds::check_foreign_rounds(seed).err()?;
        return Some((violation.promise, violation.to_string()));
    }
    if let Some(scenario) = scenario(bug) {
        let violation = scenario(seed).err()?;
        return Some((violation.promise, violation.to_string()));
    }
    let report = run_plan(&plan(bug, seed));
    Some((fault_of(bug, &report)?, report.failure()))
}

/// The promise that `bug` breaks in a run.
fn fault_of(bug: Bug, report: &Report) -> Option<&'static str> {
    if let Err(violation) = &report.verdict {
        let is_meant = bug != Bug::WindowWithoutRead || violation.promise.contains("window");
        return is_meant.then_some(violation.promise);
    }
    // Some bugs lose only one of several copies, and a read repairs that. In their plans, any
    // repair shows the bug.
    let repairs = report.coverage.get("repairs after the faults").copied().unwrap_or_default();
    let absent = report.coverage.get("gets without values").copied().unwrap_or_default();
    match bug {
        Bug::EmptyDiskProvesAbsence if absent > 0 => Some("a key is absent only if it is nowhere"),
        Bug::HintRemovedBeforeAck | Bug::HintRemovedOnMemoryAck if repairs > 0 => {
            Some("what a hint brought stays there")
        }
        Bug::HintOfDepartedDropped | Bug::HintToOneSuccessor if repairs > 0 => {
            Some("the hint of a home that is none any more goes to all that are")
        }
        _ => None,
    }
}

/// Result of a hunt.
#[derive(Debug)]
pub struct Caught {
    /// The planted bug.
    pub bug: Bug,
    /// Number of seeds within which the bug must be caught.
    pub seeds_max: u64,
    /// Number of seeds needed, and the broken promise; `None` if the bug was not caught.
    pub caught: Option<(u64, &'static str)>,
    /// Duration of the hunt.
    pub took: Duration,
}

/// Runs plans with `bug` until it is caught, or the limit is reached.
pub fn hunt(bug: Bug) -> Caught {
    let (seeds_max, begun) = (seeds_max(bug), Instant::now());
    plant(Some(bug));
    let seeds = known_seed(bug).into_iter().chain(START..START + seeds_max);
    let caught = (1..).zip(seeds).find_map(|(number, seed)| {
        let promise = fault_at(bug, seed)?.0;
        // The same plan must pass without the bug. Otherwise it has found another one.
        plant(None);
        if let Some((promise, failure)) = fault_at(bug, seed) {
            panic!("without {bug:?}, \"{promise}\" is broken: {failure}");
        }
        Some((number, promise))
    });
    plant(None);
    Caught { bug, seeds_max, caught, took: begun.elapsed() }
}

/// Hunts for all bugs whose names contain `name`, with `jobs` hunts at once. Calls `ended`
/// after each.
pub fn hunt_all(jobs: usize, name: &str, ended: impl Fn(&Caught) + Sync) -> Vec<Caught> {
    let is_wanted = |bug: &Bug| format!("{bug:?}").contains(name);
    let wanted: Vec<Bug> = Bug::all().filter(is_wanted).collect();
    in_parallel(&wanted, jobs, |bug| {
        let caught = hunt(*bug);
        ended(&caught);
        caught
    })
}

/// The bug of this name.
///
/// # Errors
/// If there is none, or this build cannot plant bugs.
pub fn named(name: &str) -> Result<Bug, String> {
    match Bug::all().find(|bug| format!("{bug:?}") == name) {
        None => Err(format!("there is no bug {name}: --planted lists them")),
        Some(_) if !IS_POSSIBLE => Err(HOW_TO_BUILD.into()),
        Some(bug) => Ok(bug),
    }
}

//! Named quorums stay fresh in every small move; with simpler rules they do not.

use dynkv_models::{
    engine::search::search,
    reconfig::regions::{Bug::*, Quorum, World},
};

/// A schedule that breaks a promise.
fn failure(world: &World) -> Option<String> {
    let search = search(world, 100, 1_000_000);
    let has_all = ["writes", "moves"].iter().all(|event| search.coverage.count(event) > 0);
    assert!(search.failed.is_some() || search.complete && has_all, "{world:x?}");
    Some(search.failed?.show(world))
}

#[test]
fn every_move_keeps_reads_fresh() {
    if let Some(schedule) = World::all(None).iter().find_map(failure) {
        panic!("{schedule}");
    }
}

#[test]
fn planted_mistakes_are_caught() {
    let of_requests = [
        RegionOfCoordinator,
        MajorityOfHistory,
        CappedAtHistory,
        StrictnessEnds,
        RemoteStaysLocal,
        ConditionIgnoresRegion,
        RegionForgotten,
    ];
    let of_moves = [SealsIgnoreRegions, SealsSkipLostRegion, RegionShrinksWithoutSync];
    let of_naming = [AnyProposer, ReadyUnheard, ReadyWhileSealed];
    let of_restarts = [ConfirmedByAny, PairUnconfirmed];
    for bug in [&of_requests[..], &of_moves, &of_naming, &of_restarts].concat() {
        let mut worlds = World::all(Some(bug));
        worlds.retain(|world| world.is_naming == of_naming.contains(&bug));
        assert!(worlds.iter().find_map(failure).is_some(), "{bug:?}");
    }
}

/// A limit of rule 9: two of three near disks are replaced, and both return.
#[test]
fn two_old_disks_confirm_each_other() {
    let (replicas, quorum) = ([0x0707, 0x071c], Quorum::Local);
    let world = World { replicas, lost: 0x3, returns: 2, is_naming: false, quorum, bug: None };
    assert!(failure(&world).is_some());
}

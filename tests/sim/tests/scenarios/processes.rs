//! Processes that crash, pause or are slow.

use dynkv_sim::{
    buckets::Bucket,
    history::Key,
    plan::{Fault, Plan},
    workload::Action,
};

use crate::{assert_none, assert_some, check, check_each, final_values, plain_key, repeat};

/// The pause is longer than connections live. Afterwards the node continues with puts that clients
/// have retried elsewhere long ago.
#[test]
fn long_pause_breaks_no_promise() {
    let keys = [plain_key(), Key::shared(Bucket::Strict, "k0"), Key::shared(Bucket::Lww, "k0")];
    let coverage = check(|seed| {
        Plan::quiet(seed, 3, 45_000).random_sessions(3, &keys).fault(
            3_000,
            30_000,
            Fault::Pause(seed as usize % 3),
        )
    });
    assert_some(&coverage, "pauses");
}

#[test]
fn slow_node_fails_no_request() {
    let coverage = check(|seed| {
        Plan::quiet(seed, 3, 20_000)
            .session(repeat(30, 300, Action::ReadModifyWrite, &plain_key()))
            .session(repeat(30, 310, Action::BlindPut, &plain_key()))
            .fault(2_000, 15_000, Fault::SlowNode(seed as usize % 3, 300))
    });
    assert_some(&coverage, "slow nodes");
    assert_none(&coverage, "puts refused");
    assert_none(&coverage, "puts unknown");
    assert_none(&coverage, "gets failed");
}

#[test]
fn restart_of_all_nodes_loses_nothing() {
    check_each(
        |seed| {
            let plan = Plan::quiet(seed, 3, 10_000).session(repeat(
                10,
                200,
                Action::ReadModifyWrite,
                &plain_key(),
            ));
            (0..3).fold(plan, |plan, node| plan.fault(2_500, 1_000, Fault::Kill(node)))
        },
        |report| {
            assert_eq!(report.coverage["restarts"], 3);
            assert!(final_values(report, &plain_key()).len() <= 1);
        },
    );
}

#[test]
fn blackout_during_writes_loses_nothing() {
    let keys = [plain_key(), Key::shared(Bucket::Strict, "k0"), Key::shared(Bucket::All, "k0")];
    let coverage = check(|seed| {
        let plan = Plan::quiet(seed, 3, 12_000).random_sessions(4, &keys);
        (0..3).fold(plan, |plan, turn| {
            plan.fault(2_000 + 3_000 * turn + 7 * seed, 400, Fault::Blackout)
        })
    });
    assert_some(&coverage, "blackouts");
}

/// Slow disks keep many puts pending when coordinators are killed.
#[test]
fn crashing_coordinators_lose_no_put() {
    let coverage = check(|seed| {
        let plan = Plan::quiet(seed, 5, 30_000)
            .session(repeat(40, 150, Action::ReadModifyWrite, &plain_key()))
            .session(repeat(40, 160, Action::BlindPut, &plain_key()))
            .session(repeat(40, 170, Action::PutAfterPut, &plain_key()));
        let plan =
            (0..5).fold(plan, |plan, node| plan.fault(500, 25_000, Fault::SlowDisk(node, 200)));
        (0..10).fold(plan, |plan, turn| {
            plan.fault(
                1_000 + 2_000 * turn + 13 * seed,
                1_500,
                Fault::Kill((turn + seed) as usize % 5),
            )
        })
    });
    assert_some(&coverage, "nodes: puts_repeated");
}

/// In an `lww` bucket, a put replaces a version whose timestamp is from the future. Only the time
/// of the cluster can be there, so in every second run, two clocks are ahead and then corrected.
#[test]
fn clocks_90_s_apart_keep_the_last_write() {
    let key = Key::shared(Bucket::Lww, "k0");
    let coverage = check(|seed| {
        let (ahead, behind) = (seed as usize % 3, (seed as usize + 1) % 3);
        let plan = Plan::quiet(seed, 3, 20_000)
            .session(repeat(30, 300, Action::ReadModifyWrite, &key))
            .session(repeat(30, 310, Action::BlindPut, &key))
            .fault(1_000, 18_000, Fault::Clock(behind, -45_000));
        let plan = match seed % 2 {
            0 => plan.fault(1_000, 4_000, Fault::Clock(ahead, 90_000)).fault(
                1_000,
                4_000,
                Fault::Clock((behind + 1) % 3, 90_000),
            ),
            _ => plan.fault(1_000, 18_000, Fault::Clock(ahead, 45_000)),
        };
        (0..3).fold(plan, |plan, turn| {
            plan.fault(2_000 + 5_000 * turn, 2_000, Fault::Split(vec![ahead]))
        })
    });
    assert_some(&coverage, "nodes: timestamps_ahead");
}

//! Clusters with many members. The step `planted` runs further scenarios of keepers.

use std::time::Duration;

use dynkv_sim::{
    buckets::Bucket,
    history::Key,
    hosts::Hosts,
    keeper_races, keepers,
    members::Members,
    plan::{Fault, MemberChange, Plan},
    world::simulate,
};
use tokio::time::sleep;

use crate::{assert_some, check_some};

#[test]
fn larger_cluster_is_as_quiet_and_as_quick() {
    let [small, dense, large] = [(8, 1), (16, 2), (16, 1)]
        .map(|(nodes, per_host)| Members { nodes, per_host, down: 1, turns: 2 }.run());
    for figures in [&small, &dense, &large] {
        assert!(figures.requests > 900 && figures.failures.is_empty(), "{figures}");
        assert!(figures.slowest <= Duration::from_millis(300), "{figures}");
        assert!(figures.collected_after.is_some(), "{figures}");
        assert!(figures.idle_per_s < 1.25 * small.idle_per_s, "{small}\n{figures}");
    }
    assert_eq!(small.collected_meanwhile + dense.collected_meanwhile, 0);
    assert!(dense.batches < 12, "the nodes pool their keys: {dense}");
    assert!(large.collected_meanwhile > 0 && large.unrelated_after.is_some(), "{large}");
}

#[test]
fn refill_passes_an_unrelated_host() {
    keepers::refill_passes_an_unrelated_host(1).unwrap();
}

#[test]
fn returned_disks_answer_reads() {
    keepers::returned_disks_answer_reads(1).unwrap();
}

#[test]
fn moves_reach_the_nodes_that_take_no_part() {
    simulate(async {
        let mut world = Hosts { hosts: 13, each: 1 }.world(1);
        world.create_cluster(64, 3, 1).await;
        let newcomer = world.node(12).expect("it runs");
        newcomer.join_beside(world.member(12), &[]).await.expect("no faults");
        sleep(Duration::from_secs(15)).await;
        for (id, node) in world.running() {
            assert_eq!((node.membership().members().len(), node.misplaced()), (13, None), "{id}");
        }
    });
}

/// Each region has ten hosts, so that not all of them are keepers.
#[test]
fn keepers_follow_n_in_two_regions() {
    let keys = [Bucket::Local, Bucket::Remote, Bucket::Plain].map(|it| Key::shared(it, "k"));
    let plan = |seed| {
        let mut plan = Plan::quiet(seed, 20, 25_000).zones(6).random_sessions(2, &keys);
        (plan.regional_n, plan.grace_ms) = (Some(4), Some(0));
        plan.fault(5_000, 0, Fault::Change(MemberChange::Replicas(6)))
            .fault(6_000, 5_000, Fault::Split((0..20).step_by(2).collect()))
            .fault(18_000, 0, Fault::Change(MemberChange::Replicas(3)))
    };
    check_some(1, plan, |report| {
        assert_eq!(report.coverage["nodes with limited partitions"], 20);
        assert_some(&report.coverage, "nodes: gc_decided");
    });
}

#[test]
fn new_disk_copies_from_the_last_replica() {
    keepers::new_disk_copies_from_the_last_replica(1).unwrap();
}

#[test]
fn round_passes_an_unrelated_refill() {
    keepers::round_passes_an_unrelated_refill(1).unwrap();
}

#[test]
fn roll_call_passes_new_buckets() {
    keepers::roll_call_passes_new_buckets(1).unwrap();
}

/// Mutations show that the rules of `dynkv-partition` are needed. This shows that nodes call them.
#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn nodes_keep_the_rules_of_keepers() {
    let scenarios = [
        keepers::only_witness_of_an_enrolment_is_lost,
        keepers::both_witnesses_of_an_enrolment_are_lost,
        keepers::new_fallback_joins_a_round,
        keepers::stranger_is_asked_to_stand_in,
        keepers::strangers_admit_an_old_snapshot,
        keeper_races::enrolment_follows_a_seal,
        keeper_races::round_has_a_former_epoch,
        keeper_races::enrolment_overtakes_a_denial,
        keeper_races::roll_call_meets_an_enrolment,
        keeper_races::enrolment_precedes_a_decision,
        keeper_races::only_a_former_keeper_has_agreed,
    ];
    for scenario in scenarios {
        scenario(1).unwrap();
    }
}

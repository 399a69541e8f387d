//! Disks that are lost, old, copied, slow or damaged.

use std::time::Duration;

use dynkv_sim::{
    buckets::Bucket,
    disk::{DiskErrors, Operation},
    history::Key,
    plan::{Fault, Plan},
    plans,
    workload::Action,
    world::{World, simulate},
};
use tokio::time::sleep;

use crate::{assert_none, assert_some, check, check_each, final_values, plain_key, repeat};

/// A replica that has lost its records creates new versions of the same keys (Riak issue kv679). It
/// must not reuse dots, and acknowledged writes are still on another disk.
#[test]
fn wiped_replica_reuses_no_dots() {
    for node in 0..3 {
        let plan = |seed| {
            Plan::quiet(seed, 3, 12_000)
                .session(repeat(25, 300, Action::ReadModifyWrite, &plain_key()))
                .session(repeat(25, 310, Action::PutAfterPut, &plain_key()))
                .fault(3_000, 500, Fault::Wipe(node))
        };
        let coverage = check(plan);
        assert_some(&coverage, "wiped disks");
        assert_none(&coverage, "nodes: partitions_lost");
    }
}

/// Two of three disks are replaced at once. If empty replicas counted, these two would meet the
/// read quorum and say that a key does not exist.
#[test]
fn empty_disks_do_not_prove_absence() {
    let coverage = check(plans::two_disks_are_replaced_at_once);
    assert_some(&coverage, "wiped disks");
    assert_some(&coverage, "gets done");
    assert_none(&coverage, "gets without values");
}

/// Some partitions are on three of four nodes whose disks are lost at once.
#[test]
fn loss_of_all_copies_is_counted() {
    let coverage = check(|seed| {
        (0..3).fold(Plan::quiet(seed, 4, 15_000).lost_at_once(3), |plan, node| {
            plan.fault(1_000, 300, Fault::Wipe(node))
        })
    });
    assert_some(&coverage, "nodes: partitions_lost");
}

/// The backup is older than anything the other nodes remember of recent puts.
#[test]
fn week_old_backup_loses_no_write() {
    check_each(
        |seed| {
            let mut steps = repeat(10, 200, Action::ReadModifyWrite, &plain_key());
            steps.extend(repeat(1, 300_000, Action::ReadModifyWrite, &plain_key()));
            steps.extend(repeat(10, 200, Action::ReadModifyWrite, &plain_key()));
            Plan::quiet(seed, 3, 310_000).session(steps).fault(
                303_000,
                300,
                Fault::Restore(seed as usize % 3, 302_000),
            )
        },
        |report| {
            assert_some(&report.coverage, "restored disks");
            assert_eq!(final_values(report, &plain_key()).len(), 1);
        },
    );
}

/// The copy counts as a new disk. So the others serve strict reads until it is up to date.
#[test]
fn restored_snapshot_answers_no_stale_read() {
    let coverage = check(|seed| plans::snapshot_under_strict_requests(seed, Fault::Snapshot));
    assert_some(&coverage, "restored snapshots");
    assert_some(&coverage, "nodes: disks_admitted");
    assert_none(&coverage, "nodes: disks_set_aside");
}

/// A round of garbage collection was decided since the snapshot, so its data is not used.
#[test]
fn restored_snapshot_brings_nothing_back() {
    let keys: Vec<Key> = (0..6).map(|n| Key::shared(Bucket::Plain, &format!("k{n}"))).collect();
    check_each(plans::snapshot_from_before_a_delete, |report| {
        assert_some(&report.coverage, "restored snapshots");
        assert_some(&report.coverage, "nodes: disks_set_aside");
        assert!(keys.iter().all(|key| final_values(report, key).is_empty()));
    });
}

/// Both copies of a virtual machine run, with the same disk content and name. They must not write
/// as the same actor.
#[test]
fn cloned_disks_write_as_different_actors() {
    let keys = [plain_key(), Key::shared(Bucket::Strict, "k0")];
    let coverage = check(|seed| {
        Plan::quiet(seed, 3, 15_000).random_sessions(4, &keys).fault(
            3_000,
            8_000,
            Fault::Clone(seed as usize % 3),
        )
    });
    assert_some(&coverage, "cloned disks");
    // One of the two processes is told to stop.
    assert_some(&coverage, "nodes: identity_conflicts");
}

/// A second process has a node's name and an empty disk.
#[test]
fn twin_on_an_empty_disk_is_refused() {
    let coverage = check(plans::twin_on_an_empty_disk);
    assert_some(&coverage, "twins");
    assert_some(&coverage, "nodes: identity_conflicts");
    assert_none(&coverage, "nodes: disks_admitted");
}

/// One disk needs 200 ms for each sync.
#[test]
fn slow_disk_fails_no_get() {
    let keys = [plain_key(), Key::shared(Bucket::Strict, "k0")];
    let coverage = check(|seed| {
        Plan::quiet(seed, 3, 15_000).random_sessions(3, &keys).fault(
            1_000,
            12_000,
            Fault::SlowDisk(seed as usize % 3, 400),
        )
    });
    assert_none(&coverage, "gets failed");
    assert_some(&coverage, "puts done");
}

/// In some run, each read and write of a disk fails, even the first ones of a put.
#[test]
fn each_disk_operation_may_fail() {
    for operation in [Operation::Read, Operation::Write] {
        let coverage = check(|seed| {
            let errors = |after| DiskErrors { operation, after, times: 1 };
            let plan = Plan::quiet(seed, 3, 10_000)
                .session(repeat(20, 250, Action::ReadModifyWrite, &plain_key()))
                .session(repeat(20, 260, Action::BlindPut, &plain_key()));
            (0..8).fold(plan, |plan, turn| {
                let after = (seed + 3 * turn) as u32 % 11;
                plan.fault(
                    500 + 1_000 * turn,
                    900,
                    Fault::DiskErrors(turn as usize % 3, errors(after)),
                )
            })
        });
        assert_some(&coverage, "failing disks");
        assert_some(&coverage, "puts done");
    }
}

/// Of the two reachable home replicas, one lacks the last writes and the other is damaged. So reads
/// fail until the third is back.
#[test]
fn damaged_replica_does_not_count_as_empty() {
    let coverage = check(plans::damaged_replica_beside_outdated_one);
    assert_some(&coverage, "rotten disks");
    assert_some(&coverage, "gets failed");
    assert_some(&coverage, "nodes: records_healed");
}

#[test]
fn mistakes_of_operators_lose_nothing() {
    for (name, scenario) in dynkv_sim::operators::SCENARIOS {
        for seed in crate::first_seeds(4) {
            assert_eq!(scenario(seed), Ok(()), "{name}, seed {seed}");
        }
    }
}

/// Puts, hints, anti-entropy, a copy over old records and garbage collection meet cold entries.
#[test]
fn writing_thread_reads_no_cold_record() {
    simulate(async {
        let mut world = World::new(1, 4);
        world.create_cluster(8, 3, 0).await;
        let client = world.client(Duration::from_secs(5)).await;
        let change = Bucket::Plain.change(false, Some(0));
        let bucket = change.bucket.clone();
        client.propose(change.to_change(), vec![]).await.unwrap();
        let keys = || (0..40).map(|number| format!("k{number}"));
        let put_all = async || {
            for key in keys() {
                client.put(&bucket, key, "v").await.unwrap();
            }
        };
        let end_step = async |world: &World, step: &str| {
            sleep(Duration::from_secs(40)).await;
            let cold: usize = world.hosts.iter().map(|host| host.disk.empty_cache()).sum();
            assert_eq!(cold, 0, "{step}");
        };
        world.hosts.iter().for_each(|host| host.disk.set_reads_wait(Duration::from_millis(1)));
        put_all().await;
        end_step(&world, "new keys").await;
        let old = world.hosts[1].disk.snapshot();
        put_all().await;
        end_step(&world, "replacements").await;
        // Before any put is repeated: the round for its mark would set this disk aside.
        world.kill(1);
        world.hosts[1].disk.restore(&old);
        world.hosts[1].disk.empty_cache();
        world.start(1);
        end_step(&world, "an old disk").await;
        (0..3).for_each(|node| world.kill(node));
        for _ in 0..2 {
            for key in keys() {
                client.put(&bucket, key, "v").w(1).await.unwrap();
            }
            end_step(&world, "hints").await;
        }
        (0..3).for_each(|node| world.start(node));
        end_step(&world, "deliveries").await;
        for key in keys() {
            let context = client.get(&bucket, key.clone()).await.unwrap().context;
            client.delete(&bucket, key).context(&context).await.unwrap();
        }
        let dropped = |world: &World| world.counters()["tombstones_dropped"];
        for _ in 0..10 {
            end_step(&world, "deletes").await;
        }
        assert_eq!(dropped(&world), 3 * 40);
    });
}

//! Nodes that join, leave, are removed or replaced, while other things go wrong.

use dynkv_sim::{
    buckets::Bucket,
    history::Key,
    plan::{Fault, MemberChange, Place, Plan},
    plans,
    workload::{Action, Step},
};

use crate::{assert_none, assert_some, check_some, repeat};

const ADOPTED: &str = "nodes: configurations_adopted";
const GIVEN_UP: &str = "nodes: partitions_given_up";

/// Fewer seeds than in other scenarios, because these runs take longer.
const SEEDS: usize = 4;

/// Keys in most partitions. Two of the three buckets promise fresh reads.
fn keys() -> Vec<Key> {
    let buckets = [Bucket::Strict, Bucket::All, Bucket::Plain];
    (0..8).map(|number| Key::shared(buckets[number % 3], &format!("k{number}"))).collect()
}

fn change(change: MemberChange) -> Fault {
    Fault::Change(change)
}

/// Two clients that work all the time, `nodes` members, and `spares` nodes that can join.
fn busy(seed: u64, nodes: usize, spares: usize, duration_ms: u64) -> Plan {
    Plan::quiet(seed, nodes, duration_ms).spares(spares).random_sessions(2, &keys())
}

/// Cuts the link between two places in both directions.
fn apart(plan: Plan, at_ms: u64, lasts_ms: u64, one: Place, other: Place) -> Plan {
    plan.fault(at_ms, lasts_ms, Fault::Cut(one, other)).fault(
        at_ms,
        lasts_ms,
        Fault::Cut(other, one),
    )
}

/// During its transfers, a joining node is cut off together with one member.
#[test]
fn join_during_partition() {
    check_some(
        SEEDS,
        |seed| {
            busy(seed, 3, 1, 15_000).fault(2_000, 0, change(MemberChange::Join(3))).fault(
                2_200 + 150 * seed,
                6_000,
                Fault::Split(vec![seed as usize % 3, 3]),
            )
        },
        |report| {
            assert_some(&report.coverage, "splits");
            assert_some(&report.coverage, ADOPTED);
            assert_eq!(report.coverage["members at the end"], 4);
        },
    );
}

#[test]
fn six_nodes_join_at_once() {
    check_some(
        SEEDS,
        |seed| {
            (3..9).fold(busy(seed, 3, 6, 8_000), |plan, node| {
                plan.fault(1_000, 0, change(MemberChange::Join(node)))
            })
        },
        |report| {
            assert_eq!(report.coverage["members at the end"], 9);
            assert_some(&report.coverage, GIVEN_UP);
        },
    );
}

/// One of four nodes in two zones leaves.
#[test]
fn leave_keeps_both_zones() {
    check_some(
        SEEDS,
        |seed| {
            busy(seed, 4, 0, 10_000).zones(2).fault(
                1_000,
                0,
                change(MemberChange::Leave(seed as usize % 4)),
            )
        },
        |report| {
            assert_eq!(report.coverage["members gone"], 1);
            assert_eq!(report.coverage["zones of the narrowest partition"], 2);
        },
    );
}

/// In one half of a split cluster an operator adds a node, in the other half an operator removes
/// one.
#[test]
fn changes_on_both_sides_of_a_split_merge() {
    check_some(
        SEEDS,
        |seed| {
            let mut plan = busy(seed, 4, 1, 25_000).fault(1_000, 14_000, Fault::Split(vec![0, 1]));
            for node in [2, 3, 4] {
                plan = plan.fault(1_000, 6_000, Fault::Cut(Place::Operator, Place::Node(node)));
            }
            for node in [0, 1] {
                plan = plan.fault(7_500, 7_000, Fault::Cut(Place::Operator, Place::Node(node)));
            }
            plan.fault(1_200, 0, change(MemberChange::Leave(0))).fault(
                8_000,
                0,
                change(MemberChange::Join(4)),
            )
        },
        |report| {
            assert_eq!(
                (report.coverage["members at the end"], report.coverage["members gone"]),
                (4, 1)
            );
        },
    );
}

/// A node restarts at the same address with an empty disk. It must become a replica again by
/// reconfiguration.
#[test]
fn empty_disk_rejoins_at_the_same_address() {
    check_some(
        SEEDS,
        |seed| busy(seed, 4, 0, 15_000).fault(3_000, 1_000, Fault::Wipe(seed as usize % 4)),
        |report| {
            assert_some(&report.coverage, "nodes: disks_admitted");
            assert_some(&report.coverage, ADOPTED);
        },
    );
}

/// Two or three of five nodes lose their disks at once, or two die. Some partitions are left with
/// one of their three replicas, or none. All members vote on the next replicas, and every key can
/// be used again.
#[test]
fn partitions_survive_a_lost_majority() {
    for lost in [2, 3] {
        check_some(
            SEEDS,
            |seed| {
                let plan = busy(seed, 5, 0, 15_000).lost_at_once(lost as u32);
                (0..lost).fold(plan, |plan, turn| {
                    plan.fault(
                        3_000,
                        1_000 + 200 * turn as u64,
                        Fault::Wipe((seed as usize + turn) % 5),
                    )
                })
            },
            |report| {
                assert_some(&report.coverage, "nodes: disks_admitted");
                assert_some(&report.coverage, ADOPTED);
            },
        );
    }
    check_some(
        SEEDS,
        |seed| {
            let (one, other) = (seed as usize % 5, (seed as usize + 1) % 5);
            busy(seed, 5, 0, 15_000)
                .lost_at_once(2)
                .fault(3_000, 0, change(MemberChange::Remove(one)))
                .fault(3_000, 0, change(MemberChange::Remove(other)))
        },
        |report| assert_eq!(report.coverage["members gone"], 2),
    );
}

/// With w = 1 a reconfiguration needs all three replicas. If one has lost its disk, all members
/// vote instead.
#[test]
fn lost_disk_is_replaced_when_w_is_one() {
    check_some(
        SEEDS,
        |seed| {
            let keys: Vec<Key> =
                (0..8).map(|number| Key::shared(Bucket::Each, &format!("k{number}"))).collect();
            Plan::quiet(seed, 4, 10_000)
                .session(
                    keys.iter().flat_map(|key| repeat(4, 100, Action::PutAfterPut, key)).collect(),
                )
                .fault(2_000, 500, Fault::Wipe(seed as usize % 4))
        },
        |report| assert_some(&report.coverage, ADOPTED),
    );
}

/// A node that replaces a dead one crashes twice before it has all data.
#[test]
fn replacement_survives_two_crashes() {
    check_some(
        SEEDS,
        |seed| {
            busy(seed, 4, 1, 25_000)
                .fault(2_000, 0, change(MemberChange::Replace(seed as usize % 4, 4)))
                .fault(2_100 + 100 * seed, 3_000, Fault::Kill(4))
                .fault(6_000 + 100 * seed, 3_000, Fault::Kill(4))
        },
        |report| {
            assert_eq!(report.coverage["kills"], 2);
            assert_eq!(
                (report.coverage["members at the end"], report.coverage["members gone"]),
                (4, 1)
            );
        },
    );
}

/// A node is removed while it is down, and comes back with its data. Every run checks that it
/// serves nothing (`World::removed_but_active`).
#[test]
fn removed_node_serves_nothing() {
    check_some(
        SEEDS,
        |seed| {
            let node = seed as usize % 4;
            busy(seed, 4, 0, 20_000).fault(1_000, 10_000, Fault::Kill(node)).fault(
                3_000,
                0,
                change(MemberChange::Exclude(node)),
            )
        },
        |report| {
            assert_some(&report.coverage, "restarts");
            assert_eq!(report.coverage["members gone"], 1);
        },
    );
}

/// Two halves of a cluster restart without seeds, each with another change in its history. They
/// find each other by the addresses on their disks.
#[test]
fn seedless_islands_merge() {
    check_some(
        SEEDS,
        |seed| {
            let mut plan = busy(seed, 4, 1, 30_000).fault(1_000, 18_000, Fault::Split(vec![0, 1]));
            plan.seedless = true;
            for node in [2, 3, 4] {
                plan = plan.fault(1_000, 6_000, Fault::Cut(Place::Operator, Place::Node(node)));
            }
            for node in [0, 1] {
                plan = plan.fault(7_500, 11_000, Fault::Cut(Place::Operator, Place::Node(node)));
            }
            let plan = plan.fault(1_200, 0, change(MemberChange::Weight(0, 3))).fault(
                8_000,
                0,
                change(MemberChange::Join(4)),
            );
            (0..4).fold(plan, |plan, node| {
                plan.fault(13_000 + 50 * node as u64, 2_000, Fault::Kill(node))
            })
        },
        |report| {
            assert_eq!((report.coverage["kills"], report.coverage["members at the end"]), (4, 5));
            assert_some(&report.coverage, ADOPTED);
        },
    );
}

/// Three replicas need three nodes.
#[test]
fn shrinking_below_n_is_refused() {
    check_some(
        SEEDS,
        |seed| {
            busy(seed, 3, 0, 5_000)
                .fault(1_000, 0, change(MemberChange::Leave(seed as usize % 3)))
                .fault(2_000, 0, change(MemberChange::Exclude(seed as usize % 3)))
        },
        |report| {
            assert_eq!(
                (report.coverage["changes refused"], report.coverage["members gone"]),
                (2, 0)
            );
            assert_none(&report.coverage, ADOPTED);
        },
    );
}

/// The joining node, or one of its sources, is killed again and again.
#[test]
fn transfer_survives_repeated_crashes() {
    for gives in [false, true] {
        check_some(
            2 * SEEDS,
            |seed| {
                let victim = if gives { seed as usize % 3 } else { 3 };
                let plan = busy(seed, 3, 1, 18_000).fault(2_000, 0, change(MemberChange::Join(3)));
                (0..6).fold(plan, |plan, turn| {
                    plan.fault(
                        2_020 + 2_000 * turn + (40 * turn + 110 * seed) % 900,
                        300,
                        Fault::Kill(victim),
                    )
                })
            },
            |report| {
                assert_eq!(report.coverage["kills"], 6);
                assert_some(&report.coverage, GIVEN_UP);
            },
        );
    }
}

/// Partitions are copied in several pieces. Meanwhile the joining node and one of its sources are
/// killed, some records of another source are damaged, and clients write and delete.
#[test]
fn bulk_copy_survives_crashes_and_damage() {
    check_some(
        SEEDS,
        |seed| {
            let source = seed as usize % 3;
            busy(seed, 3, 1, 15_000)
                .ballast(600)
                .fault(1_000, 9_000, Fault::SlowNode(3, 20))
                .fault(1_500, 0, Fault::Rot((source + 1) % 3, 50))
                .fault(2_000, 0, change(MemberChange::Join(3)))
                .fault(2_600 + 50 * seed, 300, Fault::Kill(3))
                .fault(3_600 + 50 * seed, 300, Fault::Kill(source))
                .fault(4_600 + 50 * seed, 300, Fault::Kill(3))
        },
        |report| {
            assert_eq!(report.coverage["kills"], 3);
            assert_some(&report.coverage, "nodes: records_healed");
            assert_some(&report.coverage, GIVEN_UP);
            // Eight partitions of about 300 KiB, in pieces of up to 128 KiB.
            assert!(report.coverage["nodes: transfer_pieces"] > 16, "{:?}", report.coverage);
        },
    );
}

#[test]
fn keys_stay_deleted_after_a_bulk_copy() {
    check_some(SEEDS, plans::membership::keys_are_deleted_during_a_copy, |report| {
        assert_some(&report.coverage, "nodes: tombstones_dropped");
        assert_some(&report.coverage, "nodes: transfer_pieces");
    });
}

#[test]
fn transfer_survives_a_full_disk() {
    check_some(
        SEEDS,
        |seed| {
            busy(seed, 3, 1, 18_000).fault(2_000, 0, change(MemberChange::Join(3))).fault(
                2_100 + 100 * seed,
                6_000,
                Fault::FullDisk(3),
            )
        },
        |report| {
            assert_some(&report.coverage, "full disks");
            assert_some(&report.coverage, GIVEN_UP);
            assert_eq!(report.coverage["members at the end"], 4);
        },
    );
}

#[test]
fn deletes_survive_a_transfer() {
    check_some(
        SEEDS,
        |seed| {
            let steps = keys().into_iter().flat_map(|key| {
                [(100, Action::BlindPut), (250, Action::DeleteOnly)]
                    .map(|(wait_ms, action)| Step::new(wait_ms, action, &key))
            });
            Plan::quiet(seed, 3, 15_000).grace(0).spares(1).session(steps.collect()).fault(
                500 + 100 * seed,
                0,
                change(MemberChange::Join(3)),
            )
        },
        |report| {
            assert_some(&report.coverage, GIVEN_UP);
            assert_some(&report.coverage, "nodes: tombstones_dropped");
            assert!(report.final_values.values().all(Vec::is_empty), "{:?}", report.final_values);
        },
    );
}

#[test]
fn transfer_survives_a_restart_of_all_nodes() {
    check_some(
        SEEDS,
        |seed| {
            let plan = busy(seed, 3, 1, 15_000).fault(2_000, 0, change(MemberChange::Join(3)));
            (0..4).fold(plan, |plan, node| plan.fault(2_300 + 150 * seed, 1_000, Fault::Kill(node)))
        },
        |report| {
            assert_eq!(report.coverage["restarts"], 4);
            assert_some(&report.coverage, GIVEN_UP);
        },
    );
}

/// A home replica is down while its keys are written, and is then removed.
#[test]
fn hints_of_a_removed_target_are_delivered() {
    check_some(
        SEEDS,
        |seed| {
            let node = seed as usize % 5;
            Plan::quiet(seed, 5, 15_000)
                .session(
                    keys()
                        .iter()
                        .flat_map(|key| repeat(3, 100, Action::PutAfterPut, key))
                        .collect(),
                )
                .fault(200, 30_000, Fault::Kill(node))
                .fault(6_000, 0, change(MemberChange::Remove(node)))
        },
        |report| {
            assert_some(&report.coverage, "nodes: hints_kept");
            assert_some(&report.coverage, "nodes: hints_delivered");
            assert_eq!(report.coverage["members gone"], 1);
        },
    );
}

#[test]
fn weights_change_from_1_to_100() {
    check_some(
        SEEDS,
        |seed| {
            let node = seed as usize % 5;
            busy(seed, 5, 0, 15_000)
                .fault(1_000, 0, change(MemberChange::Weight(node, 100)))
                .fault(6_000, 0, change(MemberChange::Weight(node, 1)))
                .fault(6_500, 0, change(MemberChange::Weight((node + 1) % 5, 100)))
        },
        |report| {
            assert_none(&report.coverage, "changes refused");
            assert_some(&report.coverage, GIVEN_UP);
        },
    );
}

/// A change is made at a node whose clock is far ahead. Later changes at other nodes must still
/// follow it.
#[test]
fn clock_jump_keeps_the_order_of_changes() {
    check_some(
        SEEDS,
        |seed| {
            let ahead = seed as usize % 4;
            let mut plan = busy(seed, 4, 1, 20_000).fault(500, 6_000, Fault::Clock(ahead, 45_000));
            for node in (0..5).filter(|node| *node != ahead) {
                plan = apart(plan, 1_000, 5_000, Place::Operator, Place::Node(node));
            }
            plan.fault(1_500, 0, change(MemberChange::Join(4))).fault(
                8_000,
                0,
                change(MemberChange::Leave(4)),
            )
        },
        |report| {
            assert_some(&report.coverage, "clock jumps");
            assert_none(&report.coverage, "changes refused");
            assert_eq!(
                (report.coverage["members at the end"], report.coverage["members gone"]),
                (4, 1)
            );
        },
    );
}

#[test]
fn sealed_replica_serves_no_read() {
    crate::first_seeds(6).try_for_each(dynkv_sim::seals::sealed_replica_serves_no_read).unwrap();
}

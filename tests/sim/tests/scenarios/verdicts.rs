//! What operators are told during moves and with regions.

use std::time::Duration;

use dynkv_admin::{Survey, problems, usage};
use dynkv_proto::{BucketQuorum, Quorum};
use dynkv_ring::{Change, PartitionId, Position};
use dynkv_sim::{
    copies::Copies,
    disk::Sickness,
    regions::{self, EAST, ROUND_TRIP, WEST},
    verdicts::{Case, Difference, Layout, Return},
    world::{World, simulate},
};
use tokio::time::{sleep, timeout};

use crate::first_seeds;

/// No verdict may be wrong, and the case must give these answers.
fn check(case: impl Fn(u64) -> Case, expected: &[&str]) {
    for seed in first_seeds(3) {
        let findings = case(seed).run();
        assert_eq!(findings.wrong, [""; 0], "{:?}", case(seed));
        for answer in expected {
            assert!(findings.answers.iter().any(|it| it == answer), "no {answer}: {findings:?}");
        }
    }
}

#[test]
fn new_hosts_are_not_enough_before_the_move_ends() {
    let case = |seed| Case::new(seed, Layout::Growing, Quorum::None, &[0, 1, 2]);
    check(case, &["backup no", "export no", "bucket list no", "plan no"]);
}

/// The move ends after the cut, so no member sees the stopped nodes catch up.
#[test]
fn list_of_buckets_doubts_nodes_that_have_missed_the_end_of_a_move() {
    let case = Case::new(1_625_072_301, Layout::Growing, Quorum::Majority, &[1, 0]);
    let findings = Case { cut_at_ms: 5407, ..case }.run();
    assert_eq!(findings.wrong, [""; 0]);
    assert!(findings.answers.iter().any(|it| it == "bucket list no, unchecked"), "{findings:?}");
}

/// The only replica of the new region loses its disk, and the move ends before the refill. About
/// one seed in eight then leaves a write that the backup lacks.
#[test]
fn backup_doubts_a_lost_disk_that_was_alone_in_its_region() {
    let case = Case::new(8, Layout::AddingRegion, Quorum::Local, &[3, 2]);
    let findings = Case { cut_at_ms: 3696, returns: Some(Return::Restored), ..case }.run();
    assert_eq!(findings.wrong, [""; 0]);
    assert!(findings.answers.iter().any(|it| it == "backup at the admission no"), "{findings:?}");
}

/// For six seconds, only the wiped node knows of its new disk. Then its partitions begin to move,
/// and requests fail if the stop of another node is not noticed yet.
#[test]
fn restart_waits_for_a_new_disk() {
    let case = Case::new(3_352_374_400, Layout::Refilling, Quorum::None, &[1]);
    let answers = [3709, 5900, 6200].map(|cut_at_ms| {
        let findings = Case { cut_at_ms, ..case.clone() }.run();
        assert_eq!(findings.wrong, [""; 0]);
        findings.answers.into_iter().find(|it| it.starts_with("restart ")).unwrap()
    });
    assert!(answers.iter().all(|it| it.starts_with("restart no")), "{answers:?}");
    assert!(answers.iter().any(|it| it == "restart no"), "{answers:?}");
}

#[test]
fn backup_goes_on_without_a_joining_host() {
    let case = |seed| Case::new(seed, Layout::Growing, Quorum::None, &[4]);
    check(case, &["backup yes", "export yes", "bucket list yes", "plan yes"]);
}

#[test]
fn plan_keeps_the_only_copy_while_n_rises() {
    check(|seed| Case::new(seed, Layout::Rising, Quorum::None, &[0]), &["plan no", "backup no"]);
}

#[test]
fn node_that_is_cut_off_counts_with_the_former_n() {
    check(|seed| Case::new(seed, Layout::Rising, Quorum::None, &[2]), &["backup no"]);
}

#[test]
fn node_beside_a_stopped_replica_does_not_stand_in() {
    check(|seed| Case::new(seed, Layout::Shared, Quorum::None, &[4, 5]), &["restart no"]);
}

#[test]
fn restart_without_a_disk_counts_as_a_loss() {
    let case =
        |seed| Case { cut_at_ms: 8_000, ..Case::new(seed, Layout::Memory, Quorum::None, &[0]) };
    check(case, &["restart no"]);
}

#[test]
fn region_of_two_can_spare_no_node() {
    let case = |seed| Case::new(seed, Layout::SmallRegion, Quorum::Local, &[3]);
    check(case, &["removable no", "restart no", "diag no"]);
}

#[test]
fn region_cannot_spare_most_of_its_disks() {
    let case = |seed| Case::new(seed, Layout::Regions, Quorum::None, &[3, 4]);
    check(case, &["removable no", "restart yes"]);
}

#[test]
fn surviving_region_saves_its_remote_bucket() {
    let case = |quorum| move |seed| Case::new(seed, Layout::Regions, quorum, &[3, 4, 5]);
    check(case(Quorum::Remote), &["backup yes", "export yes"]);
    check(case(Quorum::Local), &["backup no", "export no"]);
    let with_defaults = |seed| Case { has_defaults: true, ..case(Quorum::Remote)(seed) };
    check(with_defaults, &["backup no", "export yes"]);
}

#[test]
fn majority_bucket_can_spare_a_host_in_each_region() {
    let case = |seed| Case::new(seed, Layout::Regions, Quorum::Majority, &[0, 3]);
    check(case, &["backup yes", "export yes", "removable yes"]);
}

#[test]
fn slow_disks_hide_no_key() {
    let case =
        |seed| Case { has_slow_reads: true, ..Case::new(seed, Layout::Six, Quorum::None, &[0]) };
    check(case, &["slow export yes", "backup yes", "removable yes", "restart yes"]);
}

#[test]
fn verdicts_hold_in_each_layout() {
    let count = Layout::ALL.len() as u64;
    (0..count).for_each(|layout| check(|seed| Case::draw(count * seed + layout), &[]));
}

fn returning(layout: Layout, stopped: &[usize], disk: Return) -> impl Fn(u64) -> Case {
    move |seed| Case { returns: Some(disk), ..Case::new(seed, layout, Quorum::None, stopped) }
}

#[test]
fn empty_disks_hold_nothing() {
    let expected = ["backup apart no", "backup after the admission no"];
    check(returning(Layout::Six, &[0, 1, 2], Return::Empty), &expected);
}

#[test]
fn restored_and_old_disks_hold_no_later_write() {
    check(returning(Layout::Six, &[0, 1], Return::Restored), &["backup apart no"]);
    check(returning(Layout::Six, &[0, 1], Return::Old), &["backup apart no"]);
}

#[test]
fn one_empty_disk_keeps_no_backup_from_being_complete() {
    let expected = ["backup apart yes", "bucket list apart yes", "backup after the admission yes"];
    check(returning(Layout::Six, &[0], Return::Empty), &expected);
}

#[test]
fn empty_disk_does_not_end_its_side_of_a_split() {
    check(returning(Layout::Split, &[0], Return::Empty), &["backup after the admission yes"]);
}

#[test]
fn host_that_has_written_alone_is_missed_after_the_move() {
    let expected = ["backup no", "export no", "bucket list no"];
    check(|seed| Case::new(seed, Layout::Spreading, Quorum::None, &[0, 3]), &expected);
}

#[test]
fn hosts_that_have_missed_the_level_are_missed() {
    let expected = ["backup no", "export no", "bucket list no"];
    check(|seed| Case::new(seed, Layout::Enabling, Quorum::None, &[0, 3]), &expected);
    check(returning(Layout::Enabling, &[0, 3], Return::Restored), &["export apart no"]);
}

#[test]
fn node_that_has_missed_the_end_of_a_rise_is_missed() {
    check(|seed| Case::new(seed, Layout::Doubling, Quorum::None, &[2]), &["backup no"]);
}

#[test]
fn grown_cluster_can_spare_its_first_host() {
    let expected = ["backup yes", "export yes", "bucket list yes"];
    check(|seed| Case::new(seed, Layout::Grown, Quorum::None, &[0, 1]), &expected);
}

#[test]
fn empty_disk_does_not_stand_for_one_that_has_missed_a_growth() {
    let expected = ["backup after the admission no", "bucket list after the admission no"];
    check(returning(Layout::Spreading, &[0, 3], Return::Empty), &expected);
    check(returning(Layout::Doubling, &[2], Return::Restored), &expected);
}

fn differing(difference: Difference) -> impl Fn(u64) -> Case {
    move |seed| Case {
        difference: Some(difference),
        ..Case::new(seed, Layout::Six, Quorum::None, &[2])
    }
}

#[test]
fn bucket_of_a_cut_off_host_changes_no_verdict() {
    let expected = ["backup of both sides yes", "bucket list of both sides yes", "backup yes"];
    check(differing(Difference::Tenants), &expected);
}

#[test]
fn quorums_and_members_of_a_cut_off_host_count() {
    check(differing(Difference::Quorum), &["backup of both sides yes", "backup of one side no"]);
    check(differing(Difference::Members), &["backup of both sides no"]);
}

#[test]
fn old_copy_of_a_disk_never_counts() {
    let case =
        |seed| Case { has_rollback: true, ..Case::new(seed, Layout::Six, Quorum::None, &[0]) };
    check(case, &["removable after a rollback no", "holder after a rollback no", "removable yes"]);
}

#[test]
fn removed_node_keeps_its_stranded_writes() {
    let case =
        |seed| Case { has_removal: true, ..Case::new(seed, Layout::Six, Quorum::None, &[0, 1]) };
    let expected = [
        "diag of a removed node no",
        "removable after a removal no",
        "removable beside a removal yes",
        "removable after an accepted loss yes",
    ];
    check(case, &expected);
}

#[test]
fn new_disk_reports_no_loss_of_replaced_disks() {
    let case = |seed| Case {
        after_replacements: Some(Return::Empty),
        ..Case::new(seed, Layout::Shared, Quorum::None, &[0])
    };
    check(case, &["metric after replacements yes", "reply after replacements yes"]);
}

/// No node has the disk with which it has learned the configurations.
#[test]
fn new_disks_alone_report_their_loss() {
    for nodes in [1, 3] {
        simulate(async {
            let mut world = World::new(1, nodes);
            world.create_cluster(8, nodes, 0).await;
            sleep(Duration::from_secs(3)).await;
            let all = 0..usize::from(nodes);
            for node in all.clone() {
                world.kill(node);
                let disk = &world.hosts[node].disk;
                disk.restore(&disk.as_new_disk(disk.snapshot()));
            }
            all.for_each(|node| world.start(node));
            sleep(Duration::from_secs(15)).await;
            let waiting = world.gauges("partitions_waiting");
            assert!(waiting.iter().all(|(_, count)| *count == 8), "{waiting:?}");
            let client = world.client(Duration::from_secs(3)).await;
            let problems = problems::report(&client).await.problems;
            assert!(problems.iter().any(|it| it.code == "data_lost"), "{problems:?}");
        });
    }
}

/// The other node stays connected, but can never confirm the disk.
#[test]
fn restarted_node_counts_beside_a_hanging_disk() {
    simulate(async {
        let (mut world, limit) = (World::new(1, 2), Duration::from_secs(3));
        world.create_cluster(8, 3, 0).await;
        let client = world.client(limit).await;
        sleep(limit).await;
        world.hosts[1].disk.set_sickness(Some(Sickness::Hanging));
        world.kill(0);
        world.start(0);
        sleep(4 * limit).await;
        let nodes = [0, 1].map(|node| world.hosts[node].id);
        let holdings = client.holdings(&nodes, limit).await;
        assert_eq!(holdings.has_all_writes(&[""], &[nodes[0]].into()).objection(), None);
    });
}

#[test]
fn cut_during_a_join_names_the_sealed_partitions() {
    simulate(async {
        let mut world = World::new(1, 7);
        world.zones = 6;
        world.create_cluster(8, 6, 1).await;
        let client = regions::beside(&world.client(Duration::from_secs(3)).await, 0);
        regions::name(&world, &client).await;
        client.propose(BucketQuorum::new("b", Quorum::Local).to_change(), vec![]).await.unwrap();
        let ip = |node: usize| world.hosts[node].address.ip();
        WEST.iter().for_each(|node| world.network.move_far(ip(*node), ROUND_TRIP));
        sleep(Duration::from_secs(5)).await;
        let copies = Copies::new(&world, 7, client.view().ring().clone());
        regions::commit(&client, [Change::Join(world.member(6))]).await;
        let first_seal = async {
            loop {
                match (0..8).map(PartitionId).find(|it| copies.is_changing(*it)) {
                    Some(partition) => return partition,
                    None => sleep(Duration::from_millis(2)).await,
                }
            }
        };
        let sealed = timeout(Duration::from_secs(60), first_seal).await.unwrap();
        sleep(ROUND_TRIP * 3 / 4).await;
        for (east, west) in EAST.into_iter().chain([6]).flat_map(|it| WEST.map(|to| (it, to))) {
            world.network.cut(ip(east), ip(west));
            world.network.cut(ip(west), ip(east));
        }
        sleep(Duration::from_secs(10)).await;

        let count = client.view().ring().partitions();
        let is_sealed = |key: &String| Position::of("b", key.as_bytes()).partition(count) == sealed;
        let key = (0..1000).map(|number| format!("k{number}")).find(is_sealed).unwrap();
        let error = client.get("b", key.clone()).await.unwrap_err().to_string();
        assert!(error.contains("sealed for a move"), "{error}");
        let problems = problems::report(&client).await.problems;
        let problem = problems.iter().find(|it| it.code == "sealed").unwrap();
        assert!(
            problem.text.rsplit(':').next().unwrap().contains(&sealed.to_string()),
            "{problem}"
        );
        // The way out that the problem names.
        let sloppy = client.with_quorum(Quorum::None);
        sloppy.put("b", key.clone(), "v").await.unwrap();
        sloppy.get("b", key).await.unwrap();
        world.network.clear();
        sleep(Duration::from_secs(30)).await;
        assert!(problems::report(&client).await.problems.iter().all(|it| it.code != "sealed"));
    });
}

#[test]
fn region_has_no_lag_before_it_has_its_copies() {
    simulate(async {
        let mut world = World::new(1, 2);
        world.zones = 2;
        world.create_cluster(8, 1, 1).await;
        let client = world.client(Duration::from_secs(3)).await;
        regions::name(&world, &client).await;
        let has_lag = |world: &World| world.node(0).unwrap().metrics().contains("region=\"west\"");
        let is_copying =
            async || Survey::take(&client).await.holdings.regions_without_copy().contains("west");
        world.kill(1);
        regions::commit(&client, [Change::Join(world.member(1)), regions::set_n(2)]).await;
        assert!(!has_lag(&world) && is_copying().await);
        world.start(1);
        regions::until_placed(&world).await;
        sleep(Duration::from_secs(3)).await;
        assert!(has_lag(&world) && !is_copying().await);
    });
}

/// Node 0 misses the only put of each bucket. Node 2 has the hints for it, and hangs.
#[test]
fn replica_that_is_behind_hides_no_bucket() {
    simulate(async {
        let (mut world, limit) = (World::new(1, 3), Duration::from_secs(5));
        world.create_cluster(8, 3, 0).await;
        let client = world.client(limit).await;
        let ip = |node: usize| world.hosts[node].address.ip();
        for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
            world.network.cut(ip(from), ip(to));
        }
        for node in [0, 1] {
            world.network.cut(world.latest_client_ip(), ip(node));
        }
        sleep(Duration::from_secs(10)).await;
        let buckets = Vec::from_iter((0..8).map(|number| format!("b{number}")));
        for bucket in &buckets {
            client.put(bucket, "k", "v").pw(2).await.unwrap();
        }
        world.set_paused(2, true);
        world.network.slow_down(ip(1), Duration::from_millis(20));
        let operator = world.client(limit).await;
        let with_empty = [&buckets[..], &["empty".into()]].concat();
        for asked in [&[], &with_empty[..]] {
            let names = usage::overview(&operator, asked, limit).await.unwrap().names;
            assert_eq!((names.complete, Vec::from_iter(names.buckets)), (true, buckets.clone()));
        }
        world.set_paused(1, true);
        assert!(!usage::overview(&operator, &buckets, limit).await.unwrap().names.complete);
    });
}

#[test]
fn client_that_has_missed_a_join_lists_all_buckets() {
    simulate(async {
        let (mut world, limit) = (World::new(1, 2), Duration::from_secs(5));
        world.create_cluster(8, 1, 1).await;
        let (operator, idle) = (world.client(limit).await, world.client(limit).await);
        for number in 0..20 {
            idle.put(format!("b{number}"), "k", "v").await.unwrap();
        }
        for host in &world.hosts {
            world.network.cut(world.latest_client_ip(), host.address.ip());
        }
        regions::commit(&operator, [Change::Join(world.member(1))]).await;
        regions::until_placed(&world).await;
        sleep(Duration::from_secs(60)).await;
        world.network.clear();
        assert_eq!(idle.view().membership().members().count(), 1);
        let names = idle.list_buckets().await.unwrap();
        assert_eq!((names.complete, names.buckets.len()), (true, 20));
    });
}

//! A host acknowledges writes alone, misses the cluster's growth, and starts without its volume.

use std::time::Duration;

use dynkv_admin::{
    Survey,
    export::{Keys, Options, Step},
    problems,
};
use dynkv_client::Client;
use dynkv_proto::Level;
use dynkv_ring::Change;
use dynkv_sim::{
    disk::Snapshot,
    regions::{commit, until_placed},
    world::{World, simulate},
};
use tokio::time::sleep;

use crate::first_seeds;

const TIMEOUT: Duration = Duration::from_secs(3);
const SETTLE: Duration = Duration::from_secs(20);

/// The nodes of the first of three hosts. With n = 5, each of them counts for a quorum.
const FIRST_HOST: [usize; 2] = [0, 3];

/// Two further hosts, and a third that joins even later.
const JOINING: [usize; 2] = [6, 7];
const LAST: usize = 8;

const KEYS: usize = 20;

async fn cluster(seed: u64) -> (World, Client) {
    let mut world = World::new(seed, 9);
    world.machines = 3;
    // With the default w of that level, the two nodes of a host can acknowledge a write.
    world.hosts.iter_mut().for_each(|host| host.level = Level::FLOOR);
    world.create_cluster(16, 5, 3).await;
    let operator = world.client(TIMEOUT).await;
    sleep(SETTLE).await;
    (world, operator)
}

async fn join(world: &World, operator: &Client, nodes: &[usize]) {
    let new = |node: &usize| Change::Join(world.member(*node).with_host(format!("new{node}")));
    commit(operator, nodes.iter().map(new)).await;
    sleep(SETTLE).await;
}

/// Starts these nodes on empty disks. Returns their former disks.
async fn replace_disks(world: &mut World, nodes: &[usize]) -> Vec<Snapshot> {
    let mut former = Vec::new();
    for &node in nodes {
        world.kill(node);
        former.push(world.hosts[node].disk.snapshot());
        world.hosts[node].disk.wipe();
        world.start(node);
    }
    sleep(SETTLE).await;
    until_placed(world).await;
    sleep(SETTLE).await;
    former
}

async fn lose_first_host(seed: u64) -> (World, Client, Vec<Snapshot>) {
    let (mut world, operator) = cluster(seed).await;
    let others = [1, 2, 4, 5];
    others.iter().for_each(|node| world.kill(*node));
    sleep(SETTLE).await;
    for key in 0..KEYS {
        operator.put("b", format!("k{key}"), "v").dw(2).await.unwrap();
    }
    FIRST_HOST.iter().for_each(|node| world.kill(*node));
    others.iter().for_each(|node| world.start(*node));
    sleep(SETTLE).await;
    join(&world, &operator, &JOINING).await;
    let former = replace_disks(&mut world, &FIRST_HOST).await;
    (world, operator, former)
}

/// Whether `diag` warns, whether a backup and an export are complete, and the exported keys.
async fn verdicts(operator: &Client) -> (bool, bool, bool, usize) {
    let view = operator.refresh().await.unwrap();
    let problems = problems::report(operator).await.problems;
    let members = Vec::from_iter(view.membership().members().map(|state| state.member.id));
    let holdings = operator.holdings(&members, TIMEOUT).await;
    let backup = holdings.has_all_writes(&[""], &members.into_iter().collect());
    let mut export = Keys::new(operator, "b", Options::new(TIMEOUT));
    let mut is_exported = true;
    let mut keys = 0;
    while let Some(step) = export.next().await {
        is_exported &= matches!(step, Step::Key(..));
        keys += usize::from(matches!(step, Step::Key(..)));
    }
    let warns = problems.iter().any(|problem| problem.code == "data_lost");
    (warns, backup.objection().is_none(), is_exported, keys)
}

#[test]
fn loss_is_reported_until_the_disks_return() {
    for seed in first_seeds(3) {
        simulate(async {
            let (mut world, operator, former) = lose_first_host(seed).await;
            assert_eq!(verdicts(&operator).await, (true, false, false, 0));
            for (node, disk) in FIRST_HOST.into_iter().zip(&former) {
                world.kill(node);
                world.hosts[node].disk.restore(disk);
                world.start(node);
            }
            // A disk that returns takes a new id, and its node starts again.
            for _ in 0..4 {
                sleep(SETTLE).await;
                world.restart_old_disks(LAST);
            }
            assert_eq!(verdicts(&operator).await, (false, true, true, KEYS));
        });
    }
}

/// Neither a restart nor a new member, which has never seen the disks, ends the report.
#[test]
fn loss_is_reported_until_it_is_accepted() {
    for seed in first_seeds(3) {
        simulate(async {
            let (mut world, operator, _) = lose_first_host(seed).await;
            join(&world, &operator, &[LAST]).await;
            replace_disks(&mut world, &[1]).await;
            (0..=LAST).for_each(|node| world.crash(node));
            (0..=LAST).for_each(|node| world.start(node));
            sleep(SETTLE).await;
            assert_eq!(verdicts(&operator).await, (true, false, false, 0));
            let missed = Survey::take(&operator).await.holdings.missed_disks().to_vec();
            let nodes = Vec::from_iter(missed.iter().map(|disk| disk.node));
            assert_eq!(nodes, FIRST_HOST.map(|node| world.hosts[node].id));
            let obstacles = operator.removal_obstacles(&nodes[..1], TIMEOUT).await;
            assert!(
                matches!(&obstacles[..], [only] if only.contains("former disk")),
                "{obstacles:?}"
            );
            operator.accept_loss(missed).await.unwrap();
            sleep(SETTLE).await;
            assert_eq!(verdicts(&operator).await, (false, true, true, 0));
        });
    }
}

/// The new disk of node 1 has not seen the first host pass, but the other members have.
#[test]
fn disk_that_has_caught_up_is_not_missed() {
    for seed in first_seeds(3) {
        simulate(async {
            let (mut world, operator) = cluster(seed).await;
            join(&world, &operator, &JOINING).await;
            world.kill(0);
            world.kill(1);
            world.hosts[1].disk.wipe();
            world.start(1);
            sleep(SETTLE).await;
            replace_disks(&mut world, &[0]).await;
            assert_eq!(verdicts(&operator).await, (false, true, true, 0));
        });
    }
}

//! Lasting faults beside those of the table, which `dynkv-sim sick` runs.

use std::time::Duration;

use dynkv_sim::{
    data,
    sick::{Fault, Layout, Operation, Row},
    world::{World, simulate},
};
use tokio::time::{Instant, sleep};

#[test]
fn withdrawn_change_is_not_written() {
    (0..3).for_each(|seed| data::withdrawn_change_is_not_written(seed).unwrap());
}

#[test]
fn cut_leaves_one_change_unknown() {
    (0..3).for_each(|seed| data::cut_leaves_one_change_unknown(seed).unwrap());
}

#[test]
fn join_beside_a_full_disk_stops_no_request() {
    let row = Row { fault: Fault::DiskFull, layout: Layout::Home, seed: 1 };
    let cells = row.run(&[Operation::Put, Operation::Join]);
    assert!(
        cells.iter().all(|cell| matches!(cell, dynkv_sim::sick::Cell::Right { .. })),
        "{cells:?}"
    );
}

/// A replica does not use the fallbacks of its own host at first. They still make up its quorum.
#[test]
fn last_host_of_two_nodes_stays_writable() {
    simulate(async {
        let mut world = World::new(1, 6);
        world.machines = 3;
        world.create_cluster(16, 3, 0).await;
        let client = world.client(Duration::from_secs(5)).await;
        sleep(Duration::from_secs(12)).await;
        [1, 2, 4, 5].into_iter().for_each(|node| world.kill(node));
        sleep(Duration::from_secs(12)).await;
        for key in (0..20).map(|number| format!("k{number}")) {
            let sent = Instant::now();
            client.put("b", key.clone(), "v").await.unwrap();
            client.count("views", key.clone(), 1).await.unwrap();
            assert_eq!(client.get("b", key).await.unwrap().value().unwrap(), "v");
            assert!(sent.elapsed() < Duration::from_secs(1), "{:?}", sent.elapsed());
        }
    });
}

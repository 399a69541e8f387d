//! Clusters with two regions. Nodes, zones and clients with even indexes are in the east.

pub mod given_up;
pub mod scenarios;

use std::time::Duration;

use dynkv_client::Client;
use dynkv_proto::are_regions_ready;
use dynkv_ring::{Change, Layout, Plan};
use tokio::time::{Instant, sleep};

use crate::world::World;

/// From this seed on, some random plans have regions.
pub const FIRST_SEED: u64 = 7_000_000;

/// The first three nodes in the east.
pub const EAST: [usize; 3] = [0, 2, 4];

/// The first three nodes in the west.
pub const WEST: [usize; 3] = [1, 3, 5];

/// The round trip between the regions, in runs that measure waits.
pub const ROUND_TRIP: Duration = Duration::from_millis(80);

pub(crate) fn region_of(index: usize) -> &'static str {
    ["east", "west"][index % 2]
}

/// The client, in the region of the node with this index.
pub fn beside(client: &Client, index: usize) -> Client {
    client.in_region(region_of(index)).expect("a good name")
}

/// A change of n.
pub fn set_n(n: u8) -> Change {
    Layout::Replicas(n).to_change().expect("a possible n")
}

/// Names the regions of all zones, and waits until they are ready.
pub async fn name(world: &World, operator: &Client) {
    let zones = (0..world.zones).map(|zone| (format!("z{zone}"), region_of(zone).into()));
    let change = Layout::Regions(zones.collect()).to_change().expect("good names");
    operator.propose(change, Vec::new()).await.expect("no faults yet");
    until("the regions become ready", || {
        let mut views = world.running().map(|(id, node)| (id, node.membership()));
        views.all(|(id, view)| view.member(&id).is_none() || are_regions_ready(&view))
    })
    .await;
}

/// Commits the changes as one plan.
pub async fn commit(operator: &Client, changes: impl IntoIterator<Item = Change>) {
    let view = operator.refresh().await.expect("a node answers");
    let plan = Plan::from_membership(view.membership(), view.history(), Vec::from_iter(changes));
    operator.apply(&plan.expect("a good plan"), Vec::new()).await.expect("the plan is accepted");
}

/// Waits until no partition moves.
pub async fn until_placed(world: &World) {
    until("partitions arrive", || world.running().all(|(_, node)| node.misplaced().is_none()))
        .await;
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(120), "not within 120 s: {what}");
        sleep(Duration::from_millis(200)).await;
    }
}

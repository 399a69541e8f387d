//! Conditional writes that wait at their leader while another node replaces it.

use std::time::Duration;

use dynkv_proto::{BucketQuorum, Quorum};
use dynkv_ring::Change;
use futures_util::future::{join, join_all};
use tokio::time::sleep;

use crate::{
    checker::Violation,
    regions::{ROUND_TRIP, until_placed},
    world::{World, simulate},
};

const RACERS: usize = 6;
const RACES: u32 = 150;
const BETWEEN_RACES: Duration = Duration::from_millis(60);

/// The leader goes on as a fallback, and delivers the winner's hint while it asks far replicas for
/// their promises to the next writer.
///
/// # Errors
/// If two writers have created one key.
pub fn replaced_leader_lets_one_writer_win(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 4);
        for far in [1, 2] {
            world.network.move_far(world.hosts[far].address.ip(), ROUND_TRIP);
        }
        world.create_cluster(8, 3, 1).await;
        let client = world.client(Duration::from_secs(5)).await;
        let strict = BucketQuorum::new("b", Quorum::Majority).to_change();
        client.propose(strict, Vec::new()).await.expect("no faults");
        sleep(Duration::from_secs(3)).await;

        let spare = world.node(3).expect("all nodes run").info().clone();
        client.propose(Change::Join(world.member(3)), vec![spare]).await.expect("no faults");
        let races = (0..RACES).map(async |race| {
            sleep(BETWEEN_RACES * race).await;
            let put = |_| client.put("b", format!("k{race}"), "v").if_absent().into_future();
            join_all((0..RACERS).map(put)).await.iter().flatten().count()
        });
        let (winners, ()) = join(join_all(races), until_placed(&world)).await;
        assert!(world.counters()["puts_fallback"] > 0, "no leader was replaced during a race");
        winners.iter().position(|winners| *winners > 1).map_or(Ok(()), |race| {
            let what = format!("{} writers have created k{race}", winners[race]);
            Err(Violation { promise: "one writer wins", key: None, what })
        })
    })
}

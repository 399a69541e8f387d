//! The copies of a repeated put (`docs/internals/protocols/versions.md`).

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use crate::{
    checker::Violation,
    world::{World, simulate},
};

/// One node is cut off from the others, and a second one is paused for a moment. So some first
/// attempts are answered after the node that is cut off has stored their repetition.
///
/// # Errors
/// If a value returns after its delete.
pub fn first_attempt_is_answered_late(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let mut world = World::new(seed, 3);
        world.create_cluster(16, 3, 0).await;
        let client = world.client(Duration::from_secs(5)).await;
        sleep(Duration::from_secs(5)).await;
        let [apart, paused, well] = [0, 1, 2].map(|host| world.hosts[host].address.ip());
        for other in [paused, well] {
            world.network.cut(apart, other);
            world.network.cut(other, apart);
        }
        world.set_paused(1, true);
        let write = async |key: String| {
            let stored = client.put("b", key.clone(), "v").await.expect("two replicas");
            client.delete("b", key.clone()).context(&stored.context).await.expect("two replicas");
            key
        };
        let wake = async {
            sleep(Duration::from_millis(60 + seed % 4 * 40)).await;
            world.set_paused(1, false);
        };
        let writes = join_all((0..48).map(|number| write(number.to_string())));
        let (keys, ()) = tokio::join!(writes, wake);
        world.network.clear();
        sleep(Duration::from_secs(20)).await;
        for key in keys {
            let read = client.get("b", key.clone()).r(3).pr(3).await.expect("no faults");
            if !read.is_absent() {
                let what = format!("the key {key} exists again");
                return Err(Violation { promise: "a deleted put stays deleted", key: None, what });
            }
        }
        Ok(())
    })
}

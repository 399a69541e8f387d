//! Counters through many restarts of all nodes.

use std::time::Duration;

use dynkv_client::{Client, Error};
use dynkv_node::storage::Space;
use dynkv_proto::{FailureCode, Field};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::{
    checker::Violation,
    data::stage::expect,
    world::{World, simulate},
};

const BUCKET: &str = "views";
const KEY: &str = "today";

const BOUNDED: &str = "a counter does not grow with restarts";
const EXACT: &str = "a reset removes exactly the increments that it has read";

const SECOND: Duration = Duration::from_secs(1);

async fn cluster(seed: u64) -> (World, Client) {
    let mut world = World::new(seed, 3);
    world.create_cluster(8, 3, 0).await;
    let client = world.client(10 * SECOND).await;
    sleep(10 * SECOND).await;
    (world, client)
}

/// Adds 2 and then -1 to each field.
async fn count(client: &Client, fields: usize) -> Result<(), Violation> {
    for amount in [2, -1] {
        let (names, change) = ((0..fields).map(|it| format!("f{it}")), client.change(BUCKET, KEY));
        let sent = names.fold(change.without_id(), |change, it| change.increment(it, amount)).await;
        expect(BOUNDED, sent.err().map(|it| it.to_string()).unwrap_or_default(), "")?;
    }
    Ok(())
}

async fn quantities(client: &Client) -> String {
    let map = client.get(BUCKET, KEY).await.expect("no faults").map().expect("a map");
    let mut all = Vec::from_iter(map.fields.values().filter_map(Field::quantity));
    all.dedup();
    format!("{all:?}")
}

/// The bytes of the largest copy.
fn size(world: &World) -> usize {
    let records = world.hosts.iter().flat_map(|host| host.disk.content(Space::Records, &[]));
    records.map(|(_, bytes)| bytes.len()).max().unwrap_or(0)
}

/// Each node in turn loses power and starts again. All fields are counted while one node is down,
/// and after each round of restarts. Returns the map's greatest size in each half of the run.
///
/// # Errors
/// An increment is refused or lost, or the map keeps growing.
pub fn counters_outlast_restarts(
    seed: u64,
    fields: usize,
    rounds: usize,
) -> Result<[usize; 2], Violation> {
    simulate(async {
        let ((mut world, client), mut sizes) = (cluster(seed).await, [0; 2]);
        for round in 0..rounds {
            for node in 0..3 {
                world.crash(node);
                if node == round % 3 {
                    sleep(SECOND).await;
                    count(&client, fields).await?;
                }
                world.start(node);
                sleep(4 * SECOND).await;
            }
            count(&client, fields).await?;
            let half = &mut sizes[2 * round / rounds];
            *half = size(&world).max(*half);
            sleep(4 * SECOND).await;
        }
        expect(BOUNDED, quantities(&client).await, &format!("[{}]", 2 * rounds))?;
        let growth = (sizes[1] > sizes[0] + sizes[0] / 5).then(|| format!("{sizes:?} bytes"));
        expect(BOUNDED, growth.unwrap_or_default(), "").map(|()| sizes)
    })
}

/// Old tallies are joined while increments never pause. Resets arrive with contexts from before
/// and from after that.
///
/// # Errors
/// The tallies stay, or a reset has removed more or less than it has read.
pub fn busy_counter_is_joined(seed: u64) -> Result<(), Violation> {
    simulate(async {
        let (mut world, client) = cluster(seed).await;
        let read = async || client.get(BUCKET, KEY).await.expect("no faults");
        for _ in 0..4 {
            count(&client, 1).await?;
            for node in 0..3 {
                world.kill(node);
                world.start(node);
                sleep(4 * SECOND).await;
            }
        }
        let (before, mut counted) = (read().await, 0);
        assert_eq!(before.siblings.len(), 8);
        while read().await.siblings.len() > 3 && counted < 4_000 {
            join_all((0..40).map(|_| count(&client, 1))).await.into_iter().try_for_each(|it| it)?;
            counted += 40;
        }
        let after = read().await;
        expect(BOUNDED, after.siblings.len().to_string(), "3")?;
        count(&client, 1).await?;

        let reset = client.change(BUCKET, KEY).remove("f0");
        let [stale, fresh] = [&before, &after].map(|it| it.map().expect("a map").context);
        let deleted = client.delete(BUCKET, KEY).context(&before.context).await;
        for sent in [reset.clone().context(&stale).await, deleted] {
            let is_refused = matches!(sent, Err(Error::NotDone { code: FailureCode::Context, .. }));
            expect(EXACT, is_refused.to_string(), "true")?;
        }
        expect(EXACT, quantities(&client).await, &format!("[{}]", counted + 5))?;
        reset.context(&fresh).await.expect("it has read the sum");
        expect(EXACT, quantities(&client).await, "[1]")
    })
}

//! Garbage collection after all faults: no tombstones and no old context entries remain.

use std::time::Duration;

use dynkv_proto::{Actor, ChangeId, Version};
use tokio::time::Instant;

use crate::{
    checker::Violation,
    data,
    plan::Plan,
    replicas::{self, Replica},
    world::World,
};

/// Time limit for the collection, once the home replicas are equal. It is long because a node's
/// clock may have been 45 s ahead. The versions that this node wrote are collected 45 s later than
/// others.
const WITHIN: Duration = Duration::from_secs(120);

/// The limit with expiring values and maps. A short lifetime may have begun late by a wrong clock
/// and a pause, and the cutoff is a minute behind the slowest clock.
const DATA_WITHIN: Duration = Duration::from_secs(300);

/// Expiries and ids that are further ahead have a long lifetime, or a clock that was a year ahead.
const SOON_MS: u64 = 600_000;

/// Waits until no record has a tombstone, a short-lived value, or a context entry without a live
/// version.
pub(crate) async fn wait_until_collected(world: &mut World, plan: &Plan) -> Result<(), Violation> {
    let begun = Instant::now();
    let within = if data::keys(plan).is_empty() { WITHIN } else { DATA_WITHIN };
    let soon_ms = world.true_clock().ms_at(begun) + SOON_MS;
    while let Some(what) = left(world, plan.nodes, soon_ms) {
        let now_ms = world.true_clock().ms_at(Instant::now());
        if let Some(what) = replicas::freed_early(&replicas::all(world, plan.nodes), now_ms) {
            return Err(Violation { promise: "no live value is hollow", key: None, what });
        }
        if begun.elapsed() >= within {
            let promise =
                "tombstones and old context entries are dropped while all members are in reach";
            return Err(Violation { promise, key: None, what });
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        world.restart_refusing();
    }
    // Nodes may drop the same garbage at slightly different times.
    tokio::time::sleep(Duration::from_millis(500)).await;
    Ok(())
}

/// Describes a record that still has garbage.
fn left(world: &World, nodes: usize, soon_ms: u64) -> Option<String> {
    let may_go = |actor: &&Actor| ChangeId::of(actor).is_none_or(|id| id.time_ms() < soon_ms);
    replicas::all(world, nodes).into_iter().find_map(|((bucket, key), replicas)| {
        let has_garbage = |replica: &Replica| {
            let siblings = replica.state.siblings();
            // A delete stays until the concurrent values have expired, if they all do.
            let expires = |version: &Version| version.tombstone || version.expires_ms().is_some();
            if replica.state.has_concurrent_delete(soon_ms) && siblings.values().all(expires) {
                return false;
            }
            let mut actors = replica.state.context().actors().filter(may_go);
            siblings.values().any(|version| version.tombstone || version.is_expired(soon_ms))
                // A family of tallies keeps its entries while one of its versions lives.
                || actors.any(|it| siblings.iter().all(|(at, _)| at.actor.family() != it.family()))
        };
        replicas.iter().any(has_garbage).then(|| {
            let held = replicas.iter().map(ToString::to_string).collect::<Vec<_>>();
            format!("{bucket}/{key}: {}", held.join("; "))
        })
    })
}

//! The time after all faults: within certain limits, partitions arrive, hints are delivered, and
//! replicas become equal.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use dynkv_client::Client;
use dynkv_ring::{Membership, NodeId, Position, Status};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    checker::Violation,
    converge, garbage,
    history::{GetRecord, History, Key, StoredVersion, lock},
    operators::accept_losses,
    plan::Plan,
    replicas::{self, Records},
    workload::Session,
    world::World,
};

/// Time limit for reading a key from all its home replicas.
const READABLE_WITHIN: Duration = Duration::from_secs(60);

/// Longer than the deadlines of a put and of a hint together.
const LINGERING: Duration = Duration::from_secs(16);

/// Time limit for moving all partitions to their home replicas.
const PLACED_WITHIN: Duration = Duration::from_secs(120);

/// Time limit for delivering all hints.
const DELIVERED_WITHIN: Duration = Duration::from_secs(60);

/// Time limit for read repair. A read waits two seconds for slow replicas.
const REPAIRED_WITHIN: Duration = Duration::from_secs(5);

/// Time limit for the reads that watchers have just begun.
const IDLE_WITHIN: Duration = Duration::from_secs(1);

/// Maximum number of reads of each key until the home replicas are equal.
const READS_UNTIL_EQUAL: usize = 4;

/// Result of the last reads.
pub(crate) struct FinalReads {
    /// One read of each key, from all home replicas.
    pub(crate) gets: Vec<GetRecord>,
    /// All versions on all nodes.
    pub(crate) held: Vec<StoredVersion>,
    /// Number of repairs by the first reads.
    pub(crate) repairs: u64,
}

/// Waits until the cluster has healed, then reads every key twice from all home replicas.
/// Afterwards these must be equal, and the second reads must have had nothing to repair.
pub(crate) async fn heal_and_read(
    world: &mut World,
    plan: &Plan,
    keys: &[Key],
    seed: u64,
) -> Result<FinalReads, Violation> {
    let nodes = plan.nodes;
    let client = world.client(Duration::from_secs(10)).await;
    let history = Arc::new(Mutex::new(History::default()));
    let mut session =
        Session::new(99, client.clone(), Vec::new(), history.clone(), world.log.clone(), seed);
    let mut repairs = Vec::new();
    let disks_lost = plan.faults.iter().filter(|planned| planned.fault.loses_disk()).count();
    partitions_arrive(world, (disks_lost > 1).then_some(&client)).await?;
    hints_are_delivered(world).await?;
    if world.anti_entropy {
        converge::converge_without_reads(world, plan).await?;
    }
    for round in 0..2 {
        if round == 1 && plan.grace_ms.is_some() && !world.anti_entropy {
            equal_by_reads(world, plan, &mut session, keys).await?;
            garbage::wait_until_collected(world, plan).await?;
        }
        let before = count_repairs(world);
        for key in keys {
            read_until_answered(world, &mut session, key).await?;
        }
        tokio::time::sleep(REPAIRED_WITHIN).await;
        repairs.push(count_repairs(world) - before);
    }
    let mut records = replicas::all(world, nodes);
    let held = held_versions(&records, keys);
    homes_are_equal(&mut records, &world.membership(), keys)?;
    if repairs[1] > 0 {
        return Err(Violation {
            promise: "after the faults and one read of each key there is nothing to repair",
            key: None,
            what: format!("{} repairs in the second round", repairs[1]),
        });
    }
    nothing_is_left_behind(world).await?;
    let gets = std::mem::take(&mut lock(&history).gets);
    // Keep the last read of each key.
    let before = gets.len() - keys.len();
    Ok(FinalReads { held, gets: gets.into_iter().skip(before).collect(), repairs: repairs[0] })
}

/// Reads all keys until the home replicas are equal. Garbage collection may interrupt a read
/// repair, and without anti-entropy only another read can complete it.
async fn equal_by_reads(
    world: &mut World,
    plan: &Plan,
    session: &mut Session,
    keys: &[Key],
) -> Result<(), Violation> {
    for _ in 0..READS_UNTIL_EQUAL {
        if homes_are_equal(&mut replicas::all(world, plan.nodes), &world.membership(), keys).is_ok()
        {
            break;
        }
        for key in keys {
            read_until_answered(world, session, key).await?;
        }
        tokio::time::sleep(REPAIRED_WITHIN).await;
    }
    Ok(())
}

/// Waits until all partitions are on their home replicas only, leaving nodes have left, and removed
/// nodes serve nothing. An `operator` gives up the disks for which partitions wait.
async fn partitions_arrive(world: &mut World, operator: Option<&Client>) -> Result<(), Violation> {
    let begun = Instant::now();
    loop {
        world.restart_refusing();
        world.stop_departed();
        if let Some(operator) = operator {
            accept_losses(world, operator).await;
        }
        let members = world.membership();
        let leaving = members.members().find(|state| state.status == Status::Leaving);
        let away = world.running().find_map(|(id, node)| Some((id, node.misplaced()?)));
        let what = match (leaving, away) {
            (None, None) => match world.removed_but_active() {
                None => return Ok(()),
                Some(node) => format!("{node} was removed, but serves or does not know it"),
            },
            (Some(state), _) => format!("{} has not left", state.member.id),
            (None, Some((node, partition))) => {
                format!("{node} still has to move partition {partition}")
            }
        };
        if begun.elapsed() >= PLACED_WITHIN {
            return Err(Violation {
                promise: "after the faults every partition moves to its home replicas",
                key: None,
                what,
            });
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Waits until all hints are delivered, without any client traffic.
async fn hints_are_delivered(world: &mut World) -> Result<(), Violation> {
    let begun = Instant::now();
    let mut none_since = begun;
    loop {
        world.restart_refusing();
        let left = world.gauges("hints").into_iter().find(|(_, count)| *count > 0);
        let Some((node, left)) = left else {
            // Puts that were answered may still be storing hints.
            if none_since.elapsed() >= LINGERING {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
            continue;
        };
        none_since = Instant::now();
        if begun.elapsed() >= DELIVERED_WITHIN {
            return Err(Violation {
                promise: "after the faults every hint is delivered",
                key: None,
                what: format!("{node} still has {left} after {DELIVERED_WITHIN:?}"),
            });
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn read_until_answered(
    world: &mut World,
    session: &mut Session,
    key: &Key,
) -> Result<(), Violation> {
    let begun = Instant::now();
    while session.get(key, Some(world.membership().replicas())).await.is_none() {
        // A read may reveal an old disk, and its node must restart.
        world.restart_refusing();
        if begun.elapsed() >= READABLE_WITHIN {
            return Err(Violation {
                promise: "after the faults every key can be read",
                key: Some(key.clone()),
                what: format!("not within {READABLE_WITHIN:?}"),
            });
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Number of read repairs of all nodes so far.
fn count_repairs(world: &World) -> u64 {
    world.counters().get("read_repairs").copied().unwrap_or_default()
}

fn held_versions(records: &Records, keys: &[Key]) -> Vec<StoredVersion> {
    let of_key = |key: &Key| records.get(&(key.bucket.name().into(), key.name.clone()));
    let versions = keys.iter().flat_map(|key| {
        let replicas = of_key(key).into_iter().flatten();
        let versions = replicas.flat_map(|replica| replica.state.siblings().iter());
        versions.map(|(dot, version)| StoredVersion {
            key: key.clone(),
            dot: *dot,
            put_id: version.put_id,
        })
    });
    versions.collect()
}

fn homes_are_equal(
    records: &mut Records,
    view: &Membership,
    keys: &[Key],
) -> Result<(), Violation> {
    for key in keys {
        let held =
            records.remove(&(key.bucket.name().into(), key.name.clone())).unwrap_or_default();
        let partition = Position::of(key.bucket.name(), key.name.as_bytes())
            .partition(view.ring().partitions());
        let homes: BTreeSet<NodeId> = view.ring().homes(partition).iter().copied().collect();
        let held: Vec<_> = held.iter().filter(|replica| homes.contains(&replica.node)).collect();
        let same = held.windows(2).all(|pair| pair[0].digest() == pair[1].digest());
        if !held.is_empty() && (held.len() != homes.len() || !same) {
            return Err(Violation {
                promise: "after the faults and one read the replicas of a key are equal",
                key: Some(key.clone()),
                what: format!("{} of {} homes have it, equal: {same}", held.len(), homes.len()),
            });
        }
    }
    Ok(())
}

/// Checks that at some moment no node counts a request in progress. Watchers still read keys, so
/// one look could meet a request that has just begun.
async fn nothing_is_left_behind(world: &World) -> Result<(), Violation> {
    let until = Instant::now() + IDLE_WITHIN;
    let busy = || world.gauges("requests_in_flight").into_iter().find(|(_, count)| *count > 0);
    while let Some((node, count)) = busy() {
        if Instant::now() >= until {
            return Err(Violation {
                promise: "every request ends",
                key: None,
                what: format!("{node} still counts {count} requests in progress"),
            });
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

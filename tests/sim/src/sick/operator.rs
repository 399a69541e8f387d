//! The columns for the work of operators, and for the return of space.

use std::time::Duration;

use dynkv_node::storage::Space;
use dynkv_proto::{BucketQuorum, BucketTtl, Lifetime, NodeInfo, Outcome, Quorum, Revocation};
use dynkv_ring::{Change, Member, NodeId};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    probe::{Judged, Probe},
    requests::{check, list_catalog},
    row::{CATALOG, some_item},
};
use crate::{
    buckets::Bucket,
    disk::Disk,
    keepers,
    world::{ISSUED_BEFORE_S, World},
};

/// The longest wait for a proposal. A node needs 2 s to be sure that its disk hangs.
const PROPOSAL_MAX: Duration = Duration::from_millis(2_500);

/// The longest wait for the names of all buckets. It also includes that for a joining node.
const BUCKETS_MAX: Duration = Duration::from_secs(1);

/// The longest time until the members that are well act on a change of a bucket or a revocation.
const SPREAD_MAX: Duration = Duration::from_secs(1);

/// The node joins so long into the fault: with even seeds before the others have noticed the fault.
const JOIN_AFTER: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(12)];

/// After this time the node has its partitions, or names the member for which it waits.
const JOIN_MAX: Duration = Duration::from_secs(30);

/// The longest time from the expiry of a value until its bytes have left the disks.
const FREED_MAX: Duration = Duration::from_secs(180);

/// The parts of the cluster that clients do not see.
pub(super) struct Site {
    /// The nodes that are well, and their disks.
    well: Vec<(NodeId, Disk)>,
    /// The node that is no member yet.
    spare: (Member, NodeInfo),
    /// The names of the clients of the column for revocations.
    pub(super) victims: Vec<String>,
}

impl Site {
    pub(super) fn new(world: &World, well: &[usize]) -> Site {
        let spare = world.hosts.len() - 1;
        let info = world.node(spare).expect("all nodes run").info().clone();
        let well = well.iter().map(|node| (world.hosts[*node].id, world.hosts[*node].disk.clone()));
        Site { well: well.collect(), spare: (world.member(spare), info), victims: Vec::new() }
    }
}

pub(super) async fn export(probe: &Probe) -> Judged {
    let round = async |number: usize| {
        let sent = Instant::now();
        let found = probe.client().list_buckets().await.map_err(|error| error.to_string())?;
        probe.waited("the list of buckets", sent, BUCKETS_MAX)?;
        let has_all = found.complete && found.buckets.contains(CATALOG);
        probe.same(&format!("the list of buckets is complete in {found:?}"), has_all, true)?;
        list_catalog(probe).await?;
        for (key, is_kept) in (number * 5..number * 5 + 5).map(some_item) {
            check(probe, &(CATALOG, key.clone()), is_kept.then_some(&key)).await?;
        }
        Ok(())
    };
    probe.repeat(4, round).await
}

pub(super) async fn import(probe: &Probe) -> Judged {
    const YEAR_2100_MS: u64 = 4_102_444_800_000;
    let client = probe.client();
    let round = async |number| {
        let (value, map) = (probe.key("imported", number), probe.key("imported-map", number));
        let read = check(probe, &value, None).await?;
        let put = client.put(value.0, value.1.clone(), "v").context(&read.context);
        probe.done("a put", put.lifetime(Lifetime::UntilMs(YEAR_2100_MS))).await?;
        let expires_ms = check(probe, &value, Some("v")).await?.siblings[0].expires_ms;
        probe.same("the expiry", expires_ms, Some(YEAR_2100_MS))?;
        let read = check(probe, &map, None).await?.map().map_err(|error| error.to_string())?;
        let change = client.change(map.0, map.1.clone()).clear().context(&read.context);
        probe.done("a change", change.assign("field", "v").pw(1)).await?;
        check(probe, &map, Some("v")).await.map(drop)
    };
    probe.repeat(2, round).await
}

pub(super) async fn import_increments(probe: &Probe) -> Judged {
    /// The client tries again within its time limit, because the replica may be back soon.
    const TIMEOUT: Duration = Duration::from_millis(280);
    let round = async |number| {
        let (bucket, key) = probe.key("increments", number);
        let n = if probe.row.layout.has_regions() { 6 } else { 3 };
        let get = probe.client().get(bucket, key).r(n).pr(n).timeout(TIMEOUT * probe.slowness);
        probe
            .answer("a get", get)
            .await?
            .map(drop)
            .or_else(|it| probe.needs_member(&it.to_string()))
    };
    sleep_until(probe.onset + Duration::from_secs(4)).await;
    probe.repeat(2, round).await
}

async fn propose(probe: &Probe, change: Change, nodes: Vec<NodeInfo>) -> Judged {
    let sent = Instant::now();
    let propose = || probe.client().propose(change.clone(), nodes.clone());
    let proposed = match propose().await {
        // The client repeats no proposal whose node has failed while it had the request.
        Err(error) if error.outcome() == Outcome::Unknown && probe.meets_failure(sent) => {
            propose().await
        }
        proposed => proposed,
    };
    proposed.map_err(|error| format!("{}: {error}", probe.at("a proposal", sent)))?;
    probe.waited("a proposal", sent, PROPOSAL_MAX)
}

/// Sends the sick member the properties of a new bucket, as its own gateway would. If it is cut
/// off, it has another history than the other members for as long as the fault lasts.
async fn set_up_tenant(probe: &Probe, number: usize) {
    let bucket = format!("tenant{number}");
    let change = if number.is_multiple_of(2) {
        BucketTtl { bucket, ttl_ms: Some(3_600_000) }.to_change()
    } else {
        BucketQuorum::new(bucket, Quorum::Majority).to_change()
    };
    drop(probe.client().propose(change, Vec::new()).to(probe.sick[0]).timeout(SPREAD_MAX).await);
}

/// Each round gives a bucket another ttl, which the puts of another client must get.
pub(super) async fn bucket(probe: &Probe) -> Judged {
    let round = async |number: usize| {
        let (bucket, hours) = (format!("bucket{}", number / 2), number as u64 + 1);
        let ttl = BucketTtl { bucket: bucket.clone(), ttl_ms: Some(hours * 3_600_000) };
        propose(probe, ttl.to_change(), Vec::new()).await?;
        tokio::join!(sleep(SPREAD_MAX), set_up_tenant(probe, number));
        for key in (0..4).map(|nth| format!("k{number}-{nth}")) {
            probe.done("a put", probe.clients[1].put(&bucket, key.clone(), "v")).await?;
            let read = probe.done("a get", probe.clients[1].get(&bucket, key)).await?;
            let left = read.siblings.first().and_then(|sibling| sibling.ttl);
            let found = left.map(|left| (left.as_secs() + 60) / 3_600);
            probe.same("the hours of a value's ttl", found, Some(hours))?;
        }
        Ok(())
    };
    probe.repeat(1, round).await
}

pub(super) async fn revoke(probe: &Probe, site: &Site) -> Judged {
    let victims = probe.clients.iter().zip(&site.victims).skip(1);
    for ((victim, name), after_ms) in victims.zip([300, 6_000, 18_000]) {
        sleep_until(probe.onset + Duration::from_millis(after_ms)).await;
        probe.done("a get", victim.get(CATALOG, "key")).await?;
        // Serial numbers are random. In the history, one would make each run different.
        let revocation = Revocation::Client { name: name.clone(), until_s: ISSUED_BEFORE_S };
        propose(probe, revocation.to_change(), Vec::new()).await?;
        sleep(SPREAD_MAX).await;
        // A host that is cut off cannot learn of the revocation, so other hosts must take part.
        let read = victim.get(CATALOG, "key").pr(2).timeout(Duration::from_secs(2)).await;
        probe.same("a revoked client reads", read.is_ok(), false)?;
    }
    Ok(())
}

pub(super) async fn join(probe: &Probe, site: &Site) -> Judged {
    let (client, (member, info)) = (probe.client(), site.spare.clone());
    sleep_until(probe.onset + JOIN_AFTER[probe.row.seed as usize % 2]).await;
    propose(probe, Change::Join(member), vec![info.clone()]).await?;
    let joined = Instant::now();
    loop {
        sleep(Duration::from_secs(2)).await;
        let moves = client.transfers(info.id).await.map_err(|error| error.to_string())?;
        if moves.to_receive == 0 && !moves.misplaced {
            return probe.waited("the join", joined, JOIN_MAX * 2);
        }
        if joined.elapsed() >= JOIN_MAX {
            let reasons: Vec<_> = moves.transfers.into_iter().map(|it| it.reason).collect();
            return probe.needs_member(&reasons.join("; "));
        }
    }
}

pub(super) async fn space(probe: &Probe, site: &Site) -> Judged {
    const TTL: Duration = Duration::from_secs(5);
    const FILLER: [u8; 64] = [b'x'; 64];
    let put = async |number| {
        let (bucket, key) = probe.key("space", number);
        let put = probe.client().put(bucket, key, FILLER.repeat(16)).ttl(TTL);
        probe.done("a put", put).await.map(drop)
    };
    probe.repeat(1, put).await?;
    let holder = || {
        let holds = |disk: &Disk| {
            let entries = [Space::Records, Space::Hints].map(|space| disk.content(space, &[]));
            let mut entries = entries.iter().flatten();
            entries.any(|(_, bytes)| bytes.windows(FILLER.len()).any(|part| part == FILLER))
        };
        site.well.iter().find(|(_, disk)| holds(disk)).map(|(node, _)| *node)
    };
    probe.same("a disk holds the values", holder().is_some(), true)?;
    sleep(TTL).await;
    let expired = Instant::now();
    while let Some(node) = holder() {
        sleep(Duration::from_secs(10)).await;
        probe.waited(&format!("freeing the bytes on {node}"), expired, FREED_MAX)?;
    }
    Ok(())
}

pub(super) async fn garbage(probe: &Probe, site: &Site) -> Judged {
    const NAME: &str = "garbage";
    let (client, bucket, view) = (probe.client(), Bucket::Lww.name(), probe.client().view());
    let mut keys = (0..10_000).map(|number| format!("{NAME}{number}")).filter(|key| {
        keepers::of_key(view.membership(), bucket, key).iter().all(|it| !probe.sick.contains(it))
    });
    let is_stored = || {
        let mut records = site.well.iter().flat_map(|(_, disk)| disk.content(Space::Records, &[]));
        records.any(|(key, _)| key.windows(NAME.len()).any(|part| part == NAME.as_bytes()))
    };
    let round = async |_| {
        let key = keys.next().ok_or("the sick member keeps every partition")?;
        let written = probe.done("a put", client.put(bucket, key.clone(), "v")).await?;
        probe.same("a disk holds the key", is_stored(), true)?;
        probe.done("a delete", client.delete(bucket, key).context(&written.context)).await?;
        let deleted = Instant::now();
        while is_stored() {
            sleep(Duration::from_millis(500)).await;
            probe.waited("the removal of a tombstone", deleted, Duration::from_secs(15))?;
        }
        Ok(())
    };
    probe.repeat(1, round).await
}

//! The replicas of keys, read from the disks.

use std::{collections::BTreeMap, fmt};

use dynkv_node::storage::Space;
use dynkv_proto::{Actor, Digest, State, Version};
use dynkv_ring::{NodeId, PartitionId};

use crate::{disk::Disk, history::Key, world::World};

/// Offset of the state in a record, and of the record in a hint (`docs/internals/storage.md`).
const STATE_AT: usize = 25;
const RECORD_AT: usize = 24;

/// A replica's record of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The node.
    pub node: NodeId,
    /// The actor of the node's own writes to the key; (0, 0) if it has none.
    pub local_actor: Actor,
    /// The stored state.
    pub state: State,
}

impl Replica {
    /// The digest of the state. Equal replicas may differ in which expired values they have freed.
    pub fn digest(&self) -> Digest {
        State::digest(&self.state.encode()).expect("just encoded")
    }
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} [", self.node)?;
        for (at, (dot, version)) in self.state.siblings().iter().enumerate() {
            let comma = if at == 0 { "" } else { ", " };
            let value = match version.tombstone {
                true => "deleted".into(),
                false if version.is_hollow() => "hollow".into(),
                false => String::from_utf8_lossy(&version.value),
            };
            write!(f, "{comma}{value} = {dot} of {}", version.time)?;
        }
        write!(f, "] context {}, writes as {}", self.state.context(), self.local_actor)
    }
}

/// All records by bucket and key, in the order of the hosts.
pub type Records = BTreeMap<(String, String), Vec<Replica>>;

/// The records of `key` on the first `nodes` hosts.
pub fn of_key(world: &World, nodes: usize, key: &Key) -> Vec<Replica> {
    all(world, nodes).remove(&(key.bucket.name().to_owned(), key.name.clone())).unwrap_or_default()
}

/// All readable records on the first `nodes` hosts, except hosts that are retired.
pub fn all(world: &World, nodes: usize) -> Records {
    let mut found = Records::new();
    let left = world
        .hosts
        .iter()
        .take(nodes)
        .enumerate()
        .filter(|(index, _)| !world.retired.contains(index));
    for (_, host) in left {
        for (key, record) in host.disk.content(Space::Records, &[]) {
            let name = split(&key).expect("nothing spoils the keys of records");
            found.entry(name).or_default().extend(decode(host.id, &record));
        }
    }
    found
}

/// Describes a replica that has freed a value whose expiry is after `now_ms`.
pub fn freed_early(records: &Records, now_ms: u64) -> Option<String> {
    records.iter().find_map(|((bucket, key), replicas)| {
        let is_early = |version: &Version| version.is_hollow() && !version.expires_by(now_ms);
        let early = replicas.iter().find(|it| it.state.siblings().values().any(is_early))?;
        Some(format!("{bucket}/{key}: {early}"))
    })
}

/// The record of `key` on a disk, and the hints for it with their targets.
pub fn held(
    node: NodeId,
    disk: &Disk,
    partition: PartitionId,
    key: &Key,
) -> (Option<Replica>, Vec<(NodeId, Replica)>) {
    let record_key = join(partition, key);
    let mut records = disk.content(Space::Records, &record_key).into_iter();
    // The prefix also matches longer keys.
    let record = records
        .find(|(found, _)| *found == record_key)
        .and_then(|(_, record)| decode(node, &record));
    let mut prefix = vec![b'h'];
    prefix.extend((record_key.len() as u16).to_be_bytes());
    prefix.extend(&record_key);
    let hints = disk.content(Space::Hints, &prefix).into_iter().filter_map(|(found, hint)| {
        let target = std::str::from_utf8(&found[prefix.len()..]).ok()?.parse().ok()?;
        Some((target, decode(node, &hint.slice(RECORD_AT.min(hint.len())..))?))
    });
    (record, hints.collect())
}

fn join(partition: PartitionId, key: &Key) -> Vec<u8> {
    let (bucket, name) = (key.bucket.name().as_bytes(), key.name.as_bytes());
    let mut record_key = (partition.0 as u16).to_be_bytes().to_vec();
    record_key.push(bucket.len() as u8);
    record_key.extend(bucket);
    record_key.extend(name);
    record_key
}

/// Parses a record's key: partition (u16), length of the bucket's name (u8), the name, the key.
fn split(key: &[u8]) -> Option<(String, String)> {
    let (len, rest) = key.get(2..)?.split_first()?;
    let (bucket, name) = rest.split_at_checked(usize::from(*len))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Some((text(bucket), text(name)))
}

fn decode(node: NodeId, record: &bytes::Bytes) -> Option<Replica> {
    let number = |at: usize| record.get(at..at + 8)?.try_into().ok().map(u64::from_be_bytes);
    let local_actor = Actor(number(1)?, number(9)?);
    let state = State::decode(record.slice(STATE_AT.min(record.len())..)).ok()?;
    Some(Replica { node, local_actor, state })
}

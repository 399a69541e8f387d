//! A little Dynamo in one process, with a failure and a repair.
//!
//! The sections are those of the paper (DeCandia et al., SOSP 2007).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dynkv_gossip::{Config, Effect, Gossip, Incarnation, Message};
use dynkv_merkle::{Comparison, Entry, Tree};
use dynkv_ring::{Change, Founding, FoundingId, History, Member, Membership};
use dynkv_ring::{NodeId, PartitionCount, PartitionId, Position, Ring};
use dynkv_vclock::{CausalContext, Siblings};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Each key has N replicas. A get needs R of them, and a put W (section 4.5).
const N: u8 = 3;
const R: usize = 2;
const W: usize = 2;

/// The writer of a version: a node, and the random number of its start.
type Actor = (NodeId, u64);
/// The concurrent versions of a key (section 4.4).
type Versions = Siblings<Actor, String>;

struct Node {
    gossip: Gossip<NodeId, History>,
    /// The versions of each key, by the key's position on the ring.
    store: BTreeMap<u128, Versions>,
}

impl Node {
    /// The ring follows from the history of the membership, which gossip spreads (section 4.8.1).
    fn ring(&self) -> Ring {
        Membership::fold(self.gossip.payload()).ring().clone()
    }

    fn read(&self, position: u128) -> Versions {
        self.store.get(&position).cloned().unwrap_or_default()
    }

    /// Drops the versions that others have replaced, and keeps concurrent ones (section 4.4).
    fn merge(&mut self, position: u128, versions: Versions) {
        self.store.entry(position).or_default().merge(versions);
    }

    /// The Merkle tree of a partition, and its digests. A real node updates both with each write.
    fn tree(&self, partition: PartitionId) -> Result<(Tree, BTreeMap<u128, u128>)> {
        let span = partition.span(self.ring().partitions());
        let mut tree = Tree::with_depth(span, 4);
        let mut digests = BTreeMap::new();
        for (&position, versions) in self.store.range(span.first()..=span.last()) {
            let digest = Entry::at(position, versions.to_bytes()).digest;
            tree.update(position, None, Some(digest))?;
            digests.insert(position, digest);
        }
        Ok((tree, digests))
    }
}

/// The nodes that run, and their clock. Requests between nodes are plain calls.
#[derive(Default)]
struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    now: Duration,
}

impl Cluster {
    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node runs")
    }

    /// Lets time pass. Nodes gossip, and suspect a node that does not answer (section 4.8.3).
    fn wait(&mut self, seconds: u32) -> Result<()> {
        for _ in 0..seconds * 10 {
            self.now += Duration::from_millis(100);
            let mut effects = VecDeque::new();
            for (&id, node) in &mut self.nodes {
                effects.extend(node.gossip.tick(self.now).into_iter().map(|effect| (id, effect)));
            }
            while let Some((from, effect)) = effects.pop_front() {
                let Effect::Send { to, message } = effect else { continue };
                let Some(receiver) = self.nodes.get_mut(&to) else { continue };
                let datagram = message.to_bytes();
                let more = receiver.gossip.handle(from, Message::from_bytes(&datagram)?, self.now);
                effects.extend(more.into_iter().map(|effect| (to, effect)));
            }
        }
        Ok(())
    }

    /// The replicas of a key that answer the coordinator (sections 4.2 and 4.3).
    fn replicas(&self, coordinator: NodeId, key: &str, quorum: usize) -> Result<Vec<NodeId>> {
        let node = &self.nodes[&coordinator];
        let mut replicas = node.ring().replicas(key).to_vec();
        replicas.retain(|id| !node.gossip.is_down(id) && self.nodes.contains_key(id));
        if replicas.len() < quorum {
            return Err(format!("too few replicas of {key} answer").into());
        }
        Ok(replicas)
    }

    /// Merges the versions of R replicas (section 4.5).
    fn get(&self, coordinator: NodeId, key: &str) -> Result<Versions> {
        let mut versions = Versions::new();
        for id in &self.replicas(coordinator, key, R)?[..R] {
            versions.merge(self.nodes[id].read(Position::from(key).into()));
        }
        Ok(versions)
    }

    /// Replaces the versions that the client has read. The coordinator must be a replica of the
    /// key: it numbers the new version, and sends it to the other replicas (section 4.5).
    fn put(
        &mut self,
        coordinator: NodeId,
        key: &str,
        read: &CausalContext<Actor>,
        value: &str,
    ) -> Result<()> {
        let replicas = self.replicas(coordinator, key, W)?;
        assert!(replicas.contains(&coordinator));
        let position = Position::from(key).into();
        let node = self.node(coordinator);
        let actor = (coordinator, node.gossip.incarnation().nonce);
        let mut versions = node.read(position);
        versions.put(actor, read, value.to_owned())?;
        for id in replicas {
            self.node(id).merge(position, versions.clone());
        }
        Ok(())
    }

    /// Anti-entropy: two replicas compare the trees of a partition, and exchange only the keys that
    /// differ (section 4.7). Returns the number of these keys.
    fn repair(&mut self, here: NodeId, peer: NodeId, partition: PartitionId) -> Result<usize> {
        let (tree, digests) = self.node(here).tree(partition)?;
        let (peer_tree, peer_digests) = self.node(peer).tree(partition)?;
        let mut comparison = Comparison::new(&tree);
        let mut differences = Vec::new();
        while let Some(request) = comparison.next_request(&tree)? {
            let reply = peer_tree.answer(&request, &peer_digests)?;
            comparison.handle(&tree, &digests, &reply, &mut differences)?;
        }
        for difference in &differences {
            for (from, to) in [(peer, here), (here, peer)] {
                let versions = self.node(from).read(difference.position);
                self.node(to).merge(difference.position, versions);
            }
        }
        Ok(differences.len())
    }
}

/// Starts four nodes. Only the first has the history, and it is the others' seed (section 4.8.2).
fn start() -> Result<Cluster> {
    let ids: [NodeId; 4] = ["n1".parse()?, "n2".parse()?, "n3".parse()?, "n4".parse()?];
    let seed = ids[0];
    let mut cluster = Cluster::default();
    // A real node draws a random nonce at each start.
    for (id, nonce) in ids.into_iter().zip(1..) {
        let run = Incarnation { boot: 1, nonce };
        let gossip = Gossip::new(Config::default(), id, run, [seed], History::new());
        cluster.nodes.insert(id, Node { gossip, store: BTreeMap::new() });
    }
    let founding = Founding {
        id: FoundingId::new(7),
        cluster: "shop".to_owned(),
        partitions: PartitionCount::new(16)?, // of equal size, as in section 6.2
        replicas: N,
        members: ids.map(Member::new).to_vec(),
    };
    let entry = dynkv_ring::Entry::new(1, seed, Change::Create(founding))?;
    cluster.node(seed).gossip.payload_mut().insert(entry)?;
    cluster.wait(2)?;
    Ok(cluster)
}

fn main() -> Result<()> {
    let mut cluster = start()?;
    let ring = cluster.node("n4".parse()?).ring();
    assert!(cluster.nodes.values().all(|node| node.ring() == ring));
    let &[first, second, third] = ring.replicas("alice") else { panic!("N is 3") };
    println!(
        "Gossip has given four nodes one ring. Alice's cart is on {first}, {second}, {third}."
    );

    for key in (0..200).map(|number| format!("customer {number}")) {
        cluster.put(ring.replicas(&key)[0], &key, &CausalContext::new(), "tea")?;
    }
    cluster.put(first, "alice", &CausalContext::new(), "milk")?;
    println!("200 customers fill their carts, and Alice adds milk to hers.");

    let failed = cluster.nodes.remove(&third).expect("the node runs");
    cluster.wait(15)?;
    assert!(cluster.nodes.values().all(|node| node.gossip.is_down(&third)));
    println!("{third} is cut off, and the other nodes notice it.");

    let read = cluster.get(first, "alice")?;
    cluster.put(first, "alice", read.context(), "milk, eggs")?;
    cluster.put(second, "alice", read.context(), "milk, jam")?;
    println!(
        "Alice's phone adds eggs while her laptop adds jam. Two replicas are enough for that."
    );

    cluster.nodes.insert(third, failed);
    cluster.wait(15)?;
    assert!(cluster.nodes.values().all(|node| !node.gossip.is_down(&third)));
    let position = Position::from("alice").into();
    assert!(cluster.node(third).read(position).values().eq(["milk"]));
    println!("{third} is back, but it has only the milk.");

    let mut repaired = 0;
    for partition in ring.partitions().ids().filter(|&id| ring.homes(id).contains(&third)) {
        for &peer in ring.homes(partition).iter().filter(|&&id| id != third) {
            repaired += cluster.repair(third, peer, partition)?;
        }
    }
    let siblings = cluster.node(third).read(position);
    assert_eq!(repaired, 1);
    assert_eq!(siblings.len(), 2);
    let keys = cluster.node(third).store.len();
    println!("Merkle trees find the one key of {keys} that {third} must repair.");
    println!("Now it has both carts, as siblings: {:?}", Vec::from_iter(siblings.values()));

    // Only the application knows how to combine two carts (section 4.4).
    let read = cluster.get(third, "alice")?;
    cluster.put(third, "alice", read.context(), "milk, eggs, jam")?;
    assert!(cluster.get(first, "alice")?.values().eq(["milk, eggs, jam"]));
    println!("The shop reads both, and writes one cart: milk, eggs, jam. Nothing is lost.");
    Ok(())
}

#[test]
fn story_ends_with_one_whole_cart() -> Result<()> {
    main()
}

//! Plans in which one partition moves to a new node. All keys are in this partition.
//!
//! All plans have odd seeds, which turn anti-entropy off. It would hide missing writes.

use dynkv_ring::{Member, NodeId, PartitionCount, PartitionId, Position, Ring};

use crate::{
    buckets::Bucket,
    history::Key,
    plan::{Fault, MemberChange, Place, Plan},
    plans::{cut, each_after},
    run::REPLICAS,
    workload::Action,
};

/// The index of the node that joins the first three.
const NEW: usize = 3;

/// A partition in which the new node replaces one of the first three, but not the first home.
struct Moving {
    partition: PartitionId,
    partitions: PartitionCount,
    /// The node that is replaced.
    old: usize,
    /// The other two. The first of them proposes the change.
    stay: [usize; 2],
}

impl Moving {
    /// Chooses one of these partitions by the seed of `plan`.
    fn choose(plan: &Plan) -> Moving {
        let node = |index: usize| -> NodeId { format!("n{}", index + 1).parse().expect("an id") };
        let partitions = PartitionCount::new(plan.partitions()).expect("a power of two");
        let mut before = Ring::empty(partitions, REPLICAS);
        (0..NEW).for_each(|index| before.join(Member::new(node(index))).expect("a new id"));
        let mut after = before.clone();
        after.join(Member::new(node(NEW))).expect("a new id");
        let moves: Vec<PartitionId> = partitions
            .ids()
            .filter(|partition| {
                let (before, after) = (before.homes(*partition), after.homes(*partition));
                after.contains(&node(NEW)) && after.contains(&before[0])
            })
            .collect();
        let partition = moves[plan.seed as usize / 2 % moves.len()];
        let index = |id: &NodeId| (0..NEW).find(|index| node(*index) == *id).expect("one of three");
        let (stay, old): (Vec<NodeId>, Vec<NodeId>) =
            before.homes(partition).iter().partition(|id| after.homes(partition).contains(id));
        Moving {
            partition,
            partitions,
            old: index(&old[0]),
            stay: [index(&stay[0]), index(&stay[1])],
        }
    }

    fn keys(&self, bucket: Bucket, count: usize) -> Vec<Key> {
        let is_here = |key: &Key| {
            let position = Position::of(bucket.name(), key.name.as_bytes());
            position.partition(self.partitions) == self.partition
        };
        let keys = (0..).map(|number| Key::shared(bucket, &format!("k{number}")));
        keys.filter(is_here).take(count).collect()
    }
}

/// The new node is to replace one of three replicas, but reaches only one of them. This replica
/// lacks writes that the other two have acknowledged. So the new node must not become a replica
/// yet. Later, a client reaches only the new node and the replica that lacks the writes.
pub fn new_node_reaches_one_replica(seed: u64) -> Plan {
    const CUT: u64 = 5_000;
    const END: u64 = 16_000;
    let plan = Plan::quiet(2 * seed + 1, 3, END).spares(1);
    let moving = Moving::choose(&plan);
    let keys = moving.keys(Bucket::Strict, 6);
    let [old, first, second, new] =
        [moving.old, moving.stay[0], moving.stay[1], NEW].map(Place::Node);
    let (writer, reader) = (Place::Session(0), Place::Session(1));
    let plan = plan
        .session(each_after(CUT + 200, 20, &keys, Action::BlindPut))
        .session(each_after(12_000, 20, &keys, Action::Get))
        .fault(1_000, 0, Fault::Change(MemberChange::Join(NEW)))
        .fault(11_000, 5_000, Fault::Split(vec![moving.stay[0], NEW]));
    // The first replica proposes the change, as soon as it reaches the new node.
    let plan = cut(plan, 0, CUT, &[(first, new)]);
    let plan = cut(plan, CUT, END - CUT, &[(first, old), (new, old), (new, second)]);
    let clients = [(writer, first), (writer, second), (reader, old), (reader, second)];
    cut(plan, 0, END, &clients)
}

/// The replaced node reaches only one other replica. When that replica is sealed, the replaced node
/// starts its puts again. It must not count earlier acknowledgements. Slow disks delay the
/// decision. Later, a client reaches only the two replicas that the replaced node could not reach.
pub fn replaced_node_reaches_one_replica(seed: u64) -> Plan {
    const WRITERS: usize = 4;
    const END: u64 = 12_000;
    let plan = Plan::quiet(2 * seed + 1, 3, END).spares(1);
    let moving = Moving::choose(&plan);
    // Each key is written once: a later put would hide that an earlier one was lost.
    let keys = moving.keys(Bucket::Strict, 60 * WRITERS);
    let [old, first, second, new] =
        [moving.old, moving.stay[0], moving.stay[1], NEW].map(Place::Node);
    let reader = Place::Session(WRITERS);
    let mut links = vec![(old, first), (old, new), (reader, old), (reader, second)];
    let mut plan = plan;
    for (writer, keys) in keys.chunks(60).enumerate() {
        plan = plan.session(each_after(5_000, 50, keys, Action::BlindPut));
        links.extend([first, second, new].map(|node| (Place::Session(writer), node)));
    }
    let plan = plan
        .session(each_after(10_000, 2, &keys, Action::Get))
        .fault(2_300, 0, Fault::Change(MemberChange::Join(NEW)))
        .fault(1_000, 8_000, Fault::SlowDisk(NEW, 300))
        .fault(1_000, 8_000, Fault::SlowDisk(moving.stay[0], 300))
        .fault(9_500, 2_500, Fault::Split(vec![moving.stay[0], NEW]));
    cut(plan, 0, END, &links)
}

//! Placement is computed, not stored: a release with another one would not find the data.

use dynkv_ring::{
    Change, Entry, Founding, FoundingId, History, Member, Membership, NodeId, PartitionCount,
    Position, Ring,
};

use crate::pins::Pins;

pub(crate) fn id(text: &str) -> NodeId {
    text.parse().unwrap()
}

/// A history with every kind of change. The letters of `zones` are dealt out to the nodes.
pub(crate) fn entries(partitions: u32, replicas: u8, zones: &str) -> Vec<Entry> {
    let mut zones = zones.chars().cycle().map(String::from);
    let mut member = |name| Member::new(id(name)).with_zone(zones.next().unwrap_or_default());
    let changes = [
        Change::Create(Founding {
            id: FoundingId::new(0x0102_0304_0506_0708),
            cluster: "shop".into(),
            partitions: PartitionCount::new(partitions).unwrap(),
            replicas,
            members: ["c", "a", "b"].map(&mut member).into(),
        }),
        Change::Join(member("d")),
        Change::Join(member("e").with_host("h1")),
        Change::Join(member("f").with_weight(3)),
        Change::Join(member("g").with_host("h1")),
        Change::Weight { node: id("a"), weight: 2 },
        Change::Leave(id("b")),
        Change::Left(id("b")),
        Change::Replace { old: id("c"), new: member("h") },
        Change::Place { node: id("d"), zone: "w".into(), host: "h2".into() },
        Change::Weight { node: id("f"), weight: 1 },
        Change::Remove(id("e")),
        Change::Leave(id("a")),
        Change::Replace { old: id("a"), new: member("i") },
        Change::Remove(id("f")),
        Change::Disk { node: id("d"), disk: 77 },
        Change::Other { kind: 300, payload: vec![1, 2, 3] },
    ];
    (1..).zip(changes).map(|(time, change)| Entry::new(time, id("a"), change).unwrap()).collect()
}

/// For each partition, the home replicas and after a slash the fallbacks. MD5 of a long table.
fn table(ring: &Ring) -> String {
    let names = |nodes: &[NodeId]| nodes.iter().map(NodeId::as_str).collect::<String>();
    let row = |partition| {
        let (homes, list) = (ring.homes(partition), ring.preference_list(partition));
        format!("{}/{}", names(homes), names(&list[homes.len()..]))
    };
    let table = ring.partitions().ids().map(row).collect::<Vec<_>>().join(" ");
    if ring.partitions().get() <= 8 { table } else { Position::from(&table).to_string() }
}

#[test]
fn keys_keep_their_positions() {
    let mut pins = Pins::default();
    for (bucket, key) in
        [("carts", &b"alice"[..]), ("cart", b"salice"), ("default", b""), ("ü", b"\0\xff")]
    {
        let position = Position::of(bucket, key);
        let partitions =
            [1, 64, 256, 65_536].map(|count| position.partition(count.try_into().unwrap()).0);
        pins.text(format!("{bucket}/{}", key.escape_ascii()), format!("{position} {partitions:?}"));
    }
    pins.text("alice without a bucket", Position::from("alice"));
    pins.check("positions");
}

#[test]
fn partitions_keep_their_replicas() {
    let mut pins = Pins::default();
    for (partitions, replicas, zones) in [
        (8, 3, "xyz"),
        (64, 3, ""),
        (64, 1, ""),
        (256, 3, ""),
        (256, 3, "xyz"),
        (256, 2, "xxy"),
        (1024, 5, "xy"),
    ] {
        let mut history = History::new();
        for entry in entries(partitions, replicas, zones) {
            let name = format!("{partitions} x {replicas} in '{zones}', entry {}", entry.time());
            history.insert(entry).unwrap();
            let membership = Membership::fold(&history);
            assert_eq!(membership.ignored(), []);
            pins.text(name, table(membership.ring()));
        }
        // All keepers of a round must compute the same fallbacks.
        let membership = Membership::fold(&history);
        let fallbacks = membership.partitions().ids().flat_map(|it| membership.fallbacks(it));
        let names: String = fallbacks.map(|node| node.to_string()).collect();
        pins.text(
            format!("{partitions} x {replicas} in '{zones}', fallbacks"),
            Position::from(&names),
        );
    }
    let member = |n: u32| {
        Member::new(id(&format!("n{n}"))).with_zone(format!("z{}", n % 4)).with_weight(1 + n % 3)
    };
    let mut ring = Ring::empty(PartitionCount::default(), 3);
    (0..100).for_each(|n| ring.join(member(n)).unwrap());
    pins.text("100 nodes", table(&ring));
    (0..100).step_by(5).for_each(|n| ring.leave(member(n).id).unwrap());
    pins.text("20 of them have left", table(&ring));
    pins.check("placement");
}

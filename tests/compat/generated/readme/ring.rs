use dynkv_ring::{Change, Entry, Founding, History, Member, Membership, PartitionCount, Position};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = |id: &str, zone: &str| Member::new(id.parse().unwrap()).with_zone(zone);
    let n1 = node("n1", "a").id;

    // A cluster is founded once. Everything after that is a change, stamped with a causal time and its issuer.
    let mut history = History::new();
    history.insert(Entry::new(1, n1, Change::Found(Founding { id: dynkv_ring::FoundingId::new(1),
        cluster: "shop".to_owned(),
        partitions: PartitionCount::new(256)?,
        replicas: 3,
        members: vec![node("n1", "a"), node("n2", "b"), node("n3", "c")],
    }))?)?;

    // Two operators act at once, on two nodes...
    let (mut here, mut there) = (history.clone(), history);
    here.insert(Entry::new(2, n1, Change::Join(node("n4", "a").with_weight(2)))?)?;
    there.insert(Entry::new(2, "n2".parse()?, Change::Join(node("n5", "b")))?)?;

    // ...the histories merge, in any order, and fold to the same ring everywhere.
    let before = Membership::fold(&there);
    here.merge(&there)?;
    there.merge(&here)?;
    assert_eq!(here.digest(), there.digest());
    let after = Membership::fold(&there);

    // Where is a key? Its homes first, in distinct zones, then everybody else as fallback.
    let ring = after.ring();
    let partition = Position::of("carts", b"alice").partition(ring.partitions());
    let list: Vec<_> = ring.preference(partition).map(|member| member.id).collect();
    assert_eq!(list.len(), 5);
    assert_eq!(list[..3], *ring.homes(partition));

    // What moves where?
    let diff = before.ring().diff(ring)?;
    println!("{} tokens and {} copies move", diff.token_moves(), diff.transfers().count());
    Ok(())
}

//! Changes of the number of replicas, and regions.

use dynkv_ring::*;

use crate::common::{history, id};

/// Node `number` is in the zone with its tens.
fn member(number: u8) -> Member {
    Member::new(id(number)).with_zone((number / 10).to_string())
}

fn region(name: &str, zones: &str) -> Change {
    Layout::Regions(zones.chars().map(|it| (it.into(), name.into())).collect()).to_change().unwrap()
}

fn plan(changes: impl IntoIterator<Item = Change>) -> Result<Plan, PlanError> {
    let founding = Founding {
        id: FoundingId::new(7),
        cluster: "test".into(),
        partitions: PartitionCount::default(),
        replicas: 3,
        members: [10, 11, 20, 21, 30, 31].map(member).to_vec(),
    };
    Plan::new(&history(&[Entry::new(0, id(10), Change::Create(founding)).unwrap()]), changes)
}

#[test]
fn second_region_gets_three_replicas_of_each_partition() {
    let joins = [40, 41, 50, 60, 61, 62].map(member).map(Change::Join);
    let regions = [region("eu", "123"), region("us", "456")];
    let plan =
        plan(regions.into_iter().chain(joins).chain(Layout::Replicas(6).to_change())).unwrap();
    let after = plan.after();
    for partition in after.partitions().ids() {
        let parts = after.regions().split(after.ring().homes(partition));
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [3, 3]);
    }
    assert_eq!(after.founding().unwrap().replicas, 3);
}

#[test]
fn nodes_and_zones_keep_their_regions() {
    let named = |change| plan([region("eu", "1237"), region("us", "4"), change]);
    let place = |zone: &str| Change::Place { node: id(10), zone: zone.into(), host: "".into() };
    assert!(named(place("7")).is_ok());
    for change in [place("4"), place("9"), region("us", "15")] {
        assert!(named(change).unwrap_err().to_string().contains("keep their region"));
    }
    assert_eq!(named(Change::Remove(id(10))).unwrap().after().regions().of(&id(10)), Some("eu"));
    assert!(matches!(named(Change::Join(member(90))), Err(PlanError::NoRegion { .. })));
    assert!(matches!(plan([region("eu", "12")]), Err(PlanError::NoRegion { .. })));
}

#[test]
fn only_canonical_layouts_are_valid() {
    let other = |kind, payload: &[u8]| Change::Other { kind, payload: payload.into() };
    assert_eq!(region("eu", "ba"), other(33, b"\x01a\x02eu\x01b\x02eu"));
    assert_eq!(Layout::Replicas(6).to_change(), Ok(other(32, &[6])));
    for wrong in [&b""[..], b"\0", b"\x11", b"\x01a", b"\x01a\x02e", b"\x01b\x01e\x01a\x01e"] {
        assert!(other(32, wrong).validate().is_err() && other(33, wrong).validate().is_err());
    }
}

#[test]
fn each_region_has_fallbacks_on_six_further_hosts() {
    let on_host = |number: u8| member(number).with_host(format!("h{}", number / 2));
    let joins = (40..100).map(on_host).map(Change::Join);
    let regions = [region("eu", "1234"), region("us", "56789")];
    for n in [3, 5] {
        let replicas = Layout::Replicas(n).to_change().into_iter().filter(|_| n != 3);
        let plan = plan(regions.clone().into_iter().chain(joins.clone()).chain(replicas)).unwrap();
        let after = plan.after();
        for partition in after.partitions().ids() {
            let fallbacks = after.fallbacks(partition);
            let parts = after.regions().split(&fallbacks);
            assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [6, 6]);
            let nodes = fallbacks.iter().chain(after.ring().homes(partition));
            let hosts = nodes.map(|node| after.member(node).unwrap().member.host_id());
            assert_eq!(std::collections::BTreeSet::from_iter(hosts).len(), 12 + usize::from(n));
        }
    }
}

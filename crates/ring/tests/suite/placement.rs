//! The rules of the placement, checked against their definitions.

use std::collections::{BTreeMap, BTreeSet};

use dynkv_ring::{Member, NodeId, PartitionCount, PartitionId, Ring, RingError, Spread};
use proptest::prelude::*;

use crate::common::{cluster, id, member};

#[derive(Debug, Clone)]
enum Step {
    Join(Member),
    Leave(NodeId),
    Replace(NodeId, Member),
    Change(Member),
    Replicas(u8),
}

fn step() -> impl Strategy<Value = Step> {
    let node = || (0..24u8).prop_map(id);
    prop_oneof![
        4 => member().prop_map(Step::Join),
        3 => node().prop_map(Step::Leave),
        2 => (node(), member()).prop_map(|(old, new)| Step::Replace(old, new)),
        3 => member().prop_map(Step::Change),
        2 => (1..=5_u8).prop_map(Step::Replicas),
    ]
}

/// Applies a step; `false` if it was refused.
fn apply(ring: &mut Ring, step: &Step) -> bool {
    match step.clone() {
        Step::Join(member) => ring.join(member).is_ok(),
        Step::Leave(node) => ring.leave(node).is_ok(),
        Step::Replace(old, new) => ring.replace(old, new).is_ok(),
        Step::Change(member) => ring.change(member).is_ok(),
        Step::Replicas(replicas) => {
            ring.set_replica_count(replicas);
            true
        }
    }
}

fn ring(partitions: u32, replicas: u8, members: impl IntoIterator<Item = Member>) -> Ring {
    let mut ring = Ring::empty(PartitionCount::new(partitions).unwrap(), replicas);
    members.into_iter().for_each(|member| ring.join(member).unwrap());
    ring
}

fn copies(before: &Ring, after: &Ring) -> Vec<NodeId> {
    before.diff(after).unwrap().transfers().map(|transfer| transfer.to).collect()
}

fn load(ring: &Ring, node: &NodeId) -> u32 {
    ring.load(node).partitions
}

/// The copies that the new loads require at least.
fn fewest_copies(before: &Ring, after: &Ring) -> usize {
    let gained = after.members().map(|m| load(after, &m.id).saturating_sub(load(before, &m.id)));
    gained.sum::<u32>() as usize
}

/// Conflicts in a set of homes: zones used again, hosts used again, pairs of homes in one zone.
fn conflicts(homes: &[&Member]) -> (usize, usize, usize) {
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    homes.iter().for_each(|home| *zones.entry(home.zone_name()).or_default() += 1);
    let shares_host = |(index, home): (usize, &&Member)| {
        usize::from(homes[..index].iter().any(|other| other.shares_host_with(home)))
    };
    let pairs = zones.values().map(|count| count * (count - 1) / 2).sum();
    (homes.len() - zones.len(), homes.iter().enumerate().map(shares_host).sum(), pairs)
}

/// No home can be replaced, without more conflicts, by a node that would still be emptier.
///
/// A join moves replicas only to the `joined` node if it can. With more replicas than zones, that
/// may make room for a move between two other nodes, which the next other change then makes.
fn check_balance(ring: &Ring, joined: Option<NodeId>) -> Result<(), TestCaseError> {
    let only = joined.filter(|_| usize::from(ring.replica_count()) > ring.member_spread().zones);
    let may_take = |taker: &&Member| only.is_none_or(|joined| taker.id == joined);
    for partition in ring.partitions().ids() {
        let homes: Vec<&Member> =
            ring.homes(partition).iter().map(|home| ring.member(home).unwrap()).collect();
        for (index, giver) in homes.iter().enumerate() {
            for taker in ring.members().filter(may_take).filter(|taker| !homes.contains(taker)) {
                let mut others = homes.clone();
                others[index] = taker;
                let given = u64::from(load(ring, &giver.id) - 1) * u64::from(taker.weight);
                let taken = u64::from(load(ring, &taker.id) + 1) * u64::from(giver.weight);
                prop_assert!(
                    given <= taken || conflicts(&others) > conflicts(&homes),
                    "{partition} should move from {giver:?} to {taker:?}"
                );
            }
        }
    }
    Ok(())
}

/// Each partition has as many nodes, zones and hosts as possible, and the loads count them.
fn check_diversity(ring: &Ring) -> Result<(), TestCaseError> {
    let all = ring.member_spread();
    let most = |count: usize| count.min(usize::from(ring.replica_count()));
    let mut loads: BTreeMap<NodeId, (u32, u32)> = BTreeMap::new();
    for partition in ring.partitions().ids() {
        let Spread { nodes, zones, hosts, .. } = ring.spread_of(partition);
        prop_assert_eq!(
            (nodes, zones, hosts),
            (most(all.nodes), most(all.zones), most(all.hosts)),
            "{}",
            partition
        );
        let homes = ring.homes(partition);
        prop_assert_eq!(homes.len(), nodes);
        homes.iter().for_each(|home| loads.entry(*home).or_default().0 += 1);
        loads.entry(homes[0]).or_default().1 += 1;
    }
    for member in ring.members() {
        let load = ring.load(&member.id);
        let counted = loads.get(&member.id).copied().unwrap_or_default();
        prop_assert_eq!((load.partitions, load.firsts), counted);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn homes_are_diverse_and_balanced_after_any_changes(
        bits in 0..=6_u32,
        replicas in 1..=5_u8,
        first in member(),
        steps in proptest::collection::vec(step(), 0..30),
    ) {
        let mut ring = ring(1 << bits, replicas, [first]);
        for step in steps {
            let before = ring.clone();
            if !apply(&mut ring, &step) {
                prop_assert_eq!(&before, &ring, "a refused step changes nothing");
                continue;
            }
            check_diversity(&ring)?;
            let joined = if let Step::Join(member) = &step { Some(member.id) } else { None };
            check_balance(&ring, joined)?;
        }
    }

    #[test]
    fn changes_copy_only_what_they_need(
        bits in 4..=8_u32,
        replicas in 1..=3_u8,
        // So many that no node needs a replica of most partitions, which would limit the choice.
        weights in proptest::collection::vec(1..=3_u32, 36..48),
        weight in 1..=3_u32,
    ) {
        let members = weights.iter().zip(0..);
        let members = members.map(|(weight, node)| Member::new(id(node)).with_weight(*weight));
        let before = ring(1 << bits, replicas, members);
        let new = Member::new(id(100)).with_weight(weight);

        let mut joined = before.clone();
        joined.join(new.clone()).unwrap();
        let to = copies(&before, &joined);
        prop_assert_eq!(to.len() as u32, load(&joined, &new.id));
        prop_assert!(to.iter().all(|node| *node == new.id));

        let mut left = before.clone();
        left.leave(id(2)).unwrap();
        prop_assert_eq!(copies(&before, &left).len() as u32, load(&before, &id(2)));

        let mut replaced = before.clone();
        replaced.replace(id(2), Member::new(id(100)).with_weight(weights[2])).unwrap();
        let to = copies(&before, &replaced);
        prop_assert_eq!(to.len() as u32, load(&before, &id(2)));
        prop_assert!(to.iter().all(|node| *node == new.id));

        let mut heavier = before.clone();
        heavier.change(Member::new(id(2)).with_weight(weights[2] + weight)).unwrap();
        prop_assert!(copies(&before, &heavier).iter().all(|node| *node == id(2)));
    }

    #[test]
    fn preference_lists_begin_with_homes_and_visit_zones_in_turn(
        bits in 0..=5_u32,
        replicas in 1..=5_u8,
        members in crate::common::members(20),
    ) {
        let ring = ring(1 << bits, replicas, members);
        for partition in ring.partitions().ids() {
            let list = ring.preference_list(partition);
            let homes = ring.homes(partition);
            prop_assert_eq!(&list[..homes.len()], homes);
            prop_assert_eq!(list.iter().collect::<BTreeSet<_>>().len(), ring.members().len());
            let zone = |node: &NodeId| ring.member(node).unwrap().zone_name();
            let turn = |index: usize| {
                list[..index].iter().filter(|node| zone(node) == zone(&list[index])).count()
            };
            let turns: Vec<usize> = (homes.len()..list.len()).map(turn).collect();
            prop_assert!(turns.is_sorted(), "{:?}", turns);
        }
        let missing = PartitionId(ring.partitions().get());
        prop_assert!(ring.homes(missing).is_empty() && ring.preference_list(missing).is_empty());
    }
}

/// Twelve nodes join and twelve leave, in turn. Returns the copies made by joins and leaves, and
/// the median of the greatest load over the mean.
fn grow_and_shrink(zones: u32) -> (usize, usize, f64) {
    let mut ring = ring(1024, 3, cluster(0..12, zones));
    let (mut joins, mut leaves, mut fullest) = (0, 0, Vec::new());
    for step in 0..12 {
        let mut measure = |before: &Ring, after: &Ring| {
            let most = after.members().map(|member| load(after, &member.id)).max().unwrap();
            fullest.push(f64::from(most) * after.members().len() as f64 / 3072.0);
            copies(before, after).len()
        };
        let before = ring.clone();
        cluster(12 + step..13 + step, zones).for_each(|node| ring.join(node).unwrap());
        joins += measure(&before, &ring);
        let before = ring.clone();
        ring.leave(format!("n{:04}", step * 5 % 12)).unwrap();
        leaves += measure(&before, &ring);
    }
    fullest.sort_by(f64::total_cmp);
    (joins, leaves, fullest[12])
}

#[test]
fn joins_and_leaves_move_little_with_zones() {
    // The new nodes store 2,656 and 2,832 replicas, so no placement needs fewer copies.
    for (zones, joins_max, leaves_max, fullest_max) in
        [(1, 2832, 2840, 1.004), (3, 2656, 2670, 1.084), (4, 2832, 2860, 1.004)]
    {
        let (joins, leaves, fullest) = grow_and_shrink(zones);
        assert!(
            joins <= joins_max && leaves <= leaves_max && fullest <= fullest_max,
            "{zones} zones: {joins} and {leaves} copies, {fullest}"
        );
    }
}

#[test]
fn a_thousand_changes_cause_no_drift() {
    for zones in [1, 3, 5] {
        let mut ring = ring(256, 3, cluster(0..8, zones));
        let (mut made, mut fewest) = (0, 0);
        let mut random = 7_u32;
        for node in 8..1008 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let any =
                ring.members().nth(random as usize / 64 % ring.members().len()).unwrap().clone();
            let weight = 1 + random / 4096 % 4;
            let new = cluster(node..node + 1, zones).next().unwrap().with_weight(weight);
            let before = ring.clone();
            match random >> 29 {
                0..=2 if ring.members().len() < 20 => ring.join(new),
                0..=4 if ring.members().len() > 6 => ring.leave(any.id),
                5 => ring.change(any.with_weight(weight)),
                6 => ring.change(any.with_zone(new.zone)),
                _ => ring.replace(any.id, new),
            }
            .unwrap();
            if before.members().len() != ring.members().len() {
                made += copies(&before, &ring).len();
                fewest += fewest_copies(&before, &ring);
            }
        }
        check_diversity(&ring).unwrap();
        check_balance(&ring, None).unwrap();
        assert!(made as f64 <= 1.06 * fewest as f64, "{zones} zones: {made} copies, {fewest}");
    }
}

#[test]
fn first_homes_are_balanced() {
    for (nodes, zones) in [(3, 1), (12, 3), (40, 5)] {
        let mut ring = ring(1024, 3, cluster(0..nodes, zones));
        let due = 1024.0 / f64::from(nodes);
        let far = |ring: &Ring, due: f64| {
            let off = ring.members().map(|m| (f64::from(ring.load(&m.id).firsts) - due).abs());
            off.fold(0.0, f64::max)
        };
        assert!(far(&ring, due) <= 4.0, "{nodes} nodes, {zones} zones: {}", far(&ring, due));
        ring.leave("n0001").unwrap();
        let due = 1024.0 / f64::from(nodes - 1);
        assert!(far(&ring, due) <= 4.0, "{nodes} nodes, {zones} zones: {}", far(&ring, due));
    }
}

/// "The load handled by this node is evenly dispersed across the remaining available nodes"
/// (section 4.2).
#[test]
fn load_of_a_failed_node_is_dispersed() {
    for zones in [1, 3, 5] {
        let ring = ring(4096, 3, cluster(0..30, zones));
        let failed = "n0007".parse().unwrap();
        let mut heirs: BTreeMap<NodeId, u32> = BTreeMap::new();
        for partition in ring.partitions().ids().filter(|p| ring.homes(*p).contains(&failed)) {
            *heirs.entry(ring.preference_list(partition)[3]).or_default() += 1;
        }
        let (most, all) = (*heirs.values().max().unwrap(), heirs.values().sum::<u32>());
        assert!(heirs.len() >= 20 && most * 10 <= all, "{zones} zones: {heirs:?}");
    }
}

#[test]
fn join_changes_few_fallbacks() {
    let before = ring(1024, 3, cluster(0..30, 5));
    let mut after = before.clone();
    after.join(Member::new(id(1)).with_zone("z1")).unwrap();
    let same = before.partitions().ids().filter(|partition| {
        before.preference_list(*partition)[3] == after.preference_list(*partition)[3]
    });
    assert!(same.count() > 1024 * 3 / 4);
}

#[test]
fn more_nodes_than_partitions() {
    let ring = ring(4, 3, cluster(0..20, 4));
    assert_eq!(ring.members().filter(|member| load(&ring, &member.id) == 1).count(), 12);
    assert_eq!(ring.preference_list(PartitionId(3)).len(), 20);
}

/// Nodes of different versions must agree about the ring, so the placement can never change. If
/// this test fails, the code is wrong, not the test.
#[test]
fn placement_never_changes() {
    let fingerprint = |ring: &Ring| {
        let homes = ring.partitions().ids().flat_map(|partition| ring.homes(partition));
        let bytes = homes.flat_map(|home| home.as_str().bytes());
        bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        })
    };
    let mut ring = ring(256, 3, cluster(0..7, 3));
    let mut found = vec![fingerprint(&ring)];
    let node = |text: &str| text.parse::<NodeId>().unwrap();
    for step in [
        Step::Join(Member::new(id(1)).with_weight(3).with_zone("z1").with_host("h")),
        Step::Leave(node("n0002")),
        Step::Change(Member::new(node("n0004")).with_weight(5)),
        Step::Replace(node("n0005"), Member::new(id(2)).with_host("h")),
        Step::Change(Member::new(id(1)).with_zone("z4")),
        Step::Replicas(5),
        Step::Replicas(2),
    ] {
        assert!(apply(&mut ring, &step));
        found.push(fingerprint(&ring));
    }
    let pinned = [
        0x737d_aa8b_857a_4e68,
        0x874d_ea0c_03b5_fa75,
        0xca18_7499_75b3_3f09,
        0x1d10_10a8_df88_46c3,
        0xc2b7_f7f7_8974_cdec,
        0x1c25_4e76_1de9_e686,
        0x2927_cf9c_d21e_a8d3,
        0x89d2_b44b_6ff3_4201,
    ];
    assert_eq!(found, pinned, "{found:#018x?}");
}

#[test]
fn list_of_nodes_does_not_restore_a_ring() {
    let of = |nodes: &[&str]| Ring::new(nodes.iter().copied(), 3).unwrap();
    let copies = |from: &Ring, to: &Ring| from.diff(to).unwrap().transfers().count();
    let mut ring = of(&["n1", "n2", "n3", "n4", "n5"]);
    assert_eq!(copies(&ring, &of(&["n1", "n2", "n3", "n4", "n5"])), 0);
    ring.leave("n1").unwrap();
    assert!(copies(&ring, &of(&["n2", "n3", "n4", "n5"])) > 0);
}

#[test]
fn same_nodes_never_give_two_rings() {
    let unsorted = |node: &str| Err(RingError::Unsorted { node: node.parse().unwrap() });
    assert_eq!(Ring::new(["n2", "n1", "n3"], 2), unsorted("n1"));
    assert_eq!(Ring::new(["n1", "n2", "n10"], 2), unsorted("n10"));
    assert!(matches!(Ring::new(["n1", "n2", "n1"], 2), Err(RingError::DuplicateNode { .. })));

    let sorted = ["n1", "n10", "n2"];
    let mut joined = Ring::empty(PartitionCount::default(), 2);
    for node in sorted {
        joined.join(node).unwrap();
    }
    assert_eq!(Ring::new(sorted, 2), Ok(joined));
}

//! Plans must show exactly what happens when the changes are made.

use std::collections::BTreeSet;

use dynkv_ring::{
    Change, Departure, Entry, Founding, FoundingId, History, IgnoredReason, Member, Membership,
    NodeId, PartitionCount, PartitionId, Plan, PlanError, PlanId, Ring, Status, Warning,
};
use proptest::prelude::*;

use crate::common::{arrivals, history, id, member};

fn founded(partitions: u32, replicas: u8, members: Vec<Member>) -> History {
    let founding = Founding {
        id: FoundingId::new(7),
        cluster: "test".to_owned(),
        partitions: PartitionCount::new(partitions).unwrap(),
        replicas,
        members,
    };
    let mut history = History::new();
    history.insert(Entry::new(1, id(0), Change::Create(founding)).unwrap()).unwrap();
    history
}

fn plain(nodes: std::ops::RangeInclusive<u8>) -> Vec<Member> {
    nodes.map(|node| Member::new(id(node))).collect()
}

fn join(node: u8) -> Change {
    Change::Join(Member::new(id(node)))
}

/// The history with the changes added, each by another issuer.
fn applied(history: &History, changes: &[Change]) -> History {
    let mut history = history.clone();
    for (number, change) in (1..).zip(changes) {
        let time = history.latest_time().unwrap_or(0) + u64::from(number);
        history.insert(Entry::new(time, id(number), change.clone()).unwrap()).unwrap();
    }
    history
}

/// Every replica that `after` has and `before` lacks.
fn gained(before: &Ring, after: &Ring) -> BTreeSet<(PartitionId, NodeId)> {
    let homes = |ring: &Ring| -> BTreeSet<(PartitionId, NodeId)> {
        let each = |partition| ring.homes(partition).iter().map(move |node| (partition, *node));
        ring.partitions().ids().flat_map(each).collect()
    };
    homes(after).difference(&homes(before)).copied().collect()
}

/// A change that an operator could make.
fn operator_change() -> impl Strategy<Value = Change> {
    let node = || (0..24u8).prop_map(id);
    let new = || (member(), 1..=100u32).prop_map(|(member, weight)| member.with_weight(weight));
    prop_oneof![
        4 => new().prop_map(Change::Join),
        2 => node().prop_map(Change::Leave),
        1 => node().prop_map(Change::Remove),
        2 => (node(), new()).prop_map(|(old, new)| Change::Replace { old, new }),
        2 => (node(), 1..=100u32).prop_map(|(node, weight)| Change::Weight { node, weight }),
        2 => (node(), "z[1-3]", "h[1-5]?")
            .prop_map(|(node, zone, host)| Change::Place { node, zone, host }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn plan_matches_the_changed_membership(
        entries in arrivals(10),
        changes in proptest::collection::vec(operator_change(), 1..4),
    ) {
        let history = history(&entries);
        let after = applied(&history, &changes);
        let (had, has) = (Membership::fold(&history), Membership::fold(&after));
        let plan = match Plan::new(&history, changes.clone()) {
            Ok(plan) => plan,
            Err(PlanError::Node { .. } | PlanError::NoEffect { .. }) => {
                prop_assert!(has.ignored().len() > had.ignored().len());
                return Ok(());
            }
            Err(_) => return Ok(()),
        };
        prop_assert_eq!(plan.before().ring(), had.ring());
        prop_assert_eq!(plan.after().ring(), has.ring());
        prop_assert!(plan.after().members().eq(has.members()));
        prop_assert!(plan.after().departed().eq(has.departed()));
        prop_assert_eq!(has.ignored().len(), had.ignored().len());

        // The moves are exactly the difference, and each source has the data.
        let moves: BTreeSet<_> = plan.moves().iter().map(|m| (m.partition, m.to)).collect();
        prop_assert_eq!(moves.len(), plan.moves().len());
        prop_assert_eq!(&moves, &gained(had.ring(), has.ring()));
        for planned in plan.moves() {
            prop_assert!(had.ring().homes(planned.partition).contains(&planned.from));
            prop_assert!(has.departure(&planned.from) != Some(Departure::Removed));
        }
        prop_assert_eq!(plan.moves_by_pair().values().sum::<u32>() as usize, moves.len());
        prop_assert_eq!(plan.keeps_placement(), had.ring().diff(has.ring()).unwrap().is_empty());

        let mut calls_for = 0.0;
        for share in plan.shares() {
            prop_assert_eq!(share.after.is_some(), has.member(&share.node).is_some());
            prop_assert_eq!(share.before.is_some(), had.member(&share.node).is_some());
            calls_for += share.fair_share;
        }
        let stored: u32 = plan.shares().iter().filter_map(|share| share.after).map(|load| load.partitions).sum();
        prop_assert!((calls_for - f64::from(stored)).abs() < 0.001);
    }

    #[test]
    fn no_partition_loses_distinct_nodes(
        entries in arrivals(10),
        changes in proptest::collection::vec(operator_change(), 1..4),
    ) {
        let history = history(&entries);
        let Ok(plan) = Plan::new(&history, changes) else { return Ok(()) };
        let (had, has) = plan.spread();
        prop_assert!(has.nodes >= had.nodes.min(usize::from(plan.after().replicas())));
        // A partition gets fewer zones only if the members have fewer.
        let replicas = usize::from(plan.after().replicas());
        let possible = plan.after().ring().member_spread().zones.min(replicas);
        prop_assert!(has.zones >= had.zones.min(possible).min(has.nodes));
    }

    #[test]
    fn members_keep_everything_if_there_are_few(
        members in 1..=4u8,
        replicas in 4..=5u8,
        bits in 0..=6u32,
        changes in proptest::collection::vec(operator_change(), 1..30),
    ) {
        let history = founded(1 << bits, replicas, plain(0..=members - 1));
        let stays =
            |change: &Change| matches!(change, Change::Weight { .. } | Change::Place { .. });
        let changes: Vec<Change> = changes.into_iter().filter(stays).collect();
        let ring = Membership::fold(&applied(&history, &changes)).ring().clone();
        for partition in ring.partitions().ids() {
            let homes: BTreeSet<_> = ring.homes(partition).iter().copied().collect();
            prop_assert_eq!(homes.len(), usize::from(members));
        }
    }
}

#[track_caller]
fn refused(history: &History, changes: impl IntoIterator<Item = Change>) -> PlanError {
    Plan::new(history, changes).expect_err("it was not refused")
}

#[test]
fn senseless_changes_are_refused() {
    let node = |node: u8, reason: IgnoredReason| PlanError::Node { node: id(node), reason };
    let four = founded(64, 3, plain(1..=4));
    let departed = applied(
        &four,
        &[Change::Leave(id(4)), Change::Left(id(4)), join(5), join(6), Change::Leave(id(6))],
    );
    let replace = |old: u8, new: u8| Change::Replace { old: id(old), new: Member::new(id(new)) };
    for (change, expected) in [
        (Change::Leave(id(9)), node(9, IgnoredReason::UnknownNode)),
        (Change::Remove(id(9)), node(9, IgnoredReason::UnknownNode)),
        (join(4), node(4, IgnoredReason::Departed)),
        (replace(1, 4), node(1, IgnoredReason::Departed)),
        (join(1), node(1, IgnoredReason::AlreadyMember)),
        (replace(1, 2), node(2, IgnoredReason::AlreadyMember)),
        (Change::Leave(id(6)), node(6, IgnoredReason::AlreadyLeaving)),
        (Change::Left(id(1)), node(1, IgnoredReason::NotLeaving)),
    ] {
        assert_eq!(refused(&departed, [change]), expected);
    }
    assert_eq!(refused(&four, []), PlanError::NoChanges);
    assert_eq!(
        refused(&History::new(), [Change::Other { kind: 256, payload: vec![] }, join(1)]),
        node(1, IgnoredReason::NotFounded)
    );
    for weight in [0, 101] {
        let change = Change::Weight { node: id(1), weight };
        assert!(matches!(refused(&four, [change]), PlanError::Invalid(_)));
    }
    let founding = four.entries().next().unwrap().change().clone();
    assert_eq!(
        refused(&four, [founding]),
        PlanError::NoEffect { reason: IgnoredReason::AlreadyFounded }
    );
}

#[test]
fn too_few_or_too_many_nodes_are_refused() {
    let four = founded(64, 3, plain(1..=4));
    Plan::new(&four, [Change::Leave(id(1))]).unwrap();
    assert_eq!(
        refused(&four, [Change::Leave(id(1)), Change::Remove(id(2))]),
        PlanError::TooFewNodes { before: 4, nodes: 2, replicas: 3 }
    );
    // A cluster with fewer nodes than replicas may still grow and replace nodes.
    let two = founded(64, 3, plain(1..=2));
    Plan::new(&two, [Change::Replace { old: id(1), new: Member::new(id(3)) }]).unwrap();
    assert!(matches!(refused(&two, [Change::Leave(id(1))]), PlanError::TooFewNodes { .. }));
    assert_eq!(
        refused(&founded(4, 3, plain(1..=4)), [join(5)]),
        PlanError::MoreNodesThanPartitions { nodes: 5, partitions: 4 }
    );

    // Removing all homes of a partition at once is refused.
    let six = founded(64, 3, plain(1..=6));
    let three = Plan::new(&six, [Change::Remove(id(1)), Change::Remove(id(2))]).unwrap();
    assert!(three.warnings().iter().any(|warning| matches!(warning, Warning::MajorityGone { .. })));
    assert_eq!(three.removed_at_once().collect::<Vec<_>>(), [id(1), id(2)]);
    let all = refused(&six, [1, 2, 3].map(|node| Change::Remove(id(node))));
    assert!(matches!(all, PlanError::NoSource { .. }), "{all}");
}

#[test]
fn harmless_changes_may_move_data_together() {
    let history = founded(16, 2, plain(1..=3));
    let on_one_host =
        |node| Change::Place { node: id(node), zone: String::new(), host: "h".into() };
    for node in [1, 2] {
        assert!(Plan::new(&history, [on_one_host(node)]).unwrap().keeps_placement());
    }
    assert!(!Plan::new(&history, [on_one_host(1), on_one_host(2)]).unwrap().moves().is_empty());
}

#[test]
fn sources_are_the_nodes_that_give_data_up() {
    let four = founded(64, 3, plain(1..=4));
    let leave = Plan::new(&four, [join(5), Change::Leave(id(4))]).unwrap();
    assert!(leave.moves().iter().any(|planned| planned.from == id(4)));
    let shares = leave.shares();
    let of = |node: u8| shares.iter().find(|share| share.node == id(node)).unwrap();
    assert_eq!((of(4).status, of(4).after.unwrap().partitions), (Some(Status::Leaving), 0));
    assert_eq!((of(5).before, of(5).after.unwrap().partitions, of(5).fair_share), (None, 48, 48.0));

    // A removed node is never a source. A replaced node is one only if no other node has the data.
    let remove = Plan::new(&four, [Change::Remove(id(4))]).unwrap();
    assert!(remove.moves().iter().all(|planned| planned.from != id(4)));
    let replace = |history: &History| {
        Plan::new(history, [Change::Replace { old: id(4), new: Member::new(id(5)) }]).unwrap()
    };
    assert!(
        replace(&four).moves().iter().all(|planned| planned.from != id(4) && planned.to == id(5))
    );
    let single = replace(&founded(64, 1, plain(1..=4)));
    assert!(
        single.moves().iter().all(|planned| planned.from == id(4)) && single.moves().len() == 16
    );
}

#[test]
fn warnings_name_what_to_consider() {
    let warned = |history: &History, changes: &[Change]| -> Vec<String> {
        let plan = Plan::new(history, changes.to_vec()).unwrap();
        plan.warnings().iter().map(ToString::to_string).collect()
    };
    let zoned =
        |node: u8, zone: &str, host: &str| Member::new(id(node)).with_zone(zone).with_host(host);
    let good = founded(64, 2, vec![zoned(1, "a", "h1"), zoned(2, "b", "h2")]);
    assert_eq!(
        warned(&good, &[Change::Join(zoned(3, "a", "h3")), Change::Join(zoned(4, "b", "h4"))]),
        [""; 0]
    );
    let shared =
        warned(&good, &[Change::Place { node: id(2), zone: "a".into(), host: "h1".into() }]);
    assert!(shared[0].starts_with("there are fewer zones (1) than replicas (2)"), "{shared:?}");
    assert_eq!(shared[1], "64 partitions have two replicas on one host, the first of them 0");
    let few = warned(&founded(64, 3, plain(1..=1)), &[join(2)]);
    assert_eq!(few[0], "there are fewer nodes (2) than replicas (3): each node keeps everything");
    let rounded = warned(&founded(4, 1, plain(1..=2)), &[join(3)]);
    assert!(
        rounded[0].contains("its weight calls for 1.3") && rounded[0].ends_with("tenth: 3)"),
        "{rounded:?}"
    );
}

#[test]
fn id_identifies_history_and_changes() {
    let four = founded(64, 3, plain(1..=4));
    let plan = Plan::new(&four, [join(5), join(6)]).unwrap();
    assert!(plan.id().is_of(four.digest()) && plan.history_digest() == four.digest());
    assert_eq!(plan.id(), Plan::new(&four, [join(5), join(6)]).unwrap().id());
    assert_eq!(plan.id().to_string().parse::<PlanId>().unwrap(), plan.id());
    let reversed = Plan::new(&four, [join(6), join(5)]).unwrap().id();
    assert!(reversed.history == plan.id().history && reversed.changes != plan.id().changes);
    let later = applied(&four, &[Change::Weight { node: id(1), weight: 1 }]);
    let moved = Plan::new(&later, [join(5), join(6)]).unwrap().id();
    assert!(moved.history != plan.id().history && moved.changes == plan.id().changes);
    assert!(!plan.id().is_of(later.digest()));
    for wrong in
        ["", "-", "0-0", "+000000000000000-0000000000000000", "00000000000000000-000000000000000"]
    {
        assert!(wrong.parse::<PlanId>().is_err(), "{wrong}");
    }
}

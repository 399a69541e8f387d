use dynkv_quorum::{Contact, Counting};
use dynkv_ring::{Change, Entry, Founding, FoundingId, Layout, Member, PartitionCount};

use super::*;
use crate::{
    BucketChange, BucketQuorum, BucketTtl, Feature, Level, Quorum, RecoveryChange, Revocation,
    lacks_majority,
};

fn ids<T: FromIterator<NodeId>>(names: &str) -> T {
    names.split_whitespace().map(|name| name.parse().unwrap()).collect()
}

/// The first letter of a node names its host and its zone. The zones x, y and z are far away.
struct Cluster {
    history: History,
    replies: BTreeMap<NodeId, HoldingReply>,
}

impl Cluster {
    fn new(members: &str, replicas: u8) -> Cluster {
        Cluster::founded_at(Level::LATEST, members, replicas)
    }

    fn founded_at(level: Level, members: &str, replicas: u8) -> Cluster {
        let region = |zone: char| (zone.into(), if zone < 'x' { "eu" } else { "us" }.into());
        let regions = Layout::Regions("abcdxyz".chars().map(region).collect());
        Cluster::founded_with(Some(regions), level, members, replicas)
    }

    fn founded_with(regions: Option<Layout>, level: Level, members: &str, replicas: u8) -> Cluster {
        let member = |id: &NodeId| {
            Member::new(*id).with_host(&id.as_str()[..1]).with_zone(&id.as_str()[..1])
        };
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: PartitionCount::new(8).unwrap(),
            replicas,
            members: ids::<Vec<_>>(members).iter().map(member).collect(),
        };
        let named = [Quorum::Majority, Quorum::Local, Quorum::Remote];
        let changes = [Change::Create(founding)]
            .into_iter()
            .chain(regions.map(|regions| regions.to_change().unwrap()))
            .chain(level.features().map(|feature| feature.to_change()))
            .chain(named.map(|quorum| BucketQuorum::new(quorum.name(), quorum).to_change()));
        let (mut history, issuer) = (History::new(), ids::<Vec<_>>(members)[0]);
        for (time, change) in (1..).zip(changes) {
            history.insert(Entry::new(time, issuer, change).unwrap()).unwrap();
        }
        Cluster { history, replies: BTreeMap::new() }
    }

    /// A further node joins. All members have announced their disks.
    fn joined(mut self, name: &str) -> Cluster {
        let new: NodeId = name.parse().unwrap();
        let members =
            Vec::from_iter(Membership::fold(&self.history).members().map(|it| it.member.id));
        let disks = members.into_iter().chain([new]).map(|node| Change::Disk { node, disk: 9 });
        let join = Change::Join(Member::new(new).with_host(name).with_zone(name));
        for change in [join].into_iter().chain(disks) {
            let time = self.history.latest_time().unwrap() + 1;
            self.history.insert(Entry::new(time, new, change).unwrap()).unwrap();
        }
        self
    }

    /// The nodes that have replied so far miss this change.
    fn then(mut self, change: Change) -> Cluster {
        let time = self.history.latest_time().unwrap() + 1;
        let issuer = match change {
            Change::Disk { node, .. } => node,
            _ => "a".parse().unwrap(),
        };
        self.history.insert(Entry::new(time, issuer, change).unwrap()).unwrap();
        self
    }

    /// These nodes say that `holders` have all partitions.
    fn told(mut self, nodes: &str, epoch: u64, holders: &str) -> Cluster {
        let holders = ids::<Vec<_>>(holders).into_iter().map(|node| Holder { node, disk: 0 });
        let of = |partition| Configuration { partition, epoch, members: holders.clone().collect() };
        let mut reply = HoldingReply::new((0..8).map(of));
        reply.view = Digest(u128::from_be_bytes(self.history.digest()));
        reply.is_serving = true;
        let buckets = Buckets::fold(&Membership::fold(&self.history));
        reply.basis = Some(Basis::of(&self.history, &buckets));
        self.replies.extend(ids::<Vec<_>>(nodes).into_iter().map(|node| (node, reply.clone())));
        self
    }

    fn with(mut self, nodes: &str, change: impl Fn(&mut HoldingReply)) -> Cluster {
        for node in ids::<Vec<_>>(nodes) {
            change(self.replies.get_mut(&node).unwrap());
        }
        self
    }

    fn holdings(self) -> Holdings {
        Holdings::new(&self.history, Membership::fold(&self.history), self.replies)
    }

    /// Whether the nodes that have replied have all writes.
    fn has_all(self, bucket: &str) -> &'static str {
        let asked = self.replies.keys().copied().collect();
        word(&self.holdings().has_all_writes(&[bucket], &asked))
    }
}

fn word(answer: &Answer) -> &'static str {
    match answer {
        Answer::Yes => "yes",
        Answer::No(_) => "no",
        Answer::Unknown(_) => "unknown",
    }
}

#[test]
fn present_holders_count_and_planned_ones_do_not() {
    let growing = || Cluster::new("a1 a2 a3 b c", 3);
    assert_eq!(growing().told("b c", 0, "a1 a2 a3").has_all(""), "no");
    assert_eq!(growing().told("b c", 1, "a1 b c").has_all(""), "yes");
    assert_eq!(growing().told("a1 a2 a3 b", 0, "a1 a2 a3").has_all(""), "yes");
    let lagging = growing().told("b", 1, "a1 b c").told("c", 0, "a1 a2 a3");
    assert_eq!(lagging.has_all(""), "unknown");
}

/// With only the hosts a and b, the two nodes of b could acknowledge a write alone.
#[test]
fn host_counts_once_only_after_it_has_caught_up() {
    let grown = || Cluster::new("a1 a2 b1 b2", 3).joined("c").told("a1 a2 c", 1, "b1 a1 c");
    let with_laggards = |names: &'static str| {
        let laggards = Vec::from_iter(ids::<Vec<_>>(names).into_iter().map(|node| (node, 0)));
        grown().with("c", |it| it.laggards = Some(laggards.clone())).has_all("")
    };
    assert_eq!(grown().has_all(""), "unknown");
    assert_eq!(with_laggards("b1 b2 c"), "unknown");
    assert_eq!(with_laggards("a1 a2 c"), "yes");
}

/// Before `resilience`, b1 could keep a write as a home replica, and b2 its only other copy.
#[test]
fn host_that_has_counted_singly_must_catch_up() {
    let resilience = Feature::from_number(6).unwrap().to_change();
    let founded = |level| {
        let disk = |node| Change::Disk { node, disk: 9 };
        let cluster = Cluster::founded_at(level, "a b1 b2 c", 3);
        ids::<Vec<_>>("a b1 b2 c").into_iter().map(disk).fold(cluster, Cluster::then)
    };
    let enabled = || founded(Level(5)).then(resilience.clone());
    let migrated = || {
        let mut cluster = founded(Level(5));
        let entry = Entry::new(2, "migration".parse().unwrap(), resilience.clone());
        cluster.history.insert(entry.unwrap()).unwrap();
        cluster
    };
    // `None` stands for the replies of the last release.
    let told = |cluster: Cluster, present: &str, caught_up: Option<&str>| {
        let cluster = cluster.told(present, 0, "a b1 c");
        let cluster = cluster.with(present, |it| it.laggards = Some(Vec::new()));
        cluster.with("a", |it| it.caught_up = caught_up.map(ids))
    };
    for (present, caught_up, expected) in [
        ("a c", None, "unknown"),
        ("a c", Some(""), "unknown"),
        ("a c", Some("b1"), "unknown"),
        ("a c", Some("b1 b2"), "yes"),
        ("a c b1", Some(""), "yes"),
        ("a b1 b2", None, "yes"),
    ] {
        let verdict = |cluster| told(cluster, present, caught_up).has_all("");
        assert_eq!(verdict(enabled()), expected, "{present}: {caught_up:?}");
        assert_eq!(verdict(migrated()), expected, "{present}: {caught_up:?}");
        assert_eq!(verdict(founded(Level::LATEST)), "yes");
    }
    let is_awaited = |caught_up| {
        let holdings = told(enabled(), "a b1 b2 c", caught_up).holdings();
        holdings.awaits_voucher(&ids::<Vec<_>>("b1 b2"))
    };
    assert_eq!([None, Some(""), Some("b1 b2")].map(is_awaited), [false, true, false]);

    // Only the host b is upgraded, so no other member will ever see b1 catch up.
    let upgraded = told(enabled().then(set_w("1")), "a b1 b2 c", None);
    let upgraded = upgraded.with("b1", |it| it.caught_up = Some(ids("b2")));
    let upgraded = upgraded.with("b2", |it| it.caught_up = Some(ids("b1")));
    assert!(!upgraded.holdings().awaits_voucher(&ids::<Vec<_>>("b2")));
}

/// Before the level, two of five replicas could acknowledge a write.
#[test]
fn higher_default_counts_only_after_members_have_caught_up() {
    const ALL: &str = "a b c d e";
    let founded = |level| {
        let cluster = Cluster::founded_with(None, level, ALL, 5);
        let disks = ids::<Vec<_>>(ALL).into_iter().map(|node| Change::Disk { node, disk: 9 });
        disks.fold(cluster, Cluster::then)
    };
    let safety = Feature::from_number(Level::SAFETY.0).unwrap();
    let enabled = || founded(Level::FLOOR).then(safety.to_change());
    let without_two = |cluster: Cluster, laggards: &str| {
        let laggards = Vec::from_iter(ids::<Vec<_>>(laggards).into_iter().map(|node| (node, 0)));
        let cluster = cluster.told("a b c", 0, ALL);
        cluster.with("a", |it| it.laggards = Some(laggards.clone())).has_all("")
    };
    assert_eq!(without_two(founded(Level::FLOOR), "a"), "no");
    assert_eq!(without_two(enabled(), "a d e"), "unknown");
    assert_eq!(without_two(enabled(), "a"), "yes");
    assert_eq!(without_two(founded(Level::SAFETY), ALL), "yes");

    // They may answer a client while they are cut off from the others.
    let laggards = Vec::from_iter(ids::<Vec<_>>("a d e").into_iter().map(|node| (node, 0)));
    let answering = enabled().told(ALL, 0, ALL);
    let answering = ids::<Vec<_>>(ALL).into_iter().fold(answering, |cluster, node| {
        cluster.with(node.as_str(), |it| it.laggards = Some(laggards.clone()))
    });
    assert_eq!(answering.holdings().out_of_touch(), ids::<Vec<_>>("a d e"));

    // Without any report, no partition is known to be safe.
    let untold = enabled().holdings();
    assert_eq!(word(&untold.rules_out_former_quorums(&[""], &untold.out_of_touch())), "unknown");
}

#[test]
fn conditions_need_a_majority_of_the_holders() {
    let decides = |replicas, holders, up| {
        let holdings = Cluster::new("a b c", replicas).told("a b c", 0, holders).holdings();
        word(&holdings.decides(&ids(up)))
    };
    assert_eq!([decides(3, "a b c", "a b"), decides(3, "a b c", "a")], ["yes", "no"]);
    assert_eq!(decides(2, "a b", "a c"), "no");
}

fn set_w(w: &str) -> Change {
    let mut change = BucketChange::new("b");
    change.set("w", w).unwrap();
    change.to_change()
}

#[test]
fn only_a_change_of_members_voids_a_reply() {
    let missed = |change| Cluster::new("a b c d", 3).told("a b d", 0, "a b c").then(change);
    let ttl = BucketTtl { bucket: "b".into(), ttl_ms: Some(1) }.to_change();
    let revocation = Revocation::Client { name: "app".into(), until_s: 1 }.to_change();
    for change in [ttl.clone(), revocation, set_w("3")] {
        assert_eq!(missed(change).has_all("b"), "yes");
    }
    assert_eq!(missed(Change::Leave("d".parse().unwrap())).has_all("b"), "unknown");
    let of_old_nodes = missed(ttl).with("a b", |reply| reply.basis = None);
    assert_eq!(of_old_nodes.has_all("b"), "unknown");
}

#[test]
fn quorums_of_each_reply_count() {
    let raised = |behind: &str, others: &str| {
        let cluster = Cluster::new("a b c", 3).then(set_w("1")).told(behind, 0, "a b c");
        cluster.then(set_w("2")).told(others, 0, "a b c").has_all("b")
    };
    assert_eq!([raised("", "a b"), raised("b", "a"), raised("b", "a c")], ["yes", "no", "yes"]);
}

#[test]
fn disk_that_has_missed_a_growth_is_missed() {
    let a: NodeId = "a".parse().unwrap();
    let former = Holder { node: a, disk: Holder::FIRST_DISK };
    // Each of b and c has seen a pass so many of the two stages with its former disk.
    let missed = |then: Option<RecoveryChange>, passed: [u32; 2]| {
        let grown = Cluster::new("a", 3).joined("b").joined("c");
        let changes = [Change::Disk { node: a, disk: 5 }].into_iter();
        let changes = changes.chain(then.map(|change| change.to_change()));
        let mut cluster = changes.fold(grown, Cluster::then).told("a b c", 2, "a b c");
        for (node, passed) in ["b", "c"].into_iter().zip(passed) {
            cluster = cluster.with(node, |reply| {
                reply.laggards = Some(vec![(a, 0)]);
                reply.former_disks = vec![(former.clone(), passed)];
            });
        }
        let holdings = cluster.holdings();
        (holdings.missed_disks().len(), word(&holdings.has_all_writes(&[""], &ids("a b c"))))
    };
    assert_eq!(missed(None, [0, 0]), (1, "unknown"));
    // In the second stage, each write had two copies.
    assert_eq!(missed(None, [0, 1]), (0, "yes"));
    assert_eq!(missed(None, [0, 2]), (0, "yes"));
    let accepted = RecoveryChange::LossAccepted(vec![former.clone()]);
    let returned = RecoveryChange::Returned { node: a, was: 9, disk: 5 };
    assert_eq!([accepted, returned].map(|change| missed(Some(change), [0, 0])), [(0, "yes"); 2]);
}

#[test]
fn only_a_node_that_can_be_vouched_for_is_awaited() {
    let is_awaited = |vouching: &str, passed: u32| {
        let c = ids::<Vec<_>>("c");
        let grown = Cluster::new("a", 3).joined("b").joined("c").told("a b c", 2, "a b c");
        let grown = grown.with(vouching, |it| it.laggards = Some(vec![(c[0], passed)]));
        grown.holdings().awaits_voucher(&c)
    };
    assert!(is_awaited("a c", 0));
    assert!(!is_awaited("a c", 1) && !is_awaited("a b", 0) && !is_awaited("c", 0));
}

#[test]
fn nodes_that_leave_together_do_not_vouch_for_each_other() {
    let is_awaited = |voucher: &str| {
        let all = "a1 a2 a3 b c";
        let leaving = ids::<Vec<_>>("a1 a2 a3");
        let grown = Cluster::new("a1 a2 a3", 3).joined("b").joined("c").told(all, 2, "a1 b c");
        let laggards = Vec::from_iter(leaving.iter().map(|node| (*node, 0)));
        let grown = grown.with(all, |it| it.laggards = Some(laggards.clone()));
        let grown = grown.with(voucher, |it| it.laggards = Some(vec![laggards[1]]));
        grown.holdings().awaits_voucher(&leaving)
    };
    assert_eq!(["a2", "b"].map(is_awaited), [true, false]);
}

/// No reply says that its node is placed, because each may still have a partition to hand over.
#[test]
fn member_with_former_replicas_is_out_of_touch() {
    let grown = || Cluster::new("a", 3).joined("b").joined("c").told("a b", 2, "a b c");
    assert_eq!(grown().holdings().out_of_touch(), ids::<Vec<_>>("c"));
    assert_eq!(grown().told("c", 0, "a").holdings().out_of_touch(), ids::<Vec<_>>("c"));
    assert_eq!(grown().told("c", 2, "a b c").holdings().out_of_touch(), ids::<Vec<_>>(""));
}

#[test]
fn laggard_counts_with_the_stages_that_it_has_missed() {
    let has_all = |passed| {
        let grown = Cluster::new("a", 3).joined("b").joined("c").told("a b", 2, "a b c");
        grown.with("a", |it| it.laggards = Some(vec![(ids::<Vec<_>>("c")[0], passed)])).has_all("")
    };
    assert_eq!([0, 1].map(has_all), ["unknown", "yes"]);
}

#[test]
fn answer_of_every_member_is_no_proof() {
    let all = || Cluster::new("a b c", 3).told("a b c", 0, "a b c");
    assert_eq!(all().has_all(""), "yes");
    assert_eq!(all().with("a", |it| it.is_serving = false).has_all(""), "yes");
    assert_eq!(all().with("a b", |it| it.is_serving = false).has_all(""), "unknown");
    assert_eq!(all().with("a b", |it| it.is_refilling = true).has_all(""), "unknown");
    assert_eq!(word(&all().holdings().is_at_rest()), "no");
    let placed = || all().with("a b c", |it| it.is_placed = true);
    assert_eq!(word(&placed().holdings().is_at_rest()), "yes");
    assert_eq!(word(&placed().with("a", |it| it.is_serving = false).holdings().is_at_rest()), "no");
}

#[test]
fn restored_disk_is_a_copy_and_an_empty_one_is_not() {
    const ALL: &str = "a b c x y z";
    let keeps = |is_restored| {
        let waiting = Cluster::new(ALL, 6).told("a b c", 0, ALL).with("a b c", |it| {
            it.is_serving = false;
            it.is_restored = is_restored;
        });
        word(&waiting.holdings().keeps_a_copy(&ids("x y z")))
    };
    assert_eq!([true, false].map(keeps), ["yes", "unknown"]);
    let one_left =
        Cluster::new("a b", 2).told("a b", 0, "a b").with("b", |it| it.is_serving = false);
    assert_eq!(word(&one_left.holdings().keeps_a_copy(&ids("a"))), "unknown");
}

#[test]
fn region_needs_a_majority_of_its_own() {
    let membership = Membership::fold(&Cluster::new("a b c x y", 5).history);
    let homes: Vec<NodeId> = ids("a b c x y");
    let up: Vec<NodeId> = ids("a b c x");
    let lacks = |region| lacks_majority(membership.regions(), &homes, region, |it| up.contains(it));
    assert_eq!([None, Some("eu"), Some("us")].map(lacks), [false, false, true]);
}

/// A watch knows only its sources, and not the other holders.
#[test]
fn source_outlasts_only_members_that_cannot_have_written_alone() {
    let (members, mut outlasted) = (ids::<Vec<_>>("a b c x y"), 0);
    let membership = Membership::fold(&Cluster::new("a b c x y", 3).history);
    let some = |bits: u8| (0..5).filter(move |at| bits >> at & 1 == 1).map(|at| members[at]);
    let regions = membership.regions();
    for (homes, silent) in (1..32).flat_map(|homes| (0..32).map(move |silent| (homes, silent))) {
        let (homes, unread) = (Vec::from_iter(some(homes)), Vec::from_iter(some(homes & silent)));
        for quorum in [Quorum::None, Quorum::Majority, Quorum::Local, Quorum::Remote] {
            if homes.iter().any(quorum.outlasts(regions, some(silent))) {
                assert!(!quorum.may_write(regions, &homes, &unread), "{unread:?} of {homes:?}");
                outlasted += 1;
            }
        }
    }
    assert_eq!(outlasted, 7 * 24 + 3 * 28);
}

#[test]
fn doubtful_disk_proves_nothing() {
    let two = || Cluster::new("a b c", 3).told("a b", 0, "a b c");
    assert_eq!(two().has_all(""), "yes");
    assert_eq!(two().with("b", |it| it.is_refilling = true).has_all(""), "unknown");
    assert_eq!(two().with("b", |it| it.is_serving = false).has_all(""), "unknown");
    assert_eq!(
        two().with("b", |it| (it.view, it.basis) = (Digest(1), None)).has_all(""),
        "unknown"
    );
    assert_eq!(two().with("b", |it| it.sealed = (3..4).collect()).has_all(""), "unknown");
    assert_eq!(two().with("a b", |it| it.disks.clear()).has_all(""), "unknown");
}

#[test]
fn replies_without_partitions_vouch_for_a_ring_at_rest() {
    let bare = |it: &mut HoldingReply| {
        it.partitions.clear();
        it.is_placed = true;
    };
    let two = || Cluster::new("a b c", 3).told("a b", 0, "a b c");
    assert_eq!(two().with("b", bare).has_all(""), "yes");
    assert_eq!(two().with("a b", bare).has_all(""), "yes");
    let moving = || two().with("a b", bare).with("b", |it| it.is_placed = false);
    assert_eq!(moving().has_all(""), "unknown");
    assert_eq!(word(&moving().holdings().keeps_a_copy(&ids("c"))), "unknown");
}

#[test]
fn named_quorum_decides_which_nodes_suffice() {
    const ALL: &str = "a b c x y z";
    for (asked, expected) in [
        ("a b c", ["no", "yes", "no", "yes"]),
        ("a b x y", ["no", "yes", "yes", "yes"]),
        ("a b x", ["no", "yes", "no", "no"]),
        ("a b", ["no", "no", "no", "no"]),
    ] {
        let answer = |bucket| Cluster::new(ALL, 6).told(asked, 0, ALL).has_all(bucket);
        assert_eq!(["", "majority", "local", "remote"].map(answer), expected, "{asked}");
    }
}

/// While x was the only replica of its region, it acknowledged a write with a hint on z. Then x
/// lost its disk, and the partitions moved on.
#[test]
fn lost_disk_may_have_been_alone_in_its_region() {
    let x: NodeId = "x".parse().unwrap();
    let has_all = |bucket, disks: &[u64], asked, is_refilling| {
        let disks = disks.iter().map(|&disk| Change::Disk { node: x, disk });
        let cluster = disks.fold(Cluster::new("a b c x y z", 4), Cluster::then);
        let mut cluster = cluster.told(asked, 3, "a b c y");
        cluster.replies.entry(x).and_modify(|reply| reply.is_refilling = is_refilling);
        cluster.has_all(bucket)
    };
    assert_eq!(has_all("local", &[1, 2], "a b c x y", true), "unknown");
    assert_eq!(has_all("local", &[1, 2], "a b c y", false), "unknown");
    assert_eq!(has_all("local", &[1, 2], "a b c x y", false), "yes");
    assert_eq!(has_all("local", &[1, 2], "a b c x y z", true), "yes");
    assert_eq!(has_all("local", &[1], "a b c y", false), "yes");
    assert_eq!(has_all("remote", &[1, 2], "a b c x y", true), "yes");
    assert_eq!(has_all("remote", &[1, 2], "a b x y z", true), "unknown");
    assert_eq!(has_all("majority", &[1, 2], "a b x y z", true), "yes");
}

#[test]
fn region_must_keep_a_majority() {
    const ALL: &str = "a b c x y";
    let holdings = Cluster::new(ALL, 5).told(ALL, 0, ALL).holdings();
    let survives = |lost| holdings.survives(&ids(lost)).objection();
    assert_eq!(survives("a"), None);
    assert!(survives("a b").unwrap().contains("too few replicas elsewhere"));
    assert!(survives("x").unwrap().contains("needs 2 of x, y"));
    let serves = |bucket, region, up| word(&holdings.serves(&[bucket], Some(region), &ids(up)));
    assert_eq!([serves("local", "eu", "a b"), serves("remote", "eu", "a b")], ["yes", "no"]);
    assert_eq!([serves("remote", "eu", "a b x"), serves("local", "us", "a b x")], ["yes", "no"]);
}

#[test]
fn only_copy_is_named() {
    let keeps = |holders, lost| {
        word(&Cluster::new("a b c", 3).told("c", 0, holders).holdings().keeps_a_copy(&ids(lost)))
    };
    assert_eq!([keeps("a", "a"), keeps("a b", "a b")], ["no", "no"]);
    assert_eq!([keeps("a b", "a"), keeps("a b c", "a b")], ["unknown", "yes"]);
}

#[test]
fn skipped_epoch_is_noticed() {
    let at = |epoch| Cluster::new("a b c", 3).told("a b", epoch, "a b c").holdings();
    assert_eq!([4, 5, 6].map(|epoch| at(epoch).follows(&at(4))), [true, true, false]);
}

/// Compares with the counting of coordinators, for all sets of holders and of absent nodes.
#[test]
fn absent_nodes_hide_a_write_only_as_a_quorum() {
    const ALL: &str = "a1 a2 b1 b2 c d";
    let subset = |bits: u32| {
        let chosen = ALL.split(' ').enumerate().filter(|(at, _)| bits >> at & 1 == 1);
        Vec::from_iter(chosen.map(|(_, name)| name)).join(" ")
    };
    for holders in (1..64_u32).filter(|bits| bits.count_ones() <= 3).map(subset) {
        let holdings = Cluster::new(ALL, 3).told(ALL, 0, &holders).holdings();
        let homes: Vec<NodeId> = ids(&holders);
        for bits in 0..64 {
            let contacts = ids::<Vec<_>>(&subset(bits)).into_iter().flat_map(|node| {
                homes.iter().map(move |&slot| Contact { node, slot, durable: false })
            });
            let contacts = contacts.filter(|it| holdings.hosts.may_fill(it, &homes)).collect();
            let may_write =
                usize::from(holdings.hosts.count(contacts, &homes)) >= homes.len().min(2);
            let answer = holdings.has_all_writes(&[""], &ids(&subset(!bits)));
            let case = format!("{holders} without {}", subset(bits));
            assert_eq!(word(&answer) == "no", may_write, "{case}");
            assert_ne!(word(&answer), "unknown", "{case}");
        }
    }
}

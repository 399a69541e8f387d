//! Risky settings, placement and versions.

use std::collections::BTreeMap;

use dynkv_client::proto::{
    Buckets, Feature, Features, HISTORY_FILL_OF_BUCKETS, are_regions_ready, history_fill, majority,
};
use dynkv_client::ring::{History, Membership, NodeId, PartitionCount, Ring};

use super::Severity::{Advice, Warning};
use super::{PARTITIONS_OF_NODE_MIN, Problem};
use crate::features::NodeFeatures;
use crate::nodes::NodeStatus;
use crate::regions::{self, EVEN_OUT, Region};
use crate::text::{self, quoted};
use crate::usage::Usage;

/// A cluster of this size has few partitions only by choice, as in a test.
const SMALL_NODES_MAX: usize = 12;

/// The alert `DynkvHistoryFilling` begins at the same fill.
const HISTORY_FILL_WARNING: f64 = 0.4;

/// Buckets that use nine tenths of their quotas.
pub(super) fn of_quotas(usage: &Usage) -> Vec<Problem> {
    let help = "writes that would exceed the quota are refused: delete keys, or raise it with `dyn bucket set BUCKET --quota SIZE`. `dyn bucket list` shows all sizes";
    let warnings = usage.buckets.iter().filter_map(|(name, size)| size.quota_warning(name));
    warnings.map(|text| Problem::of(Warning, "quota", None, text, help)).collect()
}

/// A history that leaves little room for changes of buckets.
pub(super) fn of_history(history: &History) -> Option<Problem> {
    let fill = history_fill(history);
    let text = format!(
        "the history of the cluster is {:.0}% full; from {:.0}% on, the properties of buckets cannot change",
        (fill * 100.0).floor(),
        HISTORY_FILL_OF_BUCKETS * 100.0
    );
    let help = "entries are never removed: see what adds them with `dyn cluster history`, and use buckets again instead of creating and dropping them";
    let problem = Problem::of(Warning, "history", None, text, help);
    (fill >= HISTORY_FILL_WARNING).then_some(Problem { can_wait: true, ..problem })
}

/// A cluster with too few hosts, and what the restart or the loss of one costs.
pub fn of_hosts(ring: &Ring) -> Option<Problem> {
    let members = ring.member_spread();
    let wanted = usize::from(ring.replica_count());
    let hosts = text::count(members.hosts as u64, "host");
    let (severity, code, lack) = if members.nodes < wanted {
        let replicas = text::count(members.nodes as u64, "replica");
        let lack = format!(
            "each value has {replicas} instead of {wanted}, because there are too few members"
        );
        (Warning, "few_members", lack)
    } else if members.hosts < wanted {
        (Warning, "few_hosts", format!("the {wanted} replicas of each value share {hosts}"))
    } else if members.hosts <= 2 {
        (Advice, "few_hosts", format!("the cluster has only {hosts}"))
    } else {
        return None;
    };
    let cost = cost_of_a_host(ring)?;
    let mut help = format!(
        "run at least {} hosts: see \"Add a host\" in docs/deploy.md. Further nodes on the same hosts do not help",
        wanted.max(3)
    );
    if wanted < 3 {
        help += ". Then give each value three replicas: `dyn cluster plan --replicas 3`";
    }
    Some(Problem { can_wait: true, ..Problem::of(severity, code, None, lack + &cost, help) })
}

/// Sentences on the restart of a host and on the loss of its disk. `None` without members.
fn cost_of_a_host(ring: &Ring) -> Option<String> {
    let mut nodes_by_host = BTreeMap::new();
    for member in ring.members() {
        *nodes_by_host.entry(member.host_id()).or_insert(0) += 1;
    }
    let nodes_min: usize = *nodes_by_host.values().min()?;
    let hosts = nodes_by_host.len();
    let spread = ring.spread();
    let shares_disks = spread.hosts < spread.nodes;
    // With fewer hosts than replicas, the nodes of one host can form a quorum.
    let has_own_quorum = shares_disks && nodes_min > 1;
    let restart = if hosts == 1 {
        ". While the host restarts, all requests fail"
    } else if spread.hosts == 1 {
        ". While a host restarts, gets of its keys fail or find nothing"
    } else if hosts == 2 && !shares_disks {
        ". While a host restarts, all requests with the default quorums fail"
    } else if hosts == 2 && !has_own_quorum {
        ". While the larger host restarts, all requests with the default quorums fail"
    } else if shares_disks {
        ". While a host restarts, gets can miss acknowledged writes"
    } else {
        return Some(String::new());
    };
    let loss = if hosts == 1 {
        "loses all data"
    } else if spread.hosts == 1 {
        "loses these keys"
    } else if shares_disks {
        "can lose acknowledged writes, and make partitions wait for an operator"
    } else {
        "loses the writes that the other host has not stored"
    };
    Some(format!("{restart}. The loss of its disk {loss}"))
}

/// Partitions with fewer copies than wanted, or with all copies in one place.
pub(super) fn of_placement(ring: &Ring) -> Vec<Problem> {
    let mut problems = Vec::new();
    let (members, spread) = (ring.member_spread(), ring.spread());
    problems.extend(of_hosts(ring));
    for (what, used, possible) in
        [("host", spread.hosts, members.hosts), ("zone", spread.zones, members.zones)]
    {
        if used == 1 && possible > 1 && spread.nodes > 1 {
            problems.push(Problem::of(
                Advice,
                "placement",
                None,
                format!("some partitions have all their replicas in one {what}"),
                format!(
                    "add nodes to the other {what}s, or change their weights: `dyn cluster plan`"
                ),
            ));
        }
    }
    problems
}

/// A cluster with over four fifths of the nodes for which its partitions suffice.
pub(super) fn of_growth(partitions: PartitionCount, nodes: usize) -> Option<Problem> {
    let nodes_max = partitions.get() as usize / PARTITIONS_OF_NODE_MIN;
    let text = format!(
        "the cluster has {nodes} nodes, and its {partitions} partitions spread the data evenly over at most {nodes_max}"
    );
    let help = "the number of partitions cannot change: to grow further, move the data into a new cluster with `dyn export` and `dyn import`";
    let severity = if nodes > nodes_max { Warning } else { Advice };
    let problem = Problem::of(severity, "few_partitions", None, text, help);
    (nodes > SMALL_NODES_MAX.max(nodes_max * 4 / 5))
        .then_some(Problem { can_wait: true, ..problem })
}

/// Regions that cannot be used yet, or hold uneven numbers of replicas.
pub(super) fn of_regions(membership: &Membership) -> Vec<Problem> {
    let named = membership.regions();
    if named.is_empty() {
        return Vec::new();
    }
    let uneven = regions::all(membership).iter().find_map(Region::unevenness);
    let help = format!("with `dyn cluster plan`, {EVEN_OUT}");
    let mut problems =
        Vec::from_iter(uneven.map(|it| Problem::of(Advice, "regions", None, it, help)));
    if !are_regions_ready(membership) {
        let text = "the regions are not ready, so the quorums local and remote are refused";
        let help = "they become ready when all members are up, nothing moves and no hint waits";
        problems.push(Problem::of(Warning, "regions", None, text, help));
    }
    // A join and the first naming may have been accepted at the same time.
    for node in membership.members().map(|it| it.member.id).filter(|it| named.of(it).is_none()) {
        let text = "has no region, so the quorum local waits for all regions";
        let help = "name the region of its zone: `dyn cluster plan --region REGION=ZONE`";
        problems.push(Problem::of(Warning, "regions", node, text, help));
    }
    problems
}

/// Zones that store over one and a half times the share that their weights call for.
pub fn of_zones(ring: &Ring) -> Vec<Problem> {
    let mut zones: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for member in ring.members() {
        let (weight, replicas) = zones.entry(member.zone_name()).or_default();
        *weight += u64::from(member.weight);
        *replicas += u64::from(ring.load(&member.id).partitions);
    }
    let (all_weight, all_replicas) =
        zones.values().fold((0, 0), |sum, zone| (sum.0 + zone.0, sum.1 + zone.1));
    let problem = |(zone, (weight, replicas)): (&str, (u64, u64))| {
        let fair = (all_replicas * weight).div_ceil(all_weight);
        let text = format!(
            "zone {zone} stores {replicas} replicas of partitions, but its weight calls for {fair}, because zones take precedence over weights"
        );
        let help = "add nodes to that zone, or even out the zones: `dyn cluster plan --zone NODE=ZONE`. `dyn ring show` lists them";
        (replicas * 2 > fair * 3).then(|| Problem::of(Advice, "zones", None, text, help))
    };
    zones.into_iter().filter_map(problem).collect()
}

/// Buckets that can lose acknowledged writes, or whose reads can miss them.
pub(super) fn of_buckets(buckets: &Buckets, ring: &Ring) -> Vec<Problem> {
    let replicas = usize::from(ring.replica_count()).min(ring.members().len());
    let mut problems = Vec::new();
    for (bucket, properties) in buckets.iter() {
        let word = quoted(bucket);
        if properties.dw == 0 {
            problems.push(Problem::of(
                Advice,
                "settings",
                None,
                format!("bucket {bucket} has dw = 0: writes of the last moment are lost if all replicas lose power"),
                format!("`dyn bucket set {word} dw={}`", properties.w.min(replicas as u8)),
            ));
        }
        if buckets.may_miss_puts(bucket, replicas as u8) {
            problems.push(Problem::of(
                Advice,
                "settings",
                None,
                format!(
                    "bucket {bucket} has r + w = {}, and {replicas} replicas: a get may miss the latest put",
                    properties.r + properties.w
                ),
                format!("`dyn bucket set {word} r={0} w={0}`, or set its quorum", majority(replicas)),
            ));
        }
    }
    problems
}

/// Nodes with different versions.
pub(super) fn of_versions(rows: &[NodeStatus]) -> Option<Problem> {
    let mut versions: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for status in rows.iter().filter_map(|row| row.answer.as_ref().ok()) {
        versions.entry(&status.node.version).or_default().push(status.node.id);
    }
    let on = |(version, nodes)| format!("{version} on {}", text::join::<&NodeId>(nodes));
    let list: Vec<String> = versions.iter().map(on).collect();
    (list.len() > 1).then(|| {
        Problem::of(
            Advice,
            "versions",
            None,
            format!("the nodes have different versions: {}", list.join("; ")),
            "complete the upgrade; `dyn cluster features` shows what it enables",
        )
    })
}

/// Features that are off, although all nodes know them.
pub(super) fn of_features(on: &Features, rows: &[NodeStatus]) -> Vec<Problem> {
    let nodes = NodeFeatures::all(rows);
    let is_ready = |feature: &Feature| {
        on.level() < feature.level()
            && nodes.iter().all(|node| node.knows(feature.number) == Some(true))
    };
    let advise = |feature: Feature| {
        let name = &feature.name;
        Problem::of(
            Advice,
            "feature_off",
            None,
            format!("the feature {name} is off; with it, {}", feature.description()),
            format!("`dyn cluster enable {name}`, which ends the way back to the former version"),
        )
    };
    Feature::known().filter(is_ready).map(advise).collect()
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::{BucketChange, StatusReply};
    use dynkv_client::ring::{Change, Entry, Founding, FoundingId, Member};

    use super::super::tests::names;
    use super::*;
    use crate::fixtures::{node_info, status};

    fn ring(members: &[(&str, &str)]) -> Ring {
        let members = members.iter().map(|(zone, host)| (*zone, *host)).enumerate().map(
            |(n, (zone, host))| {
                Member::new(format!("n{n}").parse().unwrap()).with_zone(zone).with_host(host)
            },
        );
        let mut ring = Ring::empty(PartitionCount::new(16).unwrap(), 3);
        members.for_each(|member| ring.join(member).unwrap());
        ring
    }

    #[test]
    fn partitions_are_named_before_they_run_out() {
        let found = |nodes| Some(of_growth(PartitionCount::default(), nodes)?.severity);
        assert_eq!([51, 52, 64, 65].map(found), [None, Some(Advice), Some(Advice), Some(Warning)]);
    }

    #[test]
    fn replicas_should_be_in_several_places() {
        let found = |members: &[(&str, &str)]| names(&of_placement(&ring(members)));
        assert!(found(&[("a", ""), ("b", ""), ("c", "")]).is_empty());
        assert!(found(&[("", ""), ("", ""), ("", "")]).is_empty());
        assert_eq!(found(&[("", "")]), ["warning few_members"]);
        assert_eq!(found(&[("a", "h"), ("a", "h"), ("a", "h")]), ["warning few_hosts"]);
        assert_eq!(found(&[("", "g"), ("", "h"), ("", "h")]), ["warning few_hosts"]);
    }

    #[test]
    fn risky_properties_of_buckets_are_named() {
        let ring = ring(&[("", ""), ("", ""), ("", "")]);
        let found = |properties: &[(&str, &str)]| {
            let mut change = BucketChange::new("b");
            properties.iter().for_each(|(name, value)| change.set(name, value).unwrap());
            let member = Member::new("n1".parse().unwrap());
            let founding = Founding {
                id: FoundingId::new(7),
                cluster: "c".into(),
                partitions: PartitionCount::new(16).unwrap(),
                replicas: 3,
                members: vec![member.clone()],
            };
            let mut history = History::new();
            for (time, change) in [(1, Change::Create(founding)), (2, change.to_change())] {
                history.insert(Entry::new(time, member.id, change).unwrap()).unwrap();
            }
            let buckets = Buckets::fold(&Membership::fold(&history));
            of_buckets(&buckets, &ring).into_iter().map(|problem| problem.text).collect::<Vec<_>>()
        };
        assert!(found(&[("conflict", "lww")]).is_empty());
        assert!(found(&[("r", "1")])[0].contains("r + w = 3, and 3 replicas"));
        assert!(found(&[("dw", "0")])[0].contains("dw = 0"));
    }

    #[test]
    fn mixed_versions_are_a_problem() {
        let row = |id: &str, version: &str| {
            let mut status = StatusReply { ..status(id, vec![]) };
            status.node.version = version.into();
            NodeStatus { info: node_info(id), answer: Ok(status) }
        };
        assert_eq!(of_versions(&[row("n1", "1.0"), row("n2", "1.0")]), None);
        let mixed = of_versions(&[row("n1", "1.0"), row("n2", "1.1"), row("n3", "1.0")]).unwrap();
        assert!(mixed.text.ends_with("1.0 on n1, n3; 1.1 on n2"), "{mixed:?}");
    }

    #[test]
    fn node_in_a_zone_of_its_own_is_named() {
        let found =
            |zones: &[&str]| of_zones(&ring(&Vec::from_iter(zones.iter().map(|it| (*it, "")))));
        assert!(found(&["a", "b", "c", "a"]).is_empty());
        let lone = found(&["", "", "", "", "", "a"]);
        assert!(lone.len() == 1 && lone[0].text.starts_with("zone a stores 16 "), "{lone:?}");
    }
}

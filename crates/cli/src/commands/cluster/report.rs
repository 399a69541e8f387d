//! The report on a plan as text.

use dynkv_admin::members::{Load, PlanReport, RATE_BUSY, Traffic, describe};
use dynkv_client::ring::Spread;

use crate::{output, text};

/// With `partitions`, lists each partition that changes. `has_rate`: the user has given the rate.
pub(super) fn as_text(report: &PlanReport, partitions: bool, has_rate: bool) -> String {
    let PlanReport { plan, traffic, command, .. } = report;
    let changes = plan.changes().iter().map(|change| text::one_line(&describe::text(change)));
    let mut parts: Vec<Vec<String>> = vec![changes.collect()];
    if plan.keeps_placement() {
        parts.push(vec!["every partition keeps its home replicas: nothing moves".into()]);
    } else {
        parts.extend(partitions.then(|| vec![partitions_table(report)]));
        let moves = (!traffic.moves.is_empty()).then(|| moves_table(traffic));
        parts.push(moves.into_iter().chain([total(traffic, has_rate)]).collect());
    }
    parts.push(vec![shares_table(report), spread_text(plan.spread())]);
    if !report.regions.is_empty() {
        parts.push(vec![format!("replicas of each partition: {}", text::join(&report.regions))]);
    }
    parts.push(report.warnings.iter().map(|warning| format!("warning: {warning}")).collect());
    let parts = parts.iter().filter(|lines| !lines.is_empty());
    let (text, id): (String, _) = (parts.map(|it| it.join("\n") + "\n\n").collect(), plan.id());
    format!(
        "{text}plan {id}: nothing has been changed. To make exactly these changes:\n  {command}\n"
    )
}

fn moves_table(traffic: &Traffic) -> String {
    let rows = traffic.moves.iter().map(|pair| {
        let [from, to] = [pair.from, pair.to].map(|node| node.to_string());
        let about = format!("about {}", text::bytes(pair.bytes_estimated));
        [from, to, pair.partitions.to_string(), pair.records.to_string(), about]
    });
    output::table(["from", "to", "partitions", "records", "bytes"], &[2, 3, 4], rows.collect())
}

fn partitions_table(report: &PlanReport) -> String {
    let rows = report.partitions.iter().map(|change| {
        let [before, after] = [&change.before, &change.after].map(text::join);
        let copies = text::join(change.moves.iter().map(|it| format!("{} -> {}", it.from, it.to)));
        let about = format!("about {}", text::bytes(change.bytes_estimated));
        [change.partition.to_string(), before, after, copies, change.records.to_string(), about]
    });
    let header = ["partition", "home replicas", "after", "copies", "records", "bytes"];
    output::table(header, &[0, 4, 5], rows.collect())
}

fn total(traffic: &Traffic, has_rate: bool) -> String {
    let at = |ms, rate| format!("about {} at {}/s", text::duration(ms), text::bytes(rate));
    let moved = text::count(traffic.replicas_moved as u64, "replica");
    let changed = text::count(traffic.partitions_changed as u64, "partition");
    let bytes = text::bytes(traffic.bytes_estimated);
    let time = at(traffic.time_estimated_ms, traffic.rate_bytes);
    let busy = at(traffic.time_busy_estimated_ms, RATE_BUSY);
    let line = format!("{moved} of {changed} move: about {bytes}, {time} for each node");
    if has_rate { line } else { format!("{line} if the cluster is idle, {busy} if it is busy") }
}

fn shares_table(PlanReport { plan, shares, .. }: &PlanReport) -> String {
    let partitions = |load: &Option<Load>| load.as_ref().map_or(0, |load| load.partitions);
    let rows = shares.iter().map(|share| {
        let state = plan.after().member(&share.node).or(plan.before().member(&share.node));
        [
            share.node.to_string(),
            share.state.into(),
            state.map(|state| state.member.weight.to_string()).unwrap_or_default(),
            state.map(|state| state.member.zone_name().to_owned()).unwrap_or_default(),
            arrow(partitions(&share.before), partitions(&share.after)),
            format!("{:.1}", share.partitions_by_weight),
        ]
    });
    let header = ["node", "state", "weight", "zone", "partitions", "by weight"];
    output::table(header, &[2, 4, 5], rows.collect())
}

fn arrow<T: PartialEq + std::fmt::Display>(before: T, after: T) -> String {
    if before == after { after.to_string() } else { format!("{before} -> {after}") }
}

fn spread_text((before, after): (Spread, Spread)) -> String {
    format!(
        "each partition is stored on at least: nodes {}, hosts {}, zones {}",
        arrow(before.nodes, after.nodes),
        arrow(before.hosts, after.hosts),
        arrow(before.zones, after.zones)
    )
}

#[cfg(test)]
mod tests {
    use dynkv_admin::Sizes;
    use dynkv_admin::members::Changes;
    use dynkv_client::proto::StatusReply;
    use dynkv_client::ring::{
        Change, Entry, Founding, FoundingId, History, Member, PartitionCount, Plan,
    };
    use serde_json::json;

    use super::*;
    use crate::nodes::NodeStatus;
    use crate::nodes::tests::{id, lines, no_answer, node_info, peer, status};

    /// The report for a cluster of four nodes, of which n4 does not answer.
    fn report(changes: impl IntoIterator<Item = Change>) -> PlanReport {
        report_at(changes, None)
    }

    fn report_at(changes: impl IntoIterator<Item = Change>, rate: Option<u64>) -> PlanReport {
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: PartitionCount::new(16).unwrap(),
            replicas: 3,
            members: ["n1", "n2", "n3", "n4"]
                .map(|node| Member::new(id(node)).with_zone("a"))
                .to_vec(),
        };
        let mut history = History::new();
        history.insert(Entry::new(1, id("n1"), Change::Create(founding)).unwrap()).unwrap();
        let plan = Plan::new(&history, changes).unwrap();
        let row = |node| NodeStatus {
            info: node_info(node),
            answer: match node {
                "n4" => no_answer(node).answer,
                _ => Ok(StatusReply { hints: 0, ..status(node, vec![peer("n4", false, 9000)]) }),
            },
        };
        let mut sizes = Sizes::default();
        (sizes.mean_records, sizes.record_bytes) = (30, 1024.0);
        let rows = ["n1", "n2", "n3", "n4"].map(row);
        PlanReport::new("c", plan, Changes::default(), &rows, &sizes, rate, vec![])
    }

    #[test]
    fn join_shows_moves_and_shares() {
        let text =
            as_text(&report([Change::Join(Member::new(id("n5")).with_zone("b"))]), false, false);
        assert!(text.starts_with("n5 joins (weight 1, zone b)\n\nFROM"), "{text}");
        let row =
            |begin: &str| text.lines().find(|line| line.starts_with(begin)).unwrap().to_owned();
        let share = lines(&text).into_iter().find(|line| line.starts_with("n5 new")).unwrap();
        assert!(share.starts_with("n5 new 1 b 0 -> 16 9.6"), "{text}");
        assert!(row("n1 ").contains("n5"), "{text}");
        assert!(row("each partition").ends_with("nodes 3, hosts 3, zones 1 -> 2"), "{text}");
        assert!(text.contains("warning: there are fewer zones (2) than replicas (3)"), "{text}");
        assert!(text.contains("warning: no answer from n4"), "{text}");
        assert!(
            text.contains(
"nothing has been changed. To make exactly these changes:\n  dyn cluster apply --plan "
            ),
            "{text}"
        );
        assert!(!text.contains("PARTITION "), "{text}");
        let text = as_text(&report([Change::Join(Member::new(id("n5")))]), true, false);
        assert!(text.contains("PARTITION  HOME REPLICAS") && text.contains(" -> n5"), "{text}");
    }

    #[test]
    fn time_is_estimated_for_idle_busy_or_given_rate() {
        let join = || [Change::Join(Member::new(id("n5")).with_zone("b"))];
        let report = report(join());
        let text = as_text(&report, false, false);
        let times = "about 14ms at 32.0 MiB/s for each node if the cluster is idle, about 3s at 128.0 KiB/s if it is busy";
        assert!(text.contains(&format!("about 480.0 KiB, {times}\n")), "{text}");
        let json = json!(report);
        assert_eq!(json["time_estimated_ms"], 14);
        assert_eq!(json["time_busy_estimated_ms"], 3750);
        let report = report_at(join(), Some(48 << 10));
        let text = as_text(&report, false, true);
        assert!(
            text.contains("about 480.0 KiB, about 10s at 48.0 KiB/s for each node\n"),
            "{text}"
        );
        assert_eq!(json!(report)["time_estimated_ms"], 10_000);
    }

    #[test]
    fn plan_without_moves_says_so() {
        let place = Change::Place { node: id("n1"), zone: "a".into(), host: "rack".into() };
        let report = report([place]);
        assert!(as_text(&report, true, false).contains("every partition keeps its home replicas"));
        let json = json!(report);
        assert_eq!((&json["replicas_moved"], &json["partitions_changed"]), (&0.into(), &0.into()));
    }

    #[test]
    fn only_a_leave_warns_that_it_is_final() {
        let warns = |change| as_text(&report([change]), false, false).contains("be cancelled");
        assert!(warns(Change::Leave(id("n2"))));
        assert!(!warns(Change::Join(Member::new(id("n5")))));
    }

    #[test]
    fn removal_lists_what_could_be_lost() {
        let removed = report([Change::Remove(id("n4"))]);
        let text = as_text(&removed, false, false);
        assert!(text.contains("3 hints that n4 keeps for others are lost"), "{text}");
        assert!(text.contains("a majority of the home replicas"), "{text}");
        assert!(text.ends_with(" --yes-remove NODE\n"), "{text}");
        let json = json!(removed);
        assert_eq!(
            (&json["risks"][0]["hints"], &json["risks"][0]["answers"]),
            (&3.into(), &false.into())
        );
        let alive = as_text(
            &report([Change::Replace { old: id("n1"), new: Member::new(id("n5")) }]),
            false,
            false,
        );
        assert!(alive.contains("n1 answers: with --leave"), "{alive}");
        assert!(alive.contains("n1 keeps no hints"), "{alive}");
        // n4 does not answer either, so two of the three replicas of some partitions are missing.
        assert!(alive.contains("have no majority of home replicas left"), "{alive}");
    }
}

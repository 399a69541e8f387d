//! Problems of the data: replicas, hints, transfers and siblings.

use std::collections::BTreeSet;

use dynkv_client::Error;
use dynkv_client::proto::{HealthReply, HintsReply, TransferState, TransfersReply};
use dynkv_client::ring::NodeId;

use super::Problem;
use super::Severity::{Advice, Critical, Warning};
use crate::condition::Condition;
use crate::live::Live;
use crate::nodes::{NodeAnswer, NodeStatus, is_failed_lookup};
use crate::text;
use crate::transfers::lost_text;

/// A node's hints are a problem if they use at least this share of their limit.
const FULL_PERCENT: u64 = 80;

/// Hints are delivered within seconds after their target is back. Older ones are a problem.
const HINT_AGE_MS_MAX: u64 = 10 * 60 * 1000;

/// Partitions without a reachable majority of replicas. The nodes decide whether there are any,
/// because they also consider lost disks and regional quorums. If the holders in reach show some,
/// their number `shown` counts, so that it is the same in all views.
pub(super) fn of_partitions(
    live: &Live,
    shown: Option<u64>,
    rows: &[NodeStatus],
    health: &[NodeAnswer<HealthReply>],
) -> Option<Problem> {
    let serves = |row: &&NodeStatus| row.answer.as_ref().is_ok_and(|status| status.serving);
    let up: BTreeSet<NodeId> = rows.iter().filter(serves).map(|row| row.info.id).collect();
    let serving = health.iter().filter_map(NodeAnswer::answered).filter(|row| up.contains(&row.0));
    let lost = serving.map(|(_, health)| health.partitions_without_majority);
    // Take the minimum, because a node that is cut off reaches fewer replicas than clients do.
    let lost = lost.min().filter(|lost| *lost > 0)?;
    let lost = shown.filter(|shown| *shown > 0).unwrap_or(lost);
    let silent =
        rows.iter().filter(|row| !matches!(row.answer, Ok(_) | Err(Error::Protocol { .. })));
    let silent = text::join(silent.map(|row| row.info.id));
    let mut peers = rows.iter().flat_map(|row| &row.answer).flat_map(|status| &status.peers);
    let lacks_names = peers.any(|peer| is_failed_lookup(&peer.last_error));
    let help = match (&silent[..], up.len() == rows.len()) {
        ("", true) if lacks_names => "check the name server: nodes cannot look up each other",
        ("", true) => "repair the network: `dyn status` shows which nodes do not reach each other",
        ("", false) => "`dyn status` says why some nodes do not serve",
        (silent, _) => {
            &format!("start {silent}, or repair the network; their logs say why they ended")
        }
    };
    let cause = match text::some(live.nodes_with(Condition::CutOff)) {
        nodes if nodes.is_empty() => String::new(),
        nodes => format!("the network has cut off {nodes}, so "),
    };
    let text = format!(
        "most replicas of {lost} of {} cannot be reached: {cause}reads may miss the latest writes or fail",
        text::count(live.holders.len() as u64, "partition")
    );
    Some(Problem::of(Critical, "partitions", None, text, help))
}

/// A node whose hints are too many, or whose limit for them is too low. `dyn hints list` shows the
/// same.
pub fn hint_store(reply: &HintsReply) -> Vec<Problem> {
    let mut problems = Vec::new();
    let kept: u64 = reply.totals.iter().map(|totals| totals.bytes).fold(0, u64::saturating_add);
    if u128::from(kept) * 100 > u128::from(reply.limit_bytes) * u128::from(FULL_PERCENT) {
        problems.push(Problem::of(
            Warning,
            "hints_full",
            reply.node,
            format!(
                "its hints take {} of at most {}; a full node refuses further hints",
                text::bytes(kept),
                text::bytes(reply.limit_bytes),
            ),
            "start the nodes that are down, or restart this one with a higher hint_bytes_max",
        ));
    }
    if reply.refused_full > 0 {
        problems.push(Problem::of(
            Advice,
            "hints_refused",
            reply.node,
            format!(
                "refused {} since its start, because its hints had reached the limit",
                text::count(reply.refused_full, "hint"),
            ),
            "other nodes were asked to keep them; at its next restart, raise hint_bytes_max",
        ));
    }
    problems
}

/// Full stores of hints, and hints that are not delivered although their target can be reached.
pub(super) fn of_hints(rows: &[NodeAnswer<HintsReply>]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (node, reply) in rows.iter().filter_map(NodeAnswer::answered) {
        problems.extend(hint_store(reply));
        let is_old =
            reply.totals.iter().filter(|one| one.reachable && one.oldest_ms > HINT_AGE_MS_MAX);
        problems.extend(is_old.map(|totals| {
            let target = totals.target;
            let drain = format!("`dyn hints drain {target}`");
            let (error, help) = match &totals.last_error[..] {
                "" => (String::new(), drain),
                error => (format!(" ({error})"), format!("first remove that cause, then {drain}")),
            };
            Problem::of(
                Warning,
                "hints_old",
                node,
                format!(
                    "has kept {} for {target} for {}, although {target} can be reached{error}",
                    text::count(totals.hints, "hint"),
                    text::duration(totals.oldest_ms)
                ),
                help,
            )
        }));
    }
    problems
}

/// Partitions that have lost all their copies.
pub(super) fn of_losses(rows: &[NodeAnswer<TransfersReply>]) -> Option<Problem> {
    let help = "their keys can only come from a backup: `dyn import FILE` (see docs/backup.md)";
    Some(Problem::of(
        Critical,
        "data_lost",
        None,
        lost_text(rows.iter().filter_map(NodeAnswer::answered).map(|(_, reply)| reply.lost).sum())?,
        help,
    ))
}

/// Nodes that copy partitions after the loss of a disk or a node. In any other move, the former
/// replicas keep all copies until the new ones serve.
pub fn of_copies(live: &Live, rows: &[NodeAnswer<TransfersReply>]) -> Vec<Problem> {
    use TransferState::{Received, Receiving};
    let missing = |(node, reply): (NodeId, &TransfersReply)| {
        let copied = reply.transfers.iter().filter(|one| matches!(one.state, Receiving | Received));
        let copied: BTreeSet<u32> = copied.flat_map(|one| one.partitions.clone()).collect();
        (node, copied.intersection(&live.with_lost_holder).count() as u64)
    };
    let problem = |(node, missing)| {
        let partitions = text::count(missing, "partition");
        Problem::of(
            Warning,
            "few_replicas",
            node,
            format!("still copies {partitions}: until then there is a replica less"),
            "wait, start any member that is down, and stop no other node until `dyn node removable NODE` allows it",
        )
    };
    let answers = rows.iter().filter_map(NodeAnswer::answered);
    answers.map(missing).filter(|(_, missing)| *missing > 0).map(problem).collect()
}

/// Transfers without progress.
pub(super) fn of_transfers(rows: &[NodeAnswer<TransfersReply>]) -> Vec<Problem> {
    let answers = rows.iter().filter_map(NodeAnswer::answered);
    let stalled = answers.flat_map(|(node, reply)| {
        reply.transfers.iter().filter(|one| one.stalled).map(move |one| (node, one))
    });
    stalled
        .map(|(node, transfer)| {
            let partitions = text::count(transfer.partitions.len() as u64, "partition");
            Problem::of(
                Warning,
                "transfer_stalled",
                node,
                format!(
                    "the transfer of {partitions} with {} is stalled: {}",
                    transfer.peer, transfer.reason
                ),
                "see `dyn transfers`, and \"A transfer is stalled\" in docs/troubleshooting.md",
            )
        })
        .collect()
}

/// Damaged records and refused requests, as a node has counted them since its start.
pub(super) fn of_counters(node: NodeId, health: &HealthReply) -> Vec<Problem> {
    let mut problems = Vec::new();
    let damaged = health.records_unhealed;
    if damaged > 0 {
        problems.push(Problem::of(
            Warning,
            "damaged",
            node,
            format!(
                "has {} that no replica could repair yet",
                text::count(damaged, "damaged record")
            ),
            format!("start all nodes, then `dyn verify {node}`"),
        ));
    }
    let refused = health.puts_refused_siblings;
    if refused > 0 {
        problems.push(Problem::of(
            Advice,
            "siblings_refused",
            node,
            format!(
                "has refused {} since its start, because their keys had too many siblings",
                text::count(refused, "put")
            ),
            "find the client that writes without the context of its reads; `dyn bucket set BUCKET require_context=true` refuses such writes. This advice stays until the node restarts",
        ));
    }
    let refused = health.requests_refused_memory;
    if refused > 0 {
        problems.push(Problem::of(
            Advice,
            "memory",
            node,
            format!(
                "has refused {} since its start for want of memory",
                text::count(refused, "request")
            ),
            "at its next restart, give the node more with `--memory-bytes`",
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::{HintTotals, Transfer};

    use super::super::tests::names;
    use super::*;
    use crate::fixtures::{answer, id, no_answer, node_info, status};

    #[test]
    fn partitions_without_most_replicas_are_critical() {
        let check = |down: &[&str], lost: [u8; 3]| {
            let nodes = ["n1", "n2", "n3"];
            let row = |node: &str| {
                let silent = Err(Error::Connect { message: "long".into() });
                let answer = if down.contains(&node) { silent } else { Ok(status(node, vec![])) };
                NodeStatus { info: node_info(node), answer }
            };
            let metrics = nodes.iter().zip(lost).map(|(node, lost)| {
                answer(
                    node,
                    HealthReply { partitions_without_majority: lost.into(), ..health(0, 0, 0) },
                )
            });
            let mut live = Live { holders: vec![None; 64], ..Live::default() };
            if down.is_empty() {
                live.conditions.insert(id("n1"), Condition::CutOff);
            }
            of_partitions(&live, None, &nodes.map(row), &metrics.collect::<Vec<_>>())
        };
        assert_eq!(check(&["n3"], [0, 0, 9]), None);
        // n1 is cut off, but clients reach the others.
        assert_eq!(check(&[], [9, 0, 0]), None);
        let two = check(&["n2", "n3"], [9, 0, 0]).unwrap();
        assert!(two.text.starts_with("most replicas of 9 of 64 partitions"), "{two:?}");
        assert!(two.help.contains("start n2, n3") && two.severity == Critical, "{two:?}");
        assert!(!two.text.contains("cut off"), "{two:?}");
        let split = check(&[], [9, 8, 7]).unwrap();
        assert!(
            split.text.contains("has cut off n1") && split.help.contains("network"),
            "{split:?}"
        );
    }

    fn transfer(state: TransferState, peer: &str, partitions: &[u32]) -> Transfer {
        Transfer {
            state,
            peer: id(peer),
            partitions: partitions.to_vec(),
            read: vec![],
            records: 0,
            bytes: 0,
            rate_bytes: 0,
            idle_ms: 0,
            stalled: false,
            reason: "n2 cannot be reached".into(),
        }
    }

    fn transfers(node: &str, transfers: Vec<Transfer>) -> NodeAnswer<TransfersReply> {
        let reply = TransfersReply {
            node: id(node),
            limit_bytes: None,
            to_receive: 2,
            to_give_up: 0,
            transfers,
            misplaced: true,
            background_share: 10,
            lost: 0,
        };
        answer(node, reply)
    }

    fn kept(hints: u64, reachable: bool, oldest_min: u64) -> NodeAnswer<HintsReply> {
        let totals = HintTotals {
            target: id("n2"),
            hints,
            bytes: hints * 1024,
            oldest_ms: oldest_min * 60_000,
            reachable,
            last_error: "the disk is full".into(),
        };
        let (node, refused_full) = (id("n1"), hints / 1000);
        let (totals, limit_bytes) = (vec![totals], 1 << 20);
        let reply =
            HintsReply { node, totals, hints: vec![], more: false, limit_bytes, refused_full };
        answer("n1", reply)
    }

    #[test]
    fn old_hints_are_a_problem_only_if_their_target_is_back() {
        for (row, expected) in [
            (kept(5, true, 10), vec![]),
            (kept(5, false, 5000), vec![]),
            (kept(5, true, 11), vec!["warning hints_old n1"]),
            // The limit is 1 MiB. At 80 % there is no problem yet.
            (kept(819, false, 0), vec![]),
            (kept(820, false, 0), vec!["warning hints_full n1"]),
            (kept(1000, false, 0), vec!["warning hints_full n1", "advice hints_refused n1"]),
            (no_answer("n1"), vec![]),
        ] {
            assert_eq!(names(&of_hints(&[row])), expected);
        }
        let problems = of_hints(&[kept(5, true, 11)]);
        let text = "has kept 5 hints for n2 for 11m, although n2 can be reached (the disk is full)";
        assert_eq!(problems[0].text, text);
        assert_eq!(problems[0].help, "first remove that cause, then `dyn hints drain n2`");
    }

    #[test]
    fn stalled_transfers_are_problems() {
        let [moving, stalled] = [false, true].map(|stalled| Transfer {
            stalled,
            ..transfer(TransferState::Receiving, "n2", &[1, 2])
        });
        let problems = of_transfers(&[transfers("n1", vec![moving, stalled]), no_answer("n3")]);
        assert_eq!(names(&problems), ["warning transfer_stalled n1"]);
        assert!(problems[0].text.contains("2 partitions with n2 is stalled: n2 cannot"));
    }

    #[test]
    fn lost_partitions_are_counted_once() {
        let mut rows = [transfers("n1", vec![]), transfers("n2", vec![]), no_answer("n3")];
        assert_eq!(of_losses(&rows), None);
        for (row, lost) in rows.iter_mut().zip([2, 3]) {
            row.answer.as_mut().unwrap().lost = lost;
        }
        assert!(of_losses(&rows).unwrap().text.starts_with("the data of 5 partitions is lost"));
    }

    #[test]
    fn copies_are_a_problem_only_after_a_loss() {
        for (lost, missing) in [
            (vec![], None),
            (vec![3, 4], Some("still copies 1 partition:")),
            (vec![1, 2, 3], Some("still copies 3 partitions:")),
        ] {
            let live = Live { with_lost_holder: BTreeSet::from_iter(lost), ..Live::default() };
            let receiving = transfer(TransferState::Receiving, "n1", &[1, 2]);
            let received = transfer(TransferState::Received, "n2", &[2, 3]);
            let n4 = transfers("n4", vec![receiving, received]);
            // n1 has answered before or after its part in the move.
            let problem = of_copies(&live, &[transfers("n1", vec![]), n4, no_answer("n2")]).pop();
            assert_eq!(problem.is_some(), missing.is_some(), "{problem:?}");
            assert!(problem.is_none_or(|problem| problem.text.starts_with(missing.unwrap())));
        }
    }

    fn health(damaged: u64, siblings: u64, memory: u64) -> HealthReply {
        HealthReply {
            warnings: vec![],
            partitions_without_majority: 0,
            records_unhealed: damaged,
            puts_refused_siblings: siblings,
            requests_refused_memory: memory,
        }
    }

    #[test]
    fn counters_of_nodes_show_problems() {
        let found = |health| of_counters(id("n1"), &health);
        assert!(found(health(0, 0, 0)).is_empty());
        let all = ["warning damaged n1", "advice siblings_refused n1", "advice memory n1"];
        assert_eq!(names(&found(health(1, 1, 2))), all);
        assert!(found(health(0, 3, 0))[0].text.contains("has refused 3 puts"));
    }
}

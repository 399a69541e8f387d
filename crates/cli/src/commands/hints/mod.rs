//! `dyn hints`

mod drain;
mod hosts;
mod list;
mod show;

use clap::{Args, Subcommand};
use dynkv_admin::hints::ask_all;
use dynkv_client::ClusterView;
use dynkv_client::proto::{HintTotals, HintsReply};
use dynkv_client::ring::NodeId;

use crate::connection::block_on;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{NodeAnswer, selected_host};

/// Show or deliver hints: writes that nodes keep for others that were out of reach
///
/// If a home replica is down, another node keeps the write as a hint, and delivers it once the home
/// replica is back. Without a subcommand, this is `dyn hints list`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Hints {
    #[command(subcommand)]
    command: Option<HintsCommand>,
    #[command(flatten)]
    list: list::List,
}

#[derive(Debug, Subcommand)]
enum HintsCommand {
    List(list::List),
    Show(show::Show),
    Drain(drain::Drain),
}

impl Hints {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self.command.unwrap_or(HintsCommand::List(self.list)) {
            HintsCommand::List(list) => block_on(list.run()),
            HintsCommand::Show(show) => block_on(show.run()),
            HintsCommand::Drain(drain) => block_on(drain.run()),
        }
    }
}

/// What one node keeps for others.
pub(crate) type Answer = NodeAnswer<HintsReply>;

/// The hints of one fallback for one target.
struct Kept<'a> {
    fallback: NodeId,
    totals: &'a HintTotals,
}

/// The nodes to ask for hints: the node or host `fallback`, or else all members.
fn fallbacks(
    view: &ClusterView,
    fallback: Option<NodeId>,
    targets: &[NodeId],
) -> Result<Vec<NodeId>, CliError> {
    let mut nodes = selected_host(view, fallback)?;
    // A single target keeps no hints for itself, but the nodes of a host may for each other.
    nodes.retain(|node| fallback.is_some() || targets != [*node]);
    Ok(nodes)
}

/// The hints for `targets`, as far as the fallbacks answered. Without targets, all hints.
fn kept<'a>(rows: &'a [Answer], targets: &[NodeId]) -> Vec<Kept<'a>> {
    let answered = rows.iter().filter_map(NodeAnswer::answered);
    let all = answered
        .flat_map(|(fallback, reply)| reply.totals.iter().map(move |totals| (fallback, totals)));
    all.filter(|(_, totals)| targets.is_empty() || targets.contains(&totals.target))
        .map(|(fallback, totals)| Kept { fallback, totals })
        .collect()
}

/// The number of hints that [`kept`] finds.
fn hint_count(rows: &[Answer], targets: &[NodeId]) -> u64 {
    kept(rows, targets).iter().map(|kept| kept.totals.hints).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::tests::{answer, id, no_answer};

    pub(super) fn totals(
        target: &str,
        hints: u64,
        reachable: bool,
        last_error: &str,
    ) -> HintTotals {
        let (target, last_error) = (id(target), last_error.to_owned());
        HintTotals {
            target,
            hints,
            bytes: hints * 1024,
            oldest_ms: hints * 1000,
            reachable,
            last_error,
        }
    }

    pub(super) fn answer_with(node: &str, totals: Vec<HintTotals>) -> NodeAnswer<HintsReply> {
        let reply = HintsReply {
            node: id(node),
            totals,
            hints: vec![],
            more: false,
            limit_bytes: 1 << 20,
            refused_full: 0,
        };
        answer(node, reply)
    }

    #[test]
    fn hints_are_counted_by_target() {
        let rows = vec![
            answer_with("n1", vec![totals("n2", 1, true, ""), totals("n3", 2, true, "")]),
            no_answer("n2"),
            answer_with("n3", vec![totals("n2", 4, true, "")]),
        ];
        assert_eq!(hint_count(&rows, &[]), 7);
        assert_eq!(hint_count(&rows, &[id("n1")]), 0);
        assert_eq!(hint_count(&rows, &[id("n1"), id("n2")]), 5);
    }
}

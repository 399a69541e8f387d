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
use crate::nodes::{NodeAnswer, check_known, selected};

/// Show or deliver hints: writes that nodes keep for others that were out of reach
///
/// If a home replica is down, another node keeps the write as a hint, and delivers it once the home
/// replica is back.
#[derive(Debug, Args)]
pub(crate) struct Hints {
    #[command(subcommand)]
    command: HintsCommand,
}

#[derive(Debug, Subcommand)]
enum HintsCommand {
    List(list::List),
    Show(show::Show),
    Drain(drain::Drain),
}

impl Hints {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self.command {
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

/// The nodes to ask for hints: `fallback`, or all except `target`, which keeps none for itself.
fn fallbacks(
    view: &ClusterView,
    fallback: Option<NodeId>,
    target: Option<NodeId>,
) -> Result<Vec<NodeId>, CliError> {
    if let Some(target) = target {
        check_known(view, target)?;
    }
    let mut nodes = selected(view, fallback)?;
    nodes.retain(|node| fallback.is_some() || Some(*node) != target);
    Ok(nodes)
}

/// The hints for `target`, or for all nodes, as far as the fallbacks answered.
fn kept(rows: &[Answer], target: Option<NodeId>) -> Vec<Kept<'_>> {
    let answered = rows.iter().filter_map(NodeAnswer::answered);
    let all = answered
        .flat_map(|(fallback, reply)| reply.totals.iter().map(move |totals| (fallback, totals)));
    all.filter(|(_, totals)| target.is_none_or(|only| only == totals.target))
        .map(|(fallback, totals)| Kept { fallback, totals })
        .collect()
}

/// The number of hints for `target`, or for all nodes.
fn hint_count(rows: &[Answer], target: Option<NodeId>) -> u64 {
    kept(rows, target).iter().map(|kept| kept.totals.hints).fold(0, u64::saturating_add)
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
        let count = |target| hint_count(&rows, target);
        assert_eq!((count(None), count(Some(id("n2"))), count(Some(id("n1")))), (7, 5, 0));
    }
}

//! `dyn cluster apply`

use clap::Args;
use dynkv_admin::members::{Order, apply, describe};
use dynkv_client::ring::{Change, NodeId, Plan, PlanId};
use serde_json::json;

use super::changes::ChangeOptions;
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::note_late;
use crate::{output, text};

/// Make the changes of a plan
///
/// Takes the id and the changes as `dyn cluster plan` printed them, and makes all of the changes or
/// none. If the cluster has changed since the plan was made, nothing is done. Partitions then move
/// in the background: the old replicas serve a partition until the new ones have copied it. `dyn
/// transfers` shows the progress. Needs an admin's certificate.
#[derive(Debug, Args)]
pub(crate) struct Apply {
    /// The id of the plan
    #[arg(long, value_name = "ID")]
    plan: PlanId,
    #[command(flatten)]
    changes: ChangeOptions,
    /// Confirm that this node or host is removed at once: needed for each --remove, and for the
    /// old one of each --replace
    #[arg(long, value_name = "NODE")]
    yes_remove: Vec<NodeId>,
    /// Print the changes as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Apply {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let Apply { plan, changes, yes_remove, .. } = self;
        let applied = apply(&client, &Order { plan, changes: changes.into(), yes_remove }).await?;
        if self.json {
            output::json(&json!(applied))?;
        } else {
            for change in &applied.changes {
                output::line(text::one_line(&describe::text(change)))?;
            }
            let count = text::count(applied.changes.len() as u64, "change");
            output::line(format_args!("plan {plan} is applied: {count}"))?;
            next_steps(&applied.plan).into_iter().try_for_each(output::line)?;
        }
        note_late(&applied.late, output::note);
        let others = applied.other_changes as u64;
        if others > 0 {
            output::note(format_args!(
                "another node accepted {} at the same time, which applies as well: see `dyn cluster history`",
                text::count(others, "change")
            ));
        }
        Ok(Exit::Ok)
    }
}

/// What happens after the changes, and what the operator has to do.
fn next_steps(plan: &Plan) -> Vec<String> {
    let mut lines = Vec::new();
    let leaving = Vec::from_iter(plan.changes().iter().filter_map(|change| match change {
        Change::Leave(node) => Some(*node),
        _ => None,
    }));
    let dropped = Vec::from_iter(plan.removed_at_once());
    match plan.moves().len() {
        0 if !plan.keeps_placement() => {
            lines
                .push("partitions give up replicas now: `dyn transfers` shows the progress".into());
        }
        0 => lines.push("no data has to move".into()),
        moves => lines.push(format!(
            "{} of partitions move now: `dyn transfers` shows the progress",
            text::count(moves as u64, "replica")
        )),
    }
    lines.extend(match &leaving[..] {
        [] => None,
        [node] => Some(format!(
            "{node} hands over its data and then ends by itself: do not stop it before that"
        )),
        nodes => Some(format!(
            "{} hand over their data and then end by themselves: do not stop them before that",
            text::join(nodes)
        )),
    });
    lines.extend(match &dropped[..] {
        [] => None,
        [node] => Some(format!(
            "{node} is removed permanently: do not start it again, and give a new node another id"
        )),
        nodes => Some(format!(
            "{} are removed permanently: do not start them again, and give new nodes other ids",
            text::join(nodes)
        )),
    });
    lines
}

#[cfg(test)]
mod tests {
    use dynkv_client::ring::{Entry, Founding, FoundingId, History, Member, PartitionCount};

    use super::*;
    use crate::nodes::tests::id;

    #[test]
    fn next_steps_depend_on_the_changes() {
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: PartitionCount::new(16).unwrap(),
            replicas: 3,
            members: ["n1", "n2", "n3", "n4"].map(|node| Member::new(id(node))).to_vec(),
        };
        let mut history = History::new();
        history.insert(Entry::new(1, id("n1"), Change::Create(founding)).unwrap()).unwrap();
        let lines = |change: Change| next_steps(&Plan::new(&history, [change]).unwrap());
        let place = Change::Place { node: id("n1"), zone: String::new(), host: "rack".into() };
        assert_eq!(lines(place), ["no data has to move"]);
        let leave = lines(Change::Leave(id("n4")));
        assert!(
            leave[0].contains("`dyn transfers`") && leave[1].starts_with("n4 hands over"),
            "{leave:?}"
        );
        let replace = lines(Change::Replace { old: id("n4"), new: Member::new(id("n5")) });
        assert!(replace[1].starts_with("n4 is removed permanently"), "{replace:?}");
    }
}

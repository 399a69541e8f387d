//! `dyn merkle diff` without nodes

use dynkv_admin::merkle::{Comparison, Replicas};
use serde_json::json;

use crate::error::CliError;
use crate::exit::Exit;
use crate::{output, text};

/// The most partitions that the table lists.
const ROWS_MAX: usize = 20;

pub(super) fn show(all: &Comparison, as_json: bool) -> Result<Exit, CliError> {
    output::line(if as_json { json!(all).to_string() } else { as_text(all) })?;
    if let Some(movement) = all.movement.as_ref().filter(|_| !as_json) {
        output::line(format_args!("{movement}: see `dyn transfers`"))?;
    }
    if all.skipped.is_empty() {
        return Ok(Exit::Ok);
    }
    Err(CliError::Unknown(format!(
        "in {}, the replicas on {} could not be compared: see `dyn diag`, then repeat",
        text::count(all.skipped.len() as u64, "partition"),
        text::some(all.without.iter().map(|(node, why)| format!("{node} ({why})"))),
    )))
}

fn as_text(all: &Comparison) -> String {
    let mut differing = Vec::from_iter(&all.differing);
    if output::is_for_people() {
        differing.retain(|(partition, _)| !all.arriving.contains(partition));
    }
    let Some((_, first)) = differing.first() else {
        return if !all.skipped.is_empty() {
            equal_so_far(all)
        } else if all.arriving.is_empty() {
            format!("all replicas of {} are equal", text::count(all.equal.into(), "partition"))
        } else {
            let arriving = text::count(all.arriving.len() as u64, "partition");
            format!("no difference was found, except that new replicas still receive {arriving}")
        };
    };
    let group = |it: &Replicas| {
        format!("{} ({})", text::join(&it.nodes), text::count(it.records, "record"))
    };
    let rows = differing.iter().take(ROWS_MAX).map(|(partition, groups)| {
        [
            partition.to_string(),
            group(&groups[0]),
            Vec::from_iter(groups[1..].iter().map(group)).join("; "),
        ]
    });
    format!(
        "{}\nthe replicas of {} differ{}: `dyn merkle diff {} {} --keys` names keys",
        output::table(["partition", "replicas", "differ from"], &[0], rows.collect()),
        text::count(differing.len() as u64, "partition"),
        if differing.len() > ROWS_MAX { " (--json has all)" } else { "" },
        first[0].nodes[0],
        first[1].nodes[0],
    )
}

/// The result of a comparison that has skipped some replicas, and has found no difference.
fn equal_so_far(all: &Comparison) -> String {
    let whole = text::count(all.equal.into(), "partition");
    let in_part = text::count(all.equal_in_part.into(), "partition");
    let found = match (all.equal, all.equal_in_part) {
        (0, 0) => return "no two replicas could be compared".into(),
        (_, 0) => format!("all replicas of {whole} are equal"),
        (0, _) => format!("the available replicas of {in_part} are equal"),
        _ => {
            format!("all replicas of {whole} are equal, and so are the available ones of {in_part}")
        }
    };
    format!("no difference was found: {found}")
}

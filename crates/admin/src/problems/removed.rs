//! Nodes that have run after their removal.

use dynkv_client::proto::{self, WarningKind};

use super::Problem;
use super::Severity::{Critical, Warning};
use crate::survey::Survey;

/// A split and stranded writes, each once, however many members report it.
pub(super) fn of_removed(survey: &Survey) -> Vec<Problem> {
    let split = survey.warnings().find(|it| it.kind == WarningKind::Split).map(|warning| {
        let help = "both sides accept writes, and never exchange them. Choose the side that stays, and keep only its seeds in your cluster files. Stop the nodes of the other side, keep their data directories, and restart their clients. Run `dyn diag` again after 30 s";
        Problem::of(Critical, "split", None, &warning.text, help)
    });
    let nodes = survey.stranded();
    let stranded = proto::Warning::of_stranded(&nodes).map(|warning| {
        let help = format!(
            "stop those that still run. Then {}. Afterwards, or if those writes are not needed: `dyn cluster accept-loss {}`",
            proto::SAVE_STRANDED,
            warning.key
        );
        let problem = Problem::of(Warning, "stranded", None, warning.text, help);
        Problem { follows: split.is_some(), ..problem }
    });
    split.into_iter().chain(stranded).collect()
}

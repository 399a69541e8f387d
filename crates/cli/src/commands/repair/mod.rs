//! `dyn repair`

mod start;
mod status;
mod stop;

use clap::Subcommand;
use dynkv_admin::repairs::{RepairAnswer, RepairsReport, Run, ask_repairs};
use dynkv_client::proto::RepairRun;

pub(crate) use self::start::repair_for;
use crate::connection::block_on;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{NodeAnswer, reason, run_state_text, short_row};
use crate::{output, text};

/// Compare replicas and repair differences now
///
/// Each pair of nodes does this by itself every 5 to 30 s. The command is for when you do not want
/// to wait, or want to watch, for example after the loss of a disk.
#[derive(Debug, Subcommand)]
pub(crate) enum Repair {
    Start(start::Start),
    Status(status::Status),
    Stop(stop::Stop),
}

impl Repair {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Repair::Start(start) => block_on(start.run()),
            Repair::Status(status) => block_on(status.run()),
            Repair::Stop(stop) => block_on(stop.run()),
        }
    }
}

fn as_table(rows: &[RepairAnswer]) -> String {
    let rows = rows.iter().map(|NodeAnswer { node, answer }| {
        let dash = || "-".to_owned();
        match answer {
            Err(error) => short_row(*node, "no answer", reason(error)),
            Ok(None) => short_row(*node, "none", "no repair since the start of the node".into()),
            Ok(Some(run)) => [
                node.to_string(),
                run_state_text(run.state, run.errors).into(),
                run.partition.map_or_else(|| "all".into(), |partition| partition.to_string()),
                format!("{}/{}", run.compared, run.comparisons),
                run.differences.to_string(),
                run.pulled.to_string(),
                run.pushed.to_string(),
                format!("{} ({}/s)", text::bytes(run.bytes), text::bytes(Run::of(run).bytes_per_s)),
                text::duration(run.took_ms),
                Run::of(run).eta_ms.map_or_else(dash, text::duration),
                note(run),
            ],
        }
    });
    let header = [
        "node",
        "state",
        "partition",
        "compared",
        "differences",
        "pulled",
        "pushed",
        "moved",
        "took",
        "left",
        "note",
    ];
    output::table(header, &[3, 4, 5, 6, 7, 8, 9], rows.collect())
}

fn note(run: &RepairRun) -> String {
    match (run.errors, run.last_errors.last()) {
        (0, _) => String::new(),
        (1, Some(last)) => last.clone(),
        (errors, Some(last)) => format!("{last} (the latest of {errors} errors)"),
        (errors, None) => text::count(errors, "error"),
    }
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::RunState;
    use serde_json::{Value, json};

    use super::*;
    use crate::nodes::tests::{answer, lines, no_answer};

    pub(super) fn run(state: RunState, compared: u64) -> RepairRun {
        RepairRun {
            number: 1,
            partition: None,
            state,
            age_ms: 9000,
            took_ms: 4000,
            compared,
            comparisons: 32,
            differences: 5,
            pulled: 3,
            pushed: 2,
            bytes: 8192,
            errors: 0,
            last_errors: vec![],
        }
    }

    #[test]
    fn table_shows_the_state_of_each_repair() {
        let mut part = run(RunState::Done, 16);
        (part.errors, part.last_errors) = (2, vec!["a".into(), "n3 is out of reach".into()]);
        let rows = [
            answer("n1", Some(run(RunState::Running, 8))),
            answer("n2", Some(part)),
            answer("n3", None),
            no_answer("n4"),
        ];
        let lines = lines(&as_table(&rows));
        assert_eq!(lines[1], "n1 running all 8/32 5 3 2 8.0 KiB (2.0 KiB/s) 4s 12s");
        assert!(lines[2].starts_with("n2 done in part all 16/32"), "{lines:?}");
        assert!(lines[2].ends_with("- n3 is out of reach (the latest of 2 errors)"), "{lines:?}");
        assert!(lines[3].starts_with("n3 none -") && lines[4].contains("no answer"), "{lines:?}");
        let json = json!(RepairsReport::of(&rows));
        assert_eq!(
            (&json["nodes"][0]["run"]["eta_ms"], &json["nodes"][2]["run"]),
            (&12_000.into(), &Value::Null)
        );
        assert_eq!(json["nodes"][3]["answers"], false);
    }

    #[test]
    fn only_a_running_repair_has_a_remaining_time() {
        let eta_ms = |run: &RepairRun| Run::of(run).eta_ms;
        assert_eq!(eta_ms(&run(RunState::Running, 0)), None);
        assert_eq!(eta_ms(&run(RunState::Done, 32)), None);
        assert_eq!(eta_ms(&run(RunState::Running, 16)), Some(4000));
    }
}

//! The progress and the result of verifications.

use std::io::{self, IsTerminal};
use std::time::Duration;

use dynkv_admin::address::show_key;
use dynkv_client::proto::{KeyName, RunState, VerifyPhase, VerifyReply, VerifyRun};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, Error};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::error::CliError;
use crate::json::of_key;
use crate::nodes::{
    NodeAnswer, answer_time, ask_each, reason, run_state, run_state_text, short_row, unanswered,
};
use crate::{output, text};

/// How often the nodes are asked for their progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How often a line shows the progress if there is no terminal for a bar.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// After this many missing answers in a row, a node is not waited for any more.
const UNANSWERED_MAX: u32 = 10;

/// The most damaged records of a node that an error names.
const KEYS_NAMED_MAX: usize = 20;

/// The verifications that this command waits for.
pub(super) struct Watch {
    /// The latest answer of each node; `None` if the run was lost.
    rows: Vec<NodeAnswer<Option<VerifyRun>>>,
    /// The number of each node's run.
    numbers: Vec<(NodeId, u64)>,
}

impl Watch {
    pub(super) fn new(started: Vec<NodeAnswer<VerifyReply>>) -> Watch {
        let answered = started.iter().filter_map(NodeAnswer::answered);
        let numbers = answered.map(|(node, reply)| (node, reply.run.number)).collect();
        let rows = started.into_iter().map(|row| row.map(|reply| Some(reply.run)));
        Watch { rows: rows.collect(), numbers }
    }

    fn runs(&self) -> impl Iterator<Item = (NodeId, &VerifyRun)> {
        self.rows
            .iter()
            .filter_map(NodeAnswer::answered)
            .filter_map(|(node, run)| Some((node, run.as_ref()?)))
    }

    fn sum(&self, of: fn(&VerifyRun) -> u64) -> u64 {
        self.runs().map(|(_, run)| of(run)).fold(0, u64::saturating_add)
    }

    /// Waits until no run is active. Shows the progress as a bar, or as a line from time to time.
    pub(super) async fn follow(&mut self, client: &Client) {
        let bar = output::progress(0, "{bar:30} {percent} % {msg}, {eta} left");
        let limit = answer_time(client);
        let nodes: Vec<NodeId> = self.numbers.iter().map(|(node, _)| *node).collect();
        let (mut unanswered_polls, mut line_at) = (0, Instant::now() + LINE_INTERVAL);
        loop {
            bar.set_length(self.sum(|run| run.steps_all));
            bar.set_position(self.sum(|run| run.steps));
            bar.set_message(self.message());
            if Instant::now() >= line_at && !io::stderr().is_terminal() {
                output::note(self.message());
                line_at += LINE_INTERVAL;
            }
            let running = self.runs().any(|(_, run)| run.state == RunState::Running);
            let missing = unanswered(&self.rows).iter().any(|(node, _)| nodes.contains(node));
            unanswered_polls = if missing { unanswered_polls + 1 } else { 0 };
            if !running && (unanswered_polls == 0 || unanswered_polls >= UNANSWERED_MAX) {
                bar.finish_and_clear();
                return;
            }
            sleep(POLL_INTERVAL).await;
            let rows =
                ask_each(client, &nodes, |node| client.verify_status(node).timeout(limit)).await;
            for row in rows {
                self.update(row.node, row.answer.map(|reply| reply.run));
            }
        }
    }

    fn update(&mut self, node: NodeId, answer: Result<Option<VerifyRun>, Error>) {
        let number =
            self.numbers.iter().find(|(known, _)| *known == node).map(|(_, number)| *number);
        // Another number belongs to a later run, perhaps after a restart of the node.
        let answer = answer.map(|run| run.filter(|run| Some(run.number) == number));
        if let Some(row) = self.rows.iter_mut().find(|row| row.node == node) {
            row.answer = answer;
        }
    }

    /// Stops the runs on the nodes.
    pub(super) async fn stop(&mut self, client: &Client, limit: Duration) {
        let nodes: Vec<NodeId> = self.numbers.iter().map(|(node, _)| *node).collect();
        for row in ask_each(client, &nodes, |node| client.stop_verify(node).timeout(limit)).await {
            self.update(row.node, row.answer.map(|reply| reply.run));
        }
    }

    fn message(&self) -> String {
        let repairing = self.runs().all(|(_, run)| run.phase == VerifyPhase::Healing);
        let mut text = format!(
            "{}, {}",
            text::count(self.sum(|run| run.records), "record"),
            text::bytes(self.sum(|run| run.bytes))
        );
        match self.sum(|run| run.damaged) {
            0 => {}
            damaged => text += &format!(", {damaged} damaged"),
        }
        if repairing { text + ", repairing" } else { text }
    }

    pub(super) fn as_table(&self) -> String {
        let rows = self.rows.iter().map(|NodeAnswer { node, answer }| match answer {
            Err(error) => short_row(*node, "no answer", reason(error)),
            Ok(None) => short_row(
                *node,
                "lost",
                "the node was restarted, or another verification was started".into(),
            ),
            Ok(Some(run)) => [
                node.to_string(),
                run_state_text(run.state, run.errors).into(),
                run.records.to_string(),
                run.hints.to_string(),
                text::bytes(run.bytes),
                text::duration(run.took_ms),
                run.damaged.to_string(),
                run.healed.to_string(),
                run.hints_damaged.to_string(),
                run.drifts.to_string(),
                run.last_errors.last().cloned().unwrap_or_default(),
            ],
        });
        let header = [
            "node",
            "state",
            "records",
            "hints",
            "bytes",
            "took",
            "damaged",
            "repaired",
            "damaged hints",
            "index errors",
            "note",
        ];
        output::table(header, &[2, 3, 4, 5, 6, 7, 8, 9], rows.collect())
    }

    /// The error, unless everything was verified and is intact.
    pub(super) fn problem(&self) -> Option<CliError> {
        let mut damaged = Vec::new();
        let mut unknown = Vec::new();
        for (node, run) in self.runs() {
            let unrepaired = run.damaged.saturating_sub(run.healed);
            if unrepaired > 0 {
                let mut names: Vec<String> =
                    run.unhealed.iter().take(KEYS_NAMED_MAX).map(name).collect();
                if unrepaired > names.len() as u64 {
                    names.push("...".into());
                }
                let records = text::count(unrepaired, "damaged record");
                damaged.push(format!("{node} has {records} not repaired ({})", names.join(", ")));
            }
            if run.hints_damaged > 0 {
                damaged
                    .push(format!("{node} has {}", text::count(run.hints_damaged, "damaged hint")));
            }
            if run.state != RunState::Done {
                unknown.push(format!("the verification at {node} {}", ended(run)));
            } else if run.errors > 0 {
                let last = run.last_errors.last().cloned().unwrap_or_default();
                unknown.push(format!("{node} could not read everything ({last})"));
            }
        }
        for (node, _) in unanswered(&self.rows) {
            unknown.push(format!("{node} does not answer"));
        }
        let lost = self.rows.iter().filter(|row| matches!(row.answer, Ok(None)));
        unknown.extend(
            lost.map(|row| format!("the verification at {} was lost: repeat it", row.node)),
        );
        if !damaged.is_empty() {
            damaged.append(&mut unknown);
            return Some(CliError::Refused(format!(
                "{}: a record is repaired once all its other home replicas answer and one has it intact; see `dyn status`, then repeat",
                damaged.join("; ")
            )));
        }
        (!unknown.is_empty()).then(|| {
            CliError::Unknown(format!("not everything was verified: {}", unknown.join("; ")))
        })
    }

    pub(super) fn as_json(&self) -> Value {
        let node = |row: &NodeAnswer<Option<VerifyRun>>| {
            row.with(|run| json!({"run": run.as_ref().map(run_json)}))
        };
        json!({
            "records": self.sum(|run| run.records),
            "hints": self.sum(|run| run.hints),
            "bytes": self.sum(|run| run.bytes),
            "damaged": self.sum(|run| run.damaged),
            "repaired": self.sum(|run| run.healed),
            "hints_damaged": self.sum(|run| run.hints_damaged),
            "index_errors": self.sum(|run| run.drifts),
            "complete": self.rows.len() == self.runs().filter(|(_, run)| is_complete(run)).count(),
            "nodes": self.rows.iter().map(node).collect::<Vec<_>>(),
        })
    }
}

fn is_complete(run: &VerifyRun) -> bool {
    run.state == RunState::Done && run.errors == 0
}

fn ended(run: &VerifyRun) -> String {
    match run.state {
        RunState::Running => "is still running".into(),
        RunState::Stopped | RunState::Done => "was stopped".into(),
        RunState::Failed => {
            let last = run.last_errors.last().cloned().unwrap_or_default();
            format!("stopped after {} ({last})", text::count(run.errors, "error"))
        }
    }
}

fn name(key: &KeyName) -> String {
    format!("{}/{}", key.bucket, show_key(&key.key))
}

fn run_json(run: &VerifyRun) -> Value {
    let unrepaired = run.unhealed.iter().map(|key| of_key(&key.bucket, &key.key, Value::Null));
    json!({
        "number": run.number,
        "state": run_state(run.state),
        "rate_bytes": run.rate_bytes,
        "took_ms": run.took_ms,
        "records": run.records,
        "hints": run.hints,
        "bytes": run.bytes,
        "damaged": run.damaged,
        "repaired": run.healed,
        "unrepaired": unrepaired.collect::<Vec<_>>(),
        "hints_damaged": run.hints_damaged,
        "index_errors": run.drifts,
        "errors": run.errors,
        "last_errors": run.last_errors,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;
    use crate::nodes::tests::{answer, id, lines};

    fn run(state: RunState, damaged: u64, healed: u64) -> VerifyRun {
        VerifyRun {
            number: 3,
            state,
            phase: VerifyPhase::Healing,
            rate_bytes: 1 << 20,
            age_ms: 9000,
            took_ms: 4000,
            steps: 200,
            steps_all: 200,
            records: 100,
            hints: 2,
            bytes: 2048,
            damaged,
            healed,
            hints_damaged: 0,
            drifts: 1,
            errors: 0,
            last_errors: vec![],
            unhealed: (healed..damaged)
                .map(|number| KeyName {
                    bucket: "carts".into(),
                    key: bytes::Bytes::from(number.to_string()).into(),
                })
                .collect(),
        }
    }

    fn watch(runs: Vec<(&str, Option<VerifyRun>)>) -> Watch {
        let numbers = runs.iter().map(|(node, _)| (id(node), 3)).collect();
        let rows = runs.into_iter().map(|(node, run)| answer(node, run));
        Watch { rows: rows.collect(), numbers }
    }

    #[test]
    fn only_unrepaired_damage_is_an_error() {
        assert!(watch(vec![("n1", Some(run(RunState::Done, 2, 2)))]).problem().is_none());
        let error =
            watch(vec![("n1", Some(run(RunState::Done, 3, 1))), ("n2", None)]).problem().unwrap();
        assert_eq!(error.exit(), Exit::Refused);
        let text = error.to_string();
        for expected in ["n1 has 2 damaged records not repaired (carts/1, carts/2)", "n2 was lost"]
        {
            assert!(text.contains(expected), "{text}");
        }
        let mut hint = run(RunState::Done, 0, 0);
        hint.hints_damaged = 1;
        let error = watch(vec![("n1", Some(hint))]).problem().unwrap();
        assert!(
            error.exit() == Exit::Refused && error.to_string().contains("1 damaged hint"),
            "{error}"
        );
    }

    #[test]
    fn damage_is_reported_as_json() {
        let json = watch(vec![("n1", Some(run(RunState::Done, 3, 2)))]).as_json();
        let run = &json["nodes"][0]["run"];
        let unrepaired = &run["unrepaired"][0];
        assert!(unrepaired["bucket"] == "carts" && unrepaired["key"] == "2", "{run}");
        for (name, count) in [("repaired", 2), ("index_errors", 1)] {
            assert!(json[name] == count && run[name] == count, "{name} in {json}");
        }
    }

    #[test]
    fn unverified_data_is_reported() {
        let mut failed = run(RunState::Failed, 0, 0);
        (failed.errors, failed.last_errors) = (1000, vec!["the disk is gone".into()]);
        let mut part = run(RunState::Done, 0, 0);
        (part.errors, part.last_errors) = (1, vec!["a block".into()]);
        let mut watch = watch(vec![
            ("n1", Some(failed)),
            ("n2", Some(part)),
            ("n3", Some(run(RunState::Done, 0, 0))),
        ]);
        watch.update(id("n3"), Err(Error::Connect { message: "long".into() }));
        let error = watch.problem().unwrap();
        assert_eq!(error.exit(), Exit::Unknown);
        let text = error.to_string();
        for expected in [
            "after 1000 errors (the disk is gone)",
            "n2 could not read everything (a block)",
            "n3 does not",
        ] {
            assert!(text.contains(expected), "{text}");
        }
        let json = watch.as_json();
        assert_eq!((&json["records"], &json["complete"]), (&200.into(), &false.into()));
        assert_eq!(json["nodes"][2]["answers"], false);
        let table = watch.as_table();
        assert!(
            table.contains("failed")
                && table.contains("done in part")
                && table.contains("no answer"),
            "{table}"
        );
    }

    #[test]
    fn runs_of_a_restarted_node_are_ignored() {
        let mut watch = watch(vec![("n1", Some(run(RunState::Running, 0, 0)))]);
        let other = VerifyRun { number: 1, ..run(RunState::Done, 0, 0) };
        watch.update(id("n1"), Ok(Some(other)));
        assert!(watch.runs().next().is_none());
        assert!(watch.problem().unwrap().to_string().contains("was lost"));
    }

    #[test]
    fn table_and_progress_show_what_was_read() {
        let watch = watch(vec![("n1", Some(run(RunState::Done, 2, 2)))]);
        assert_eq!(lines(&watch.as_table())[1], "n1 done 100 2 2.0 KiB 4s 2 2 0 1");
        assert_eq!(watch.message(), "100 records, 2.0 KiB, 2 damaged, repairing");
    }
}

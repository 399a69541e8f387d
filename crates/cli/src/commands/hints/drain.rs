//! `dyn hints drain`

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use dynkv_admin::hints::Target;
use dynkv_client::Client;
use dynkv_client::ring::NodeId;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Answer, Kept, ask_all, fallbacks, hint_count, kept};
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::json::merged;
use crate::nodes::{
    answer_time, ask_each, check_refused, reason, selected_host, unanswered_json, unanswered_names,
};
use crate::{output, text};

/// The default time limit for the whole command.
const TIMEOUT: Duration = Duration::from_secs(60);

/// How often the fallbacks are asked for their progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The command gives up if all targets are out of reach and no hint was delivered for this long. A
/// failed attempt to connect takes two seconds and is repeated after one.
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);

/// Deliver hints now, and wait until all are delivered
///
/// Nodes deliver hints by themselves once the target is back. This command makes them try at once,
/// and shows what prevents it. It gives up early if no target can be reached. Needs an admin's
/// certificate. The exit code is 0 only if no hints are left, and 5 if a node did not answer, so
/// that hints may be left there.
#[derive(Debug, Args)]
pub(crate) struct Drain {
    /// The node or host to which the hints are delivered [default: all nodes]
    #[arg(value_name = "TARGET")]
    target: Option<NodeId>,
    /// Deliver only hints that this node or host keeps [default: all nodes]
    #[arg(long, value_name = "NODE")]
    fallback: Option<NodeId>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Why the command stopped waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The nodes that answer keep no hints any more.
    Delivered,
    /// No target can be reached.
    Unreachable,
    /// The time limit was reached.
    TimedOut,
}

impl Drain {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let targets = match self.target {
            Some(_) => selected_host(&client.view(), self.target)?,
            None => Vec::new(),
        };
        let fallbacks = fallbacks(&client.view(), self.fallback, &targets)?;
        let started = Instant::now();
        let mut progress = Progress::new(&targets, ask_all(&client, &fallbacks).await, started);
        let mut busy = Vec::from_iter(progress.kept().iter().map(|kept| kept.fallback));
        busy.dedup();
        if targets.is_empty() {
            start_delivery(&client, &busy, None).await?;
        }
        for target in &targets {
            start_delivery(&client, &busy, Some(*target)).await?;
        }
        let bar = output::progress(progress.before, "{bar:30} {pos}/{len} hints {msg}");
        let timeout = self.connection.timeout().unwrap_or(TIMEOUT);
        let end = loop {
            if let Some(end) = progress.end(Instant::now(), timeout) {
                break end;
            }
            bar.set_position(progress.delivered());
            bar.set_message(progress.unreachable_targets());
            sleep(POLL_INTERVAL).await;
            progress.update(ask_all(&client, &busy).await, Instant::now());
        };
        bar.finish_and_clear();
        let took = started.elapsed();
        if self.json {
            output::json(&progress.as_json(self.target, end, took))?;
        }
        progress.problem(end, took).map_or(Ok(()), Err)?;
        if !self.json {
            output::line(progress.success(took))?;
        }
        Ok(Exit::Ok)
    }
}

/// Tells all of `fallbacks` to deliver their hints. Nodes that do not answer show in the progress;
/// only a refusal ends the command.
async fn start_delivery(
    client: &Client,
    fallbacks: &[NodeId],
    target: Option<NodeId>,
) -> Result<(), CliError> {
    let deliver = |fallback| {
        let drain = client.drain_hints(fallback).timeout(answer_time(client));
        match target {
            Some(target) => drain.target(target),
            None => drain,
        }
    };
    check_refused("hints drain", ask_each(client, fallbacks, deliver).await)?;
    Ok(())
}

/// The progress of the delivery, without I/O.
struct Progress {
    /// Empty for all nodes.
    targets: Vec<NodeId>,
    /// The latest answer of each fallback. Nodes that never answered are in here, too.
    rows: Vec<Answer>,
    /// Nodes that answered before and do not answer now, and why.
    lost: Vec<(NodeId, String)>,
    /// Hints at the start.
    before: u64,
    left: u64,
    started: Instant,
    /// When the number of hints last fell.
    last_progress: Instant,
}

impl Progress {
    fn new(targets: &[NodeId], rows: Vec<Answer>, now: Instant) -> Progress {
        let before = hint_count(&rows, targets);
        Progress {
            targets: targets.to_vec(),
            rows,
            lost: Vec::new(),
            before,
            left: before,
            started: now,
            last_progress: now,
        }
    }

    /// The hints that are left for the targets.
    fn kept(&self) -> Vec<Kept<'_>> {
        kept(&self.rows, &self.targets)
    }

    /// Takes newer answers. A node that does not answer counts with its last known hints.
    fn update(&mut self, rows: Vec<Answer>, now: Instant) {
        self.lost.clear();
        for row in rows {
            match &row.answer {
                Ok(_) => {
                    self.rows.retain(|known| known.node != row.node);
                    self.rows.push(row);
                }
                Err(error) => self.lost.push((row.node, reason(error))),
            }
        }
        self.rows.sort_by_key(|row| row.node);
        let left = hint_count(&self.rows, &self.targets);
        if left < self.left {
            self.last_progress = now;
        }
        self.left = left;
    }

    /// Whether to stop waiting, and why.
    fn end(&self, now: Instant, timeout: Duration) -> Option<End> {
        let all_stuck = || {
            self.kept().iter().all(|kept| {
                !kept.totals.reachable || self.lost.iter().any(|(lost, _)| *lost == kept.fallback)
            })
        };
        if self.left == 0 {
            Some(End::Delivered)
        } else if now.duration_since(self.started) >= timeout {
            Some(End::TimedOut)
        } else if now.duration_since(self.last_progress) >= GIVE_UP_AFTER && all_stuck() {
            Some(End::Unreachable)
        } else {
            None
        }
    }

    /// The decrease of hints. More were delivered if new ones were added meanwhile.
    fn delivered(&self) -> u64 {
        self.before.saturating_sub(self.left)
    }

    fn unreachable_targets(&self) -> String {
        let kept = self.kept();
        let unreachable = kept.iter().filter(|kept| !kept.totals.reachable);
        let targets: BTreeSet<NodeId> = unreachable.map(|kept| kept.totals.target).collect();
        if targets.is_empty() {
            String::new()
        } else {
            format!("({} out of reach)", text::join(targets))
        }
    }

    fn success(&self, took: Duration) -> String {
        let to = match &self.targets[..] {
            [] => String::new(),
            targets => format!(" to {}", text::join(targets)),
        };
        match self.before {
            0 => format!("no hints{to}: nothing to deliver"),
            before => format!(
                "delivered {}{to} in {}, none are left",
                text::count(before, "hint"),
                text::duration(took.as_millis() as u64)
            ),
        }
    }

    /// The error, unless everything was delivered and all nodes answered.
    fn problem(&self, end: End, took: Duration) -> Option<CliError> {
        let unanswered = unanswered_names(&self.rows);
        if end == End::Delivered {
            return (!unanswered.is_empty()).then(|| {
                CliError::Unknown(format!(
                    "{}; {unanswered} did not answer and may keep more: see `dyn status`, then repeat",
                    self.success(took),
                ))
            });
        }
        let result = format!(
            "{} delivered, {} left after {}",
            text::count(self.delivered(), "hint"),
            self.left,
            text::duration(took.as_millis() as u64)
        );
        let mut reasons: Vec<String> = self.kept().iter().map(|kept| self.reason(kept)).collect();
        if !unanswered.is_empty() {
            reasons.push(format!("{unanswered} did not answer and may keep more"));
        }
        let next = match end {
            End::Unreachable => "they are delivered once their targets are back: see `dyn status`",
            _ => "delivery continues by itself: see `dyn hints list`",
        };
        Some(CliError::Refused(format!("{result}: {}; {next}", reasons.join("; "))))
    }

    /// Why one node still keeps hints for another.
    fn reason(&self, kept: &Kept<'_>) -> String {
        let Kept { fallback, totals } = kept;
        let why = match self.lost.iter().find(|(lost, _)| lost == fallback) {
            Some((_, reason)) => format!(", but {reason}"),
            None if !totals.reachable => {
                format!(", which it cannot reach{}", in_brackets(&totals.last_error))
            }
            None => in_brackets(&totals.last_error),
        };
        format!("{fallback} keeps {} for {}{why}", totals.hints, totals.target)
    }

    /// `name` is the target as the user has written it.
    fn as_json(&self, name: Option<NodeId>, end: End, took: Duration) -> Value {
        let left = self
            .kept()
            .into_iter()
            .map(|kept| merged(json!({"fallback": kept.fallback}), json!(Target::of(kept.totals))));
        json!({
            "target": name,
            "before": self.before,
            "delivered": self.delivered(),
            "left": self.left,
            "targets_unreachable": end == End::Unreachable,
            "took_ms": took.as_millis() as u64,
            "kept": left.collect::<Vec<_>>(),
            "unanswered": unanswered_json(&self.rows),
        })
    }
}

fn in_brackets(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(" ({text})") }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{answer_with, totals};
    use super::*;
    use crate::nodes::tests::{id, no_answer};

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);

    fn n1_for_n3(hints: u64, reachable: bool) -> Vec<Answer> {
        let kept =
            if hints == 0 { vec![] } else { vec![totals("n3", hints, reachable, "timed out")] };
        vec![answer_with("n1", kept)]
    }

    #[test]
    fn ends_when_no_hints_are_left() {
        let now = Instant::now();
        let mut progress = Progress::new(&[], n1_for_n3(5, true), now);
        assert_eq!(progress.end(now, MINUTE), None);
        progress.update(n1_for_n3(2, true), now + SECOND);
        assert_eq!((progress.end(now + SECOND, MINUTE), progress.delivered()), (None, 3));
        progress.update(n1_for_n3(0, true), now + 2 * SECOND);
        assert_eq!(progress.end(now + 2 * SECOND, MINUTE), Some(End::Delivered));
        assert!(progress.problem(End::Delivered, SECOND).is_none());
        assert_eq!(progress.success(2 * SECOND), "delivered 5 hints in 2s, none are left");
        let nothing = Progress::new(&[id("n3")], n1_for_n3(0, true), now);
        assert_eq!(nothing.end(now, MINUTE), Some(End::Delivered));
        assert_eq!(nothing.success(SECOND), "no hints to n3: nothing to deliver");
    }

    #[test]
    fn gives_up_without_progress_and_reachable_targets() {
        let now = Instant::now();
        let mut progress = Progress::new(&[], n1_for_n3(5, false), now);
        assert_eq!(progress.end(now + 4 * SECOND, MINUTE), None);
        progress.update(n1_for_n3(4, false), now + 4 * SECOND);
        assert_eq!(progress.end(now + 8 * SECOND, MINUTE), None);
        // New hints are no progress.
        progress.update(n1_for_n3(9, false), now + 8 * SECOND);
        assert_eq!(progress.end(now + 9 * SECOND, MINUTE), Some(End::Unreachable));
        progress.update(n1_for_n3(9, true), now + 9 * SECOND);
        assert_eq!(progress.end(now + 59 * SECOND, MINUTE), None);
        assert_eq!(progress.end(now + MINUTE, MINUTE), Some(End::TimedOut));
    }

    #[test]
    fn remaining_hints_are_explained() {
        let now = Instant::now();
        let mut rows = n1_for_n3(5, false);
        rows.push(answer_with(
            "n2",
            vec![totals("n3", 2, true, ""), totals("n1", 1, true, "refuses")],
        ));
        rows.push(no_answer("n3"));
        let mut progress = Progress::new(&[id("n3")], rows, now);
        let error = progress.problem(End::Unreachable, 6 * SECOND).unwrap();
        assert_eq!(error.exit(), Exit::Refused);
        assert_eq!(
            error.to_string(),
            "0 hints delivered, 7 left after 6s: n1 keeps 5 for n3, which it cannot reach (timed out); n2 keeps 2 for n3; \
             n3 did not answer and may keep more; they are delivered once their targets are back: see `dyn status`"
        );
        assert_eq!(progress.unreachable_targets(), "(n3 out of reach)");
        // The last known hints of a node count when it stops answering.
        progress.update(vec![no_answer("n1"), answer_with("n2", vec![])], now);
        assert_eq!(progress.end(now + 5 * SECOND, MINUTE), Some(End::Unreachable));
        let error = progress.problem(End::Unreachable, 6 * SECOND).unwrap().to_string();
        assert!(error.contains("2 hints delivered, 5 left"), "{error}");
        assert!(error.contains("n1 keeps 5 for n3, but is down"), "{error}");
        let json = progress.as_json(Some(id("n3")), End::Unreachable, SECOND);
        assert_eq!(
            (&json["before"], &json["left"], &json["targets_unreachable"]),
            (&7.into(), &5.into(), &true.into())
        );
        assert_eq!(
            (&json["kept"][0]["fallback"], &json["unanswered"][0]["node"]),
            (&"n1".into(), &"n3".into())
        );
    }

    #[test]
    fn missing_answers_leave_the_result_unknown() {
        let mut rows = n1_for_n3(0, true);
        rows.push(no_answer("n2"));
        let progress = Progress::new(&[], rows, Instant::now());
        let error = progress.problem(End::Delivered, SECOND).unwrap();
        assert_eq!(error.exit(), Exit::Unknown);
        assert!(error.to_string().contains("n2 did not answer and may keep more"), "{error}");
    }
}

//! `dyn hints show`

use std::collections::VecDeque;

use clap::Args;
use dynkv_admin::address::key_cell;
use dynkv_client::proto::HintEntry;
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, Error};
use serde_json::{Value, json};

use super::{ask_all, fallbacks, hint_count, kept};
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::json::of_key;
use crate::nodes::{
    NodeAnswer, answer_time, check_known, note_left_out, selected_host, unanswered_json,
    unanswered_names,
};
use crate::{output, text};

/// The number of hints to ask for at a time: a node reads so many in a moment.
const PAGE_HINTS: u32 = 500;

/// Show the hints for a node or a host, oldest first
///
/// The exit code is 5 if a node did not answer, because hints may then be missing from the list.
/// With --json, the target is a single node.
#[derive(Debug, Args)]
pub(crate) struct Show {
    /// The node or host for which the hints are kept
    #[arg(value_name = "TARGET")]
    target: NodeId,
    /// Show only hints that this node or host keeps [default: all nodes]
    #[arg(long, value_name = "NODE")]
    fallback: Option<NodeId>,
    /// How many to show
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    limit: u32,
    /// Print keys in hexadecimal, as `get --key-hex` reads them
    #[arg(long, conflicts_with = "json")]
    key_hex: bool,
    /// Print the hints as JSON, with keys that are not UTF-8 as "key_hex"
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// A hint and the node that keeps it.
struct Shown {
    fallback: NodeId,
    target: NodeId,
    hint: HintEntry,
}

impl Show {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let view = client.view();
        let targets = if self.json {
            note_left_out(&view, Some(self.target));
            vec![check_known(&view, self.target)?]
        } else {
            selected_host(&view, Some(self.target))?
        };
        let fallbacks = fallbacks(&view, self.fallback, &targets)?;
        let mut rows = ask_all(&client, &fallbacks).await;
        let total = hint_count(&rows, &targets);
        let limit = self.limit as usize;
        let all = kept(&rows, &targets).into_iter();
        let mut pages = Vec::from_iter(all.map(|it| Pages::of(it.fallback, it.totals.target)));
        let mut shown = Vec::new();
        while shown.len() < limit {
            for pages in &mut pages {
                if let Err(error) = pages.refill(&client, limit).await {
                    // Go on with the hints of the other nodes.
                    rows.retain(|row| row.node != pages.fallback);
                    rows.push(NodeAnswer { node: pages.fallback, answer: Err(error) });
                    pages.more = false;
                }
            }
            let Some(oldest) = oldest(&mut pages) else { break };
            shown.push(oldest);
        }
        let total = total.max(shown.len() as u64);
        if self.json {
            output::json(&self.as_json(&shown, total, unanswered_json(&rows)))?;
        } else if !shown.is_empty() {
            output::line(self.as_table(&shown, targets.len() > 1))?;
        }
        let target = text::join(&targets);
        let what = match total {
            0 => format!("no hints for {target}"),
            _ => format!("{} of {} for {target}", shown.len(), text::count(total, "hint")),
        };
        let unanswered = unanswered_names(&rows);
        if !unanswered.is_empty() {
            return Err(CliError::Unknown(format!(
                "{what}; {unanswered} did not answer and may keep more: see `dyn status`, then repeat"
            )));
        }
        if total == 0 {
            output::note(what);
        } else if total > shown.len() as u64 {
            output::note(format_args!("{what}: see more with --limit"));
        }
        Ok(Exit::Ok)
    }

    fn as_table(&self, shown: &[Shown], has_targets: bool) -> String {
        let rows = shown.iter().map(|Shown { fallback, target, hint }| {
            [
                fallback.to_string(),
                hint.bucket.clone(),
                key_cell(&hint.key, self.key_hex),
                text::bytes(hint.bytes),
                text::duration(hint.age_ms),
                target.to_string(),
            ]
        });
        let header = ["fallback", "bucket", "key", "bytes", "age", "target"];
        let left_out: &[&str] = if has_targets { &[] } else { &["target"] };
        output::table_without(left_out, header, &[3, 4], rows.collect())
    }

    fn as_json(&self, shown: &[Shown], total: u64, unanswered: Value) -> Value {
        let hints = shown.iter().map(|Shown { fallback, hint, .. }| {
            let more = json!({
                "fallback": fallback.to_string(),
                "bytes": hint.bytes,
                "age_ms": hint.age_ms,
                "sequence": hint.sequence,
            });
            of_key(&hint.bucket, &hint.key, more)
        });
        json!({
            "target": self.target.to_string(),
            "total": total,
            "hints": hints.collect::<Vec<_>>(),
            "unanswered": unanswered,
        })
    }
}

/// The hints of one fallback for one target, read page by page.
struct Pages {
    fallback: NodeId,
    target: NodeId,
    page: VecDeque<HintEntry>,
    after: Option<u64>,
    more: bool,
}

impl Pages {
    fn of(fallback: NodeId, target: NodeId) -> Pages {
        Pages { fallback, target, page: VecDeque::new(), after: None, more: true }
    }

    /// Reads the next page, if this one is used up and there is another.
    async fn refill(&mut self, client: &Client, limit: usize) -> Result<(), Error> {
        if !self.page.is_empty() || !self.more {
            return Ok(());
        }
        let mut hints =
            client.hints(self.fallback).target(self.target).limit(PAGE_HINTS.min(limit as u32));
        if let Some(after) = self.after {
            hints = hints.after(after);
        }
        let reply = hints.timeout(answer_time(client)).await?;
        self.after = reply.hints.last().map(|hint| hint.sequence);
        // Without a last hint there is no place to continue from.
        self.more = reply.more && self.after.is_some();
        self.page = reply.hints.into();
        Ok(())
    }
}

/// Takes the oldest hint of all. Ages are by the clock of each fallback, which is exact enough
/// here.
fn oldest(pages: &mut [Pages]) -> Option<Shown> {
    let age = |pages: &&mut Pages| pages.page.front().map(|hint| hint.age_ms);
    let oldest = pages.iter_mut().rev().filter(|pages| !pages.page.is_empty()).max_by_key(age)?;
    Some(Shown { fallback: oldest.fallback, target: oldest.target, hint: oldest.page.pop_front()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::tests::{id, lines};

    fn hint(key: &'static [u8], age_ms: u64) -> HintEntry {
        let key = bytes::Bytes::from_static(key).into();
        HintEntry { sequence: 1, bucket: "carts".into(), key, bytes: 2048, age_ms }
    }

    fn show(key_hex: bool) -> Show {
        use clap::Parser;
        #[derive(Parser)]
        struct Line {
            #[command(flatten)]
            show: Show,
        }
        let args = ["show", "n3", "--key-hex"];
        Line::parse_from(&args[..2 + usize::from(key_hex)]).show
    }

    #[test]
    fn oldest_hints_come_first() {
        let pages = |fallback: &str, ages: &[u64]| Pages {
            page: ages.iter().map(|age| hint(b"k", *age)).collect(),
            ..Pages::of(id(fallback), id("n3"))
        };
        let mut all = [pages("n1", &[9, 5, 1]), pages("n2", &[]), pages("n4", &[7, 5])];
        let order: Vec<_> = std::iter::from_fn(|| oldest(&mut all))
            .map(|shown| (shown.hint.age_ms, shown.fallback.to_string()))
            .collect();
        let expected = [(9, "n1"), (7, "n4"), (5, "n1"), (5, "n4"), (1, "n1")];
        assert_eq!(order, expected.map(|(age, fallback)| (age, fallback.to_owned())));
    }

    #[test]
    fn keys_are_printable_and_exact_in_json() {
        let shown = [
            Shown { fallback: id("n1"), target: id("n3"), hint: hint(b"alice", 61_000) },
            Shown { fallback: id("n2"), target: id("n3"), hint: hint(b"\x1b\xff", 5) },
        ];
        let lines = lines(&show(false).as_table(&shown, false));
        assert_eq!(lines[0], "FALLBACK BUCKET KEY BYTES AGE");
        assert_eq!(lines[1], "n1 carts alice 2.0 KiB 1m 1s");
        assert!(lines[2].contains("\\u{1b}\u{fffd}"), "{lines:?}");
        assert!(show(true).as_table(&shown, false).contains("1bff"));

        let json = show(false).as_json(&shown, 9, json!([]));
        assert_eq!((&json["target"], &json["total"]), (&"n3".into(), &9.into()));
        assert_eq!(
            (&json["hints"][0]["key"], &json["hints"][1]["key_hex"]),
            (&"alice".into(), &"1bff".into())
        );
    }
}

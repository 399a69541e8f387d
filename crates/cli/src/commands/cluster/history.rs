//! `dyn cluster history`

use std::collections::BTreeMap;

use clap::Args;
use dynkv_admin::members::describe;
use dynkv_client::ClusterView;
use dynkv_client::proto::{Conflict, RecoveryChange};
use dynkv_client::ring::Entry;
use dynkv_client::vclock::HybridTime;
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::{output, text};

/// Show all changes of members, buckets and features, and which had no effect
///
/// Entries are never deleted. Nodes merge their histories and apply the entries in this order, by
/// time. If two operators make changes at the same time, both apply, unless the later one
/// contradicts the earlier one. The number of an entry is its position, which grows if an earlier
/// entry arrives late.
#[derive(Debug, Args)]
pub(crate) struct HistoryCommand {
    /// Show only entries after this number
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    after: usize,
    /// The most entries to show
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
    /// Print the entries as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// An entry with its position and effect.
struct Line<'a> {
    number: usize,
    entry: &'a Entry,
    /// Why the entry has no effect; `None` if it has one.
    ignored: Option<String>,
}

impl HistoryCommand {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let view = client.view();
        let mut lines = all(&view);
        let total = lines.len();
        lines.drain(..self.after.min(total));
        lines.truncate(self.limit);
        let last = lines.last().map_or(self.after, |line| line.number);
        if self.json {
            output::json(&json!({
                "cluster": client.cluster(),
                "view": view.digest().to_string(),
                "total": total,
                "more": last < total,
                "entries": lines.iter().map(Line::as_json).collect::<Vec<_>>(),
            }))?;
            return Ok(Exit::Ok);
        }
        if !lines.is_empty() {
            output::line(table(lines))?;
        }
        let digest = view.digest();
        let entries = match total {
            1 => "1 entry".to_owned(),
            total => format!("{total} entries"),
        };
        output::line(match last < total {
            true => format!("{entries}, digest {digest}; see more with --after {last}"),
            false => format!("{entries}, digest {digest}"),
        })?;
        Ok(Exit::Ok)
    }
}

fn all(view: &ClusterView) -> Vec<Line<'_>> {
    let membership = view.membership();
    let mut ignored = membership.ignored().iter().peekable();
    let mut policies = BTreeMap::new();
    let mut lines = Vec::new();
    for (number, entry) in (1..).zip(view.history()) {
        // `ignored` has the order of the history.
        let reason = ignored.next_if(|it| it.entry == *entry).map(|it| it.reason.to_string());
        let ignored = reason.or_else(|| policy_ignored(entry, &mut policies));
        lines.push(Line { number, entry, ignored });
    }
    lines
}

/// Why the conflict policy of an entry has no effect: the first policy that is set for a bucket
/// stays.
fn policy_ignored(entry: &Entry, policies: &mut BTreeMap<String, Conflict>) -> Option<String> {
    let change = describe::bucket(entry.change())?;
    let set = *policies.entry(change.bucket).or_insert(change.conflict.unwrap_or_default());
    let wanted = change.conflict.filter(|wanted| *wanted != set)?;
    Some(format!("conflict={wanted}: the bucket has conflict={set} already, which stays"))
}

fn table(lines: Vec<Line<'_>>) -> String {
    let rows = lines.into_iter().map(|line| {
        [
            line.number.to_string(),
            time(line.entry),
            line.entry.issuer().to_string(),
            describe::text(line.entry.change()),
            line.ignored.map_or_else(|| "yes".into(), |reason| format!("none: {reason}")),
        ]
    });
    output::table(["number", "time", "issuer", "change", "effect"], &[0], rows.collect())
}

/// When an entry was made. Those of the founding have numbers instead, so that they come first.
/// That of a restore has the time of the entry before it.
fn time(entry: &Entry) -> String {
    if let Some(RecoveryChange::Restored(_) | RecoveryChange::RestoredFrom { .. }) =
        RecoveryChange::from_change(entry.change())
    {
        return "-".into();
    }
    match HybridTime::from_u64(entry.time()).wall_ms() {
        0 => "-".into(),
        wall_ms => text::utc(wall_ms),
    }
}

impl Line<'_> {
    fn as_json(&self) -> Value {
        let time = HybridTime::from_u64(self.entry.time());
        json!({
            "number": self.number,
            "time": text::utc(time.wall_ms()),
            "time_ms": time.wall_ms(),
            "logical": time.logical(),
            "issuer": self.entry.issuer().to_string(),
            "entry": describe::as_json(self.entry.change()),
            "effect": self.ignored.is_none(),
            "reason": self.ignored,
        })
    }
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::BucketChange;

    use super::*;

    #[test]
    fn first_policy_of_a_bucket_stays() {
        let mut policies = BTreeMap::new();
        let mut set = |properties: &[(&str, &str)]| {
            let mut change = BucketChange::new("b");
            properties.iter().for_each(|(name, value)| change.set(name, value).unwrap());
            let entry = Entry::new(1, "n1".parse().unwrap(), change.to_change()).unwrap();
            policy_ignored(&entry, &mut policies)
        };
        assert_eq!(set(&[("r", "1")]), None);
        assert_eq!(set(&[("conflict", "siblings")]), None);
        let reason = set(&[("conflict", "lww"), ("r", "2")]).unwrap();
        assert_eq!(reason, "conflict=lww: the bucket has conflict=siblings already, which stays");
    }

    #[test]
    fn entries_show_time_issuer_change_and_effect() {
        let entry =
            |change| Entry::new(1_709_251_199_000 << 16, "n1".parse().unwrap(), change).unwrap();
        let leave = entry(dynkv_client::ring::Change::Leave("n3".parse().unwrap()));
        assert_eq!(time(&entry(RecoveryChange::Restored(1).to_change())), "-");
        let lines = vec![
            Line { number: 1, entry: &leave, ignored: None },
            Line { number: 2, entry: &leave, ignored: Some("the node is leaving already".into()) },
        ];
        assert_eq!(lines[1].as_json()["effect"], false);
        let table = table(lines);
        let rows: Vec<&str> = table.lines().skip(1).map(str::trim).collect();
        assert_eq!(rows[0], "1  2024-02-29T23:59:59Z  n1      n3 leaves  yes");
        assert!(rows[1].ends_with("none: the node is leaving already"), "{table}");
    }
}

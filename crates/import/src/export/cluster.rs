//! The export of a running cluster.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::{Duration, Instant};

use dynkv_admin::address::Address;
use dynkv_admin::bucket::why_incomplete;
use dynkv_admin::export::{Keys, Options, Step};
use dynkv_admin::nodes::{ANSWER_WITHIN, ask_status};
use dynkv_admin::{AdminError, text};
use dynkv_client::proto::ContextToken;
use dynkv_client::{Client, Fetched};
use indicatif::ProgressBar;
use serde_json::json;

use super::writer::Writer;
use super::{Selection, has_own_life, header, lines};
use crate::origin::origin;
use crate::{ImportError, format};

/// The default time limit of a request. It is long, because an export may take hours and should
/// survive the restart of a node.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The export stops after this many consecutive failures: the cause is the cluster, not the keys.
const FAILURES_IN_A_ROW_MAX: u32 = 50;

/// How to export the keys of a cluster.
#[derive(Debug)]
pub struct ClusterExport {
    /// The keys to export.
    pub selection: Selection,
    /// Reads only this many replicas of each key, even if that can miss writes.
    pub r: Option<u8>,
    /// How many keys to read at a time.
    pub concurrency: usize,
    /// The time limit of each request, if the user has chosen one.
    pub timeout: Option<Duration>,
    /// Shows the number of written keys and bytes.
    pub bar: ProgressBar,
    /// Gets each message for the user.
    pub note: fn(String),
}

impl ClusterExport {
    /// Writes the export to stdout, and returns a summary for the user. If `interrupt` ends first,
    /// the export ends as an incomplete one.
    pub async fn run(
        &self,
        client: &Client,
        interrupt: impl Future,
    ) -> Result<String, ImportError> {
        let started = Instant::now();
        let statuses = ask_status(client, ANSWER_WITHIN).await;
        let mut run = Run {
            client,
            export: self,
            down: statuses.iter().filter(|status| status.answer.is_err()).count(),
            writer: Writer::start(format::of_any_key(client.view().features().level())),
            keys: 0,
            problems: Problems::default(),
        };
        let buckets = run.begin(&self.selection.buckets).await?;
        let mut interrupt = pin!(interrupt);
        for bucket in &buckets {
            let goes_on = tokio::select! {
                goes_on = run.bucket(bucket) => goes_on?,
                _ = &mut interrupt => {
                    run.problems.add("it was interrupted".into());
                    false
                }
            };
            if !goes_on {
                break;
            }
        }
        run.end(buckets.len() as u64, started.elapsed()).await
    }
}

/// The parts that an export lacks.
#[derive(Default)]
struct Problems {
    count: u64,
    first: String,
    in_a_row: u32,
}

impl Problems {
    fn add(&mut self, what: String) {
        if self.count == 0 {
            self.first.clone_from(&what);
        }
        self.count += 1;
        self.in_a_row += 1;
    }

    /// The value of `reason` in the last line; empty if nothing is missing.
    fn summary(&self) -> String {
        match self.count {
            0 | 1 => self.first.clone(),
            more => format!("{}, and {}", self.first, text::count(more - 1, "other problem")),
        }
    }
}

/// An export in progress.
struct Run<'a> {
    client: &'a Client,
    export: &'a ClusterExport,
    /// The members that did not answer at the beginning.
    down: usize,
    writer: Writer,
    keys: u64,
    problems: Problems,
}

impl Run<'_> {
    /// The time limit of a request that can do without `spare` of the nodes that it asks.
    fn timeout(&self, spare: u8) -> Duration {
        let default = if self.down > spare.into() { ANSWER_WITHIN } else { TIMEOUT };
        self.export.timeout.unwrap_or(default)
    }

    /// Writes the first line, and returns the buckets to export.
    async fn begin(&mut self, chosen: &[String]) -> Result<BTreeSet<String>, ImportError> {
        let mut buckets: BTreeSet<String> = chosen.iter().cloned().collect();
        if buckets.is_empty() {
            let found = self.client.list_buckets().timeout(self.timeout(0)).await;
            let found = found.map_err(AdminError::of("export"))?;
            if !found.complete {
                let why = why_incomplete(&found);
                self.note(format!("buckets may be missing, because {why} (an export of named buckets may be complete)"));
            }
            buckets = found.buckets;
        }
        let mut source = json!({"cluster": self.client.cluster()});
        // With fewer replicas, a value may be on one disk only, and be lost with it.
        if let Some(origin) = origin(&self.client.view()).filter(|_| self.export.r.is_none()) {
            source["origin"] = origin.into();
        }
        let header = header(source, self.client.view().buckets(), chosen);
        self.writer.header = Some(header);
        self.writer.need(format::OF_VALUES);
        Ok(buckets)
    }

    /// Writes the keys of a bucket. Returns `false` if the export should stop.
    async fn bucket(&mut self, bucket: &str) -> Result<bool, ImportError> {
        let ClusterExport { selection, r, concurrency, bar, note, .. } = self.export;
        let keys_before = self.keys;
        let view = self.client.view();
        let n = view.membership().replicas();
        let read = view.buckets().readers_of_all_writes(bucket, n).min(r.unwrap_or(n));
        let mut options = Options::new(self.timeout(n - read));
        options.page_timeout = self.timeout(n.saturating_sub(1));
        options.r = *r;
        options.concurrency = *concurrency;
        let mut keys = Keys::new(self.client, bucket, options);
        keys = selection.prefix.as_deref().into_iter().fold(keys, Keys::with_prefix);
        keys = selection.key.as_deref().into_iter().fold(keys, Keys::only);
        let address = |key| Address { bucket: bucket.to_owned(), key };
        while let Some(step) = keys.next().await {
            match step {
                Step::Key(key, fetched) => self.key(&address(key), &fetched).await?,
                Step::Unread(key, why) => self.note(format!("{} is missing: {why}", address(key))),
                Step::Gap(why) => self.note(format!("{bucket}: {why}")),
            }
            if r.is_none() && self.problems.in_a_row >= FAILURES_IN_A_ROW_MAX {
                return Ok(false);
            }
        }
        if self.keys == keys_before && self.problems.count == 0 {
            let such =
                if selection.key.is_some() || selection.prefix.is_some() { " such" } else { "" };
            bar.suspend(|| note(format!("bucket {bucket} contains no{such} keys")));
        }
        Ok(true)
    }

    /// Writes a key.
    async fn key(&mut self, address: &Address, fetched: &Fetched) -> Result<(), ImportError> {
        self.problems.in_a_row = 0;
        self.keys += 1;
        let versions = fetched.siblings.iter();
        let versions = versions.map(|it| (it.element.is_some(), it.expires_ms.is_some()));
        self.writer.need(format::of_key(versions, fetched.concurrent_delete));
        let mut line = lines::exported(address, fetched);
        let token = ContextToken::decode(fetched.context.as_bytes()).ok();
        let one_life = self.client.view().buckets().one_life(&address.bucket);
        let is_map = fetched.siblings.iter().any(|it| it.element.is_some());
        let has_life = self.writer.format_max == format::LATEST
            && token.as_ref().is_some_and(|it| has_own_life(&it.context, is_map, one_life));
        if has_life {
            self.writer.need(format::LATEST);
            line["has_life"] = true.into();
        }
        if fetched.has_own_lifetime && (one_life || has_life) {
            lines::add_own_lifetime(&mut line, token.map_or(0, |token| token.time.wall_ms()));
        }
        let written = self.writer.line(&line).await?;
        self.export.bar.inc(written as u64);
        self.export.bar.set_message(text::count(self.keys, "key"));
        Ok(())
    }

    /// Notes that something is missing.
    fn note(&mut self, problem: String) {
        let line = text::one_line(&problem);
        self.export.bar.suspend(|| (self.export.note)(line.clone()));
        self.problems.add(line);
    }

    /// Writes the last line, and returns a summary for the user.
    async fn end(mut self, buckets: u64, took: Duration) -> Result<String, ImportError> {
        let reason = (self.problems.count > 0).then(|| self.problems.summary());
        self.writer.line(&lines::end(self.keys, reason.as_deref())).await?;
        let bytes = self.writer.finish().await?;
        self.export.bar.finish_and_clear();
        let keys = text::count(self.keys, "key");
        if let Some(reason) = reason {
            let advice = match self.export.r {
                Some(_) => "keep the file: `dyn import` accepts it",
                None => "see `dyn diag`, then repeat it; -r 1 saves what the surviving nodes have",
            };
            return Err(ImportError::Incomplete(format!(
                "the export is not complete, with {keys}: {reason}; {advice}"
            )));
        }
        Ok(format!(
            "complete: {keys} in {} ({}) in {}",
            text::count(buckets, "bucket"),
            text::bytes(bytes),
            text::duration(took.as_millis() as u64)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_problem_is_named_and_others_are_counted() {
        let mut problems = Problems::default();
        assert_eq!(problems.summary(), "");
        problems.add("b/k is missing".into());
        assert_eq!(problems.summary(), "b/k is missing");
        problems.add("b/l is missing".into());
        assert_eq!(problems.summary(), "b/k is missing, and 1 other problem");
    }
}

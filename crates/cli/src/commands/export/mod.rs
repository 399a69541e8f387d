//! `dyn export`

pub(super) mod backup;
pub(super) mod offline;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Args;
use dynkv_admin::address::{Address, check_bare};
use dynkv_admin::export::{Keys, Options, Step};
use dynkv_client::proto::{
    Actor, Buckets, ContextToken, DEFAULT_QUORUM_MIN, Lives, MapLife, check_bucket_name,
};
use dynkv_client::vclock::CausalContext;
use dynkv_client::{Client, Fetched};
use indicatif::ProgressBar;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access};
use crate::import::format;
use crate::import::origin::origin;
use crate::import::properties::unchosen_names;
use crate::json;
use crate::nodes::{ANSWER_WITHIN, ask_status};
use crate::signals::Stop;
use crate::{output, text};

/// The default time limit of a request. It is long, because an export may take hours and should
/// survive the restart of a node.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Lines are written in pieces of about this size.
const PIECE_BYTES: usize = 256 * 1024;

/// The first line names the format, which depends on the keys. So this many bytes of lines wait for
/// a key that needs a later format. A longer export gets the highest that its cluster can need.
const UNDECIDED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Pieces that wait for stdout. Then the export waits as well.
const PIECES_MAX: usize = 4;

/// The export stops after this many consecutive failures: the cause is the cluster, not the keys.
const FAILURES_IN_A_ROW_MAX: u32 = 50;

/// Export buckets as JSON lines, for `dyn import`
///
/// Writes all keys of the buckets to stdout, or those of all buckets: one line for each key, with
/// all siblings, their times, writers, metadata and expiry, or with all elements of its map. The
/// first line has the properties of the buckets. The last line, {"complete": true, ...}, says
/// whether anything is missing; if so, the exit code is 5. Clients can read and write meanwhile.
/// Each key is exported as it was at some moment during the export.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// The buckets [default: all that contain keys]
    #[arg(value_name = "BUCKET")]
    buckets: Vec<String>,
    /// Read each key from only this many replicas, to rescue the data of the surviving nodes. If
    /// that can miss writes, the export is marked as not complete
    #[arg(short, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    r: Option<u8>,
    /// Read files instead of a cluster, without changing them. The folder of a backup gives the
    /// keys as they were at the backup. A snapshot file, the data directory of a stopped node, or a
    /// store that was set aside gives one node's copy, which is marked as not complete
    #[arg(long, value_name = "PATH", conflicts_with = "r")]
    from: Option<PathBuf>,
    /// Only this key of the named buckets, written without its bucket
    #[arg(long, value_name = "KEY", requires = "buckets", conflicts_with = "prefix")]
    key: Option<String>,
    /// Only the keys of the named buckets that begin with this text
    #[arg(long, value_name = "TEXT", requires = "buckets")]
    prefix: Option<String>,
    /// How many keys to read at a time
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    #[command(flatten)]
    connection: Connection,
}

impl Export {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        self.buckets.iter().try_for_each(|bucket| check_bucket_name(bucket))?;
        if let Some(key) = &self.key {
            for bucket in &self.buckets {
                let advice = "give --key without the bucket, or select such a key with --prefix";
                check_bare(bucket, key.as_bytes(), advice)?;
            }
        }
        // Nothing is printed yet, but a file into which the shell redirects becomes private.
        files::print(&[], Access::Private)?;
        if let Some(path) = &self.from {
            let selection =
                offline::Selection { buckets: self.buckets, key: self.key, prefix: self.prefix };
            return match backup::is_meant(path) {
                true => backup::run(path, &selection),
                false => offline::run(path, &selection),
            };
        }
        block_on(async {
            let client = self.connection.client().await?;
            let mut stop = Stop::listen()?;
            let started = Instant::now();
            let statuses = ask_status(&client, ANSWER_WITHIN).await;
            let timeout = self.connection.timeout().unwrap_or(TIMEOUT);
            let mut run = Run {
                timeout,
                down: statuses.iter().filter(|status| status.answer.is_err()).count(),
                short_timeout: self.connection.timeout().unwrap_or(ANSWER_WITHIN),
                r: self.r,
                key: self.key,
                prefix: self.prefix,
                concurrency: self.concurrency.into(),
                writer: Writer::start(format::of_any_key(client.view().features().level())),
                bar: progress(),
                keys: 0,
                problems: Problems::default(),
                client,
            };
            let buckets = run.begin(&self.buckets).await?;
            let mut interrupted = false;
            for bucket in &buckets {
                let ended = tokio::select! {
                    ended = run.bucket(bucket) => ended?,
                    _ = stop.recv() => {
                        interrupted = true;
                        false
                    }
                };
                if !ended {
                    break;
                }
            }
            if interrupted {
                run.problems.add("it was interrupted".into());
            }
            let exit = run.end(buckets.len() as u64, started.elapsed()).await?;
            Ok(if interrupted { Exit::Interrupted } else { exit })
        })
    }
}

/// The properties of a bucket, without the quorums that should follow the importing cluster.
fn properties(buckets: &Buckets, bucket: &str) -> Value {
    let set = buckets.get(bucket);
    let mut chosen = buckets.chosen_quorums(bucket);
    // A cluster with fewer replicas has lower defaults, which these parts could exceed.
    if set.pr > DEFAULT_QUORUM_MIN {
        chosen.r = Some(set.r);
    }
    if set.pw.max(chosen.dw.unwrap_or(0)) > DEFAULT_QUORUM_MIN {
        chosen.w = Some(set.w);
    }
    let mut properties = json::bucket(bucket, set);
    if let Some(members) = properties.as_object_mut() {
        members.retain(|name, _| !unchosen_names(&chosen).contains(&name.as_str()));
        // An import that names all quorums could not choose `r=2`, `w=2` or `dw=1`.
        members.retain(|name, value| !matches!(name.as_str(), "pr" | "pw") || *value != 0);
    }
    properties
}

/// The first line, with the members of `source` and the `chosen` buckets, or all.
fn header(source: Value, buckets: &Buckets, chosen: &[String]) -> Value {
    let is_chosen = |name: &str| chosen.is_empty() || chosen.iter().any(|chosen| chosen == name);
    let wanted = buckets.iter().filter(|(name, _)| is_chosen(name));
    let mut rest = json!({
        "time_ms": now_ms(),
        "buckets": wanted.map(|(name, _)| properties(buckets, name)).collect::<Vec<_>>(),
    });
    let mut format = format::OF_VALUES;
    for (name, ttl_ms) in buckets.ttls_ms().filter(|(name, _)| is_chosen(name)) {
        (format, rest["ttls_ms"][name]) = (format::OF_DATA, ttl_ms.into());
    }
    let delete_wins: Vec<&str> = buckets.with_delete_wins().filter(|it| is_chosen(it)).collect();
    if !delete_wins.is_empty() {
        (format, rest["delete_wins"]) = (format::OF_COUNTERS, delete_wins.into());
    }
    for (name, bytes) in buckets.quotas().filter(|(name, _)| is_chosen(name)) {
        (format, rest["quotas_bytes"][name]) = (format::OF_COUNTERS, bytes.into());
    }
    for (name, quorum) in buckets.quorums().filter(|(name, _)| !name.is_empty() && is_chosen(name))
    {
        (format, rest["quorums"][name]) = (format::OF_QUORUMS, quorum.name().into());
    }
    let one_life: Vec<&str> = buckets.with_one_life().filter(|it| is_chosen(it)).collect();
    if !one_life.is_empty() {
        (format, rest["one_life"]) = (format::OF_ONE_LIFE, one_life.into());
    }
    let local: Vec<&str> = buckets.with_local_decisions().filter(|it| is_chosen(it)).collect();
    if !local.is_empty() {
        format = format::LATEST;
        rest["local_decisions"] = local.into();
    }
    json::merged(json::merged(json!({"dynkv_export": format}), source), rest)
}

/// Whether the key with this context has a life that an import must ask for.
fn has_own_life(context: &CausalContext<Actor>, is_map: bool, bucket_has_one_life: bool) -> bool {
    if is_map {
        MapLife::of(context).is_open() && !bucket_has_one_life
    } else {
        let lives = Lives::of(context);
        lives.is_optional && lives.begun > 0
    }
}

/// Raises the format in the first line to at least `format`, and returns it.
fn raise_format(header: &mut Value, format: u32) -> u64 {
    let raised = header["dynkv_export"].as_u64().unwrap_or(0).max(format.into());
    header["dynkv_export"] = raised.into();
    raised
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// A progress bar on stderr, unless the lines appear on the same terminal.
fn progress() -> ProgressBar {
    match io::stdout().is_terminal() {
        true => ProgressBar::hidden(),
        false => output::progress(0, "{spinner} {msg}, {bytes}, {binary_bytes_per_sec}"),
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
struct Run {
    client: Client,
    timeout: Duration,
    /// The members that did not answer at the beginning.
    down: usize,
    /// The time limit of requests that may need one of these members.
    short_timeout: Duration,
    r: Option<u8>,
    key: Option<String>,
    prefix: Option<String>,
    concurrency: usize,
    writer: Writer,
    bar: ProgressBar,
    keys: u64,
    problems: Problems,
}

impl Run {
    /// The time limit of a request that can do without `spare` of the nodes that it asks.
    fn timeout(&self, spare: u8) -> Duration {
        if self.down > spare.into() { self.short_timeout } else { self.timeout }
    }

    /// Writes the first line, and returns the buckets to export.
    async fn begin(&mut self, chosen: &[String]) -> Result<BTreeSet<String>, CliError> {
        let mut buckets: BTreeSet<String> = chosen.iter().cloned().collect();
        if buckets.is_empty() {
            let found = self.client.list_buckets().timeout(self.timeout(0)).await;
            let found = found.map_err(CliError::of("export"))?;
            if !found.complete {
                let why = dynkv_admin::bucket::why_incomplete(&found);
                self.note(format!("buckets may be missing, because {why} (an export of named buckets may be complete)"));
            }
            buckets = found.buckets;
        }
        let mut source = json!({"cluster": self.client.cluster()});
        // With fewer replicas, a value may be on one disk only, and be lost with it.
        if let Some(origin) = origin(&self.client.view()).filter(|_| self.r.is_none()) {
            source["origin"] = origin.into();
        }
        let header = header(source, self.client.view().buckets(), chosen);
        self.writer.header = Some(header);
        self.writer.need(format::OF_VALUES);
        Ok(buckets)
    }

    /// Writes the keys of a bucket. Returns `false` if the export should stop.
    async fn bucket(&mut self, bucket: &str) -> Result<bool, CliError> {
        let keys_before = self.keys;
        let view = self.client.view();
        let n = view.membership().replicas();
        let read = view.buckets().readers_of_all_writes(bucket, n).min(self.r.unwrap_or(n));
        let mut options = Options::new(self.timeout(n - read));
        options.page_timeout = self.timeout(n.saturating_sub(1));
        (options.r, options.concurrency) = (self.r, self.concurrency);
        let mut keys = Keys::new(&self.client, bucket, options);
        keys = self.prefix.as_deref().into_iter().fold(keys, Keys::with_prefix);
        keys = self.key.as_deref().into_iter().fold(keys, Keys::only);
        let address = |key| Address { bucket: bucket.to_owned(), key };
        while let Some(step) = keys.next().await {
            match step {
                Step::Key(key, fetched) => self.key(&address(key), &fetched).await?,
                Step::Unread(key, why) => self.note(format!("{} is missing: {why}", address(key))),
                Step::Gap(why) => self.note(format!("{bucket}: {why}")),
            }
            if self.r.is_none() && self.problems.in_a_row >= FAILURES_IN_A_ROW_MAX {
                return Ok(false);
            }
        }
        if self.keys == keys_before && self.problems.count == 0 {
            let such = if self.key.is_some() || self.prefix.is_some() { " such" } else { "" };
            self.bar
                .suspend(|| output::note(format_args!("bucket {bucket} contains no{such} keys")));
        }
        Ok(true)
    }

    /// Writes a key.
    async fn key(&mut self, address: &Address, fetched: &Fetched) -> Result<(), CliError> {
        self.problems.in_a_row = 0;
        self.keys += 1;
        let versions = fetched.siblings.iter();
        let versions = versions.map(|it| (it.element.is_some(), it.expires_ms.is_some()));
        self.writer.need(format::of_key(versions, fetched.concurrent_delete));
        let mut line = json::exported(address, fetched);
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
            json::add_own_lifetime(&mut line, token.map_or(0, |token| token.time.wall_ms()));
        }
        let written = self.writer.line(&line).await?;
        self.bar.inc(written as u64);
        self.bar.set_message(text::count(self.keys, "key"));
        Ok(())
    }

    /// Notes that something is missing.
    fn note(&mut self, problem: String) {
        let line = text::one_line(&problem);
        self.bar.suspend(|| output::note(&line));
        self.problems.add(line);
    }

    /// Writes the last line.
    async fn end(mut self, buckets: u64, took: Duration) -> Result<Exit, CliError> {
        let complete = self.problems.count == 0;
        let mut end = json!({"complete": complete, "keys": self.keys});
        if !complete {
            end["reason"] = self.problems.summary().into();
        }
        self.writer.line(&end).await?;
        let bytes = self.writer.finish().await?;
        self.bar.finish_and_clear();
        let keys = text::count(self.keys, "key");
        if !complete {
            let advice = match self.r {
                Some(_) => "keep the file: `dyn import` accepts it",
                None => "see `dyn diag`, then repeat it; -r 1 saves what the surviving nodes have",
            };
            return Err(CliError::Unknown(format!(
                "the export is not complete, with {keys}: {}; {advice}",
                self.problems.summary()
            )));
        }
        output::note(format_args!(
            "complete: {keys} in {} ({}) in {}",
            text::count(buckets, "bucket"),
            text::bytes(bytes),
            text::duration(took.as_millis() as u64)
        ));
        Ok(Exit::Ok)
    }
}

/// Writes lines to stdout on a thread of its own: a slow reader must not block the connections.
struct Writer {
    /// The highest format that a key can need.
    format_max: u32,
    /// The first line, while its format is undecided.
    header: Option<Value>,
    piece: Vec<u8>,
    pieces: Option<mpsc::Sender<Vec<u8>>>,
    thread: Option<JoinHandle<io::Result<()>>>,
    bytes: u64,
}

impl Writer {
    fn start(format_max: u32) -> Writer {
        let (pieces, mut receiver) = mpsc::channel::<Vec<u8>>(PIECES_MAX);
        let thread = thread::spawn(move || {
            let mut out = io::stdout().lock();
            while let Some(piece) = receiver.blocking_recv() {
                out.write_all(&piece)?;
            }
            out.flush()
        });
        Writer {
            header: None,
            format_max,
            piece: Vec::new(),
            pieces: Some(pieces),
            thread: Some(thread),
            bytes: 0,
        }
    }

    /// Notes that the export needs `format`. Writes the first line if no key can need a higher one.
    fn need(&mut self, format: u32) {
        let Some(header) = &mut self.header else { return };
        if raise_format(header, format) >= u64::from(self.format_max) {
            self.write_header();
        }
    }

    /// Puts the first line in front of the others, unless that is done.
    fn write_header(&mut self) {
        let Some(header) = self.header.take() else { return };
        let line = format!("{header}\n");
        self.bytes += line.len() as u64;
        self.piece.splice(..0, line.into_bytes());
    }

    /// Returns the length of the line.
    async fn line(&mut self, line: &serde_json::Value) -> Result<usize, CliError> {
        let before = self.piece.len();
        serde_json::to_writer(&mut self.piece, line)
            .map_err(|error| CliError::Output(error.into()))?;
        self.piece.push(b'\n');
        let written = self.piece.len() - before;
        self.bytes += written as u64;
        if self.piece.len() >= UNDECIDED_BYTES_MAX {
            self.need(self.format_max);
        }
        if self.header.is_none() && self.piece.len() >= PIECE_BYTES {
            self.send().await?;
        }
        Ok(written)
    }

    async fn send(&mut self) -> Result<(), CliError> {
        let piece = std::mem::take(&mut self.piece);
        match &self.pieces {
            Some(pieces) if pieces.send(piece).await.is_ok() => Ok(()),
            // The thread has ended with an error.
            _ => self.join(),
        }
    }

    /// Waits until everything is written. Returns the number of bytes.
    async fn finish(&mut self) -> Result<u64, CliError> {
        self.write_header();
        self.send().await?;
        self.pieces = None;
        self.join()?;
        Ok(self.bytes)
    }

    fn join(&mut self) -> Result<(), CliError> {
        let written = self.thread.take().map_or(Ok(Ok(())), JoinHandle::join);
        let reason = match written {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the writing thread has panicked".to_owned(),
        };
        // Not `CliError::Output`: if the reader of a pipe ends early, the copy is not complete.
        Err(CliError::Unknown(format!(
            "the export is not complete: stdout cannot be written ({reason})"
        )))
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

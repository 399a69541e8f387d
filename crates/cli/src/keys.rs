//! Runs a command for many keys over one connection, and gives each key its outcome.

use std::io::{self, BufRead, BufWriter, Read, Write};
use std::thread;

use clap::Args;
use dynkv_admin::address::{Address, AddressError, check_bare, key_cell, show_key};
use dynkv_client::proto::check_bucket_name;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use serde_json::json;
use tokio::sync::mpsc;

use crate::error::CliError;
use crate::exit::Exit;
use crate::{json, output, text};

/// Limit for the keys in progress, and for the outcomes that wait to be printed.
const AT_ONCE: usize = 64;

/// After so many failed requests in a row, the cause is the cluster, and no further key is tried.
const FAILURES_IN_A_ROW_MAX: usize = 2 * AT_ONCE;

/// Longer than any address, also in hexadecimal.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// The keys of a command.
#[derive(Debug, Args)]
pub(crate) struct Keys {
    /// BUCKET/KEY, separated by the first slash; a single key without a slash is in `default`
    #[arg(value_name = "KEY", required = true, conflicts_with = "stdin")]
    keys: Vec<String>,
    /// Read the keys from standard input, one BUCKET/KEY in each line, as `dyn ls` prints them
    #[arg(long)]
    stdin: bool,
    /// With --stdin: each key ends with a zero byte, as after `dyn ls -0`
    #[arg(short = '0', long, requires = "stdin", conflicts_with = "keys")]
    null: bool,
    /// All keys are in this bucket, and are written without it, as `dyn ls --bucket` prints them.
    /// A slash is then a part of the key, but a key that begins with BUCKET/ is refused
    #[arg(long, value_name = "BUCKET")]
    bucket: Option<String>,
    /// Only print each key as BUCKET/KEY, whether or not it exists. The cluster is not contacted
    #[arg(long)]
    dry_run: bool,
    /// The key is written in hexadecimal
    #[arg(long)]
    key_hex: bool,
}

/// The outcome for one key.
pub(crate) struct Outcome {
    exit: Exit,
    /// Whole lines for stdout.
    lines: String,
    error: Option<String>,
}

impl Outcome {
    pub(crate) fn new(exit: Exit, lines: String) -> Outcome {
        Outcome { exit, lines, error: None }
    }

    /// An outcome with only a line on stderr.
    pub(crate) fn note(exit: Exit, text: String) -> Outcome {
        Outcome { exit, lines: String::new(), error: Some(text) }
    }

    fn failed(address: Option<&Address>, error: &CliError, as_json: bool) -> Outcome {
        let mut outcome = Outcome::note(error.exit(), error.to_string());
        if as_json {
            outcome.lines = format!("{}\n", json::failure(address, error));
        }
        outcome
    }
}

/// The numbers of keys by their outcomes.
#[derive(Debug, Default)]
struct Tally {
    done: u64,
    absent: u64,
    siblings: u64,
    failed: u64,
    /// The exit code of the worst failure.
    failure: Option<Exit>,
    in_a_row: usize,
    /// Whether keys were left untried.
    is_cut: bool,
}

impl Keys {
    /// The key if exactly one is named. Otherwise refuses the options that are `given` of those for
    /// a single key.
    pub(crate) fn only(&self, given: &[(&str, bool)]) -> Result<Option<Address>, CliError> {
        let bucket = self.bucket.as_deref();
        bucket.map(check_bucket_name).transpose()?;
        match (&self.keys[..], given.iter().find(|(_, is_given)| *is_given)) {
            ([key], _) => Ok(Some(address(bucket, key.as_bytes(), self.key_hex)?)),
            (_, Some((name, _))) => {
                Err(CliError::Usage(format!("{name} is for a single key: name exactly one")))
            }
            _ if bucket.is_some() => Ok(None),
            // A forgotten quote or slash must not name other keys.
            (keys, None) => keys.iter().find(|key| !key.contains('/')).map_or(Ok(None), |bare| {
                Err(CliError::Usage(format!(
                    "'{}' has no bucket: write each of several keys as BUCKET/KEY or add --bucket, and quote a key with spaces",
                    show_key(bare.as_bytes())
                )))
            }),
        }
    }

    /// Whether keys are written in hexadecimal.
    pub(crate) fn is_hex(&self) -> bool {
        self.key_hex
    }

    /// Whether the command must call [`preview`](Keys::preview) in place of its work.
    pub(crate) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// Prints the address of each key.
    pub(crate) async fn preview(&self, as_json: bool) -> Result<Exit, CliError> {
        let show = |address: Address| {
            let line = if as_json {
                json::of_key(&address.bucket, &address.key, json!({})).to_string()
            } else {
                first_column(&address, self.key_hex)
            };
            std::future::ready(Ok(Outcome::new(Exit::Ok, line + "\n")))
        };
        self.run(("named", false), as_json, show).await
    }

    /// Runs `work` for each key, and prints the outcomes in the order of the keys. `done` says what
    /// has happened to a key after a success.
    pub(crate) async fn run<F>(
        &self,
        (done, is_write): (&str, bool),
        as_json: bool,
        work: impl Fn(Address) -> F,
    ) -> Result<Exit, CliError>
    where
        F: Future<Output = Result<Outcome, CliError>> + Send + 'static,
    {
        // Both pipes have their own threads, so that neither can hold up the connections.
        let (mut input, mut is_open) = (self.read()?, true);
        let (outcomes, to_print) = mpsc::channel(AT_ONCE);
        let printer = thread::spawn(|| print(to_print));
        let (mut running, mut tally) = (FuturesOrdered::new(), Tally::default());
        loop {
            tokio::select! {
                biased;
                next = input.recv(), if is_open && running.len() < AT_ONCE => match next {
                    Some(next) if tally.in_a_row < FAILURES_IN_A_ROW_MAX && !outcomes.is_closed() => {
                        let next = next.map(|address| (work(address.clone()), address));
                        running.push_back(tokio::spawn(outcome_of(next, as_json)));
                    }
                    rest => (is_open, tally.is_cut) = (false, rest.is_some()),
                },
                Some(outcome) = running.next() => {
                    let outcome = outcome.unwrap_or_else(|it| Outcome::note(Exit::Unknown, it.to_string()));
                    tally.add(&outcome);
                    // If stdout has failed, the printer returns the reason.
                    drop(outcomes.send(outcome).await);
                }
                else => break,
            }
        }
        drop(outcomes);
        match printer.join().expect("printing does not panic") {
            Err(error) if !is_write && tally.failed == 0 => return Err(CliError::Output(error)),
            Err(error) => {
                output::error(&CliError::Output(error));
                tally.failure = Some(Exit::Unknown);
            }
            Ok(()) => {}
        }
        match tally.exit() {
            _ if self.dry_run => {
                output::note(format_args!("dry run, nothing was changed: {}", tally.summary(done)));
            }
            Exit::Ok => output::confirm(tally.summary(done)),
            _ => output::note(tally.summary(done)),
        }
        Ok(tally.exit())
    }

    /// All keys. A wrong argument fails before the first key is tried.
    fn read(&self) -> Result<mpsc::Receiver<Result<Address, CliError>>, CliError> {
        let Keys { stdin, null, key_hex, .. } = *self;
        let bucket = self.bucket.clone();
        let named = self.keys.iter().map(|key| address(bucket.as_deref(), key.as_bytes(), key_hex));
        let named: Vec<Address> = named.collect::<Result<_, _>>()?;
        let (sender, receiver) = mpsc::channel(16 * AT_ONCE);
        thread::spawn(move || {
            let piped =
                stdin.then(|| addresses(io::stdin().lock(), bucket.as_deref(), null, key_hex));
            let mut all = named.into_iter().map(Ok).chain(piped.into_iter().flatten());
            all.all(|address| sender.blocking_send(address).is_ok())
        });
        Ok(receiver)
    }
}

/// `BUCKET/KEY` at the start of a line of output.
pub(crate) fn first_column(Address { bucket, key }: &Address, is_hex: bool) -> String {
    let key = if is_hex { key_cell(key, true) } else { text::escaped(key) };
    format!("{bucket}/{key}")
}

/// Reads a key of `bucket`, whose name must be valid. Without a bucket, reads `BUCKET/KEY`.
fn address(bucket: Option<&str>, text: &[u8], is_hex: bool) -> Result<Address, AddressError> {
    match bucket {
        Some(bucket) => {
            check_bare(bucket, text, "leave out --bucket, and give whole addresses")?;
            Address::from_bytes(&[bucket.as_bytes(), b"/", text].concat(), is_hex)
        }
        None => Address::from_bytes(text, is_hex),
    }
}

async fn outcome_of(
    begun: Result<(impl Future<Output = Result<Outcome, CliError>>, Address), CliError>,
    as_json: bool,
) -> Outcome {
    match begun {
        Ok((work, key)) => {
            work.await.unwrap_or_else(|it| Outcome::failed(Some(&key), &it, as_json))
        }
        Err(error) => Outcome::failed(None, &error, as_json),
    }
}

/// The addresses in `input`. It ends after an error that leaves the start of the next line unknown.
fn addresses(
    mut input: impl BufRead,
    bucket: Option<&str>,
    is_null: bool,
    is_hex: bool,
) -> impl Iterator<Item = Result<Address, CliError>> {
    let (end, mut number, mut has_ended) = (if is_null { 0 } else { b'\n' }, 0_u64, false);
    std::iter::from_fn(move || {
        while !has_ended {
            let mut line = Vec::new();
            let read = input.by_ref().take(LINE_BYTES_MAX).read_until(end, &mut line);
            number += 1;
            has_ended = line.pop_if(|last| *last == end).is_none();
            line.pop_if(|last| *last == b'\r' && !is_null);
            let mark = if number == 1 { "\u{feff}" } else { "" };
            let line = line.strip_prefix(mark.as_bytes()).unwrap_or(&line);
            let problem = match read {
                Err(error) => format!("it cannot be read ({error})"),
                // A bare key may consist of spaces.
                _ if line.is_empty() || bucket.is_none() && line.trim_ascii().is_empty() => {
                    continue;
                }
                _ if line.contains(&0) => {
                    has_ended = true;
                    "it has a zero byte, and the rest was not read: after `dyn ls -0` add -0, and save a file as UTF-8".into()
                }
                Ok(bytes) if bytes as u64 == LINE_BYTES_MAX && has_ended => {
                    "it is longer than any key, and the rest was not read".into()
                }
                _ if is_null && has_ended && line.ends_with(b"\n") => {
                    "it ends with a line break instead of a zero byte: leave out -0".into()
                }
                _ if bucket.is_none() && !line.contains(&b'/') => {
                    // The start of a further bare key could be taken for a bucket.
                    has_ended = true;
                    format!(
                        "'{}' has no bucket, and the rest was not read: write BUCKET/KEY, or add --bucket",
                        show_key(line)
                    )
                }
                _ => match address(bucket, line, is_hex) {
                    Ok(address) => return Some(Ok(address)),
                    Err(error @ AddressError::Ambiguous { .. }) => {
                        has_ended = true;
                        format!("{error}; the rest was not read")
                    }
                    Err(error) => error.to_string(),
                },
            };
            return Some(Err(CliError::Usage(format!("line {number} of stdin: {problem}"))));
        }
        None
    })
}

fn print(mut outcomes: mpsc::Receiver<Outcome>) -> io::Result<()> {
    let mut out = BufWriter::new(io::stdout().lock());
    while let Some(Outcome { lines, error, .. }) = outcomes.blocking_recv() {
        out.write_all(lines.as_bytes())?;
        if error.is_some() || outcomes.is_empty() {
            out.flush()?;
        }
        error.into_iter().for_each(|text| output::error(&CliError::Refused(text)));
    }
    out.flush()
}

impl Tally {
    fn add(&mut self, outcome: &Outcome) {
        let exit = outcome.exit;
        let is_of_cluster = matches!(exit, Exit::Refused | Exit::Unknown | Exit::Connect);
        self.in_a_row = if is_of_cluster { self.in_a_row + 1 } else { 0 };
        match exit {
            Exit::Ok => self.done += 1,
            Exit::NotFound => self.absent += 1,
            Exit::Siblings => self.siblings += 1,
            _ => {
                self.failed += 1;
                self.failure = self.failure.filter(|_| exit != Exit::Unknown).or(Some(exit));
            }
        }
    }

    /// The code of a failure says that nothing was done, so it holds only if all keys have failed.
    fn exit(&self) -> Exit {
        match self.failure {
            Some(exit) if self.done + self.absent + self.siblings == 0 => exit,
            Some(_) => Exit::Unknown,
            None if self.siblings > 0 => Exit::Siblings,
            None if self.absent > 0 => Exit::NotFound,
            None => Exit::Ok,
        }
    }

    fn summary(&self, done: &str) -> String {
        let others =
            [(self.absent, "not found"), (self.siblings, "with siblings"), (self.failed, "failed")];
        let others = others.iter().filter(|it| it.0 > 0).map(|(n, what)| format!(", {n} {what}"));
        let rest = if self.is_cut { "; the further keys were not tried" } else { "" };
        format!("{} {done}{}{rest}", text::count(self.done, "key"), String::from_iter(others))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit::{Connect, NotFound, Refused, Siblings, Unknown, Usage};

    #[test]
    fn exit_code_hides_no_failure() {
        for (outcomes, expected) in [
            (&[][..], Exit::Ok),
            (&[NotFound, Exit::Ok], NotFound),
            (&[Siblings, NotFound], Siblings),
            (&[Refused, Connect], Refused),
            (&[Refused, Unknown, Refused], Unknown),
            (&[Refused, Exit::Ok], Unknown),
            (&[NotFound, Usage], Unknown),
        ] {
            let mut tally = Tally::default();
            outcomes.iter().for_each(|exit| tally.add(&Outcome::new(*exit, String::new())));
            assert_eq!(tally.exit(), expected, "{outcomes:?}");
        }
    }

    #[test]
    fn no_part_of_a_bad_line_becomes_a_key() {
        let long = format!("b/{}b/tail\nb/next\n", "x".repeat(LINE_BYTES_MAX as usize - 2));
        for (input, is_null, expected) in [
            ("\u{feff}b/1\r\n\nb/ 2 \nb/-", false, "b/1|'b/ 2 '|b/-"),
            ("b/\nb/1\nbare\nb/2\n", false, "?|b/1|?"),
            ("b/1\nc/2\0b/\r\0", true, "b/1\\nc/2|b/\\r"),
            ("b/1\0b/2\nc/3", false, "?"),
            ("b/1\nb/2\n", true, "?"),
            (&long, false, "?"),
        ] {
            let read = addresses(input.as_bytes(), None, is_null, false);
            let read = Vec::from_iter(read.map(|it| it.map_or("?".into(), |it| it.to_string())));
            assert_eq!(read.join("|"), expected);
        }
    }

    #[test]
    fn bare_keys_stay_in_their_bucket() {
        let read = addresses(&b"users/1\nbare\n\n \n/\n"[..], Some("b"), false, false);
        let read = Vec::from_iter(read.map(|it| it.unwrap().to_string()));
        assert_eq!(read, ["b/users/1", "b/bare", "'b/ '", "b//"]);
    }

    #[test]
    fn address_beside_a_bucket_ends_the_input() {
        let read = addresses(&b"bb/1\nb\nb/1\nnext\n"[..], Some("b"), false, false);
        let read = Vec::from_iter(read.map(|it| it.map_or("?".into(), |it| it.to_string())));
        assert_eq!(read, ["b/bb/1", "b/b", "?"]);
    }
}

//! Proposes the options for a file of rows.
//!
//! A wrong guess would damage data without an error. So this module never chooses between
//! plausible readings: it shows what each of them would store, and the user chooses.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read};
use std::sync::Arc;

use data_encoding::BASE64;
use dynkv_admin::text::{printable, quoted};

use super::columns::{inner_rows, unwrapped};
use super::decode::Text;
use super::file::{Format, RowFile};
use super::input::Input;
use super::options::RowOptions;
use super::row::{Cell, is_like, letters, listed, shown};
use super::trial::{self, Trial};
use super::{Rows, lifetime};

/// So many rows of a table are searched for an example of each column.
const TABLE_ROWS_MAX: usize = 1000;

/// Limit for the names that are collected from JSON objects.
const NAMES_MAX: usize = 1000;

/// Limit for the columns that are tried as the lifetime.
const LIFETIMES_MAX: usize = 3;

/// So many lines show whether a file consists of commands.
const COMMAND_LINES: usize = 20;

/// The words with which lines begin that load data into Redis or an SQL database.
const COMMANDS: &str = "set setex psetex setnx mset hset hmset hsetnx sadd zadd lpush rpush xadd \
    geoadd pfadd json.set restore expire pexpire expireat pexpireat del select insert";

/// One way to import the file.
#[derive(Clone)]
struct Reading {
    options: RowOptions,
    /// What these options assume or leave out.
    remarks: Vec<String>,
}

impl Reading {
    fn with(&self, remark: impl Into<String>, change: impl FnOnce(&mut RowOptions)) -> Reading {
        let mut changed = self.clone();
        change(&mut changed.options);
        changed.remarks.push(remark.into());
        changed
    }
}

/// The message for a source whose key is not named. If it has several readings, notes them first.
pub(super) fn propose(source: &Arc<Rows>, input: &Input, file: RowFile) -> io::Result<String> {
    let given = &source.options;
    let is_table = file.table().is_some();
    let inner_rows = file.ahead.as_ref().and_then(inner_rows);
    let sample = Sample::of(file);
    if is_table && let Some(problem) = no_table(input, given, &sample.names)? {
        return Ok(format!("it is no table, {problem}"));
    }
    let what = sample.describe();
    if let Some(inner_rows) = inner_rows.filter(|_| sample.may_be_dictionary()) {
        return Ok(format!(
            "it is {what}: name the bucket and the key; {inner_rows}; to store each member as one value, add `--members --key key --value value`"
        ));
    }
    let plain = Reading { options: given.clone(), remarks: Vec::new() };
    let mut readings =
        if is_table { of_table(source, input, &plain)? } else { sample.readings(&plain) };
    if sample.may_be_dictionary() && source.inputs.len() == 1 && !given.is_given() {
        readings.iter_mut().for_each(|it| it.remarks.push("if the object is one row".into()));
        let members = plain.with("if each member is a key", |options| {
            options.members = true;
            options.key = vec!["key".into()];
            options.value = Some("value".into());
        });
        readings.insert(0, members);
    }
    let trials = trial::run(source, readings.iter().map(|reading| &reading.options));
    let bucket = quoted(source.bucket.as_deref().unwrap_or("BUCKET"));
    let command = |reading: &Reading| {
        format!("`{} --bucket {bucket} {} --dry-run`", source.command, reading.options.typed())
    };
    let mut tried: Vec<_> = readings.iter().zip(trials).collect();
    tried.sort_by_key(|(_, trial)| trial.refusal.is_some());
    let Some((first, best)) = tried.first() else { return Ok("it has no rows".into()) };
    if let Some(refusal) = &best.refusal {
        let options = first.options.typed();
        if !is_table {
            return Ok(format!(
                "it is {what}: name the bucket and the key; `{options}` fails: {refusal}"
            ));
        }
        // The header is only a guess, so its faults may not be those of the file.
        let headless = tried.iter().find(|(reading, _)| reading.options.header != given.header);
        let without_header = match headless {
            Some((reading, Trial { refusal: Some(refusal), .. })) => {
                format!("without a header, `{}` fails: {refusal}; ", reading.options.typed())
            }
            _ => String::new(),
        };
        return Ok(format!(
            "it is no table, or a faulty one: {without_header}as {what}, `{options}` fails: {refusal}"
        ));
    }
    if tried.len() == 1 {
        let command = command(first);
        return Ok(format!("it is {what}: name the bucket and the key, for example {command}"));
    }
    for (reading, trial) in &tried {
        let mut lines = vec![command(reading)];
        lines.extend(reading.remarks.iter().cloned());
        match &trial.refusal {
            Some(refusal) => lines.push(format!("fails: {refusal}")),
            None => lines.extend(trial.examples.iter().cloned()),
        }
        let lines: Vec<String> = lines.iter().map(|line| printable(line)).collect();
        (source.note)(lines.join("\n    ") + "\n");
    }
    Ok(format!(
        "it is {what}: name the bucket and the key; it has {} readings, so choose the command above that stores what you mean",
        tried.len()
    ))
}

fn text_of(input: &Input, options: &RowOptions) -> io::Result<Text> {
    Text::open(input.open(&Arc::default())?, options.encoding)
}

/// Why a text is no table, and what to do. The user can overrule that by naming its layout.
fn no_table(input: &Input, given: &RowOptions, names: &[String]) -> io::Result<Option<String>> {
    if given.delimiter.is_some() || !given.header.is_empty() || key_in(names).is_some() {
        return Ok(None);
    }
    let head = text_of(input, given)?.head;
    let lines = head.lines().map_while(Result::ok).filter(|line| !line.trim().is_empty());
    let lines: Vec<String> = lines.take(COMMAND_LINES).collect();
    let is_command = |line: &&String| {
        let word = line.split_once(' ').map_or("", |(word, _)| word);
        COMMANDS.split(' ').any(|command| command.eq_ignore_ascii_case(word))
    };
    if lines.iter().filter(is_command).count() * 2 > lines.len() {
        return Ok(Some(
            "but a list of commands for Redis or an SQL database: run them there, and export the data as docs/import.md describes; if it is a table, name its --delimiter".into(),
        ));
    }
    let [only] = names else { return Ok(None) };
    let of_etcd =
        if only.starts_with('/') { "; the output of `etcdctl get` needs `-w json`" } else { "" };
    Ok(Some(format!(
        "because {} has no comma, semicolon, tab or | between names: convert it to CSV or JSON, or name its --delimiter; for a list of keys, name its header in --key, or add `--columns key --key key` if it has none{of_etcd}",
        shown(only)
    )))
}

/// The readings of a table: in each dialect, with and without a header.
fn of_table(source: &Rows, input: &Input, plain: &Reading) -> io::Result<Vec<Reading>> {
    let mut readings = Vec::new();
    for dialect in dialects(source, plain) {
        let Some(file) = input.rows(&dialect.options)? else { continue };
        let Some(table) = file.table() else { continue };
        let numbered: Vec<String> = (1..=table.width()).map(|at| format!("c{at}")).collect();
        let is_named = !table.has_header || dialect.options.columns().next().is_some();
        let sample = Sample::of(file);
        let is_word = |name: &String| !name.starts_with(|it: char| it.is_ascii_digit());
        if is_named || key_in(&sample.names).is_some() && sample.names.iter().all(is_word) {
            readings.extend(sample.readings(&dialect));
            continue;
        }
        readings.extend(sample.readings(&dialect.with("if the file has a header", |_| {})));
        readings.push(dialect.with("if the file has no header", |options| {
            options.key = numbered.iter().take(1).cloned().collect();
            options.header = numbered;
        }));
    }
    Ok(readings)
}

/// The meanings that a backslash can have in a table.
fn dialects(source: &Rows, plain: &Reading) -> Vec<Reading> {
    let given = &plain.options;
    // The trials or the import report a text that cannot be read.
    let has_backslash = |input: &Input| {
        text_of(input, given).is_ok_and(|text| {
            BufReader::new(text.into_reader()).bytes().map_while(Result::ok).any(|it| it == b'\\')
        })
    };
    if given.backslash || given.dsbulk || !source.inputs.iter().any(has_backslash) {
        return vec![plain.clone()];
    }
    let mut all = vec![plain.with("if a backslash is text, as in a spreadsheet", |_| {})];
    if !given.no_quotes {
        all.push(plain.with("if DSBulk has written the file", |options| options.dsbulk = true));
    }
    let cqlsh = "if cqlsh has written the file; its own escapes, such as \\\\ and \\n, may remain";
    all.push(plain.with(cqlsh, |options| options.backslash = true));
    all
}

/// The columns of a file.
struct Sample {
    format: Format,
    names: Vec<String>,
    /// The start of the first cell of each column that is not empty.
    examples: BTreeMap<String, String>,
    /// The number of rows that were read.
    rows: usize,
}

impl Sample {
    /// Limit for an example. It is a multiple of four, so that Base64 stays valid.
    const EXAMPLE_CHARS_MAX: usize = 64;

    /// Stops at a faulty row, which the trials report.
    fn of(mut file: RowFile) -> Sample {
        let names = file.table().iter().flat_map(|table| table.names()).map(String::from).collect();
        let mut sample = Sample { format: file.format, names, examples: BTreeMap::new(), rows: 0 };
        // Any object can have a member that the others lack, such as an expiry.
        let rows_max = if file.table().is_some() { TABLE_ROWS_MAX } else { usize::MAX };
        for row in std::iter::from_fn(|| file.next().ok()?).take(rows_max) {
            sample.rows += 1;
            for (name, cell) in &row.cells {
                sample.add(name, &unwrapped(cell));
            }
        }
        sample
    }

    fn add(&mut self, name: &str, cell: &Cell) {
        if name.is_empty() || self.examples.contains_key(name) {
            return;
        }
        if !self.names.iter().any(|it| it == name) {
            if self.names.len() >= NAMES_MAX {
                return;
            }
            self.names.push(name.into());
        }
        if !cell.is_null() && !cell.bytes().is_empty() {
            let text = String::from_utf8_lossy(cell.bytes());
            self.examples.insert(name.into(), text.chars().take(Self::EXAMPLE_CHARS_MAX).collect());
        }
    }

    /// Whether the file is a single object, of which no member is named like a key.
    fn may_be_dictionary(&self) -> bool {
        self.format == Format::Json && self.rows == 1 && key_in(&self.names).is_none()
    }

    fn named(&self, usual: &str) -> Option<&String> {
        self.names.iter().find(|name| is_like(name, usual))
    }

    /// The column `usual` of a file that has pairs of keys and values.
    fn of_pairs(&self, usual: &str) -> Option<&String> {
        self.named("key").or(self.named("pk")).and(self.named(usual))
    }

    /// Adds a key to `base`, and each plausible lifetime and value.
    fn readings(&self, base: &Reading) -> Vec<Reading> {
        let mut keyed = base.clone();
        let key = key_in(&self.names).or(self.names.first());
        keyed.options.key.push(key.map_or("COLUMN", String::as_str).into());
        keyed.options.key.extend(self.of_pairs("sk").cloned());
        self.lifetimes(&keyed).iter().flat_map(|reading| self.values(reading)).collect()
    }

    /// Such a column may also be ordinary data, like the expiry of a credit card.
    fn lifetimes(&self, base: &Reading) -> Vec<Reading> {
        let names = self.names.iter().filter(|name| is_lifetime(name)).take(LIFETIMES_MAX);
        let mut all = Vec::new();
        for name in names.filter(|_| base.options.lifetime_column().is_none()) {
            let example = self.examples.get(name).map_or("", |text| text.trim());
            let is_moment = self.format == Format::DynamoDb
                || lifetime::expiry(example).is_ok()
                || has(name, "expir") && lifetime::duration(example, name).is_err();
            all.push(base.with(format!("the keys expire as {} says", shown(name)), |options| {
                if is_moment {
                    options.expires_column = Some(name.clone());
                } else {
                    options.ttl_column = Some(name.clone());
                }
            }));
        }
        if all.is_empty() {
            return vec![base.clone()];
        }
        all.push(base.with("the keys get the ttl of the bucket, if it has one", |_| {}));
        all
    }

    fn values(&self, base: &Reading) -> Vec<Reading> {
        let given = &base.options;
        let value =
            given.value.as_ref().or(self.of_pairs("value")).or(self.of_pairs("value_base64"));
        let Some(value) = value.filter(|_| !given.base64) else { return vec![base.clone()] };
        let mut alone = base.clone();
        alone.options.value = Some(value.clone());
        let is_unused = |name: &&String| !alone.options.columns().any(|it| is_like(it, name));
        let unused: Vec<&str> = self.names.iter().filter(is_unused).map(String::as_str).collect();
        let mut whole = None;
        if !unused.is_empty() && given.value.is_none() {
            alone.remarks.push(format!("leaves out {}", listed(unused.into_iter())));
            whole = Some(base.with("stores the whole row", |_| {}));
        }
        let example = self.named(value).and_then(|name| self.examples.get(name));
        let may_be_base64 = example.is_some_and(|text| BASE64.decode(text.as_bytes()).is_ok())
            || self.names.iter().any(|name| has(name, "base64") || has(name, "encod"));
        let decoded = may_be_base64.then(|| {
            alone.with("if the values are Base64, as in Consul", |options| options.base64 = true)
        });
        [decoded, Some(alone), whole].into_iter().flatten().collect()
    }

    fn describe(&self) -> String {
        let all = listed(self.names.iter().map(String::as_str));
        match self.format {
            Format::Table(b'\t') => format!("a TSV file that begins with {all}"),
            Format::Table(_) => format!("a CSV file that begins with {all}"),
            Format::Json | Format::Etcd => format!("JSON with the members {all}"),
            Format::DynamoDb => format!(
                "an export of DynamoDB with the attributes {all} (a sort key needs a second --key)"
            ),
        }
    }
}

fn key_in(names: &[String]) -> Option<&String> {
    ["key", "pk", "id"].into_iter().find_map(|usual| names.iter().find(|it| is_like(it, usual)))
}

/// Whether the name of a column contains `part`, whatever its letter case and separators.
fn has(name: &str, part: &str) -> bool {
    letters(name).collect::<String>().contains(part)
}

fn is_lifetime(name: &str) -> bool {
    // Not `bottle` or `settled`.
    let is_ttl = has(name, "ttl") && !has(name, "ttle");
    let parts = ["expir", "lifetime", "timetolive", "validuntil", "maxage"];
    is_ttl || is_like(name, "exp") || parts.iter().any(|part| has(name, part))
}

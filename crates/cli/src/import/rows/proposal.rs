//! Guesses the options that a file of rows needs, and says what the guess leaves open.

use std::io;

use super::file::{Format, RowFile};
use super::options::RowOptions;
use super::row::{Row, is_like, listed, shown};

/// So many objects are searched for members that the first one lacks, such as an expiry.
const OBJECTS_MAX: usize = 1000;

/// Limit for the names that are collected from them.
const NAMES_MAX: usize = 1000;

/// Names of columns that hold the moment of an expiry.
const EXPIRIES: [&str; 6] =
    ["expires_ms", "expires", "expires_at", "expire_at", "expiry", "expiration"];

/// What a file is, and the options for it.
#[derive(Default)]
pub(super) struct Proposal {
    pub(super) what: String,
    pub(super) options: Vec<String>,
    pub(super) remarks: Vec<String>,
}

impl Proposal {
    /// Keeps the options that the user has `given`.
    pub(super) fn of(mut file: RowFile, given: &RowOptions) -> io::Result<Proposal> {
        let mut names: Vec<String> = match file.table() {
            Some(table) => table.names().map(String::from).collect(),
            None => file.next()?.iter().flat_map(Row::names).map(String::from).collect(),
        };
        let mut all = Proposal { what: describe(file.format, &names), ..Proposal::default() };
        if file.format == Format::Etcd {
            return Ok(all);
        }
        if let Some(table) = file.table() {
            let has_data =
                table.has_header && names.iter().any(|it| is_data(it)) && key_in(&names).is_none();
            if has_data {
                all.what = format!(
                    "a table that seems to have no header, because it begins with {}",
                    listed(names.iter().map(String::as_str))
                );
                all.remarks.push(
                    "if that is a header, leave out --columns, and name its column in --key".into(),
                );
                names = (1..=table.width()).map(|at| format!("c{at}")).collect();
            } else if table.has_header
                && (key_in(&names).is_none() || names.iter().any(|it| is_data(it)))
            {
                all.remarks
                    .push("if the file has no header, name its columns with --columns".into());
            }
            all.add("--columns", (has_data || !table.has_header).then(|| names.join(",")));
            all.options.extend(table.has_backslashes.then(|| "--backslash".into()));
        } else {
            for row in std::iter::from_fn(|| file.next().ok()?).take(OBJECTS_MAX) {
                for name in row.names() {
                    if names.len() < NAMES_MAX && !names.iter().any(|it| it == name) {
                        names.push(name.into());
                    }
                }
            }
        }
        all.choose_columns(file.format, &names, given);
        all.add("--encoding", given.encoding.map(encoding_rs::Encoding::name));
        all.add("--delimiter", given.delimiter.map(char::from));
        all.options.extend(given.no_quotes.then(|| "--no-quotes".into()));
        Ok(all)
    }

    fn add(&mut self, option: &str, value: Option<impl Into<String>>) {
        self.options.extend(value.into_iter().flat_map(|value| [option.into(), value.into()]));
    }

    fn choose_columns(&mut self, format: Format, names: &[String], given: &RowOptions) {
        let named = |usual: &str| names.iter().find(|name| is_like(name, usual));
        let of_pairs = |usual: &str| named("key").or(named("pk")).and(named(usual));
        let keys = [key_in(names).or(names.first()), of_pairs("sk")];
        self.add("--key", Some(keys[0].map_or("COLUMN", String::as_str)));
        self.add("--key", keys[1]);
        let value = given.value.as_ref().or(of_pairs("value")).or(of_pairs("value_base64"));
        self.add("--value", value);
        let is_consul = format == Format::Json && value.and(of_pairs("flags")).is_some();
        if is_consul || given.base64 || value.is_some() && value == named("value_base64") {
            self.options.push("--base64".into());
        }
        if is_consul {
            self.remarks
                .push("it looks like an export of Consul, whose values are in Base64".into());
        }
        let of_ttl = if format == Format::DynamoDb { "--expires-column" } else { "--ttl-column" };
        let lifetimes = [
            ("--ttl-column", given.ttl_column.as_ref()),
            ("--expires-column", given.expires_column.as_ref()),
            ("--expires-column", EXPIRIES.into_iter().find_map(named)),
            (of_ttl, named("ttl")),
        ];
        let (option, lifetime) =
            lifetimes.into_iter().find(|it| it.1.is_some()).unwrap_or_default();
        // In a whole row, such a column may be ordinary data, like the expiry of a credit card.
        match lifetime.filter(|_| value.is_none() && given.lifetime_column().is_none()) {
            Some(name) => {
                self.remarks.push(format!("to let the keys expire, add {option} {}", shown(name)));
            }
            None => self.add(option, lifetime),
        }
        let used = [keys[0], keys[1], value, lifetime];
        let is_unused = |name: &&String| !used.iter().flatten().any(|it| is_like(it, name));
        let unused = Vec::from_iter(names.iter().filter(is_unused).map(String::as_str));
        if value.is_some() && !unused.is_empty() {
            let unused = listed(unused.into_iter());
            self.remarks.push(format!(
                "this leaves out {unused}, and without --value the whole row is stored"
            ));
        }
    }
}

fn key_in(names: &[String]) -> Option<&String> {
    ["key", "pk", "id"].into_iter().find_map(|usual| names.iter().find(|it| is_like(it, usual)))
}

/// Whether a cell is a number, a date, a UUID or an e-mail address, as names hardly are.
fn is_data(cell: &str) -> bool {
    let is_made_of = |is_digit: fn(&char) -> bool| {
        cell.chars().all(|it| is_digit(&it) || "-+.:/ TZ".contains(it))
    };
    cell.contains(|it: char| it.is_ascii_digit()) && is_made_of(char::is_ascii_digit)
        || cell.len() >= 24 && is_made_of(char::is_ascii_hexdigit)
        || cell.split_once('@').is_some_and(|(user, host)| !user.is_empty() && host.contains('.'))
}

fn describe(format: Format, names: &[String]) -> String {
    let all = listed(names.iter().map(String::as_str));
    match format {
        Format::Etcd => "an export of etcd".into(),
        Format::Table(_) if matches!(names, [only] if only.starts_with('/')) => format!(
            "a CSV file with the column {all} (the output of `etcdctl get` needs `-w json`)"
        ),
        Format::Table(b'\t') => format!("a TSV file with the columns {all}"),
        Format::Table(_) => format!("a CSV file with the columns {all}"),
        Format::Json => format!("JSON, and its first object has the members {all}"),
        Format::DynamoDb => format!(
            "an export of DynamoDB, and its first item has the attributes {all} (a sort key needs a second --key)"
        ),
    }
}

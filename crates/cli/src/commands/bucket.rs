//! `dyn bucket`

use std::time::Duration;

use clap::{Args, Subcommand};
use dynkv_client::BucketNames;
use dynkv_client::proto::{BucketChange, BucketProperties, check_bucket_name};
use serde_json::{Map, Value};

use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::wait_until_known;
use crate::typed::{parse_size, parse_time};
use crate::{json, output, text};

/// Show and set the properties of buckets
#[derive(Debug, Args)]
pub(crate) struct Bucket {
    #[command(subcommand)]
    command: BucketCommand,
}

#[derive(Debug, Subcommand)]
enum BucketCommand {
    Set(Set),
    Show(Show),
    List(List),
}

/// Set properties of a bucket; the others stay as they are
///
/// Properties: r, w, dw, pr, pw (quorums), conflict (siblings or lww; fixed when the bucket is
/// first set), key_bytes_max, value_bytes_max, siblings_max, grace_ms (how long a tombstone is
/// kept at least), and require_context (whether puts without a context are refused). Needs an
/// admin's certificate.
#[derive(Debug, Args)]
struct Set {
    /// The bucket
    bucket: String,
    /// The properties, for example r=2 conflict=lww value_bytes_max=4MiB grace_ms=12h
    #[arg(required = true, value_name = "PROPERTY=VALUE")]
    properties: Vec<String>,
    /// Print the properties as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Show the properties of a bucket
#[derive(Debug, Args)]
struct Show {
    /// The bucket
    bucket: String,
    /// Print them as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// List all buckets that contain keys or have properties of their own
///
/// A bucket exists as soon as it is used, and has the default properties until others are set. If
/// too many nodes are down to know all buckets, the last line on stderr says so, and the exit code
/// is 5.
#[derive(Debug, Args)]
struct List {
    /// Print them as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Bucket {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self.command {
            BucketCommand::Set(set) => set.run(),
            BucketCommand::Show(show) => show.run(),
            BucketCommand::List(list) => list.run(),
        }
    }
}

/// Reads `PROPERTY=VALUE` arguments.
fn parse_change(bucket: &str, properties: &[String]) -> Result<BucketChange, CliError> {
    check_bucket_name(bucket)?;
    let mut change = BucketChange::new(bucket);
    for text in properties {
        let (property, value) = text.split_once('=').ok_or_else(|| {
            CliError::Usage(format!(
                "'{text}' is not a property with its value: write PROPERTY=VALUE, for example r=2"
            ))
        })?;
        change.set(property, &without_unit(property, value)?)?;
    }
    Ok(change)
}

/// Converts a size or time to the unit that the property has in its name.
fn without_unit(property: &str, value: &str) -> Result<String, CliError> {
    let converted = match property {
        _ if value.parse::<u64>().is_ok() => return Ok(value.into()),
        "key_bytes_max" | "value_bytes_max" => parse_size(value).map(u128::from),
        "grace_ms" => parse_time(value, Duration::from_millis(1))
            .filter(|time| time.subsec_nanos() % 1_000_000 == 0)
            .map(|time| time.as_millis())
            .ok_or_else(|| "write a time, for example 90s, 12h or 7d, or milliseconds".into()),
        _ => return Ok(value.into()),
    };
    converted.map(|number| number.to_string()).map_err(|advice| {
        CliError::Usage(format!("{property} cannot be '{}': {advice}", text::printable(value)))
    })
}

impl Set {
    fn run(self) -> Result<Exit, CliError> {
        let change = parse_change(&self.bucket, &self.properties)?;
        block_on(async {
            let client = self.connection.client().await?;
            let view = client.view();
            if view.membership().is_founded() {
                view.buckets().preview(&change, view.membership().replicas())?;
            }
            let what = format!("bucket set {}", self.bucket);
            client.propose(change.to_change(), vec![]).await.map_err(CliError::of(what))?;
            wait_until_known(&client).await;
            print(&self.bucket, client.view().buckets().get(&self.bucket), self.json)
        })
    }
}

impl Show {
    fn run(self) -> Result<Exit, CliError> {
        check_bucket_name(&self.bucket)?;
        block_on(async {
            let client = self.connection.client().await?;
            let view = client.view();
            if !self.json && !view.buckets().iter().any(|(name, _)| name == self.bucket) {
                output::note(format_args!(
                    "the properties of bucket '{}' were never set: these are the defaults",
                    self.bucket
                ));
            }
            print(&self.bucket, view.buckets().get(&self.bucket), self.json)
        })
    }
}

impl List {
    fn run(self) -> Result<Exit, CliError> {
        block_on(async {
            let client = self.connection.client().await?;
            let found =
                client.list_buckets().await.map_err(CliError::of("bucket list".to_owned()))?;
            let buckets = dynkv_http::json::buckets(&found, client.view().buckets());
            if self.json {
                output::json(&buckets.into())?;
            } else if buckets.is_empty() {
                output::note("no bucket contains keys");
            } else {
                let mut header = ["bucket"; 13];
                header[1] = "has keys";
                header[2..].copy_from_slice(&BucketChange::PROPERTIES);
                let rows = buckets.iter().map(|bucket| {
                    let mut row = header.map(|name| text_of(&bucket[name]));
                    row[1] = if bucket["has_keys"] == true { "yes" } else { "no" }.into();
                    row
                });
                let numbers = [2, 3, 4, 5, 6, 8, 9, 10, 11];
                output::line(output::table(header, &numbers, rows.collect()))?;
            }
            check_complete(&found)?;
            Ok(Exit::Ok)
        })
    }
}

/// Fails if buckets may be missing in `found`.
pub(crate) fn check_complete(found: &BucketNames) -> Result<(), CliError> {
    if found.complete {
        return Ok(());
    }
    let silent = text::join(found.unanswered.iter().map(|(node, _)| node));
    Err(CliError::Unknown(format!(
        "buckets may be missing, because {silent} did not answer: see `dyn status`, then repeat"
    )))
}

/// Every property with its value, in the order of [`BucketChange::PROPERTIES`].
fn texts(properties: &BucketProperties) -> [(&'static str, String); 11] {
    let json = json::bucket("", properties);
    BucketChange::PROPERTIES.map(|name| (name, text_of(&json[name])))
}

/// A value in the JSON form of a bucket, as `bucket set` takes it.
fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The change that sets the properties in the JSON form of a bucket.
pub(crate) fn change_of(properties: &Map<String, Value>) -> Result<BucketChange, CliError> {
    let name = properties.get("bucket").map(text_of).unwrap_or_default();
    check_bucket_name(&name)?;
    let mut change = BucketChange::new(name);
    for (property, value) in properties.iter().filter(|(property, _)| *property != "bucket") {
        change.set(property, &text_of(value))?;
    }
    Ok(change)
}

fn print(bucket: &str, properties: &BucketProperties, json: bool) -> Result<Exit, CliError> {
    if json {
        output::json(&json::bucket(bucket, properties))?;
    } else {
        let lines = texts(properties).map(|(name, value)| format!("{name}={value}\n"));
        output::data(lines.concat().as_bytes())?;
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_may_have_units() {
        let change = |texts: [&str; 2]| parse_change("b", &texts.map(String::from)).ok();
        let plain = change(["value_bytes_max=4194304", "grace_ms=5184000000"]).unwrap();
        assert_eq!(change(["value_bytes_max=4MiB", "grace_ms=60d"]), Some(plain));
        for wrong in ["grace_ms=1MiB", "grace_ms=5us", "value_bytes_max=1TiB", "siblings_max=1k"] {
            assert_eq!(change(["r=1", wrong]), None, "{wrong}");
        }
    }
    use crate::exit::Exit;

    #[test]
    fn printed_properties_can_be_set() {
        let properties = BucketProperties { r: 1, siblings_max: 7, ..BucketProperties::default() };
        let lines = texts(&properties).map(|(name, value)| format!("{name}={value}"));
        let change = parse_change("b", &lines).unwrap();
        assert_eq!((change.r, change.siblings_max, change.w), (Some(1), Some(7), Some(2)));
        let names = texts(&properties).map(|(name, _)| name);
        assert_eq!(names, BucketChange::PROPERTIES);
        let json = json::bucket("b", &properties);
        assert!(names.iter().all(|name| json.get(name).is_some()), "{json}");
        assert_eq!(change_of(json.as_object().unwrap()).unwrap(), change);
    }

    #[test]
    fn invalid_properties_are_named() {
        for (text, expected) in [
            ("rw=2", "'rw'"),
            ("r", "PROPERTY=VALUE"),
            ("r=x", "'x'"),
            ("conflict=crdt", "siblings or lww"),
        ] {
            let error = parse_change("b", &[text.to_owned()]).unwrap_err();
            assert!(error.to_string().contains(expected), "{text}: {error}");
            assert_eq!(error.exit(), Exit::Usage);
        }
        assert!(parse_change("a/b", &["r=1".to_owned()]).is_err());
    }
}

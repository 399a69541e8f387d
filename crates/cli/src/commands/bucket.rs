//! `dyn bucket`

use std::time::Duration;

use clap::{Args, Subcommand};
use dynkv_admin::bucket::BucketSettings;
use dynkv_client::BucketNames;
use dynkv_client::proto::{BucketChange, BucketProperties, Buckets, Lifetime, check_bucket_name};
use dynkv_client::typed::{parse_time, parse_ttl};
use dynkv_http::json::plain_text;

use crate::commands::empty::{Deletion, Empty};
use crate::connection::{Connection, block_on};
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::wait_until_known;
use crate::typed::parse_size;
use crate::{json, output, text};

/// Show and set the properties of buckets; empty and drop them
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
    Empty(Empty),
    /// Delete all keys of a bucket, and reset its properties
    ///
    /// Like `dyn bucket empty`. If that is complete, the bucket gets the default properties and no
    /// ttl; only `conflict` stays. Needs an admin's certificate.
    Drop(Deletion),
}

/// Set properties of a bucket; the others stay as they are
///
/// Properties: r, w, dw, pr, pw (quorums), conflict (siblings or lww; fixed when the bucket is
/// first set), key_bytes_max, value_bytes_max, siblings_max, grace_ms (how long a tombstone is
/// kept at least), and require_context (whether puts without a context are refused). Needs an
/// admin's certificate.
///
/// With ttl=30m, later puts expire after that time unless they name another one; ttl=none ends
/// this. Stored values keep their expiry.
///
/// With delete_wins=true, a put that has read a value before its delete never brings the key back.
/// Use it for sessions. It does not apply to the changes of maps.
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
            BucketCommand::Empty(empty) => empty.run(),
            BucketCommand::Drop(deletion) => deletion.run(String::new(), true),
        }
    }
}

/// Reads `PROPERTY=VALUE` arguments.
fn parse_change(bucket: &str, properties: &[String]) -> Result<BucketSettings, CliError> {
    check_bucket_name(bucket)?;
    let mut settings = BucketSettings::new(bucket);
    for text in properties {
        let (property, value) = text.split_once('=').ok_or_else(|| {
            CliError::Usage(format!(
                "'{text}' is not a property with its value: write PROPERTY=VALUE, for example r=2"
            ))
        })?;
        if property == "ttl" {
            let invalid = |advice| CliError::Usage(format!("ttl cannot be '{value}': {advice}"));
            settings.ttl_ms = Some(match parse_ttl(value).map_err(invalid)? {
                Lifetime::ForMs(ttl_ms) => Some(ttl_ms),
                _ => None,
            });
        } else {
            settings.set(property, &without_unit(property, value)?)?;
        }
    }
    Ok(settings)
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
        let settings = parse_change(&self.bucket, &self.properties)?;
        block_on(async {
            let client = self.connection.client().await?;
            settings.check(&client.view()).map_err(CliError::Usage)?;
            let what = format!("bucket set {}", self.bucket);
            settings.apply(&client).await.map_err(CliError::of(what))?;
            wait_until_known(&client).await;
            print(&self.bucket, client.view().buckets(), self.json)
        })
    }
}

impl Show {
    fn run(self) -> Result<Exit, CliError> {
        check_bucket_name(&self.bucket)?;
        block_on(async {
            let client = self.connection.client().await?;
            let view = client.view();
            let is_named = view.buckets().iter().any(|(name, _)| name == self.bucket)
                || view.buckets().delete_wins(&self.bucket);
            if !self.json && !is_named && view.buckets().ttl_ms(&self.bucket).is_none() {
                output::note(format_args!(
                    "the properties of bucket '{}' were never set: these are the defaults",
                    self.bucket
                ));
            }
            print(&self.bucket, view.buckets(), self.json)
        })
    }
}

impl List {
    fn run(self) -> Result<Exit, CliError> {
        block_on(async {
            let client = self.connection.client().await?;
            let found =
                client.list_buckets().await.map_err(CliError::of("bucket list".to_owned()))?;
            let view = client.view();
            let buckets = dynkv_http::json::buckets(&found, view.buckets());
            if self.json {
                output::json(&buckets.into())?;
            } else if buckets.is_empty() {
                output::note("no bucket contains keys");
            } else {
                let mut header = ["bucket"; 13];
                header[1] = "has keys";
                header[2..].copy_from_slice(&BucketChange::PROPERTIES);
                let has_ttls = view.buckets().ttls_ms().next().is_some();
                let has_wins = view.buckets().with_delete_wins().next().is_some();
                let rows = buckets.iter().map(|bucket| {
                    let mut row = header.map(|name| plain_text(&bucket[name]));
                    row[1] = if bucket["has_keys"] == true { "yes" } else { "no" }.into();
                    let ttl = has_ttls.then(|| text::ttl(bucket["ttl_ms"].as_u64()));
                    let wins = has_wins.then(|| plain_text(&bucket["delete_wins"]));
                    row.into_iter().chain(ttl).chain(wins).collect()
                });
                let numbers = [2, 3, 4, 5, 6, 8, 9, 10, 11];
                let titles = header.into_iter().chain(has_ttls.then_some("ttl"));
                let titles = titles.chain(has_wins.then_some("delete_wins"));
                let titles = titles.map(str::to_uppercase).collect();
                output::line(output::table_of(titles, &numbers, rows.collect()))?;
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
    BucketChange::PROPERTIES.map(|name| (name, plain_text(&json[name])))
}

fn print(bucket: &str, buckets: &Buckets, json: bool) -> Result<Exit, CliError> {
    let properties = buckets.get(bucket);
    if json {
        output::json(&json::bucket_with_ttl(bucket, buckets))?;
    } else {
        let lines = texts(properties).map(|(name, value)| format!("{name}={value}\n"));
        output::data(lines.concat().as_bytes())?;
        if let ttl_ms @ Some(_) = buckets.ttl_ms(bucket) {
            output::line(format_args!("ttl={}", text::ttl(ttl_ms)))?;
        }
        if buckets.delete_wins(bucket) {
            output::line("delete_wins=true")?;
        }
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::properties::change_of;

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
        let change = parse_change("b", &lines).unwrap().change;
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
            ("delete_wins=yes", "true or false"),
            ("conflict=crdt", "siblings or lww"),
        ] {
            let error = parse_change("b", &[text.to_owned()]).unwrap_err();
            assert!(error.to_string().contains(expected), "{text}: {error}");
            assert_eq!(error.exit(), Exit::Usage);
        }
        assert!(parse_change("a/b", &["r=1".to_owned()]).is_err());
    }
}

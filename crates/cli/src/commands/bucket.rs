//! `dyn bucket`

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::{Args, Subcommand};
use dynkv_admin::bucket::{BucketSettings, why_incomplete};
use dynkv_admin::problems::SHORT_GRACE_MS;
use dynkv_admin::text::{parse_size, quota};
use dynkv_admin::usage::{self, Accuracy, Overview, overview};
use dynkv_client::proto::{
    BucketChange, BucketFlag, BucketProperties, Buckets, Lifetime, check_bucket_name,
};
use dynkv_client::typed::{parse_time, parse_ttl};
use dynkv_client::{BucketNames, Client, Quorum};
use dynkv_http::json::{buckets_with_sizes, plain_text};
use serde_json::Value;

use crate::commands::empty::{Deletion, Empty};
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::wait_until_known;
use crate::{json, output, text};

/// Show the sizes of buckets, show and set their properties; empty and drop them
#[derive(Debug, Subcommand)]
pub(crate) enum Bucket {
    Set(Set),
    Show(Show),
    List(List),
    Empty(Empty),
    /// Delete all keys of a bucket, and reset its properties
    ///
    /// Like `dyn bucket empty`. If that is complete, the bucket gets the default properties, and
    /// no ttl, quota or quorum; only `conflict` stays. Needs an admin's certificate.
    Drop(Deletion),
}

/// Set properties of a bucket; the others stay as they are
///
/// Properties: r, w, dw, pr, pw (quorums), conflict (siblings or lww; fixed once any property of
/// this list is set), key_bytes_max, value_bytes_max, siblings_max, grace_ms (how long a tombstone
/// is kept at least), and require_context (whether puts without a context are refused). Needs an
/// admin's certificate.
///
/// With ttl=30m, later puts expire after that time unless they name another one; ttl=none ends
/// this. Stored values keep their expiry.
///
/// With delete_wins=true, a put that has read a value before its delete never brings the key back.
/// Use it for sessions. It does not apply to the changes of maps.
///
/// With one_life=true, a map has one expiry, which a later ttl can also shorten. Its delete or
/// expiry wins over concurrent changes. Use it for sessions that are maps, and for rate limits.
///
/// With local_decisions=true, each region decides conditional writes alone. They then wait for no
/// other region, but each region can have its own winner.
///
/// With quorum=majority, reads see all acknowledged writes, for every n. With quorum=local, they
/// see those of their region, and gets and puts wait for no other region. With quorum=remote,
/// writes also wait for one replica in another region. quorum=none ends this.
///
/// With --quota 10GiB or quota=10GiB, writes that would take the bucket beyond that size are
/// refused. Deletes go on. The quota is approximate, and `none` removes it.
#[derive(Debug, Args)]
pub(crate) struct Set {
    /// The bucket
    bucket: String,
    /// The properties, for example r=2 conflict=lww value_bytes_max=4MiB grace_ms=12h
    #[arg(required_unless_present = "quota", value_name = "PROPERTY=VALUE")]
    properties: Vec<String>,
    /// The limit for the bytes of keys and values, for example 10GiB, or none
    #[arg(long, value_name = "SIZE")]
    quota: Option<String>,
    /// Print the properties as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Show the properties of a bucket
#[derive(Debug, Args)]
pub(crate) struct Show {
    /// The bucket
    bucket: String,
    /// Print them as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// List the buckets with their sizes and properties
///
/// Each key counts once, whatever the number of replicas. BYTES are those of keys and values that
/// have not expired. A number after ~ is an estimate, and one after >= lacks some partitions or
/// nodes. REQUESTS/S is the mean of the last 10 to 15 seconds.
///
/// A bucket exists as soon as it is used, and has the default properties until others are set. If
/// too many nodes are down to know all buckets, the last line on stderr says so, and the exit code
/// is 5.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// List only these buckets; enough for a certificate that is limited to them
    #[arg(value_name = "BUCKET")]
    buckets: Vec<String>,
    /// Also list the buckets that have only deleted or expired keys, or only requests
    #[arg(long)]
    all: bool,
    /// Print them as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Bucket {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        match self {
            Bucket::Set(set) => set.run().await,
            Bucket::Show(show) => show.run().await,
            Bucket::List(list) => list.run().await,
            Bucket::Empty(empty) => empty.run().await,
            Bucket::Drop(deletion) => deletion.run(String::new(), true).await,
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
    async fn run(self) -> Result<Exit, CliError> {
        let mut settings = parse_change(&self.bucket, &self.properties)?;
        if let Some(quota) = &self.quota {
            if settings.quota_bytes.is_some() {
                return Err(CliError::Usage("give either --quota or quota=".into()));
            }
            settings.set("quota", quota)?;
        }
        let client = self.connection.client().await?;
        settings.check(&client.view()).map_err(CliError::Usage)?;
        let what = format!("bucket set {}", self.bucket);
        let former_conflict = client.view().buckets().get(&self.bucket).conflict;
        settings.apply(&client).await.map_err(CliError::of(what))?;
        wait_until_known(&client, output::note).await;
        let exit = print(&self.bucket, client.view().buckets(), self.json)?;
        let grace_ms = client.view().buckets().get(&self.bucket).grace_ms;
        if grace_ms < SHORT_GRACE_MS && self.properties.iter().any(|it| it.starts_with("grace_ms="))
        {
            output::note(format_args!(
                "warning: the grace period is {grace_ms} ms: with less than 2m, a repeated put can bring back a deleted value"
            ));
        }
        if client.view().buckets().get(&self.bucket).conflict != former_conflict {
            note_siblings(&client, &self.bucket).await;
        }
        if settings.quota_bytes.flatten().is_some() {
            note_use_of_quota(&client, &self.bucket).await;
        }
        Ok(exit)
    }
}

/// Points out that `conflict=lww` changes no key that is stored already.
async fn note_siblings(client: &Client, bucket: &str) {
    let usage = usage::report(client, &[bucket.to_owned()]).await;
    let size = usage.ok().and_then(|usage| usage.of(bucket));
    if !size.is_some_and(|size| size.keys == 0 && size.accuracy == Accuracy::Exact) {
        output::note(
            "warning: keys that have siblings already can keep them until their next write, and \
             gets then return all of them",
        );
    }
}

/// Points out a new quota that may be a mistake: it lacks its unit, or names the wrong bucket.
async fn note_use_of_quota(client: &Client, bucket: &str) {
    let usage = usage::report(client, &[bucket.to_owned()]).await;
    let Some(size) = usage.ok().and_then(|usage| usage.of(bucket)) else { return };
    if let Some(warning) = size.quota_warning(bucket) {
        let warning = text::printable(&warning);
        output::note(format_args!("warning: {warning}: writes beyond the quota are refused"));
    } else if size.keys == 0 && size.accuracy == Accuracy::Exact {
        output::note(format_args!("bucket '{}' has no keys yet", text::printable(bucket)));
    }
}

impl Show {
    async fn run(self) -> Result<Exit, CliError> {
        check_bucket_name(&self.bucket)?;
        let client = self.connection.client().await?;
        let view = client.view();
        let is_named = view.buckets().iter().any(|(name, _)| name == self.bucket)
            || BucketFlag::ALL.iter().any(|it| view.buckets().has_flag(&self.bucket, *it))
            || view.buckets().quorum(&self.bucket) != view.buckets().quorum("")
            || view.buckets().quota_bytes(&self.bucket).is_some();
        if !self.json && !is_named && view.buckets().ttl_ms(&self.bucket).is_none() {
            output::note(format_args!(
                "the properties of bucket '{}' were never set: these are the defaults",
                self.bucket
            ));
        }
        print(&self.bucket, view.buckets(), self.json)
    }
}

impl List {
    async fn run(self) -> Result<Exit, CliError> {
        self.buckets.iter().try_for_each(|bucket| check_bucket_name(bucket))?;
        let client = self.connection.client().await?;
        let asked = overview(&client, &self.buckets, client.options().timeout).await;
        let found = asked.map_err(CliError::of("bucket list".to_owned()))?;
        let buckets = buckets_with_sizes(&found, client.view().buckets(), &self.buckets, self.all);
        if self.json {
            output::json(&buckets.into())?;
        } else if buckets.is_empty() {
            output::note("no bucket contains keys");
        } else {
            let view = client.view();
            let defaults = io::stdout().is_terminal().then(|| view.buckets().get(""));
            output::line(table(&buckets, found.names.complete, defaults))?;
        }
        let Overview { names, usage, .. } = found;
        let full = usage.buckets.iter().filter_map(|(name, size)| size.quota_warning(name));
        for warning in full.chain(usage.why_partial()) {
            output::note(format_args!("warning: {}", text::printable(&warning)));
        }
        if self.buckets.is_empty() {
            check_complete(&names)?;
        } else if !names.complete && usage.why_partial().is_none() {
            output::note(
                "warning: a bucket with `?` may have keys on nodes that do not answer, or are \
                     still counting them: see `dyn status`, then repeat",
            );
        }
        Ok(if names.complete { Exit::Ok } else { Exit::Unknown })
    }
}

/// The table of `dyn bucket list`. It has a column for a quota, a ttl, a quorum or a
/// [`BucketFlag`] only if a bucket has one. Unless the search for keys `is_complete`, any bucket
/// may have some. With `defaults`, one column has all properties that differ from them.
fn table(buckets: &[Value], is_complete: bool, defaults: Option<&BucketProperties>) -> String {
    let is_used = |name: &&str| buckets.iter().any(|it| it[name].is_number() || it[name] == true);
    let used = |name| Some(name).filter(is_used);
    let names = ["bucket", "has_keys", "keys", "bytes"].into_iter().chain(used("quota_bytes"));
    let names = names.chain(["tombstones", "expired_bytes", "requests_per_second"]);
    let properties =
        BucketChange::PROPERTIES.into_iter().chain(used("ttl_ms")).chain(used("delete_wins"));
    let has_quorum = buckets.iter().any(|it| named_quorum(it).is_some());
    let properties = properties.chain(has_quorum.then_some("quorum")).chain(used("one_life"));
    let properties = properties.chain(used("local_decisions"));
    let names: Vec<&str> = match defaults.is_some() {
        true => names.chain(["properties"]).collect(),
        false => names.chain(properties).collect(),
    };
    let title = |name: &&str| match *name {
        "has_keys" => "HAS KEYS".into(),
        "quota_bytes" => "QUOTA".into(),
        "expired_bytes" => "EXPIRED".into(),
        "requests_per_second" => "REQUESTS/S".into(),
        "ttl_ms" => "TTL".into(),
        name => name.to_uppercase(),
    };
    let texts = [
        "bucket",
        "has_keys",
        "conflict",
        "require_context",
        "ttl_ms",
        "delete_wins",
        "quorum",
        "one_life",
        "local_decisions",
        "properties",
    ];
    let numbers: Vec<usize> = (0..names.len()).filter(|at| !texts.contains(&names[*at])).collect();
    let text = |bucket, name: &str| match defaults {
        Some(defaults) if name == "properties" => changed_properties(bucket, defaults),
        _ => cell(bucket, name, is_complete),
    };
    let row = |bucket| names.iter().map(|name| text(bucket, name)).collect();
    let rows = buckets.iter().map(row);
    output::table_of(names.iter().map(title).collect(), &numbers, rows.collect())
}

fn cell(bucket: &Value, name: &str, is_complete: bool) -> String {
    let mark = match bucket["accuracy"].as_str() {
        Some("at_least") => ">=",
        Some("estimate") if name != "tombstones" => "~",
        _ => "",
    };
    match (name, bucket[name].as_u64()) {
        ("has_keys", _) if bucket[name] == true => "yes".into(),
        ("has_keys", _) => if is_complete { "no" } else { "?" }.into(),
        ("keys" | "tombstones", Some(number)) => format!("{mark}{number}"),
        ("bytes" | "expired_bytes", Some(bytes)) => format!("{mark}{}", text::bytes(bytes)),
        ("quota_bytes", bytes) => quota(bytes),
        ("ttl_ms", ttl_ms) => text::ttl(ttl_ms),
        _ if bucket[name].is_null() => "?".into(),
        ("requests_per_second", _) => {
            let mark = if bucket["requests_accuracy"] == "exact" { "" } else { ">=" };
            format!("{mark}{:.1}", bucket[name].as_f64().unwrap_or_default())
        }
        _ => plain_text(&bucket[name]),
    }
}

/// The properties that differ from the defaults, as `dyn bucket set` takes them.
fn changed_properties(bucket: &Value, defaults: &BucketProperties) -> String {
    let changed = texts(defaults).into_iter().filter_map(|(name, default)| {
        let default = if name == "dw" { plain_text(&bucket["w"]) } else { default };
        let value = plain_text(&bucket[name]);
        (value != default).then(|| format!("{name}={value}"))
    });
    let ttl = bucket["ttl_ms"].as_u64().map(|ms| format!("ttl={}", text::ttl(Some(ms))));
    let flag = |name: &str| (bucket[name] == true).then(|| format!("{name}=true"));
    let quorum = named_quorum(bucket).map(|name| format!("quorum={name}"));
    let more = [ttl, flag("delete_wins"), quorum, flag("one_life"), flag("local_decisions")];
    Vec::from_iter(changed.chain(more.into_iter().flatten())).join(" ")
}

fn named_quorum(bucket: &Value) -> Option<&str> {
    bucket["quorum"].as_str().filter(|name| *name != Quorum::None.name())
}

/// Fails if buckets may be missing in `found`.
pub(crate) fn check_complete(found: &BucketNames) -> Result<(), CliError> {
    if found.complete {
        return Ok(());
    }
    let why = why_incomplete(found);
    Err(CliError::Unknown(format!(
        "buckets may be missing, because {why}: see `dyn diag`, and repeat this when these nodes have their data"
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
        if let bytes @ Some(_) = buckets.quota_bytes(bucket) {
            output::line(format_args!("quota={}", quota(bytes)))?;
        }
        if buckets.delete_wins(bucket) {
            output::line("delete_wins=true")?;
        }
        if buckets.quorum(bucket) != Quorum::None {
            output::line(format_args!("quorum={}", buckets.quorum(bucket)))?;
        }
        if buckets.one_life(bucket) {
            output::line("one_life=true")?;
        }
        if buckets.local_decisions(bucket) {
            output::line("local_decisions=true")?;
        }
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
    fn incomplete_search_denies_no_keys() {
        let shown = |has_keys: bool, is_complete| {
            cell(&serde_json::json!({"has_keys": has_keys}), "has_keys", is_complete)
        };
        assert_eq!(
            [shown(true, false), shown(false, true), shown(false, false)],
            ["yes", "no", "?"]
        );
    }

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

    #[test]
    fn short_table_has_only_changed_properties() {
        let mut bucket = json::bucket("b", &BucketProperties { r: 1, ..Default::default() });
        bucket["ttl_ms"] = 60_000.into();
        let short = table(&[bucket], true, Some(&BucketProperties::default()));
        assert!(short.ends_with("  r=1 ttl=1m"), "{short}");
        assert!(short.lines().all(|line| line.len() <= 100), "{short}");
    }
}

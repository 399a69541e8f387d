#![doc = include_str!("../README.md")]

mod backup;
mod error;
mod export;
mod format;
mod job;
mod lock;
mod ndjson;
mod origin;
mod packed;
mod pass;
mod preview;
mod properties;
mod replicas;
mod restore;
mod room;
mod rows;
mod rule;
mod source;
mod stamp;
mod tally;
mod write;

use std::collections::BTreeMap;

use dynkv_admin::address::Address;
use dynkv_client::proto::{
    Actor, BucketProperties, Buckets, DEFAULT_BUCKET, Element, KEY_BYTES_MAX, Lifetime,
    VALUE_BYTES_MAX, check_bucket_name,
};
use dynkv_client::typed::TypedError;
use dynkv_client::vclock::Dot;

pub use self::error::ImportError;
pub use self::export::Selection;
pub use self::export::backup::Backup;
pub use self::export::cluster::ClusterExport;
pub use self::export::offline::export_copy;
pub use self::job::{Checked, ImportOptions, Report};
pub use self::pass::End;
pub use self::preview::Preview;
pub use self::rows::options::RowOptions;
pub use self::tally::Tally;

/// Where an import writes, and the limits there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// The bucket for all entries. `None`: each names its own, or belongs to the default bucket.
    bucket: Option<String>,
    /// The limits of buckets with properties of their own.
    limits: BTreeMap<String, Limits>,
    /// The limits of the other buckets.
    default: Limits,
}

/// The greatest lengths in a bucket, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) key: u64,
    pub(crate) value: u64,
}

/// One line or file of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Item {
    /// Its path or line number, for messages.
    pub(crate) place: String,
    /// Bytes of the source read so far, this item included.
    pub(crate) read_bytes: u64,
    pub(crate) entry: Result<Entry, ItemError>,
}

/// The items of a source, in its order.
pub(crate) type Items = Box<dyn Iterator<Item = Item> + Send>;

/// A key and its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) address: Address,
    /// At least one. Several are siblings.
    pub(crate) versions: Vec<Version>,
    /// Whether a delete lies beside them, such as a logout that their writers had not seen.
    pub(crate) concurrent_delete: bool,
    /// Whether the key has a life in any bucket, because the Redis port has written it.
    pub(crate) has_life: bool,
    /// The time of its latest change, if it is an exported map with one life whose lifetime a
    /// caller had set. 0 if the export does not name that time.
    pub(crate) own_lifetime_ms: Option<u64>,
}

/// A value, and what an export says about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) value: Vec<u8>,
    pub(crate) content_type: String,
    pub(crate) meta: BTreeMap<String, String>,
    /// When it was written. `None` if this is a new value.
    pub(crate) time_ms: Option<u64>,
    /// The name of the version in the cluster from which it was exported.
    pub(crate) dot: Option<Dot<Actor>>,
    /// Only a new value can have the lifetime of its bucket.
    pub(crate) lifetime: Lifetime,
    /// What it means, if it is part of a map.
    pub(crate) element: Option<Element>,
}

impl Version {
    /// Makes it a value of `field`, if there is one, or its increment by `amount`.
    fn in_field(self, field: Option<String>, amount: Option<i64>) -> Result<Version, &'static str> {
        let Some(field) = field else {
            return if amount.is_some() { Err("an increment needs a field") } else { Ok(self) };
        };
        if !self.content_type.is_empty() || !self.meta.is_empty() {
            return Err("a field of a map cannot have a content type or metadata");
        }
        if amount.is_some_and(|amount| self.value != amount.to_string().as_bytes()) {
            return Err("the value of an increment must be its amount");
        }
        let value = amount.is_none().then(|| self.value.clone().into());
        let element = Element { field, value, amount: amount.unwrap_or(0) };
        Ok(Version { element: Some(element), ..self })
    }
}

/// Why an item is not imported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ItemError {
    #[error("the key is empty")]
    EmptyKey,
    #[error("the key has {bytes} bytes, the limit is {limit}")]
    Key { bytes: u64, limit: u64 },
    #[error("the value has {bytes} bytes, the limit is {limit}")]
    Value { bytes: u64, limit: u64 },
    #[error("the line is longer than any entry within the limits ({limit} bytes)")]
    Line { limit: u64 },
    #[error("cannot be read ({reason})")]
    Read { reason: String },
    #[error("is not a file but a {kind}")]
    NoFile { kind: &'static str },
    #[error(
        "is not an entry ({reason}): write {{\"key\": ..., \"value\": ...}}, with key_hex or value_base64 for binary data"
    )]
    Syntax { reason: String },
    #[error(
        "--bucket would merge the exported buckets {first} and {second}: leave it out, or export one bucket"
    )]
    Merged { first: String, second: String },
    #[error("{0}")]
    Lifetime(#[from] TypedError),
    /// The end of an export that lacks keys.
    #[error("this export is not complete: {reason}")]
    Incomplete { reason: String },
}

impl Entry {
    /// A key with one new value.
    pub(crate) fn new(address: Address, version: Version) -> Entry {
        let versions = vec![version];
        Entry {
            address,
            versions,
            concurrent_delete: false,
            has_life: false,
            own_lifetime_ms: None,
        }
    }

    pub(crate) fn has_increments(&self) -> bool {
        self.elements().any(|element| element.value.is_none())
    }

    /// Its versions that are part of a map.
    pub(crate) fn elements(&self) -> impl Iterator<Item = &Element> {
        self.versions.iter().filter_map(|version| version.element.as_ref())
    }

    /// Whether it comes from a cluster, and is no new value.
    pub(crate) fn is_exported(&self) -> bool {
        self.versions.iter().all(|version| version.time_ms.is_some())
    }

    /// When its latest exported version was written. `None` if all versions are new values.
    pub(crate) fn written_ms(&self) -> Option<u64> {
        self.versions.iter().filter_map(|version| version.time_ms).max()
    }

    /// Whether the lifetime of its map must rank like that of a bucket with `one_life`.
    pub(crate) fn has_default_lifetime(&self) -> bool {
        let names_none = self.lifetime() == Some(Lifetime::OfBucket);
        self.own_lifetime_ms.is_none() && (names_none || self.is_exported() && !self.has_ttl())
    }

    /// Whether a version names a lifetime that counts from the import.
    pub(crate) fn has_ttl(&self) -> bool {
        self.versions.iter().any(|version| version.ttl_ms(None).is_some())
    }

    /// The lifetime of all its versions; `None` if they differ.
    pub(crate) fn lifetime(&self) -> Option<Lifetime> {
        let first = self.versions.first()?.lifetime;
        self.versions.iter().all(|version| version.lifetime == first).then_some(first)
    }

    pub(crate) fn is_map(&self) -> bool {
        self.elements().next().is_some()
    }

    /// Whether it has a map and ordinary values, which the two sides of a cut have written.
    pub(crate) fn is_mixed(&self) -> bool {
        (1..self.versions.len()).contains(&self.elements().count())
    }

    /// The bytes of all values.
    pub(crate) fn value_bytes(&self) -> u64 {
        self.versions.iter().map(|version| version.value.len() as u64).sum()
    }
}

impl Limits {
    fn of(properties: &BucketProperties) -> Limits {
        Limits { key: properties.key_bytes_max.into(), value: properties.value_bytes_max.into() }
    }
}

impl Target {
    pub(crate) fn new(bucket: Option<String>, buckets: &Buckets) -> Target {
        let limits = buckets.iter().map(|(name, set)| (name.to_owned(), Limits::of(set)));
        Target { bucket, limits: limits.collect(), default: Limits::of(buckets.get("")) }
    }

    /// With the highest limits that a bucket can have: see [`restore`].
    pub(crate) fn of_export(bucket: Option<String>) -> Target {
        let default = Limits { key: KEY_BYTES_MAX.into(), value: VALUE_BYTES_MAX.into() };
        Target { bucket, limits: BTreeMap::new(), default }
    }

    #[cfg(test)]
    pub(crate) fn with_limits(bucket: &str, key: u64, value: u64) -> Target {
        Target {
            bucket: Some(bucket.into()),
            limits: BTreeMap::new(),
            default: Limits { key, value },
        }
    }

    /// The greatest limits of any bucket.
    fn greatest(&self) -> Limits {
        self.limits.values().fold(self.default, |greatest, limits| Limits {
            key: greatest.key.max(limits.key),
            value: greatest.value.max(limits.value),
        })
    }

    /// The limits of `bucket`.
    fn limits(&self, bucket: &str) -> Limits {
        self.limits.get(bucket).copied().unwrap_or(self.default)
    }

    /// The address of a key that an entry puts into the bucket `named`.
    fn address(&self, named: Option<String>, key: Vec<u8>) -> Result<Address, ItemError> {
        let bucket = self.bucket.clone().or(named).unwrap_or_else(|| DEFAULT_BUCKET.to_owned());
        check_bucket_name(&bucket)
            .map_err(|error| ItemError::Syntax { reason: error.to_string() })?;
        Ok(Address { bucket, key })
    }

    /// Checks a value against the limits of its bucket.
    fn check(&self, address: &Address, value_bytes: u64) -> Result<(), ItemError> {
        let limits = self.limits(&address.bucket);
        let key_bytes = address.key.len() as u64;
        if key_bytes == 0 {
            return Err(ItemError::EmptyKey);
        }
        if key_bytes > limits.key {
            return Err(ItemError::Key { bytes: key_bytes, limit: limits.key });
        }
        if value_bytes > limits.value {
            return Err(ItemError::Value { bytes: value_bytes, limit: limits.value });
        }
        Ok(())
    }
}

/// For the fuzzer: the number of valid entries in a file. Short input reaches the limits.
#[doc(hidden)]
pub fn count_entries(file: &[u8]) -> std::io::Result<usize> {
    let default = Limits { key: 16, value: 32 };
    let target = Target { bucket: None, limits: BTreeMap::new(), default };
    let (header, rest) = ndjson::read_header(file)?;
    Ok(ndjson::Lines::new(rest, target, header.is_some()).filter(|item| item.entry.is_ok()).count())
}

/// For the fuzzer: the number of rows with a key in a CSV or JSON file.
#[doc(hidden)]
pub fn count_rows(file: &[u8]) -> std::io::Result<usize> {
    rows::count_rows(file)
}

//! Writes back the exported keys that puts and changes of maps cannot write.
//!
//! Limits apply to new writes only. So a bucket may hold keys beyond them: the limits were lowered
//! since, or replicas have merged what the sides of a cut wrote. It may also hold maps whose
//! elements expire at different times, and keys with both a map and values.

use std::time::Duration;

use dynkv_client::proto::{
    self, ELEMENTS_MAX, FailureCode, Field, HEADER_BYTES_MAX, Lifetime, VALUE_BYTES_MAX, value_hash,
};
use dynkv_client::{Client, ClusterView, Context, Error};

use super::{Entry, Version};

/// An upper bound for the bytes of a version in a state, without its value, names and metadata.
const VERSION_BYTES: usize = 128;

/// Writes an exported entry in place of `replaced`, if it is beyond the limits of ordinary writes.
/// Returns `false` if it is not, or if it was edited so that it lacks times or has a ttl.
pub(crate) async fn restore(
    client: &Client,
    entry: &Entry,
    replaced: &Context,
    timeout: Duration,
) -> Result<bool, Error> {
    let view = client.view();
    let is_possible = entry.is_exported() && !entry.has_ttl();
    let Some(excess) = excess(entry, &view).filter(|_| is_possible) else {
        return Ok(false);
    };
    let mut values: Vec<_> = entry.versions.iter().map(stored).collect();
    if entry.concurrent_delete {
        values.push(proto::Version { tombstone: true, ..stored(&Version::default()) });
    }
    let bucket = &entry.address.bucket;
    // At least one home replica, so that no attempt is only in hints.
    let pw = view.buckets().get(bucket).pw.max(1);
    let change = client.change(bucket, entry.address.key.clone()).restore(replaced, values);
    let change = if entry.has_default_lifetime() { change.as_default() } else { change };
    match change.pw(pw).timeout(timeout).await {
        Ok(_) => Ok(true),
        Err(Error::NotDone { code: code @ FailureCode::Forbidden, node, message }) => {
            let message = format!("{excess}, so only an admin can import it ({message})");
            Err(Error::NotDone { code, node, message })
        }
        Err(error) => Err(error),
    }
}

/// Why ordinary writes would refuse the entry.
fn excess(entry: &Entry, view: &ClusterView) -> Option<&'static str> {
    let (bucket, versions) = (&entry.address.bucket, &entry.versions);
    let properties = view.buckets().get(bucket);
    let (key_max, value_max) =
        (properties.key_bytes_max as usize, properties.value_bytes_max as usize);
    let value_bytes = entry.value_bytes() as usize;
    let header_bytes: usize = versions.iter().map(header_bytes).sum();
    let bytes = value_bytes + header_bytes;
    let siblings = versions.len() + usize::from(entry.concurrent_delete);
    let rules: &[(bool, &'static str)] = match entry.is_map() {
        true => &[
            (entry.is_mixed(), "the key has both a map and values"),
            (entry.lifetime().is_none(), "the parts of the map expire at different times"),
            (overflows(entry), "a quantity of the map exceeds 64 bits"),
            (versions.len() > ELEMENTS_MAX, "the map has too many values and increments"),
            (value_bytes > value_max, "the map exceeds value_bytes_max"),
            (bytes > HEADER_BYTES_MAX / 8 * 7, "the map is too large for one change"),
        ],
        false => &[
            (
                versions.iter().any(|it| it.value.len() > value_max),
                "a value exceeds value_bytes_max",
            ),
            (siblings > properties.siblings_max as usize, "the key exceeds siblings_max"),
            // The limits of a put that leaves siblings.
            (
                siblings > 1
                    && (bytes > VALUE_BYTES_MAX as usize || header_bytes > HEADER_BYTES_MAX / 4),
                "the siblings are too large together",
            ),
        ],
    };
    let broken = rules.iter().find(|(is_broken, _)| *is_broken).map(|(_, rule)| *rule);
    broken.or((entry.address.key.len() > key_max).then_some("the key exceeds key_bytes_max"))
}

fn overflows(entry: &Entry) -> bool {
    let is_beyond = |field: &Field| field.sum().is_some() && field.quantity().is_none();
    Field::collect(entry.elements()).values().any(is_beyond)
}

fn header_bytes(version: &Version) -> usize {
    let meta: usize = version.meta.iter().map(|(name, text)| name.len() + text.len() + 6).sum();
    let field = version.element.as_ref().map_or(0, |element| element.field.len());
    VERSION_BYTES + version.content_type.len() + meta + field
}

/// A version as nodes store it, without its time and put id.
fn stored(version: &Version) -> proto::Version {
    let value = || proto::Version {
        time: Default::default(),
        put_id: Default::default(),
        tombstone: false,
        content_type: version.content_type.clone(),
        meta: version.meta.clone(),
        value: version.value.clone().into(),
        hash: value_hash(&version.value),
    };
    let element = version.element.as_ref();
    let mut stored =
        element.map_or_else(value, |it| it.to_version(Default::default(), Default::default()));
    if let Lifetime::UntilMs(expires_ms) = version.lifetime {
        stored.set_expires_ms(Some(expires_ms));
    }
    stored
}

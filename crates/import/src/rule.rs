//! Decides whether an entry is written. An import never replaces newer data.

use std::collections::BTreeMap;
use std::time::Duration;

use dynkv_client::Fetched;
use dynkv_client::proto::{Actor, ChangeId, ContextToken, Element, Field, Lifetime, parse_dot};
use dynkv_client::vclock::{CausalContext, Dot};

use super::{Entry, Version, stamp};

/// The decision about an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The key holds all versions of the entry.
    Unchanged,
    /// The key was changed or deleted after the entry was exported.
    Newer,
    /// The key was written after the entry: by a client, or by the import of an older export.
    InDoubt,
    /// The key holds all versions of the entry, but has missed a touch until this time.
    Touch(u64),
    /// Write all versions of the entry, in place of those that the key holds.
    Write,
}

/// Which expiry in the cluster matches that of an exported version.
#[derive(Clone, Copy)]
enum Expiry {
    Same,
    /// A touch may have prolonged the version since.
    OrLater,
    Any,
}

/// The versions of a key in the cluster.
pub(crate) struct Known<'a> {
    siblings: Vec<Held<'a>>,
    /// The versions that it has seen, also if they were replaced or deleted.
    seen: CausalContext<Actor>,
    /// The time of the latest version, which may be a deletion.
    time_ms: u64,
    /// The exported time of its values, if only imports have written them: see [`stamp`].
    imported_ms: Option<u64>,
    concurrent_delete: bool,
    /// Whether it is a map whose lifetime a client has set, and may have shortened.
    has_own_lifetime: bool,
    /// The ttl of its bucket.
    ttl_ms: Option<u64>,
    /// The time of the exported data, or 0.
    export_ms: u64,
}

/// A current version of a key.
struct Held<'a> {
    dot: Option<Dot<Actor>>,
    value: &'a [u8],
    content_type: &'a str,
    meta: &'a BTreeMap<String, String>,
    expires_ms: Option<u64>,
    element: Option<&'a Element>,
}

impl<'a> Known<'a> {
    pub(crate) fn of(fetched: &'a Fetched, ttl_ms: Option<u64>, export_ms: u64) -> Known<'a> {
        let held = fetched.siblings.iter().map(|sibling| Held {
            dot: parse_dot(&sibling.dot),
            value: &sibling.value,
            content_type: &sibling.content_type,
            meta: &sibling.meta,
            expires_ms: sibling.expires_ms,
            element: sibling.element.as_ref(),
        });
        let siblings = held.collect();
        let (seen, time_ms) = match ContextToken::decode(fetched.context.as_bytes()) {
            Ok(ContextToken { context, time, .. }) => {
                // A removal from a map leaves no version, only the id of its change.
                let changes = context.actors().filter_map(ChangeId::of).map(ChangeId::time_ms);
                let time_ms = changes.fold(time.wall_ms(), u64::max);
                (context, time_ms)
            }
            // The node has a newer version, with another format. The siblings tell almost as much.
            Err(_) => {
                let time_ms = fetched.siblings.iter().map(|sibling| sibling.time.wall_ms()).max();
                (CausalContext::new(), time_ms.unwrap_or(0))
            }
        };
        Known {
            siblings,
            seen,
            time_ms,
            imported_ms: imported_ms(fetched, time_ms),
            concurrent_delete: fetched.concurrent_delete,
            has_own_lifetime: fetched.has_own_lifetime,
            ttl_ms,
            export_ms,
        }
    }

    /// The versions of `entry` that the key lacks.
    fn missing<'e>(&self, entry: &'e Entry, expiry: Expiry) -> Vec<&'e Version> {
        let mut unused: Vec<&Held<'_>> = self.siblings.iter().collect();
        let is_missing = |version: &&Version| {
            let found = unused.iter().position(|held| version.is(held, self.ttl_ms, expiry));
            // Two equal versions count twice.
            if let Some(at) = found {
                unused.remove(at);
            }
            found.is_none() && !self.has_sum(entry, version, expiry)
        };
        entry.versions.iter().filter(is_missing).collect()
    }

    /// Whether `version` is an increment, and its field has the same sum of increments here. A busy
    /// map adds up those of one change.
    fn has_sum(&self, entry: &Entry, version: &Version, expiry: Expiry) -> bool {
        let Some(Element { field, value: None, .. }) = &version.element else { return false };
        let held =
            || self.siblings.iter().filter(|it| it.element.is_some_and(|it| it.field == *field));
        let increments = || held().filter(|it| it.element.is_some_and(|it| it.value.is_none()));
        let exported = entry.elements().filter(|element| element.field == *field);
        let amount = |element: &Element| i128::from(element.amount);
        held().next().is_some()
            && increments().all(|held| version.ends_like(held, self.ttl_ms, expiry))
            && increments().filter_map(|held| held.element).map(amount).sum::<i128>()
                == exported.map(amount).sum::<i128>()
    }

    /// Whether a key that lacks nothing of `entry` has nothing else.
    fn has_only(&self, entry: &Entry) -> bool {
        let held = self.siblings.iter().filter_map(|held| held.element);
        match entry.is_map() && !entry.is_mixed() {
            true => {
                let (held, exported) = (Field::collect(held), Field::collect(entry.elements()));
                let sums = |(name, field): (String, Field)| {
                    (name, field.values.len(), field.increments.unwrap_or(0))
                };
                self.siblings.iter().all(|held| held.element.is_some())
                    && held.into_iter().map(sums).eq(exported.into_iter().map(sums))
            }
            false => self.siblings.len() == entry.versions.len(),
        }
    }

    /// The expiry of the `missing` versions, if the key differs from `entry` only by a touch that
    /// the export has and the cluster lacks.
    fn missed_touch(&self, entry: &Entry, missing: &[&Version]) -> Option<u64> {
        // Otherwise a client may have written the same value or a lifetime, to end the key sooner.
        let is_older = |version: &&Version| {
            if self.has_seen(&version.dot) {
                let is_held = self.siblings.iter().any(|held| held.dot == version.dot);
                // A touch leaves the time of a map alone, and a shortening does not.
                is_held && (!self.has_own_lifetime || Some(self.time_ms) <= entry.own_lifetime_ms)
            } else {
                self.time_ms < self.export_ms
            }
        };
        let lifetime @ Lifetime::UntilMs(until_ms) = missing.first()?.lifetime else { return None };
        let is_touch =
            missing.iter().all(|version| version.lifetime == lifetime && is_older(version));
        (is_touch && self.has_only(entry) && self.missing(entry, Expiry::Any).is_empty())
            .then_some(until_ms)
    }

    fn has_seen(&self, dot: &Option<Dot<Actor>>) -> bool {
        dot.as_ref().is_some_and(|dot| self.seen.contains(dot))
    }
}

/// The latest exported time of the values of a key whose latest change was at `changed_ms`. `None`
/// if a client may have written one of them, or has deleted another one.
fn imported_ms(fetched: &Fetched, changed_ms: u64) -> Option<u64> {
    let stamps = fetched.siblings.iter().map(|sibling| stamp::time_ms(sibling.put_id));
    let latest_ms = stamps.collect::<Option<Vec<u64>>>()?.into_iter().max()?;
    let is_last_change = fetched.siblings.iter().any(|it| it.time.wall_ms() >= changed_ms);
    is_last_change.then_some(latest_ms)
}

impl Version {
    /// Its lifetime in a bucket with this ttl, if that counts from the import.
    pub(crate) fn ttl_ms(&self, of_bucket: Option<u64>) -> Option<u64> {
        match self.lifetime {
            Lifetime::OfBucket => of_bucket,
            Lifetime::ForMs(ttl_ms) => Some(ttl_ms),
            _ => None,
        }
    }

    fn is(&self, held: &Held<'_>, bucket_ttl_ms: Option<u64>, expiry: Expiry) -> bool {
        // Only an export says that a version has no content type, or no metadata.
        let is_new = self.time_ms.is_none();
        held.value == self.value
            && held.element == self.element.as_ref()
            && (held.content_type == self.content_type || is_new && self.content_type.is_empty())
            && (*held.meta == self.meta || is_new && self.meta.is_empty())
            && self.ends_like(held, bucket_ttl_ms, expiry)
    }

    fn ends_like(&self, held: &Held<'_>, bucket_ttl_ms: Option<u64>, expiry: Expiry) -> bool {
        let Lifetime::UntilMs(expires_ms) = self.lifetime else {
            return held.expires_ms.is_some() == self.ttl_ms(bucket_ttl_ms).is_some();
        };
        held.expires_ms.is_some_and(|held_ms| match expiry {
            Expiry::OrLater if self.time_ms.is_some() => held_ms >= expires_ms,
            Expiry::Any => true,
            _ => held_ms == expires_ms,
        })
    }
}

/// Whether an import of `entry` that began `elapsed` ago is complete: the key has its versions. A
/// version with a shorter ttl may be gone again.
pub(crate) fn holds(entry: &Entry, known: &Known<'_>, elapsed: Duration) -> bool {
    let may_be_gone = |version: &Version| {
        version.ttl_ms(known.ttl_ms).is_some_and(|ms| Duration::from_millis(ms) <= elapsed)
    };
    known.missing(entry, Expiry::OrLater).into_iter().all(may_be_gone)
}

/// Decides what to do with `entry`. With `replace_newer`, the key gets the versions of the entry
/// whatever has happened since.
pub(crate) fn decide(entry: &Entry, known: &Known<'_>, replace_newer: bool) -> Decision {
    let versions = &entry.versions;
    let missing = known.missing(entry, if replace_newer { Expiry::Same } else { Expiry::OrLater });
    let Some(exported_at) = entry.written_ms().filter(|_| !replace_newer) else {
        // A new value replaces all others, and its ttl counts from now.
        let is_all = missing.is_empty()
            && known.has_only(entry)
            && known.concurrent_delete == entry.concurrent_delete;
        let has_ttl = versions.iter().any(|version| version.ttl_ms(known.ttl_ms).is_some());
        return if is_all && !has_ttl { Decision::Unchanged } else { Decision::Write };
    };
    let is_seen = versions.iter().all(|version| known.has_seen(&version.dot));
    // Also if the values are equal, so that no export of a time in between replaces them.
    if !is_seen && known.imported_ms.is_some_and(|imported_ms| imported_ms < exported_at) {
        return Decision::Write;
    }
    // A further sibling or field may be from an older export, unless the entry is from this key.
    if missing.is_empty() && (is_seen || known.has_only(entry)) {
        return Decision::Unchanged;
    }
    if let Some(until_ms) = known.missed_touch(entry, &missing) {
        return Decision::Touch(until_ms);
    }
    if !missing.is_empty() && missing.iter().all(|version| known.has_seen(&version.dot)) {
        return Decision::Newer;
    }
    // An import that was interrupted between two siblings leaves a part of the entry, which has
    // a later time than the entry. A map is written at once. A write that has resolved the siblings
    // to one of their values only looks like such a part.
    let is_same_write = known.imported_ms == Some(exported_at)
        || versions.iter().any(|version| known.has_seen(&version.dot));
    let is_exported = |held: &Held<'_>| {
        versions.iter().any(|version| version.is(held, known.ttl_ms, Expiry::OrLater))
    };
    let is_part =
        !known.siblings.is_empty() && !entry.is_map() && known.siblings.iter().all(is_exported);
    if is_part && is_same_write || known.time_ms < exported_at {
        return Decision::Write;
    }
    let is_later_export = known.imported_ms.is_some_and(|ms| ms > exported_at.max(known.export_ms));
    if is_later_export { Decision::Newer } else { Decision::InDoubt }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dynkv_admin::address::Address;

    /// `"a5 b7"`: versions with the values `a` and `b`, written at 5 and 7 ms by an actor of that
    /// name. Without a number it is a new value.
    fn entry(text: &str) -> Entry {
        let version = |word: &str| {
            let time_ms: Option<u64> = word[1..].parse().ok();
            let dot = time_ms.map(|_| dot(&word[..1]));
            Version { value: word[..1].into(), time_ms, dot, ..Version::default() }
        };
        let address = Address { bucket: "b".into(), key: b"k".into() };
        Entry {
            address,
            versions: text.split(' ').map(version).collect(),
            concurrent_delete: false,
            has_life: false,
            own_lifetime_ms: None,
        }
    }

    fn dot(actor: &str) -> Dot<Actor> {
        Dot::new(Actor(actor.as_bytes()[0].into(), 0), 1)
    }

    static NO_META: BTreeMap<String, String> = BTreeMap::new();

    /// The key holds the values `held`, has seen the versions `seen`, and was changed at `time_ms`.
    fn known<'a>(held: &'a str, seen: &str, time_ms: u64) -> Known<'a> {
        let siblings = held.split_whitespace().map(|value| Held {
            dot: None,
            value: value.as_bytes(),
            content_type: "",
            meta: &NO_META,
            expires_ms: None,
            element: None,
        });
        let seen = seen.split_whitespace().map(dot).collect();
        Known {
            siblings: siblings.collect(),
            seen,
            time_ms,
            imported_ms: None,
            concurrent_delete: false,
            has_own_lifetime: false,
            ttl_ms: None,
            export_ms: 0,
        }
    }

    fn check(exported: &str, held: &str, seen: &str, time_ms: u64, expected: Decision) {
        let known = known(held, seen, time_ms);
        let decision = decide(&entry(exported), &known, false);
        assert_eq!(decision, expected, "{exported} into {held}, seen {time_ms}");
        if matches!(decision, Decision::Newer | Decision::InDoubt) {
            assert_eq!(decide(&entry(exported), &known, true), Decision::Write);
        }
    }

    #[test]
    fn own_lifetime_is_prolonged_only_by_a_later_one() {
        let meta = BTreeMap::new();
        let held = Held {
            dot: Some(dot("a")),
            value: b"a",
            content_type: "",
            meta: &meta,
            expires_ms: Some(600),
            element: None,
        };
        let known = Known {
            siblings: vec![held],
            seen: [dot("a")].into_iter().collect(),
            time_ms: 20,
            imported_ms: None,
            concurrent_delete: false,
            has_own_lifetime: true,
            ttl_ms: None,
            export_ms: 90,
        };
        let mut exported = entry("a5");
        exported.versions[0].lifetime = Lifetime::UntilMs(9000);
        for (own_lifetime_ms, expected) in [
            (None, Decision::Newer),
            (Some(10), Decision::Newer),
            (Some(20), Decision::Touch(9000)),
            (Some(30), Decision::Touch(9000)),
        ] {
            exported.own_lifetime_ms = own_lifetime_ms;
            assert_eq!(decide(&exported, &known, false), expected, "{own_lifetime_ms:?}");
        }
    }

    #[test]
    fn exported_values_never_replace_newer_ones() {
        use Decision::{InDoubt, Newer, Unchanged, Write};
        // Into an empty cluster, and again.
        check("a5", "", "", 0, Write);
        check("a5", "a", "x", 90, Unchanged);
        check("a5 b7", "a b", "x y", 90, Unchanged);
        // Into the same cluster: replaced, deleted, and lost.
        check("a5", "a", "a", 5, Unchanged);
        check("a5", "c", "a c", 9, Newer);
        check("a5", "", "a", 9, Newer);
        check("a5", "", "", 0, Write);
        check("a5 b7", "b", "b", 7, Write);
        check("a5 b7", "b", "a b", 9, Newer);
        // A clock may be wrong, but the cluster has seen the version.
        check("a5", "c", "a c", 3, Newer);
        // Into another cluster, where the key was changed or deleted before and after the export.
        check("a5", "c", "x", 3, Write);
        check("a5", "c", "x", 9, InDoubt);
        check("a5", "", "x", 9, InDoubt);
        // A client may have resolved the siblings.
        check("a5 b7", "a", "x", 90, InDoubt);
        // A sibling was added here since. In another cluster, an older export may have had it.
        check("a5", "a c", "a y", 90, Unchanged);
        check("a5", "a c", "x y", 90, InDoubt);
    }

    #[test]
    fn imported_values_rank_by_their_exported_time() {
        use Decision::{InDoubt, Newer, Unchanged, Write};
        // The key was imported at 90, with values of the time 7.
        for (exported, export_ms, held, seen, expected) in [
            ("a9", 10, "c", "x", Write),
            ("a9", 10, "a c", "x y", Write),
            ("a9", 10, "a", "x", Write),
            ("a7", 10, "a", "x", Unchanged),
            // The import was interrupted between two siblings.
            ("a5 b7", 10, "a", "x", Write),
            ("a3 b5", 6, "a", "x", Newer),
            ("a5", 6, "c", "x", Newer),
            ("a5", 0, "c", "x", Newer),
            // The later export has the older value.
            ("a5", 10, "c", "x", InDoubt),
            // An operator has undone this very write with an older export.
            ("a9", 10, "c", "a x", Newer),
        ] {
            let known = Known { imported_ms: Some(7), export_ms, ..known(held, seen, 90) };
            let decision = decide(&entry(exported), &known, false);
            assert_eq!(decision, expected, "{exported} of {export_ms} into {held}");
        }
    }

    #[test]
    fn new_values_replace_all_others() {
        check("a", "", "", 0, Decision::Write);
        check("a", "c", "x", 90, Decision::Write);
        check("a", "a c", "x y", 90, Decision::Write);
        check("a", "a", "x", 90, Decision::Unchanged);
    }
}

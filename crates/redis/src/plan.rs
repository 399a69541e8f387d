//! Chooses the write that turns the key as it was read into the draft. No I/O.
//!
//! Invariant: a write removes only what was read. A delete also ends the life of the key, so it
//! never follows a reply that has shown the content of a map.

use std::collections::BTreeMap;
use std::mem::discriminant;

use bytes::Bytes;
use dynkv_client::proto::{COUNTER_FIELD, Lifetime};

use crate::draft::{Draft, Edit};
use crate::found::{Descent, RANK};
use crate::operation::{Data, NEVER, Value};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Delete,
    Put(Value, Lifetime),
    Touch(Lifetime),
    Change(Change),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// Whether it replaces all fields and the lifetime. A delete of the map's life still wins.
    pub(crate) clears: bool,
    pub(crate) edits: BTreeMap<Bytes, Edit>,
    pub(crate) lifetime: Lifetime,
    pub(crate) rank: Rank,
}

/// How the lifetime of a change competes with the one that the map has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rank {
    /// It replaces a shorter or a longer one.
    Sliding,
    /// It applies only to a map without one, or with that of the bucket.
    Window,
    /// It counts like that of the bucket.
    Default,
}

/// At most one write. But a delete must come first if a value replaces a map, or a map a value.
/// `ballot` is the time of the ballot, if the write is decided.
pub(crate) fn plan(draft: &Draft<'_>, ballot: Option<u64>) -> Vec<Write> {
    if let Some(touch) = at_most_a_touch(draft) {
        return Vec::from_iter(touch.map(Write::Touch));
    }
    let found = draft.found;
    let changed = |edits| Write::Change(change(draft, edits));
    let removed = |edits| Write::Change(with_default(draft, edits));
    match (&found.data, &draft.data) {
        (Data::Map(_), Data::Absent) if !draft.is_replaced => vec![removed(draft.edits.clone())],
        (Data::Map(fields), Data::Absent) if draft.has_shown_content => {
            vec![removed(fields.keys().map(|name| (name.clone(), Edit::Remove)).collect())]
        }
        // An absent key may be a map whose elements have not arrived yet.
        (Data::Absent, Data::Absent) if !draft.is_replaced || draft.has_shown_content => Vec::new(),
        (_, Data::Absent) => vec![Write::Delete],
        (Data::Map(_), Data::Value(value)) if found.data.string().is_some() && is_plain(value) => {
            vec![changed([(COUNTER_FIELD.into(), Edit::Assign(value.bytes.clone()))].into())]
        }
        (_, Data::Value(value)) if found.has_elements => {
            vec![Write::Delete, put(draft, value, ballot)]
        }
        (_, Data::Value(value)) => vec![put(draft, value, ballot)],
        (Data::Value(_), Data::Map(_)) => vec![Write::Delete, changed(draft.edits.clone())],
        (_, Data::Map(_)) => vec![changed(draft.edits.clone())],
    }
}

/// Whether the draft has another type than the key, so that a delete must precede its write.
pub(crate) fn changes_type(draft: &Draft<'_>) -> bool {
    discriminant(&draft.found.data) != discriminant(&draft.data) && plan(draft, None).len() > 1
}

/// `None` if the data or the lifetime must be written. Otherwise the prolongation, if there is one.
pub(crate) fn at_most_a_touch(draft: &Draft<'_>) -> Option<Option<Lifetime>> {
    let Draft { found, is_replaced, expires_ms, .. } = *draft;
    if is_replaced || draft.has_edits() || found.is_untidy(expires_ms) {
        return None;
    }
    match draft.lifetime {
        Some(_) if draft.has_one_life() && !draft.only_prolongs => None,
        _ if expires_ms == found.expires_ms => Some(None),
        Some(lifetime) if (found.expires_ms..NEVER).contains(&expires_ms) => Some(Some(lifetime)),
        _ => None,
    }
}

/// A change that leaves the lifetime of a map alone. A new map gets that of the bucket, which must
/// not slide with each change.
pub(crate) fn with_default(draft: &Draft<'_>, edits: BTreeMap<Bytes, Edit>) -> Change {
    let rank = if draft.rules.ttl_ms.is_some() { Rank::Window } else { Rank::Sliding };
    Change { clears: false, edits, lifetime: Lifetime::OfBucket, rank }
}

/// Whether the field of a counter can hold all of this value.
pub(crate) fn is_plain(value: &Value) -> bool {
    value.content_type.is_empty() && value.meta.is_empty()
}

fn put(draft: &Draft<'_>, value: &Value, ballot: Option<u64>) -> Write {
    let mut value = value.clone();
    // A blind `KEEPTTL` ranks like a plain `SET`, above the ballots that it has not read.
    if !draft.is_replaced || ballot.is_some() {
        let Descent { rank, step } = draft.found.descent;
        let step = step.saturating_add(draft.is_replaced.into()).max(ballot.unwrap_or(0));
        value.meta.insert(RANK.into(), Descent { rank, step }.to_string());
    }
    Write::Put(value, lifetime_of_value(draft))
}

pub(crate) fn lifetime_of_value(draft: &Draft<'_>) -> Lifetime {
    draft.lifetime.unwrap_or(match draft.expires_ms {
        NEVER => Lifetime::Unlimited,
        // `KeptMs` respects a concurrent touch, but would also take the expiry of a loser.
        ms if draft.found.losers_end_ms > Some(ms) => Lifetime::UntilMs(ms),
        ms => Lifetime::KeptMs(ms),
    })
}

pub(crate) fn change(draft: &Draft<'_>, edits: BTreeMap<Bytes, Edit>) -> Change {
    // An absent key may be a map whose elements have not arrived yet.
    let may_be_map = !matches!(draft.found.data, Data::Value(_));
    // `KEEPTTL` only assigns. A new map would get the expiry that was read, and miss a later one.
    let clears = draft.is_replaced && draft.lifetime.is_some() && may_be_map;
    let (lifetime, rank) = lifetime_of_map(draft, clears);
    if lifetime == Lifetime::OfBucket && !clears {
        return with_default(draft, edits);
    }
    Change { clears, edits, lifetime, rank }
}

fn lifetime_of_map(draft: &Draft<'_>, clears: bool) -> (Lifetime, Rank) {
    let had_own = draft.found.has_own_lifetime;
    let lasts_despite_ttl = draft.expires_ms == NEVER && draft.rules.ttl_ms.is_some();
    match (draft.lifetime, draft.first_lifetime) {
        (Some(lifetime), _) if draft.is_default => (lifetime, Rank::Default),
        // The map was emptied and filled again, so its lifetime has gone.
        (Some(Lifetime::OfBucket), _) if had_own && !clears => {
            (draft.rules.ttl_ms.map_or(Lifetime::Unlimited, Lifetime::ForMs), Rank::Sliding)
        }
        (Some(lifetime), first) if first == Some(lifetime) && !had_own => (lifetime, Rank::Window),
        (Some(lifetime), _) => (lifetime, Rank::Sliding),
        // The map may end before the write, and `EXPIRE NX` must then apply to the new one.
        (None, Some(first)) => (first, Rank::Window),
        // The `ttl` of the bucket is only for new maps.
        (None, None) if lasts_despite_ttl && !had_own => (Lifetime::Unlimited, Rank::Default),
        (None, None) => (Lifetime::OfBucket, Rank::Sliding),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::command::{Command, parse};
    use crate::draft::Rules;
    use crate::found::Found;
    use crate::operation::Operation;

    pub(crate) const SAFETY: Rules = Rules {
        ttl_ms: None,
        value_bytes_max: 10,
        one_life: true,
        is_ordered: false,
        has_safety: true,
        decides_locally: false,
    };

    /// A semicolon parts jobs, and a comma the commands of one `MULTI`.
    pub(crate) fn parse_jobs(jobs: &'static str) -> Vec<Vec<Operation>> {
        let operation = |command: &'static str| {
            let words = Vec::from_iter(command.split(' ').map(Bytes::from));
            let Ok(Command::Keyed(mut keyed)) = parse(&words) else { panic!("{command}") };
            keyed.operations.remove(0).1
        };
        jobs.split_terminator("; ").map(|job| job.split(", ").map(operation).collect()).collect()
    }

    pub(crate) fn run<'a>(found: &'a Found, jobs: &'static str, rules: Rules) -> Draft<'a> {
        let mut draft = Draft::new(found, rules);
        for job in parse_jobs(jobs) {
            draft.run(&job);
        }
        draft
    }

    pub(crate) fn found_after(jobs: &'static str, rules: Rules) -> Found {
        let absent = Found::absent(1_800_000_000_000);
        let Draft { data, expires_ms, .. } = run(&absent, jobs, rules);
        let has_elements = matches!(data, Data::Map(_));
        let has_own_lifetime = rules.one_life && expires_ms != NEVER;
        Found { data, expires_ms, has_elements, has_own_lifetime, ..absent }
    }

    #[test]
    fn commands_become_the_right_writes() {
        let value = "set k 1 ex 100";
        let counter = "incr k; expire k 100";
        let hash = "hset k a 1; expire k 100";
        for (before, commands, expected) in [
            (value, "set k 2", "put"),
            (value, "del k; incr k", "put"),
            (value, "expire k 50", "put"),
            (value, "getex k ex 200", "touch"),
            (value, "pexpire k 99900; setnx k 2; hset k a 1", ""),
            (value, "getdel k", "delete"),
            (value, "del k; hset k a 1", "delete, change"),
            ("", "expire k 5; hdel k a", ""),
            ("", "hset k a 1; hdel k a", ""),
            ("", "getdel k", ""),
            ("", "del k", "delete"),
            ("", "del k, hset k a 1", "clear"),
            (counter, "incr k", "change"),
            (counter, "incr k; expire k 200 nx", "window"),
            (counter, "expire k 200 nx; expire k 50 gt", ""),
            (counter, "expire k 200 gt", "touch"),
            (counter, "expire k 50", "change"),
            (counter, "set k 2", "clear"),
            (counter, "set k 2 keepttl", "change"),
            (counter, "getdel k, incr k", "clear"),
            (counter, "getdel k", "remove"),
            (counter, "get k, del k", "remove"),
            (counter, "incr k, expire k 0", "remove"),
            (counter, "del k, get k", "delete"),
            (counter, "exists k, ttl k, del k", "delete"),
            (hash, "hdel k a", "remove"),
            (hash, "hdel k b", ""),
            (hash, "hgetall k, del k", "remove"),
            (hash, "hdel k a; del k", "delete"),
            (hash, "hdel k a, hset k b 2", "clear"),
            (hash, "set k 2", "delete, put"),
        ] {
            let found = found_after(before, SAFETY);
            let writes = plan(&run(&found, commands, SAFETY), None);
            let names = writes.into_iter().map(|write| match write {
                Write::Delete => "delete",
                Write::Put(..) => "put",
                Write::Touch(_) => "touch",
                Write::Change(Change { clears: true, .. }) => "clear",
                Write::Change(Change { rank: Rank::Window, .. }) => "window",
                Write::Change(it) if it.edits.values().eq([&Edit::Remove]) => "remove",
                Write::Change(_) => "change",
            });
            assert_eq!(Vec::from_iter(names).join(", "), expected, "{before}; {commands}");
        }
    }

    #[test]
    fn value_descends_from_the_one_that_was_read() {
        let descent = Descent { rank: 5, step: 20 };
        let found = Found { descent, ..found_after("set k 1 ex 100", SAFETY) };
        for (commands, ballot, expected) in [
            ("set k 2", None, None),
            ("expire k 50", None, Some("5.20")),
            ("expire k 50", Some(90), Some("5.90")),
            ("set k 2 keepttl", None, None),
            ("set k 2 keepttl", Some(90), Some("5.90")),
            ("incr k", Some(90), Some("5.90")),
            ("incr k", Some(10), Some("5.21")),
            ("get k, set k 2", Some(90), Some("5.90")),
        ] {
            let [Write::Put(value, _)] = &plan(&run(&found, commands, SAFETY), ballot)[..] else {
                panic!("{commands}")
            };
            assert_eq!(value.meta.get(RANK).map(String::as_str), expected, "{commands}");
        }
    }
}

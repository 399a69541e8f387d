//! Chooses the write that turns the key as it was read into the draft. No I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use dynkv_client::proto::{COUNTER_FIELD, Lifetime, Unread};

use crate::draft::{Draft, Edit};
use crate::found::RANK;
use crate::operation::{Data, NEVER, Value};
use crate::plan::{self, Rank, is_plain, with_default};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Delete {
        is_conditional: bool,
    },
    /// Empties a map with one life if it is unchanged. Unlike a delete, it ends no life.
    Take,
    Put {
        value: Value,
        lifetime: Lifetime,
        is_conditional: bool,
    },
    Touch(Lifetime),
    Change(Change),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) plain: plan::Change,
    /// Whether the leader refuses it if the key has changed since the read.
    pub(crate) is_guarded: bool,
    /// Whether the leader refuses it, instead of dropping it or merging a field that it replaces.
    pub(crate) is_ordered: bool,
    /// Whether it clears the map within its life, so that a delete of that life still wins.
    pub(crate) is_rewrite: bool,
    /// Whether it belongs to the life that was read. Otherwise it may begin the next one.
    pub(crate) has_context: bool,
    /// The leader's rule for unread writes of the replaced fields; `None` if it merges them.
    pub(crate) unread: Option<Unread>,
}

impl From<plan::Change> for Change {
    fn from(plain: plan::Change) -> Change {
        let replaces = plain.edits.values().any(|edit| !matches!(edit, Edit::Add(_)));
        Change {
            has_context: plain.clears || replaces,
            plain,
            is_guarded: false,
            is_ordered: false,
            is_rewrite: false,
            unread: None,
        }
    }
}

impl Change {
    /// Whether it has increments, and replaces nothing.
    fn only_counts(&self) -> bool {
        let plan::Change { clears, edits, .. } = &self.plain;
        !clears && !edits.is_empty() && edits.values().all(|edit| matches!(edit, Edit::Add(_)))
    }

    /// The change that follows a take. It begins the lifetime anew, but leaves what others have
    /// added since, because no reply has shown that.
    fn after_take(self) -> Change {
        Change { is_rewrite: true, unread: Some(Unread::Keep), ..self }
    }

    /// Adds the checks of a change that is the only write of its plan.
    fn checked(self, draft: &Draft<'_>) -> Change {
        let one_life = draft.rules.one_life;
        // With regions, too, such increments must be refused, and not dropped as a late change.
        let needs_same_life = one_life && draft.guards.needs_same_life && self.only_counts();
        let is_blind = !draft.guards.is_guarded && !draft.guards.takes_fields;
        let unread = if is_blind { Unread::Replace } else { Unread::Refuse };
        let is_rewrite = one_life && self.plain.clears;
        Change {
            unread: (draft.rules.is_ordered || is_rewrite).then_some(unread),
            is_guarded: draft.guards.is_guarded,
            is_ordered: draft.rules.is_ordered || needs_same_life,
            is_rewrite,
            has_context: self.has_context || needs_same_life,
            ..self
        }
    }
}

/// At most one write. But a delete must come first if a value replaces a map, or a map a value. So
/// it must if a map is taken and written again, unless its changes have one order: only a delete
/// and a take have a condition that is exact across regions.
pub(crate) fn plan(draft: &Draft<'_>) -> Vec<Write> {
    let Draft { found, is_replaced, .. } = *draft;
    let was_map = matches!(found.data, Data::Map(_));
    if let Some(touch) = plan::at_most_a_touch(draft) {
        return Vec::from_iter(touch.map(Write::Touch));
    }
    // An absent key may be a map whose elements have not arrived yet.
    let may_be_map = !matches!(found.data, Data::Value(_));
    let takes = may_be_map && draft.rules.one_life && draft.has_shown_content;
    let delete = |is_conditional| Write::Delete { is_conditional };
    let edited = || Change::from(with_default(draft, draft.edits.clone()));
    let changed = |edits| {
        let takes_first = draft.guards.is_taken && !draft.rules.is_ordered;
        let deletes = if was_map { takes_first } else { found.data.exists() };
        let change = change(draft, edits);
        if deletes && takes {
            vec![Write::Take, Write::Change(change.after_take())]
        } else if deletes {
            vec![delete(true), Write::Change(change)]
        } else {
            vec![Write::Change(change.checked(draft))]
        }
    };
    match &draft.data {
        Data::Absent if !is_replaced && was_map => vec![Write::Change(edited().checked(draft))],
        Data::Absent if !is_replaced => Vec::new(),
        Data::Map(_) if was_map && counts_anew(draft) => {
            vec![delete(draft.guards.is_taken), Write::Change(edited())]
        }
        Data::Absent if takes => vec![Write::Take],
        Data::Absent if was_map => vec![delete(draft.guards.is_taken || draft.guards.is_guarded)],
        Data::Absent => vec![delete(draft.guards.is_conditional)],
        Data::Value(value) if was_map && found.data.string().is_some() && is_plain(value) => {
            changed([(COUNTER_FIELD.into(), Edit::Assign(value.bytes.clone()))].into())
        }
        Data::Value(value) if found.has_elements => vec![delete(true), put(draft, value, false)],
        Data::Value(value) => vec![put(draft, value, draft.guards.is_conditional || !is_replaced)],
        Data::Map(_) => changed(draft.edits.clone()),
    }
}

/// Whether a deleted map is incremented again, and gets no lifetime yet. Without `one_life`, a
/// change that clears it must say that it has none. Beside a concurrent increment, it would then
/// last for good.
fn counts_anew(draft: &Draft<'_>) -> bool {
    !draft.rules.one_life
        && draft.is_replaced
        && draft.lifetime == Some(Lifetime::OfBucket)
        && draft.edits.values().all(|edit| matches!(edit, Edit::Add(_)))
}

fn put(draft: &Draft<'_>, value: &Value, is_conditional: bool) -> Write {
    let mut value = value.clone();
    if !draft.is_overwritten {
        value.meta.insert(RANK.into(), draft.found.descent.rank.to_string());
    }
    Write::Put { value, lifetime: plan::lifetime_of_value(draft), is_conditional }
}

fn change(draft: &Draft<'_>, edits: BTreeMap<Bytes, Edit>) -> Change {
    if draft.rules.one_life {
        return plan::change(draft, edits).into();
    }
    let was_map = matches!(draft.found.data, Data::Map(_));
    let clears = draft.is_replaced && draft.lifetime.is_some() && was_map;
    let lifetime = lifetime_of_elements(draft, &edits, clears);
    if lifetime == Lifetime::OfBucket && !clears {
        return with_default(draft, edits).into();
    }
    plan::Change { clears, edits, lifetime, rank: Rank::Sliding }.into()
}

fn lifetime_of_elements(
    draft: &Draft<'_>,
    edits: &BTreeMap<Bytes, Edit>,
    clears: bool,
) -> Lifetime {
    // The map may end before the write. If no `EXPIRE` follows, the new one would last for ever.
    let needs_expiry =
        draft.guards.has_expire || edits.values().any(|edit| matches!(edit, Edit::Add(_)));
    match (draft.lifetime, draft.expires_ms) {
        // `OfBucket` would pass on the old expiry, or add that of the bucket.
        (_, NEVER) if clears || draft.rules.ttl_ms.is_some() => Lifetime::Unlimited,
        (Some(lifetime), _) => lifetime,
        (None, ms @ ..NEVER) if draft.is_replaced || needs_expiry || draft.found.is_uneven => {
            Lifetime::UntilMs(ms)
        }
        (None, _) => Lifetime::OfBucket,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::draft::Rules;
    use crate::plan::tests::{SAFETY, found_after, run};

    pub(crate) const REGIONS: Rules = Rules { has_safety: false, ..SAFETY };
    pub(crate) const ORDERED: Rules = Rules { is_ordered: true, ..REGIONS };
    const PLAIN: Rules = Rules { one_life: false, ..REGIONS };

    fn planned(before: &'static str, commands: &'static str, rules: Rules) -> Vec<Write> {
        plan(&run(&found_after(before, rules), commands, rules))
    }

    fn writes(before: &'static str, commands: &'static str, rules: Rules) -> String {
        let names = planned(before, commands, rules).into_iter().map(|write| match write {
            Write::Delete { is_conditional: true } => "delete if",
            Write::Delete { .. } => "delete",
            Write::Take => "take",
            Write::Put { is_conditional: false, .. } => "put",
            Write::Put { value, .. } if value.meta.contains_key(RANK) => "put if ranked",
            Write::Put { .. } => "put if",
            Write::Touch(_) => "touch",
            Write::Change(Change { plain, is_guarded, .. }) => match plain {
                plan::Change { clears: true, .. } if is_guarded => "clear if",
                _ if is_guarded => "change if",
                plan::Change { clears: true, .. } => "clear",
                plan::Change { rank: Rank::Window, .. } => "change window",
                plan::Change { lifetime: Lifetime::UntilMs(_), .. } => "change until",
                _ => "change",
            },
        });
        Vec::from_iter(names).join(", ")
    }

    #[test]
    fn map_with_one_life_needs_no_special_write() {
        let counter = "incr k; expire k 100";
        let hash = "hset k a 1";
        for (before, commands, expected) in [
            (counter, "incr k", "change"),
            (counter, "incr k; expire k 200 nx", "change window"),
            (counter, "expire k 200 nx; expire k 50 gt", ""),
            (counter, "expire k 200", "change"),
            (counter, "expire k 99", "change"),
            (counter, "del k; incr k", "clear"),
            (hash, "hdel k a", "change"),
            (hash, "hdel k a; del k", "delete"),
            (hash, "hdel k a; hset k b 2", "change"),
            (hash, "hdel k a; hset k b 2; hdel k b", "change"),
            (hash, "expire k 50 nx", "change window"),
            (counter, "expire k 200 gt", "touch"),
            (counter, "expire k 5; expire k 50 gt", "change"),
            ("", "hset k a 1; hdel k a", ""),
        ] {
            for rules in [ORDERED, REGIONS] {
                assert_eq!(writes(before, commands, rules), expected, "{before}; {commands}");
            }
        }
    }

    #[test]
    fn map_with_one_life_loses_only_what_a_reply_shows() {
        let counter = "incr k";
        for (commands, expected) in [
            ("getdel k", "take"),
            ("get k, del k", "take"),
            ("exists k, ttl k, del k", "delete if"),
            ("incr k, expire k 0", "take"),
            ("set k 0 get", "clear if"),
            ("set k 0 keepttl", "change if"),
            ("hgetall k, del k, hset k a 1", "clear if"),
            ("getdel k, incr k", "take, clear"),
            ("del k, get k", "delete"),
            ("del k; getdel k", "delete if"),
            ("incr k; set k 0", "clear if"),
            ("set k 0; get k, set k 1", "clear"),
        ] {
            assert_eq!(writes(counter, commands, REGIONS), expected, "{commands}");
        }
    }

    #[test]
    fn one_order_needs_the_key_unchanged_if_no_node_can_correct_a_reply() {
        let counter = "incr k";
        let hash = "hset k a 1; expire k 100";
        for (before, commands, ordered, with_regions) in [
            (counter, "getdel k, incr k", "clear if", "take, clear"),
            (counter, "set k 0 xx, del k", "delete if", "delete"),
            (counter, "setnx k 0, del k", "delete if", "delete"),
            (counter, "setnx k 0, incr k", "change", "change"),
            ("", "set k 0 xx, incr k", "change if", "change"),
            ("", "expire k 5, incr k", "change if", "change"),
            ("", "incr k, expire k 5", "change", "change"),
            ("", "getdel k", "take", "take"),
            ("set k 1", "getdel k", "delete if", "delete if"),
            (hash, "expire k 5, hdel k a", "change if", "change"),
            (hash, "hdel k a, expire k 5", "change if", "change"),
            (hash, "hincrby k a 1; hset k a 5", "change if", "change"),
            (hash, "hincrby k a 1; hdel k a", "change if", "change"),
            (hash, "hdel k a, hset k b 2", "clear if", "change"),
            (hash, "hdel k a, hincrby k b 1", "clear if", "change"),
            (hash, "hincrby k a 1; hincrby k a 1; hset k b 2", "change", "change"),
            (hash, "hdel k b", "", ""),
            ("", "del k, hset k a 1", "clear", "clear"),
        ] {
            let both = [ORDERED, REGIONS].map(|rules| writes(before, commands, rules));
            assert_eq!(both, [ordered, with_regions], "{before}; {commands}");
        }
    }

    #[test]
    fn change_replaces_no_unread_write_of_a_field_that_it_shows() {
        for (commands, expected) in [
            ("hget k a, hdel k a", Unread::Refuse),
            ("hmget k b a, hset k a 2", Unread::Refuse),
            ("hexists k c, hset k c 2", Unread::Refuse),
            ("hvals k, hdel k a", Unread::Refuse),
            ("hincrby k a 0, hdel k a", Unread::Refuse),
            ("hget k b, hdel k a", Unread::Replace),
            ("ttl k, hincrby k b 1, hset k a 2", Unread::Replace),
            ("hset k a 2, hgetall k, hdel k a", Unread::Replace),
            ("del k, hget k a, hset k a 2", Unread::Replace),
        ] {
            let [Write::Change(change)] = &planned("hset k a 1 b 1", commands, ORDERED)[..] else {
                panic!("{commands}")
            };
            assert_eq!(change.unread, Some(expected), "{commands}");
        }
    }

    #[test]
    fn change_is_refused_or_dropped_after_the_end_of_its_life() {
        // With the context, whether it is refused, and whether it is a rewrite.
        for (commands, rules, expected) in [
            ("hset k a 2", ORDERED, (true, true, false)),
            ("hset k a 2", REGIONS, (true, false, false)),
            ("hincrby k a 1", ORDERED, (false, true, false)),
            ("hincrby k a 1, expire k 5", ORDERED, (false, true, false)),
            ("expire k 5, hincrby k a 1", ORDERED, (true, true, false)),
            ("hincrby k a 1, ttl k", REGIONS, (true, true, false)),
            ("del k, hset k b 2", ORDERED, (true, true, true)),
            ("del k, hset k b 2", REGIONS, (true, false, true)),
            ("del k, hset k b 2", PLAIN, (true, false, false)),
        ] {
            let [Write::Change(change)] = &planned("hset k a 1", commands, rules)[..] else {
                panic!("{commands}")
            };
            let found = (change.has_context, change.is_ordered, change.is_rewrite);
            assert_eq!(found, expected, "{commands}, {rules:?}");
        }
    }

    /// A condition waits for all regions, so it matters in both directions.
    #[test]
    fn commands_become_the_right_writes() {
        let value = "set k 1 ex 100";
        let counter = "incr k; expire k 100";
        let hash = "hset k a 1";
        for (before, commands, expected) in [
            (value, "set k 2", "put"),
            (value, "expire k 200; set k 2; expire k 5; get k", "put"),
            (value, "get k; set k 2", "put if"),
            (value, "set k 2 xx", "put if ranked"),
            (value, "set k 2 keepttl", "put if ranked"),
            (value, "set k much-too-long; incr k", "put if ranked"),
            (value, "del k; incr k", "put if ranked"),
            (value, "expire k 50", "put if ranked"),
            (value, "persist k", "put if ranked"),
            (value, "getex k ex 200", "touch"),
            (value, "pexpire k 99900; setnx k 2; hset k a 1", ""),
            (value, "del k", "delete if"),
            (value, "expire k 0", "delete if"),
            (value, "del k; hset k a 1", "delete if, change"),
            ("", "setnx k 1", "put if ranked"),
            ("", "incr k; expire k 100; expire k 5", "change"),
            ("", "expire k 5; hdel k a", ""),
            (counter, "set k 2", "clear"),
            (counter, "set k 2 keepttl", "change until"),
            ("incr k", "set k 2 keepttl", "change"),
            (counter, "incr k", "change until"),
            (counter, "hset k a 1; expire k 200 nx", "change until"),
            (counter, "hset k a 1", "change"),
            (counter, "expire k 200", "touch"),
            (counter, "expire k 99; expire k 50", ""),
            (counter, "persist k", "change"),
            (counter, "del k", "delete"),
            (counter, "getdel k", "delete if"),
            (counter, "del k; incr k", "delete, change"),
            (counter, "del k; incr k; expire k 5", "clear"),
            (counter, "getdel k; incr k", "delete if, change"),
            (counter, "getdel k; set k 2", "delete if, clear"),
            (hash, "expire k 5", "change"),
            (hash, "hdel k a", "delete"),
            (hash, "set k 2", "delete if, put"),
        ] {
            assert_eq!(writes(before, commands, PLAIN), expected, "{before}; {commands}");
        }
    }
}

//! What users are promised about one key, in terms of writes, what each has seen, and time.
//!
//! Writes are numbered in the order in which they happen. An *item* is a value, an assignment or an
//! increment, and has the number of the write that first added it.
//!
//! Some rules use what a write has found and left, and whether it has asked other replicas. These
//! come from the tested code, so each is checked before it can excuse anything.

use std::collections::BTreeMap;

use dynkv_state::{MapError, Refusal};

use crate::history::{Answer, Bucket, Kind::*, NEVER, Read, Ttl, Write};

/// Checks the answer to a read.
pub(crate) fn check_read(bucket: Bucket, all: &[Write], read: &Read) {
    assert!(read.answer.keys().all(|&n| all[n].adds() && all[n].item == n), "an item is invented");
    check_quantities(all, read);
    check_concurrent_delete(bucket, all, read);
    let heard = || all.iter().filter(|it| read.heard.has(it));
    for item in all.iter().filter(|it| it.adds() && it.number == it.item) {
        let mut copies = heard().filter(|it| it.item == item.item).peekable();
        // An item lives until the latest expiry that any write has left it with.
        let promised = heard().filter_map(|it| *it.left.answer.get(&item.item)?).max();
        // An increment may share the expiry of another increment of its field.
        let shares =
            |n: usize| n == item.item || matches!(item.kind, Add(..)) && all[n].kind == item.kind;
        let shared = || {
            heard().flat_map(|it| &it.left.answer).filter_map(|(n, it)| it.filter(|_| shares(*n)))
        };
        let is_safe = !all.iter().any(|by| may_remove(bucket, all, by, item));
        let Some(&expiry) = read.answer.get(&item.item) else {
            let is_due = copies.peek().is_some()
                && read.time < promised.or_else(|| shared().min()).unwrap_or(NEVER);
            assert!(!(is_due && is_safe), "item {} is lost", item.item);
            continue;
        };
        // A put is one value. A change counts once.
        let stays = |copy| !heard().any(|by| removes(bucket, all, by, copy));
        let is_left = copies.clone().any(stays) && (item.kind == Put || copies.all(stays));
        assert!(is_left, "item {} is back", item.item);
        assert!(read.time < expiry.unwrap_or(NEVER), "item {} has expired", item.item);
        assert!(expiry >= promised || !is_safe, "item {} ends early", item.item);
        assert!(expiry <= shared().max(), "item {} ends late", item.item);
    }
}

/// A field shows the latest of its assignments, plus its increments.
fn check_quantities(all: &[Write], read: &Read) {
    let items = || read.answer.keys().map(|n| &all[*n]);
    let mut expected = BTreeMap::<String, i64>::new();
    for item in items() {
        let is_latest = || !items().any(|it| it.kind == item.kind && it.item > item.item);
        if let Some(field) = item.field()
            && (matches!(item.kind, Add(..)) || is_latest())
        {
            *expected.entry(field.into()).or_default() += item.amount();
        }
    }
    assert_eq!(read.quantities, expected, "a quantity is wrong");
}

/// A delete is reported beside values until a writer has seen it. A collection may forget it.
fn check_concurrent_delete(bucket: Bucket, all: &[Write], read: &Read) {
    let heard = || all.iter().filter(|it| read.heard.has(it));
    let applies = bucket != Bucket::Lww && read.answer.keys().any(|n| all[*n].field().is_none());
    let mut deletes = heard().filter(|it| applies && it.kind == Delete);
    let is_kept = |it: &Write, read: &Read| read.collected_at < it.found.time;
    if read.concurrent_delete {
        let stays = |it| !heard().any(|by| removes(bucket, all, by, it) && is_kept(it, &by.read));
        assert!(deletes.any(stays), "a concurrent delete is invented");
    } else {
        let copies =
            |delete: &Write| Vec::from_iter(all.iter().filter(|it| it.item == delete.item));
        let is_seen = |it| heard().any(|by| copies(it).iter().any(|copy| by.past.has(copy)));
        assert!(deletes.all(|it| is_seen(it) || !is_kept(it, read)), "a concurrent delete is lost");
    }
}

/// Whether `item` is gone for every reader that has heard of `by`.
fn removes(bucket: Bucket, all: &[Write], by: &Write, item: &Write) -> bool {
    // An edit belongs to the logins before it. A logout that has seen them all ends the edit.
    let is_before = |n: usize| all.iter().any(|it| it.item == n && item.past.has(it));
    let mut logins = all
        .iter()
        .filter(|it| !it.is_edit && (item.past.has(it) || it.adds() && is_before(it.item)));
    match by.kind {
        Delete
            if item.is_edit
                && (by.found.collected_at == 0 || !by.read.answer.is_empty())
                && logins.all(|it| by.read.heard.has(it)) =>
        {
            true
        }
        Put | Delete | Restore | Clear => {
            by.read.heard.has(item) || bucket != Bucket::Lww && has_read_whole(by, item)
        }
        Assign(field) | Remove(field) => {
            item.field() == Some(field) && by.read.answer.contains_key(&item.item)
        }
        Add(..) | Touch => false,
    }
}

/// Whether the client of `by` has read a put after a repetition of it. It then knows every `copy`.
fn has_read_whole(by: &Write, copy: &Write) -> bool {
    copy.kind == Put
        && !copy.is_too_late
        && by.read.answer.contains_key(&copy.item)
        && by.read.repeated.0 >> copy.item & 1 == 1
}

/// Whether `by` is allowed to remove `item`. Nothing else is, except time.
fn may_remove(bucket: Bucket, all: &[Write], by: &Write, item: &Write) -> bool {
    let saw = |read: &Read| all.iter().any(|it| it.item == item.item && read.heard.has(it));
    let (is_value, was_there) = (item.field().is_none(), by.found.answer.contains_key(&item.item));
    let has_expired = by.asked_all && saw(&by.found) && !was_there;
    let is_later = by.number > item.number;
    // A login survives the logouts before it.
    let mut attempts = all.iter().filter(|it| it.item == by.item);
    let is_login_after =
        attempts.any(|it| item.read.heard.has(it)) || item.is_blind && by.item < item.item;
    let wins = match (bucket, by.kind) {
        (Bucket::Lww, Put | Delete | Restore) => is_later,
        (_, Delete) => item.has_life && !is_login_after,
        _ => false,
    };
    has_expired
        || is_value && wins
        || match by.kind {
            Put | Delete | Restore | Clear => saw(&by.read) || by.is_conditional && was_there,
            Assign(field) | Remove(field) => {
                saw(&by.read) && (is_value || item.field() == Some(field))
            }
            Add(..) | Touch => false,
        }
}

/// Checks whether a write `asks` other replicas, after what it has found at its own.
pub(crate) fn check_asking(all: &[Write], write: &Write, asks: bool) {
    let Write { found, read, .. } = write;
    let must = write.is_conditional
        || !matches!(write.kind, Put | Restore) && write.expiry().is_some()
        || matches!(write.ttl, Ttl::Keep(_)) && write.number == write.item;
    let heard = || all.iter().filter(|it| found.heard.has(it));
    // Another replica may have prolonged what expires here.
    let expiry = heard().filter_map(Write::expiry).min();
    let may_be_behind = read.heard.0 & !found.heard.0 != 0 || found.collected_at > 0;
    // A value without a life raises the floor of the next one.
    let has_missed_floor = heard().any(|it| it.adds() && !it.has_life && !read.heard.has(it));
    let may = match write.kind {
        Put if matches!(write.ttl, Ttl::Keep(_)) => true,
        Put if write.has_life && (may_be_behind || has_missed_floor) => true,
        Put | Delete => expiry.is_some_and(|ms| ms <= found.time),
        Assign(_) | Remove(_) => expiry.is_some() || found.answer.is_empty() || may_be_behind,
        Add(..) | Clear => expiry.is_some() || found.answer.is_empty(),
        Restore | Touch => false,
    };
    let may = may || may_miss_sum(all, write);
    assert!(asks || !must, "the write does not read first");
    assert!(!asks || must || may, "the write reads first without need");
}

/// Whether a write has read increments without an id, and its replica has other ones by now. A
/// client that reads again at the same replica is never refused.
fn may_miss_sum(all: &[Write], Write { read, found, .. }: &Write) -> bool {
    let counted = || all.iter().filter(|it| matches!(it.kind, Add(..)) && !it.has_id);
    let is_read =
        |it| read.heard.has(it) || all.iter().any(|by| read.heard.has(by) && by.past.has(it));
    let differs = counted().any(|it| read.heard.has(it) != found.heard.has(it));
    counted().any(is_read) && (differs || found.collected_at > 0 && read.time < found.time)
}

/// Checks that a write may be refused for this reason.
pub(crate) fn check_refusal(bucket: Bucket, all: &[Write], write: &Write, refusal: &Refusal) {
    check_read(bucket, all, &write.found);
    let Write { found, read, .. } = write;
    let mut fields = found.answer.keys().map(|n| all[*n].field());
    let (may_differ, is_collected) =
        (read.time < found.time || write.asked_all, found.collected_at > 0);
    let is_allowed = match refusal {
        Refusal::IsMap => write.kind == Put && fields.any(|field| field.is_some()),
        Refusal::Map(MapError::IsValue) => {
            matches!(write.kind, Assign(_) | Add(..) | Remove(_) | Clear)
                && fields.any(|field| field.is_none())
        }
        Refusal::Map(MapError::BelowFloor { .. }) => write.item != write.number && is_collected,
        Refusal::Joined => may_miss_sum(all, write),
        Refusal::Condition => write.is_conditional && may_differ,
        Refusal::Forgotten => {
            // A put that has read no life cannot tell which of them it would continue.
            let is_missed =
                |it: &Write| it.kind == Delete && found.heard.has(it) && !read.heard.has(it);
            let is_unnamed =
                bucket == Bucket::Shared && !write.is_edit && all.iter().any(is_missed);
            write.has_life
                && may_differ
                && (is_collected || is_unnamed || all.iter().any(|it| !it.has_id))
        }
        _ => false,
    };
    assert!(is_allowed, "the write is refused: {refusal:?}");
}

/// Checks what the last of `all` writes has found and left at its own replica.
pub(crate) fn check_write(bucket: Bucket, all: &[Write], write: &Write) {
    // Without the write itself, which would excuse the loss of what it replaces.
    check_read(bucket, &all[..write.number], &write.found);
    check_read(bucket, all, &write.left);
    let (found, left): (&Answer, &Answer) = (&write.found.answer, &write.left.answer);
    let is_known = all.iter().any(|it| it.item == write.item && write.found.heard.has(it));
    let is_single = |n: &&usize| all.iter().filter(|it| it.item == **n).count() == 1;
    let is_new = |n: &usize| *n == write.item && (!is_known || write.kind == Put);
    assert!(left.keys().all(|n| found.contains_key(n) || is_new(n)), "an item is revived");
    assert!(
        left.iter().all(|(n, it)| found.get(n) <= Some(it) || !is_single(&n)),
        "a life is shortened"
    );
    assert!(
        !write.is_conditional || found.keys().eq(write.read.answer.keys()),
        "the key has changed"
    );
    if write.adds() && write.number == write.item && !left.contains_key(&write.item) {
        assert!(all.iter().any(|by| may_remove(bucket, all, by, write)), "the write adds nothing");
    }
    // This also bounds repeated writes, which the exact rules below leave out.
    for (n, expiry) in left.iter().filter(|(n, it)| found.get(n) != Some(it)) {
        let is_asked = match expiry {
            None => all[*n].expiry().is_none(),
            Some(NEVER) => all[*n].field().is_some(),
            _ => all.iter().any(|it| write.left.heard.has(it) && it.expiry() == *expiry),
        };
        assert!(is_asked, "no write has asked for the expiry {expiry:?} of item {n}");
    }
    let values = left.keys().filter(|n| all[**n].field().is_none()).count();
    assert!(values <= 1 || bucket != Bucket::Lww && !write.is_conditional, "a sibling stays");
    let latest = found.values().copied().max().flatten();
    for (n, &expiry) in left.iter().filter(|(n, _)| write.number == write.item && is_single(n)) {
        let is_whole = left.values().all(|it| it.unwrap_or(NEVER) == expiry.unwrap_or(NEVER));
        let is_right = match (write.kind, write.ttl, found.get(n).copied()) {
            (Touch, Ttl::Until(ms), Some(before)) => expiry == before.map(|it| it.max(ms)),
            (Put | Delete | Restore, _, Some(before)) => expiry == before,
            (Put | Restore, Ttl::Until(ms), None) => expiry == Some(ms),
            (Put, Ttl::Keep(ms), None) => {
                let edited =
                    write.read.answer.keys().filter(is_single).filter_map(|n| *found.get(n)?).max();
                (edited.max(Some(ms))..=latest.max(Some(ms))).contains(&expiry)
            }
            (Put | Restore, _, None) => expiry.is_none(),
            // A map expires as a whole. A window ends once, and a sliding lifetime begins anew.
            (_, Ttl::Window(ms), before) => {
                expiry == latest.or(Some(ms)) || expiry.is_some() && before == Some(expiry)
            }
            (_, Ttl::Until(ms), _) => {
                is_whole && (Some(ms)..=latest.max(Some(ms))).contains(&expiry)
            }
            (_, Ttl::Never, _) => expiry.unwrap_or(NEVER) == NEVER,
            _ => {
                is_whole
                    && (expiry == latest || found.values().any(|it| it.unwrap_or(NEVER) == NEVER))
            }
        };
        assert!(is_right, "item {n} has the wrong expiry {expiry:?}");
    }
}

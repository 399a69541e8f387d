//! What users are promised about one key, in terms of writes, what each has seen, and time.
//!
//! Writes are numbered in the order in which they happen. An *item* is a value, an assignment or an
//! increment, and has the number of the write that first added it.

use crate::history::{Answer, Bucket, Kind::*, NEVER, Read, Ttl, Write};

/// Checks the answer to a read.
pub(crate) fn check_read(bucket: Bucket, all: &[Write], read: &Read) {
    let heard = || all.iter().filter(|it| read.heard.has(it));
    for item in all.iter().filter(|it| it.adds() && it.number == it.item) {
        let mut copies = heard().filter(|it| it.item == item.item).peekable();
        // An item lives until the latest expiry that any write has left it with.
        let promised = heard().filter_map(|it| *it.left.get(&item.item)?).max();
        // An increment may share the expiry of another increment of its field.
        let shares =
            |n: usize| n == item.item || matches!(item.kind, Add(..)) && all[n].kind == item.kind;
        let shared =
            || heard().flat_map(|it| &it.left).filter_map(|(n, it)| it.filter(|_| shares(*n)));
        let is_safe = !all.iter().any(|by| may_remove(bucket, all, by, item));
        let Some(&expiry) = read.answer.get(&item.item) else {
            let is_due = copies.peek().is_some()
                && read.time < promised.or_else(|| shared().min()).unwrap_or(NEVER);
            assert!(!(is_due && is_safe), "item {} is lost", item.item);
            continue;
        };
        // A put that was stored twice must be removed twice. A change counts once.
        let stays = |copy| !heard().any(|by| removes(bucket, all, by, copy));
        let is_left = copies.clone().any(stays) && (item.kind == Put || copies.all(stays));
        assert!(is_left, "item {} is back", item.item);
        assert!(read.time < expiry.unwrap_or(NEVER), "item {} has expired", item.item);
        assert!(expiry >= promised || !is_safe, "item {} ends early", item.item);
        assert!(expiry <= shared().max(), "item {} ends late", item.item);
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
            if bucket == Bucket::DeleteWins
                && item.is_edit
                && (by.collected_at == 0 || !by.read.answer.is_empty())
                && logins.all(|it| by.read.heard.has(it)) =>
        {
            true
        }
        Put | Delete | Restore | Clear => by.read.heard.has(item),
        Assign(field) | Remove(field) => {
            item.field() == Some(field) && by.read.answer.contains_key(&item.item)
        }
        Add(..) | Touch => false,
    }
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
        (Bucket::DeleteWins, Delete) => !is_login_after,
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

/// Checks what a write has left at its own replica.
pub(crate) fn check_write(bucket: Bucket, all: &[Write], write: &Write) {
    let (found, left): (&Answer, &Answer) = (&write.found.answer, &write.left);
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

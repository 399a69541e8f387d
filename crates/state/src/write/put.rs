//! The rules of puts and deletes (`docs/internals/protocols/versions.md`).

use std::borrow::Cow;

use dynkv_vclock::{CausalContext, Dot};

use crate::{
    Actor, Applied, Conflict, Effect, Facts, Lives, MapLife, Put, PutMark, Receipt, Refusal, State,
    Version, Writer,
    write::{
        expired, lives, put_marks,
        tallies::check_reset,
        writer_context::{bounded, replaced_in},
    },
};

/// Limit for the context entries of one key: far more than restarts add in years, and far less than
/// a message header can hold.
const CONTEXT_ENTRIES_MAX: usize = 10_000;

/// The same limit for a delete: as many as fit into a header. The sides of a cut can each fill a
/// map with changes and tallies, and the merged map must remain deletable.
const DELETE_CONTEXT_ENTRIES_MAX: usize = 135_000;

/// Limits for the bytes of all siblings of a key, and of their headers. A put that would leave
/// several siblings beyond them is refused. Each home replica may reach the limit separately before
/// they merge, and the result must still fit into a frame (64 MiB) and its header (4 MiB).
/// Otherwise, the key could neither be read nor replicated, and so never be merged again.
const STATE_BYTES_MAX: usize = 16 * 1024 * 1024;

const STATE_HEADER_BYTES_MAX: usize = 1024 * 1024;

/// Refuses the put, or returns the receipt of an earlier attempt that `state` has.
pub(super) fn check(state: &State, put: &Put, facts: &Facts) -> Result<Option<Receipt>, Refusal> {
    let (new, now_ms) = (&put.version, facts.now_ms());
    // The siblings that stay are sent to the other replicas, so they must be intact.
    if state.siblings().iter().any(|(dot, it)| !put.seen.contains(dot) && !it.is_intact()) {
        return Err(Refusal::Damaged);
    }
    let is_unread_value = |(dot, it): (_, &Version)| !it.is_element() && !put.seen.contains(dot);
    if let Some(dot) = state.trace_of_put(new.put_id, facts.earlier_attempt) {
        let is_other = |it: &Version| it.hash != new.hash || it.tombstone != new.tombstone;
        if state.siblings().get(&dot).is_some_and(is_other) {
            return Err(Refusal::IdReused);
        }
        if !facts.renews {
            return repeated(state, put, dot, facts).map(Some);
        }
    } else if put_marks::has_read_itself(put) {
        return Err(Refusal::MissingAttempt);
    } else if put.if_tag.is_some_and(|tag| tag != state.tag_at(now_ms))
        || put.needs_all_read && state.visible_at(now_ms).any(is_unread_value)
    {
        return Err(Refusal::Condition);
    }
    check_reset(state, &put.seen, None, facts)?;
    if new.tombstone {
        Ok(None)
    } else if state.shows_map(now_ms) {
        Err(Refusal::IsMap)
    } else if lives::is_unnamed(state, put, facts) || lives::may_be_forgotten(state, put, facts) {
        Err(Refusal::Forgotten)
    } else if facts.exceeds_quota {
        Err(Refusal::Quota)
    } else {
        Ok(None)
    }
}

/// The receipt of a put that an earlier attempt has written under `dot`.
fn repeated(state: &State, put: &Put, dot: Dot<Actor>, facts: &Facts) -> Result<Receipt, Refusal> {
    // The writer knows its own value, so its context covers every copy of it.
    let copies = state.siblings().iter().filter(|(_, it)| it.put_id == put.version.put_id);
    let own: CausalContext<Actor> = copies.map(|(copy, _)| *copy).chain([dot]).collect();
    let is_forgotten = PutMark::of(&dot.actor).is_some();
    let twins =
        own.len() > 1 || is_forgotten || facts.earlier_attempt.is_some_and(|known| known != dot);
    let mut context = bounded(replaced_in(state, &put.seen));
    context.merge(&own);
    lives::after_retry(state, &dot, put.version.tombstone).add_to(&mut context);
    MapLife { ended: state.map_life().ended, ..MapLife::default() }.add_to(&mut context);
    let marks = put_marks::own(state, put, facts)?;
    Ok(Receipt {
        effect: Effect::Repeated,
        dot: Some(dot),
        context: put_marks::add_to_answer(context, put, &marks, facts),
        time: state.siblings().get(&dot).map(|version| version.time).unwrap_or_default(),
        twins,
        marks,
        ..Receipt::default()
    })
}

pub(super) fn apply(
    mut state: State,
    put: &Put,
    facts: &Facts,
    writer: &mut dyn Writer,
) -> Result<Applied, Refusal> {
    let (mut covered, now_ms) = (covered(&state, put, facts), facts.now_ms());
    let marks = put_marks::own(&state, put, facts)?;
    put_marks::add_to_write(&mut covered, &state, &marks);
    let time = writer.time_after(state.latest_time());
    let mut version = Version { time, ..put.version.clone() };
    put_marks::add_to_version(&mut version, put, facts);
    if put.keeps_touches {
        let replaced = state.siblings().iter().filter(|(dot, _)| covered.contains(dot));
        let expiries = replaced.map(|(_, it)| it.expires_ms());
        version.set_expires_ms(expiries.fold(version.expires_ms(), Option::max));
    }
    let lives = lives::after_write(&state, &covered, put, facts);
    if !version.tombstone && lives::stays_outside(&state, &covered, facts) {
        covered = Cow::Owned(lives::without_life(&state, covered.into_owned(), facts));
    } else if lives != Lives::default() && !takes_map(&state, put) {
        lives.add_to(covered.to_mut());
        version.set_life(if version.tombstone { 0 } else { lives.begun });
    }
    let map_life = MapLife::of(&covered);
    if map_life.is_open() {
        map_life.after_end().replace_in(covered.to_mut());
    }
    if !facts.may_be_touched() {
        state.drop_expired(now_ms);
    }
    check_counts(&state, &covered, version.tombstone, facts)?;
    let actor = writer.actor(state.context(), &covered);
    let (written, discarded) =
        state.put(actor, &covered, version, facts.conflict).map_err(|_| Refusal::Counter)?;
    // A delete of the lower of two joined lives removes its setting from the other's elements.
    state.settle();
    let encoded = state.encode();
    check_bytes(plain_dots(&state, now_ms).count(), &encoded)?;
    if !put.version.tombstone {
        expired::check(&state, now_ms)?;
    }
    let receipt = Receipt {
        effect: Effect::Version,
        dot: Some(written.dot),
        // It covers what the writer has read and written, and no sibling that it has not seen.
        context: put_marks::add_to_answer(bounded(written.context), put, &marks, facts),
        time,
        // An earlier attempt leaves no trace in the state once it is replaced and collected.
        twins: facts.renews || facts.earlier_attempt.is_some(),
        marks,
        discarded,
        ..Receipt::default()
    };
    Ok(Applied { state, encoded, receipt })
}

/// What the put replaces. A writer whose condition holds has seen all values, so it replaces
/// tombstones and duplicates as well.
fn covered<'a>(state: &State, put: &'a Put, facts: &Facts) -> Cow<'a, CausalContext<Actor>> {
    if put.if_tag.is_none() {
        return Cow::Borrowed(&put.seen);
    }
    if takes_map(state, put) {
        // The setting stays for concurrent elements. An expired element may have been prolonged.
        let tombstones = state.siblings().iter().filter(|(_, version)| version.tombstone);
        let taken = state.visible_at(facts.now_ms()).chain(tombstones);
        return Cow::Owned(taken.map(|(dot, _)| *dot).collect());
    }
    let (mut covered, now_ms) = (put.seen.clone(), facts.now_ms());
    if facts.may_be_touched() && state.siblings().values().any(|it| it.expires_by(now_ms)) {
        let live = state.siblings().iter().filter(|(_, it)| !it.expires_by(now_ms));
        covered.merge(&live.map(|(dot, _)| *dot).collect());
        Lives::of(state.context()).add_to(&mut covered);
        state.map_life().add_to(&mut covered);
    } else {
        covered.merge(&state.context_with_handed_marks());
    }
    Cow::Owned(covered)
}

/// Whether the put empties a map, and ends no life. Only its tag proves that the writer has read
/// all elements.
fn takes_map(state: &State, put: &Put) -> bool {
    put.is_take && put.version.tombstone && put.if_tag.is_some() && state.map_life().is_open()
}

/// Checks the numbers of siblings and of context entries before a put.
fn check_counts(
    state: &State,
    covered: &CausalContext<Actor>,
    is_delete: bool,
    facts: &Facts,
) -> Result<(), Refusal> {
    let (siblings, limit) = (plain_dots(state, facts.now_ms()).count(), facts.siblings_max);
    let replaces_one = || plain_dots(state, facts.now_ms()).any(|dot| covered.contains(dot));
    if facts.conflict == Conflict::Siblings && siblings >= limit as usize && !replaces_one() {
        return Err(Refusal::SiblingLimit { siblings, limit });
    }
    let limit = if is_delete { DELETE_CONTEXT_ENTRIES_MAX } else { CONTEXT_ENTRIES_MAX };
    let entries = state.context().len().max(covered.len());
    if entries < limit { Ok(()) } else { Err(Refusal::ContextLimit { entries, limit }) }
}

/// Checks that a state with a new version still fits into a message.
fn check_bytes(siblings: usize, encoded: &[u8]) -> Result<(), Refusal> {
    let header_bytes = State::header_bytes(encoded) - 4;
    for (bytes, limit) in [(encoded.len(), STATE_BYTES_MAX), (header_bytes, STATE_HEADER_BYTES_MAX)]
    {
        if siblings > 1 && bytes > limit {
            return Err(Refusal::SiblingBytes { siblings, bytes, limit });
        }
    }
    Ok(())
}

/// The versions that the limits of siblings count. Expired ones and the elements of a map have
/// their own limits, and must not keep a delete from removing what it has read.
fn plain_dots(state: &State, now_ms: u64) -> impl Iterator<Item = &Dot<Actor>> {
    let counts = move |version: &Version| !version.is_element() && !version.expires_by(now_ms);
    state.siblings().iter().filter(move |(_, version)| counts(version)).map(|(dot, _)| dot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hollow_version_does_not_make_siblings_too_large() {
        let mut state = State::default();
        for (id, expires_ms) in [(1, Some(5)), (2, None), (3, None)] {
            let mut put = Put::new(Version::new(crate::PutId(id), "milk"), CausalContext::new());
            put.version.set_expires_ms(expires_ms);
            state.write(&crate::Operation::Put(put), &Facts::at(9), Actor(1, 0)).unwrap();
            state.free_expired(9);
        }
        assert_eq!((state.siblings().len(), state.visible_at(9).count()), (3, 2));
    }

    #[test]
    fn siblings_must_fit_into_message() {
        let check = |siblings, header_bytes: usize, bytes: usize| {
            let mut encoded = vec![0; bytes];
            encoded[..4].copy_from_slice(&(header_bytes as u32).to_be_bytes());
            check_bytes(siblings, &encoded).is_ok()
        };
        assert!(check(2, STATE_HEADER_BYTES_MAX, STATE_BYTES_MAX));
        assert!(!check(2, STATE_HEADER_BYTES_MAX, STATE_BYTES_MAX + 1));
        assert!(!check(2, STATE_HEADER_BYTES_MAX + 1, STATE_BYTES_MAX));
        // A single version is bounded by the limits of its bucket, and needs no merge.
        assert!(check(1, STATE_HEADER_BYTES_MAX + 1, STATE_BYTES_MAX + 1));
    }
}

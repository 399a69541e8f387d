//! Remembers recent puts, so that a retry at another coordinator does not write them again.

use std::{collections::BTreeMap, time::Duration};

use dynkv_proto::{Actor, PutId, PutOutcome};
use dynkv_vclock::Dot;
use tokio::time::Instant;

use crate::arrivals::Arrivals;

/// How long a client may retry one put. The default deadline is 5 s; this is the longest one
/// accepted.
pub const RETRY_WINDOW: Duration = Duration::from_secs(60);

/// Limit for the ids remembered. Each takes 100 bytes with the bookkeeping, so about 10 MB when
/// full.
const IDS_MAX: usize = 100_000;

/// Recent put ids, in bounded memory.
///
/// Invariant: after a node has answered *not applied* to an attempt, no earlier attempt can be the
/// first to write the put on that node. So if all home replicas answer *not applied*, only the
/// coordinator that asked can write it.
///
/// The interleaving that this prevents: a first attempt is still in progress (in a queue, or its
/// state has not arrived yet, or its local write failed). A retry reaches another coordinator, all
/// home replicas answer *not applied*, and the put is written twice. Hence three rules:
///
/// - While a node carries out a put, it answers *unknown*.
///
/// - A node that has answered *not applied* to one attempt refuses all earlier attempts. Their
///   client has given them up, and would not learn of a duplicate.
///
/// - The same holds for a node that has answered *applied* to a later attempt or has received the
///   version from it, if the version was replaced and collected since. Nothing of it is left, so
///   the earlier attempt would write it again.
///
/// *Not applied*, and *applied* once, are answered only if the memory covers the whole retry
/// window. A restart and the loss of old ids under pressure both begin that window anew.
pub(crate) struct PutIds {
    /// With the time at which the id was first noted.
    known: Arrivals<PutId, (Instant, Known)>,
    /// For each put, the latest attempt that this node has coordinated, or told that it is applied.
    told: BTreeMap<PutId, u32>,
    started_at: Instant,
    complete_since: Instant,
    ids_max: usize,
}

/// What this node knows of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    /// Another coordinator asked about it in this attempt, and got the answer *not applied*.
    Denied { attempt: u32 },
    /// This node has begun to write it, and has not seen a success.
    Begun,
    /// It was applied. The dot is the latest one known.
    Applied(Dot<Actor>),
    /// It was applied under at least two dots, of which this is the latest. Some may have been read
    /// or replaced since.
    Twins(Dot<Actor>),
}

/// One attempt of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The number that the client gave it.
    pub number: u32,
    /// Whether no attempt was made before it.
    pub is_first: bool,
}

/// Another coordinator has begun a later attempt of this put, and relies on this node's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superseded;

/// The outcome of a put whose version was found in the record, under `dot`. `seen` and `known` are
/// the outcome and the dot that this memory had before the record was read.
///
/// If two coordinators have written the put, there are two versions. One may have been replaced, so
/// that the record shows only the other. The memory learns of each version a little later than the
/// record. So if `known` and `dot` differ, the put was written twice.
pub(crate) fn applied_seen(
    seen: PutOutcome,
    known: Option<Dot<Actor>>,
    dot: Dot<Actor>,
) -> PutOutcome {
    match seen {
        _ if known.is_some_and(|known| known != dot) => PutOutcome::AppliedPerhapsTwice,
        PutOutcome::Applied | PutOutcome::NotApplied => PutOutcome::Applied,
        PutOutcome::AppliedPerhapsTwice | PutOutcome::Unknown => PutOutcome::AppliedPerhapsTwice,
    }
}

impl PutIds {
    pub(crate) fn new(now: Instant) -> PutIds {
        PutIds {
            known: Arrivals::new(),
            told: BTreeMap::new(),
            started_at: now,
            complete_since: now,
            ids_max: IDS_MAX,
        }
    }

    /// Remembers that `id` was applied under `dot`.
    pub(crate) fn remember(&mut self, id: PutId, dot: Dot<Actor>, now: Instant) {
        let known = match self.known(id) {
            Some(Known::Applied(other)) if *other != dot => Known::Twins(dot),
            Some(Known::Twins(_)) => Known::Twins(dot),
            Some(Known::Denied { attempt }) => {
                // Earlier attempts stay refused, also after the version is gone.
                self.told.insert(id, *attempt);
                Known::Applied(dot)
            }
            _ => Known::Applied(dot),
        };
        self.note(id, known, now);
    }

    /// Begins an attempt of `id` on this node. Returns what this node knows of earlier ones.
    ///
    /// # Errors
    /// [`Superseded`] if a later attempt got the answer *not applied* from this node.
    pub(crate) fn begin(
        &mut self,
        id: PutId,
        attempt: Attempt,
        now: Instant,
    ) -> Result<PutOutcome, Superseded> {
        if let Some(Known::Denied { attempt: denied }) = self.known(id)
            && (attempt.is_first || attempt.number < *denied)
        {
            return Err(Superseded);
        }
        let seen = self.peek(id, now);
        if !matches!(seen, PutOutcome::Applied | PutOutcome::AppliedPerhapsTwice) {
            self.note(id, Known::Begun, now);
        }
        // The client of a retry relies on its outcome, also after the version has been collected,
        // or when a failed condition holds again.
        if !attempt.is_first {
            let told = self.told.entry(id).or_default();
            *told = attempt.number.max(*told);
        }
        Ok(seen)
    }

    /// Checks whether this node may write the put `id` although a later attempt may have ended: it
    /// has a condition, or it was applied here and its version was removed since.
    ///
    /// # Errors
    /// [`Superseded`] if a later attempt has begun here, or got the answer *applied* and so relies
    /// on the first version.
    pub(crate) fn write_again(&self, id: PutId, attempt: Attempt) -> Result<(), Superseded> {
        match self.told.get(&id) {
            Some(told) if attempt.is_first || attempt.number < *told => Err(Superseded),
            _ => Ok(()),
        }
    }

    /// The dot under which `id` was applied, if it is remembered.
    pub(crate) fn dot(&self, id: PutId) -> Option<Dot<Actor>> {
        match self.known(id) {
            Some(Known::Applied(dot) | Known::Twins(dot)) => Some(*dot),
            _ => None,
        }
    }

    /// Whether this node has begun to write `id`, and has not seen a success.
    pub(crate) fn is_begun(&self, id: PutId) -> bool {
        matches!(self.known(id), Some(Known::Begun))
    }

    /// Whether `id` is known to have been applied more than once.
    pub(crate) fn has_twins(&self, id: PutId) -> bool {
        matches!(self.known(id), Some(Known::Twins(_)))
    }

    /// Answers the coordinator of an attempt. After the answer *not applied*, this node refuses
    /// earlier attempts.
    pub(crate) fn answer(&mut self, id: PutId, attempt: u32, now: Instant) -> PutOutcome {
        let seen = self.peek(id, now);
        match self.known(id) {
            None => self.note(id, Known::Denied { attempt }, now),
            Some(Known::Denied { attempt: before }) if *before < attempt => {
                self.note(id, Known::Denied { attempt }, now);
            }
            Some(Known::Applied(_) | Known::Twins(_)) => {
                let told = self.told.entry(id).or_default();
                *told = attempt.max(*told);
            }
            Some(Known::Denied { .. } | Known::Begun) => {}
        }
        seen
    }

    /// Whether `id` was applied, or a later attempt has asked about it. `None` if this memory began
    /// `within` the time in which that could have happened.
    pub(crate) fn is_repeated(&self, id: PutId, within: Duration, now: Instant) -> Option<bool> {
        match self.known(id) {
            Some(Known::Denied { .. } | Known::Applied(_) | Known::Twins(_)) => Some(true),
            Some(Known::Begun) => None,
            None => (now - self.started_at >= within.min(RETRY_WINDOW)).then_some(false),
        }
    }

    fn peek(&self, id: PutId, now: Instant) -> PutOutcome {
        let complete = now.saturating_duration_since(self.complete_since) >= RETRY_WINDOW;
        match self.known(id) {
            Some(Known::Applied(_)) if complete => PutOutcome::Applied,
            Some(Known::Applied(_) | Known::Twins(_)) => PutOutcome::AppliedPerhapsTwice,
            Some(Known::Begun) => PutOutcome::Unknown,
            _ if complete => PutOutcome::NotApplied,
            _ => PutOutcome::Unknown,
        }
    }

    fn known(&self, id: PutId) -> Option<&Known> {
        self.known.get(&id).map(|(_, known)| known)
    }

    fn note(&mut self, id: PutId, known: Known, now: Instant) {
        self.forget_old(now);
        self.known.get_or_push(id, (now, known)).1 = known;
        if self.known.len() > self.ids_max
            && let Some(at) = self.forget_oldest()
        {
            self.complete_since = self.complete_since.max(at);
        }
    }

    /// The number of ids remembered.
    pub(crate) fn len(&self) -> usize {
        self.known.len()
    }

    fn forget_old(&mut self, now: Instant) {
        // Twice the window: a put may be applied up to one window after its first attempt, and
        // asked about up to one window later.
        let is_old = |at: Instant| now.saturating_duration_since(at) >= 2 * RETRY_WINDOW;
        while self.known.oldest().is_some_and(|(at, _)| is_old(*at)) {
            self.forget_oldest();
        }
    }

    /// Returns when the id was first noted.
    fn forget_oldest(&mut self) -> Option<Instant> {
        let (id, (at, _)) = self.known.pop_oldest()?;
        self.told.remove(&id);
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Attempt = Attempt { number: 0, is_first: true };

    fn retry(number: u32) -> Attempt {
        Attempt { number, is_first: false }
    }

    const DOT: Dot<Actor> = Dot { actor: Actor(1, 0), counter: 1 };

    #[test]
    fn new_memory_answers_unknown() {
        let start = Instant::now();
        let mut ids = PutIds::new(start);
        assert_eq!(ids.answer(PutId(1), 1, start), PutOutcome::Unknown);
        assert_eq!(ids.answer(PutId(2), 1, start + RETRY_WINDOW), PutOutcome::NotApplied);
        ids.remember(PutId(1), DOT, start);
        assert_eq!(ids.answer(PutId(1), 1, start), PutOutcome::AppliedPerhapsTwice);
        assert_eq!(ids.answer(PutId(1), 1, start + RETRY_WINDOW), PutOutcome::Applied);
        assert_eq!(ids.dot(PutId(1)), Some(DOT));
    }

    #[test]
    fn denied_put_is_not_begun_by_earlier_attempt() {
        let start = Instant::now();
        let later = start + RETRY_WINDOW;
        let mut ids = PutIds::new(start);
        assert_eq!(ids.begin(PutId(1), FIRST, later), Ok(PutOutcome::NotApplied));
        assert_eq!(ids.answer(PutId(1), 1, later), PutOutcome::Unknown);
        assert_eq!(
            ids.begin(PutId(1), FIRST, later),
            Ok(PutOutcome::Unknown),
            "the same coordinator may continue"
        );

        assert_eq!(ids.answer(PutId(2), 2, later), PutOutcome::NotApplied);
        assert_eq!(ids.begin(PutId(2), FIRST, later), Err(Superseded));
        assert_eq!(ids.begin(PutId(2), retry(1), later), Err(Superseded));
        assert_eq!(ids.answer(PutId(2), 4, later), PutOutcome::NotApplied);
        assert_eq!(ids.answer(PutId(2), 3, later), PutOutcome::NotApplied);
        assert_eq!(
            ids.begin(PutId(2), retry(3), later),
            Err(Superseded),
            "the latest attempt counts"
        );
        assert_eq!(ids.begin(PutId(2), retry(5), later), Ok(PutOutcome::NotApplied));
        assert_eq!(ids.answer(PutId(2), 5, later), PutOutcome::Unknown, "two retries in progress");

        ids.remember(PutId(2), DOT, later);
        assert_eq!(ids.begin(PutId(2), retry(1), later), Ok(PutOutcome::Applied));
        assert_eq!(ids.answer(PutId(2), 6, later), PutOutcome::Applied);
    }

    /// A first attempt arrives late. Meanwhile a second one was carried out by another node, which
    /// has asked this one, and its version came and was collected.
    #[test]
    fn denied_put_stays_denied_after_it_came_and_went() {
        let start = Instant::now();
        let later = start + RETRY_WINDOW;
        let mut ids = PutIds::new(start);
        assert_eq!(ids.answer(PutId(1), 2, later), PutOutcome::NotApplied);
        ids.remember(PutId(1), DOT, later);
        assert_eq!(ids.write_again(PutId(1), FIRST), Err(Superseded));
        assert_eq!(ids.write_again(PutId(1), retry(1)), Err(Superseded));
        assert_eq!(ids.write_again(PutId(1), retry(2)), Ok(()));
    }

    /// The version has been replaced and collected since. If it were written again, there would be
    /// two versions of a put that reported no duplicate.
    #[test]
    fn collected_put_is_not_rewritten_by_earlier_attempt() {
        let start = Instant::now();
        let later = start + RETRY_WINDOW;
        let mut ids = PutIds::new(start);
        ids.remember(PutId(1), DOT, later);
        assert_eq!(ids.write_again(PutId(1), FIRST), Ok(()));
        assert_eq!(ids.answer(PutId(1), 2, later), PutOutcome::Applied);
        assert_eq!(ids.answer(PutId(1), 1, later), PutOutcome::Applied);
        for (attempt, expected) in
            [(FIRST, Err(Superseded)), (retry(1), Err(Superseded)), (retry(2), Ok(()))]
        {
            assert_eq!(ids.write_again(PutId(1), attempt), expected);
        }
        assert_eq!(ids.write_again(PutId(2), retry(1)), Ok(()));
    }

    #[test]
    fn coordinator_of_a_retry_refuses_the_first_attempt() {
        let now = Instant::now();
        let mut ids = PutIds::new(now);
        ids.begin(PutId(1), retry(1), now).unwrap();
        ids.remember(PutId(1), DOT, now);
        assert_eq!(ids.write_again(PutId(1), FIRST), Err(Superseded));
    }

    /// For clients that do not number their attempts.
    #[test]
    fn first_attempt_is_earlier_than_unnumbered_retry() {
        let start = Instant::now();
        let mut ids = PutIds::new(start);
        assert_eq!(ids.answer(PutId(1), 0, start), PutOutcome::Unknown);
        assert_eq!(ids.begin(PutId(1), FIRST, start), Err(Superseded));
        assert_eq!(ids.begin(PutId(1), retry(0), start), Ok(PutOutcome::Unknown));
    }

    /// An interleaving that the simulator found: two coordinators have written a put, a third
    /// client has replaced both versions, and a retry must still report a possible duplicate.
    #[test]
    fn twins_are_remembered_after_being_replaced() {
        let start = Instant::now();
        let mut ids = PutIds::new(start);
        ids.remember(PutId(1), DOT, start);
        ids.remember(PutId(1), DOT, start);
        assert_eq!(ids.answer(PutId(1), 1, start + RETRY_WINDOW), PutOutcome::Applied);
        assert!(!ids.has_twins(PutId(1)));
        let twin = Dot { counter: 2, ..DOT };
        ids.remember(PutId(1), twin, start);
        ids.remember(PutId(1), twin, start);
        assert!(ids.has_twins(PutId(1)));
        assert_eq!(ids.answer(PutId(1), 1, start + RETRY_WINDOW), PutOutcome::AppliedPerhapsTwice);
        assert_eq!(ids.dot(PutId(1)), Some(twin));
    }

    /// Two coordinators have written the same put, and a client has replaced the first version. The
    /// second one is in the record already, but not yet in this memory.
    #[test]
    fn memory_and_record_may_know_different_twins() {
        let (applied, twin) = (PutOutcome::Applied, Dot { counter: 2, ..DOT });
        assert_eq!(applied_seen(applied, Some(DOT), twin), PutOutcome::AppliedPerhapsTwice);
        assert_eq!(applied_seen(applied, Some(DOT), DOT), PutOutcome::Applied);
        assert_eq!(applied_seen(PutOutcome::NotApplied, None, DOT), PutOutcome::Applied);
    }

    #[test]
    fn full_memory_answers_unknown_for_lost_ids() {
        let start = Instant::now();
        let mut ids = PutIds { ids_max: 2, ..PutIds::new(start) };
        let later = start + 2 * RETRY_WINDOW;
        for id in 1..=3 {
            ids.remember(PutId(id), DOT, later);
        }
        assert_eq!(ids.len(), 2);
        assert_eq!(ids.answer(PutId(3), 1, later), PutOutcome::AppliedPerhapsTwice);
        assert_eq!(ids.answer(PutId(3), 1, later + RETRY_WINDOW), PutOutcome::Applied);
        assert_eq!(ids.answer(PutId(1), 1, later), PutOutcome::Unknown);
        assert_eq!(ids.answer(PutId(9), 1, later + RETRY_WINDOW), PutOutcome::NotApplied);
    }

    #[test]
    fn old_ids_are_forgotten() {
        let start = Instant::now();
        let mut ids = PutIds::new(start);
        ids.remember(PutId(1), DOT, start);
        ids.remember(PutId(2), DOT, start + 2 * RETRY_WINDOW);
        assert_eq!(ids.len(), 1);
        assert_eq!(ids.dot(PutId(1)), None);
    }
}

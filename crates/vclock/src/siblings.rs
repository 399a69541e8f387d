//! Dotted version vectors: the siblings of one key.

use alloc::vec::{self, Vec};
use core::iter::FusedIterator;
use core::{error, fmt, slice};

use crate::{CausalContext, Dot};

/// The concurrent values of one key: a dotted version vector.
///
/// Each value is stored under its dot, together with the context of every event the replica has
/// seen.
///
/// The delta-CRDT papers call this form a multi-value register (Almeida, Shoker, Baquero, "Delta
/// State Replicated Data Types", 2018). The idea comes from Preguica, Baquero, Almeida, Fonte and
/// Goncalves, "Dotted Version Vectors" (2010-2014).
///
/// * A client **reads** the [values](Self::values) together with the [context](Self::context).
/// * It **writes** with [`put`](Self::put) under the context of its last read or write: that
///   replaces exactly the values the context contains. Under an empty context the write replaces
///   nothing.
/// * Two replicas [`merge`](Self::merge): a value stays if both have it, or if the other side has
///   never seen it. A value that one side has seen and no longer has was replaced, so it is
///   dropped.
///
/// # Invariants
///
/// Guaranteed by this type: every value's dot is in the context, no dot appears twice, values are
/// in dot order.
///
/// Required of the caller: **one dot names one value, for ever**. An actor (usually a replica,
/// never a client) mints dots for this key in one place only. After its state was lost or restored
/// from an old copy, it never mints again: the replica continues as a new actor. Merging does not
/// compare values, so two replicas that hold different values under one dot each keep their own.
/// If one of them has replaced its value, the merge drops the other value without a trace.
/// [`clash`](Self::clash) finds such a dot only while both values are there. Drawing a new actor at
/// each start is always safe.
///
/// ```
/// use dynkv_vclock::{CausalContext, Siblings};
///
/// let mut x: Siblings<&str, &str> = Siblings::new();
/// let first = x.put("x", &CausalContext::new(), "milk")?;
///
/// // A second replica. Two clients that have read "milk" write, one at each replica.
/// let mut y = x.clone();
/// x.put("x", &first.context, "milk, eggs")?;
/// y.put("y", &first.context, "milk, bread")?;
/// x.merge(y);
/// assert!(x.values().eq(&["milk, eggs", "milk, bread"]));
///
/// // A third client reads both and reconciles them.
/// let read = x.context().clone();
/// x.put("x", &read, "milk, eggs, bread")?;
/// assert!(x.values().eq(&["milk, eggs, bread"]));
/// # Ok::<(), dynkv_vclock::PutError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Siblings<A, V> {
    context: CausalContext<A>,
    /// Sorted by dot.
    // A vector, not a map: a key nearly always has one value, and a map's node has room for
    // eleven.
    entries: Vec<(Dot<A>, V)>,
}

/// The result of [`Siblings::put`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written<A> {
    /// The new value's dot.
    pub dot: Dot<A>,
    /// The context for the client's next write: that of its request plus the new dot. The store's
    /// own context would cover siblings that the client has never read.
    ///
    /// A client that writes without reading collects one isolated dot per write while other
    /// clients write through the same actor; a read folds them. Where contexts travel, limit
    /// their [length](CausalContext::len).
    pub context: CausalContext<A>,
}

/// Why [`Siblings::put`] wrote nothing and left the siblings unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum PutError {
    /// The actor's greatest counter, in the store or in the request's context, is `u64::MAX`.
    CounterExhausted,
}

impl fmt::Display for PutError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CounterExhausted => f.write_str(
                "nothing was written: the actor's counter stands at 2^64 - 1, in the store or in \
                 the request's context, so it can mint no further dot; write under a new actor",
            ),
        }
    }
}

impl error::Error for PutError {}

impl<A, V> Siblings<A, V> {
    /// No values, nothing seen.
    pub const fn new() -> Self {
        Self { context: CausalContext::new(), entries: Vec::new() }
    }

    /// The context and the values, in dot order: what [`from_parts`](Self::from_parts) takes.
    pub fn into_parts(self) -> (CausalContext<A>, Vec<(Dot<A>, V)>) {
        (self.context, self.entries)
    }

    /// Every event seen: of the values stored and of the values replaced.
    ///
    /// A reader gets it with the values and passes it to its next [`put`](Self::put).
    pub fn context(&self) -> &CausalContext<A> {
        &self.context
    }

    /// The number of values.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no values. The context may still contain events of replaced ones.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The values with their dots, in dot order.
    pub fn iter(&self) -> Iter<'_, A, V> {
        Iter { entries: self.entries.iter() }
    }

    /// The values, in the order of their dots.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + ExactSizeIterator {
        self.entries.iter().map(|(_, value)| value)
    }

    /// The values, owned, in the order of their dots.
    pub fn into_values(self) -> impl DoubleEndedIterator<Item = V> + ExactSizeIterator {
        self.entries.into_iter().map(|(_, value)| value)
    }

    /// The same dots and context with other values: to decode, encode or wrap them.
    pub fn map<U>(self, mut f: impl FnMut(&Dot<A>, V) -> U) -> Siblings<A, U> {
        let entries = self.entries.into_iter().map(|(dot, value)| {
            let value = f(&dot, value);
            (dot, value)
        });
        Siblings { context: self.context, entries: entries.collect() }
    }

    /// Drops the values for which `keep` is false. Their dots stay in the context, so other
    /// replicas treat the values as replaced and drop them, too, at the next
    /// [`merge`](Self::merge). A last-writer-wins register keeps only its winner in this way.
    pub fn retain(&mut self, mut keep: impl FnMut(&Dot<A>, &V) -> bool) {
        self.entries.retain(|(dot, value)| keep(dot, value));
    }
}

impl<A: Ord, V> Siblings<A, V> {
    fn position(&self, dot: &Dot<A>) -> Result<usize, usize> {
        self.entries.binary_search_by(|(d, _)| d.cmp(dot))
    }

    /// The value written under `dot`, unless it was replaced or has never arrived.
    pub fn get(&self, dot: &Dot<A>) -> Option<&V> {
        self.position(dot).ok().map(|i| &self.entries[i].1)
    }
}

impl<A: Ord + Clone, V: PartialEq> Siblings<A, V> {
    /// The least dot under which the two sides hold different values.
    ///
    /// It means that an actor has minted this dot twice, for example after its disk was wiped. The
    /// states can never become equal by merging. Check before [`merge`](Self::merge): once one side
    /// has replaced its value, there is nothing left to compare, and the other value is dropped.
    /// So `None` does not prove that a merge is safe: only a [new actor](Self#invariants) does.
    ///
    /// ```
    /// use dynkv_vclock::{CausalContext, Dot, Siblings};
    ///
    /// let nothing = CausalContext::new();
    /// let mut old = Siblings::new();
    /// old.put("x", &nothing, "milk")?;
    /// let mut wiped = Siblings::new(); // "x" again, without its memory
    /// wiped.put("x", &nothing, "eggs")?;
    ///
    /// assert_eq!(old.clash(&wiped), Some(Dot::new("x", 1)));
    /// assert_eq!(old.clash(&old), None);
    /// # Ok::<(), dynkv_vclock::PutError>(())
    /// ```
    pub fn clash(&self, other: &Self) -> Option<Dot<A>> {
        let mut theirs = other.entries.iter().peekable();
        for (dot, value) in &self.entries {
            while theirs.next_if(|(their_dot, _)| their_dot < dot).is_some() {}
            if theirs.next_if(|theirs| theirs.0 == *dot && theirs.1 != *value).is_some() {
                return Some(dot.clone());
            }
        }
        None
    }
}

impl<A: Ord + Clone, V> Siblings<A, V> {
    /// Builds siblings from a context and values, in any order.
    ///
    /// The input is normalized: each value's dot is added to the context. Of several values under
    /// one dot the first is kept, and a value whose dot has counter 0 is ignored.
    pub fn from_parts(
        context: CausalContext<A>,
        entries: impl IntoIterator<Item = (Dot<A>, V)>,
    ) -> Self {
        let mut entries: Vec<_> = entries.into_iter().collect();
        entries.retain(|(dot, _)| dot.counter > 0);
        // A stable sort, so that the first of several values under one dot is kept.
        entries.sort_by(|(a, _), (b, _)| a.cmp(b));
        entries.dedup_by(|(later, _), (first, _)| later == first);
        let mut context = context;
        if entries.iter().any(|(dot, _)| !context.contains(dot)) {
            context.extend(entries.iter().map(|(dot, _)| dot.clone()));
        }
        Self { context, entries }
    }

    /// Writes `value` under `context`, minting a new dot of `actor`.
    ///
    /// The new value replaces exactly those that `context` contains; an empty context is concurrent
    /// with everything. The dot's counter is one more than the greatest counter of `actor` in the
    /// store *and* in `context`. The store alone is not enough: if it has lost a write, a reader's
    /// context can still contain the dot of that write, and no dot may be used twice.
    ///
    /// A context is trusted: from now on every event in it counts as replaced, even one that has
    /// not arrived here yet. Pass on only contexts that [`context`](Self::context) or
    /// [`Written::context`] returned for this key.
    ///
    /// # Errors
    ///
    /// [`PutError::CounterExhausted`] if the counter cannot grow any more; nothing has changed
    /// then.
    ///
    /// ```
    /// use dynkv_vclock::{CausalContext, Siblings};
    ///
    /// let mut cart = Siblings::new();
    /// let nothing = CausalContext::new();
    /// let a = cart.put("x", &nothing, "from A")?;
    /// let b = cart.put("x", &nothing, "from B")?; // B has not read A's: both stay
    /// assert_eq!(cart.len(), 2);
    ///
    /// // A writes again with what it got back. That replaces its own value, not B's.
    /// cart.put("x", &a.context, "from A again")?;
    /// assert!(cart.values().eq(&["from B", "from A again"]));
    /// # Ok::<(), dynkv_vclock::PutError>(())
    /// ```
    pub fn put(
        &mut self,
        actor: A,
        context: &CausalContext<A>,
        value: V,
    ) -> Result<Written<A>, PutError> {
        let highest = self.context.highest(&actor).max(context.highest(&actor));
        let counter = highest.checked_add(1).ok_or(PutError::CounterExhausted)?;
        let dot = Dot { actor, counter };

        self.discard(context);
        self.context.insert(dot.clone());
        let at = self.entries.partition_point(|(d, _)| *d < dot);
        self.entries.insert(at, (dot.clone(), value));

        let mut context = context.clone();
        context.insert(dot.clone());
        Ok(Written { dot, context })
    }

    /// Merges another replica's state; returns whether anything changed here.
    ///
    /// A value stays if both sides have it, or if the other's context does not contain its dot; the
    /// contexts are merged. Merging is commutative, associative and idempotent, so replicas that
    /// have exchanged all states are equal, in whatever order and however often they did.
    ///
    /// Values are not compared: under a dot that both sides have, the value here stays. They are
    /// equal, unless an actor was reused: see [`clash`](Self::clash).
    pub fn merge(&mut self, other: Self) -> bool {
        let before = self.entries.len();
        self.entries.retain(|(dot, _)| !other.context.contains(dot) || other.position(dot).is_ok());
        let kept = self.entries.len();
        let context = &self.context;
        self.entries.extend(other.entries.into_iter().filter(|(dot, _)| !context.contains(dot)));
        let merged = self.entries.len();
        if merged > kept {
            // Two sorted runs, which the standard sort merges in linear time.
            self.entries.sort_by(|(a, _), (b, _)| a.cmp(b));
        }
        self.context.merge(&other.context) || kept < before
    }

    /// Drops every value that `context` contains and merges the context; returns whether anything
    /// changed.
    ///
    /// This deletes without writing a tombstone, and is the first half of a [`put`](Self::put).
    pub fn discard(&mut self, context: &CausalContext<A>) -> bool {
        let before = self.entries.len();
        self.entries.retain(|(dot, _)| !context.contains(dot));
        self.context.merge(context) || self.entries.len() < before
    }

    /// Forgets every actor that has no value here, and returns those actors in order. The same as
    /// [`compact_with`](Self::compact_with) with a `keep` that is always false.
    ///
    /// # When this is safe
    ///
    /// The context tells "replaced" from "never seen". After compaction, a value of a forgotten
    /// actor counts as new if it arrives again: it *comes back*. And a forgotten actor that mints
    /// here starts at 1 again: it mints the same dots *twice*. So compact only when
    ///
    /// 1. every copy of the key, wherever it is kept (replicas, hints, messages on their way, disks
    ///    that are switched off, backups that may be restored), is equal to this state or will
    ///    never be merged again, and
    /// 2. a forgotten actor never mints for this key again.
    ///
    /// The caller has to make sure of both: one replica cannot see them, and no waiting time proves
    /// them. Replicas that had one state and compact it alike stay equal.
    pub fn compact(&mut self) -> Vec<A> {
        self.compact_with(|_| false)
    }

    /// [`compact`](Self::compact), but an actor for which `keep` is true stays in the context.
    ///
    /// Replicas whose `keep` differs are no longer equal afterwards; the next
    /// [`merge`](Self::merge) makes them equal again.
    ///
    /// ```
    /// use dynkv_vclock::{CausalContext, Siblings};
    ///
    /// let mut x = Siblings::new();
    /// for actor in ["a", "b", "c"] {
    ///     let read = x.context().clone();
    ///     x.put(actor, &read, "value")?;
    /// }
    /// assert_eq!(x.context().to_string(), "{a:1, b:1, c:1}");
    /// assert_eq!(x.compact_with(|actor| *actor == "b"), ["a"]);
    /// assert_eq!(x.compact(), ["b"]);
    /// assert_eq!(x.context().to_string(), "{c:1}");
    /// # Ok::<(), dynkv_vclock::PutError>(())
    /// ```
    pub fn compact_with(&mut self, mut keep: impl FnMut(&A) -> bool) -> Vec<A> {
        let entries = &self.entries;
        self.context.extract_actors(|actor| {
            entries.binary_search_by(|(dot, _)| dot.actor.cmp(actor)).is_ok() || keep(actor)
        })
    }
}

impl<A, V> Default for Siblings<A, V> {
    fn default() -> Self {
        Self::new()
    }
}

/// The values of [`Siblings`] with their dots, in dot order.
#[derive(Debug)]
pub struct Iter<'a, A, V> {
    entries: slice::Iter<'a, (Dot<A>, V)>,
}

impl<A, V> Clone for Iter<'_, A, V> {
    fn clone(&self) -> Self {
        Self { entries: self.entries.clone() }
    }
}

impl<'a, A, V> Iterator for Iter<'a, A, V> {
    type Item = (&'a Dot<A>, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.entries.next().map(|(dot, value)| (dot, value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.entries.size_hint()
    }
}

impl<A, V> DoubleEndedIterator for Iter<'_, A, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.entries.next_back().map(|(dot, value)| (dot, value))
    }
}

impl<A, V> ExactSizeIterator for Iter<'_, A, V> {}

impl<A, V> FusedIterator for Iter<'_, A, V> {}

impl<'a, A, V> IntoIterator for &'a Siblings<A, V> {
    type Item = (&'a Dot<A>, &'a V);
    type IntoIter = Iter<'a, A, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<A, V> IntoIterator for Siblings<A, V> {
    type Item = (Dot<A>, V);
    type IntoIter = vec::IntoIter<(Dot<A>, V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.entries.into_iter()
    }
}

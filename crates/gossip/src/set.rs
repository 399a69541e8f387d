//! A set that only grows.

use core::borrow::Borrow;
use core::fmt;
use core::hash::Hash;

use crate::Limits;
use crate::map_message::MapMessage;
use crate::{Digest, Element, MapFull, Payload, Reply, Versioned, VersionedMap};

/// A set that nodes merge by union. Elements are never removed.
///
/// Elements are identified by their [`Digest`]. So two sets find the missing elements without
/// sending those that both have, however large they are.
///
/// # Examples
///
/// ```
/// use dynkv_gossip::{GrowSet, Payload};
///
/// let mut a: GrowSet<String> = GrowSet::new();
/// let mut b = GrowSet::new();
/// a.insert("n1 joins".to_owned())?;
/// b.insert("n2 joins".to_owned())?;
///
/// let mut message = Some(a.open());
/// while let Some(question) = message {
///     let Some(answer) = b.handle(question).answer else { break };
///     message = a.handle(answer).answer;
/// }
/// assert_eq!(a, b);
/// assert_eq!(a.len(), 2);
/// # Ok::<(), dynkv_gossip::MapFull>(())
/// ```
#[derive(Clone)]
pub struct GrowSet<T> {
    elements: VersionedMap<Digest, Unversioned<T>>,
}

/// An element of a [`GrowSet`] as a value with a single version.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Unversioned<T>(T);

impl<T> Unversioned<T> {
    /// The value.
    pub fn get(&self) -> &T {
        &self.0
    }
}

impl<T> From<T> for Unversioned<T> {
    fn from(value: T) -> Self {
        Self(value)
    }
}

impl<T: Element> Versioned for Unversioned<T> {
    type Version = ();

    fn version(&self) {}

    fn merge(&mut self, _: Self) {}

    fn size_bytes(&self) -> usize {
        self.0.size_bytes()
    }
}

impl<T: Element> GrowSet<T> {
    /// An empty set with the default limits.
    #[must_use]
    pub fn new() -> Self {
        Self::with_limits(Limits::default())
    }

    /// An empty set.
    #[must_use]
    pub fn with_limits(limits: Limits) -> Self {
        Self { elements: VersionedMap::with_limits(limits) }
    }

    /// Adds an element. Returns `false` if it was in the set already.
    ///
    /// # Errors
    ///
    /// If the element is new and the set is full. Nothing has changed then.
    pub fn insert(&mut self, element: T) -> Result<bool, MapFull> {
        self.elements.insert(Digest::of(&element), Unversioned(element))
    }

    /// Whether the element is in the set.
    #[must_use]
    pub fn contains<Q>(&self, element: &Q) -> bool
    where
        T: Borrow<Q>,
        Q: Hash + ?Sized,
    {
        self.elements.get(&Digest::of(element)).is_some()
    }

    /// All elements, ordered by the hashes of their digests.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &T> {
        self.elements.iter().map(|(_, element)| element.get())
    }

    /// The number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.elements.len()
    }

    /// Whether there is no element.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.elements.is_empty()
    }

    /// The digest of all elements.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.elements.digest()
    }

    /// The number of elements from other nodes that were refused: set full, or wrong digest.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.elements.refused()
    }
}

impl<T: Element> Payload for GrowSet<T> {
    type Message = MapMessage<Digest, Unversioned<T>, ()>;

    fn open(&mut self) -> Self::Message {
        self.elements.open()
    }

    fn handle(&mut self, mut message: Self::Message) -> Reply<Self::Message> {
        // With a wrong digest, an element could be in the set twice, and lookups would not find it.
        message.values.retain(|(digest, element)| {
            let is_right = *digest == Digest::of(element.get());
            if !is_right {
                self.elements.count_refused();
            }
            is_right
        });
        self.elements.handle(message)
    }
}

impl<T: Element> Default for GrowSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> PartialEq for GrowSet<T> {
    fn eq(&self, other: &Self) -> bool {
        self.elements == other.elements
    }
}

impl<T> Eq for GrowSet<T> {}

impl<T: fmt::Debug> fmt::Debug for GrowSet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.elements.iter().map(|(_, element)| element.get())).finish()
    }
}

//! Access to the entries, which stay in the caller's store.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::convert::Infallible;
use core::{error, fmt};

use xxhash_rust::xxh3::xxh3_128;

/// A position and the digest of its state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// The position. Best a hash of the key, since leaves are equal parts of the space.
    pub position: u128,
    /// The digest of the state there. An attacker who can build collisions of it can hide a
    /// difference.
    pub digest: u128,
}

impl Entry {
    /// The entry of a key: the hash of the key as its position, and the hash of the value as its
    /// digest (both xxh3-128).
    ///
    /// It suits keys that nothing else places, as in a tree of [`Span::ALL`](crate::Span::ALL). A
    /// ring hashes keys in another way, so the trees of its partitions need [`Entry::at`].
    ///
    /// Choose your own position and digest if attackers can choose keys or values, since xxh3 is
    /// not made to withstand them, or if a digest is at hand anyway.
    ///
    /// ```
    /// use dynkv_merkle::Entry;
    ///
    /// let (red, green) = (Entry::of("apple", "red"), Entry::of("apple", "green"));
    /// assert_eq!(red.position, green.position);
    /// assert_ne!(red.digest, green.digest);
    /// ```
    #[must_use]
    pub fn of(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::at(xxh3_128(key.as_ref()), value)
    }

    /// The entry of a key that has a position already, such as the `Position` of `dynkv-ring`. The
    /// digest is the hash of the value (xxh3-128).
    #[must_use]
    pub fn at(position: impl Into<u128>, value: impl AsRef<[u8]>) -> Self {
        Self { position: position.into(), digest: xxh3_128(value.as_ref()) }
    }
}

/// A store of entries, ordered by position. A tree has only sums, and reads the entries of a leaf
/// from the store.
///
/// # Examples
///
/// A sorted map is a store:
///
/// ```
/// use std::collections::BTreeMap;
/// use dynkv_merkle::{Entries, Entry};
///
/// let store = BTreeMap::from([(3, 30), (5, 50), (8, 80)]);
/// let mut page = Vec::new();
/// store.entries(4, u128::MAX, 1, &mut page)?;
/// assert_eq!(page, [Entry { position: 5, digest: 50 }]);
/// # Ok::<(), std::convert::Infallible>(())
/// ```
pub trait Entries {
    /// The store's error.
    type Error;

    /// Appends to `page` the first entries with positions from `first` to `last` inclusive, in
    /// ascending order, each position once: all of them, or `max` if there are more.
    ///
    /// # Errors
    ///
    /// When the store cannot be read.
    fn entries(
        &self,
        first: u128,
        last: u128,
        max: usize,
        page: &mut Vec<Entry>,
    ) -> Result<(), Self::Error>;
}

impl<E: Entries + ?Sized> Entries for &E {
    type Error = E::Error;

    fn entries(
        &self,
        first: u128,
        last: u128,
        max: usize,
        page: &mut Vec<Entry>,
    ) -> Result<(), Self::Error> {
        (**self).entries(first, last, max, page)
    }
}

/// From positions to digests.
impl Entries for BTreeMap<u128, u128> {
    type Error = Infallible;

    fn entries(
        &self,
        first: u128,
        last: u128,
        max: usize,
        page: &mut Vec<Entry>,
    ) -> Result<(), Infallible> {
        if first <= last {
            let range = self.range(first..=last).take(max);
            page.extend(
                range.map(|(position, digest)| Entry { position: *position, digest: *digest }),
            );
        }
        Ok(())
    }
}

/// Why entries could not be read from a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadError<E> {
    /// The store failed.
    Store(E),
    /// The store violated the contract of [`Entries`].
    Contract {
        /// The position of the first such entry.
        position: u128,
    },
}

impl<E: fmt::Display> fmt::Display for ReadError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(error) => write!(f, "the entries could not be read: {error}"),
            Self::Contract { position } => write!(
                f,
                "the store returned an entry at {position:032x}, out of range or order; check its \
                 index"
            ),
        }
    }
}

impl<E: fmt::Debug + fmt::Display> error::Error for ReadError<E> {}

/// Reads a page and checks the store's contract, on which the callers rely.
pub(crate) fn read<S: Entries>(
    store: &S,
    first: u128,
    last: u128,
    max: usize,
    page: &mut Vec<Entry>,
) -> Result<(), ReadError<S::Error>> {
    let begin = page.len();
    store.entries(first, last, max, page).map_err(ReadError::Store)?;
    let mut least = Some(first);
    for (count, entry) in page[begin..].iter().enumerate() {
        if count == max || entry.position > last || least.is_none_or(|least| entry.position < least)
        {
            return Err(ReadError::Contract { position: entry.position });
        }
        least = entry.position.checked_add(1);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    struct FixedPage(Vec<u128>);

    impl Entries for FixedPage {
        type Error = &'static str;

        fn entries(
            &self,
            _: u128,
            _: u128,
            max: usize,
            page: &mut Vec<Entry>,
        ) -> Result<(), Self::Error> {
            if max == 0 {
                return Err("unplugged");
            }
            page.extend(self.0.iter().map(|position| Entry { position: *position, digest: 0 }));
            Ok(())
        }
    }

    #[test]
    fn store_contract_is_checked() {
        let check = |positions: &[u128], bad: Option<u128>| {
            let mut page = vec![Entry { position: 99, digest: 0 }];
            let expected = bad.map_or(Ok(()), |position| Err(ReadError::Contract { position }));
            assert_eq!(
                read(&FixedPage(positions.to_vec()), 10, 20, 3, &mut page),
                expected,
                "{positions:?}"
            );
        };
        check(&[], None);
        check(&[10, 15, 20], None);
        check(&[9], Some(9));
        check(&[10, 21], Some(21));
        check(&[12, 12], Some(12));
        check(&[12, 11], Some(11));
        check(&[11, 12, 13, 14], Some(14));
        assert_eq!(
            read(&FixedPage(vec![]), 0, 1, 0, &mut vec![]),
            Err(ReadError::Store("unplugged"))
        );
        assert_eq!(read(&FixedPage(vec![u128::MAX]), 0, u128::MAX, 1, &mut vec![]), Ok(()));
    }
}

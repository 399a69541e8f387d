//! The names of release 0.1.0, as deprecated wrappers.

use crate::Siblings;

impl<A: Ord + Clone, V> Siblings<A, V> {
    #[doc(hidden)]
    #[deprecated(note = "use `merge`")]
    pub fn sync(&mut self, other: Self) -> bool {
        self.merge(other)
    }
}

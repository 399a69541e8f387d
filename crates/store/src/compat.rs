//! What release 0.1.0 offered: a deprecated method, and unwind safety.

use crate::{DiskProblem, FjallStorage, MemoryStorage, Storage, StorageError};

// Not in the trait: a store's own `failed` would compile, but the node would never call it.
macro_rules! failed {
    ($($store:ty),+) => {$(
        impl $store {
            #[doc(hidden)]
            #[deprecated(note = "use `Storage::problem`")]
            pub fn failed(&self) -> Option<StorageError> {
                match self.problem()? {
                    DiskProblem::Failed { reason, .. }
                    | DiskProblem::ThreadStopped { message: reason } => {
                        Some(StorageError::Failed { reason })
                    }
                    _ => None,
                }
            }
        }
    )+};
}

failed!(dyn Storage, FjallStorage, MemoryStorage);

// Their locks do not poison, but guard only values that a panic leaves whole.
impl std::panic::RefUnwindSafe for MemoryStorage {}
impl std::panic::RefUnwindSafe for FjallStorage {}
impl std::panic::UnwindSafe for FjallStorage {}

//! Put ids that tell when an imported value was first written.
//!
//! A node gives an imported value the time of the import, so the value would pass for newer than
//! those of any later export that was made before that import. The put id is stored with the value,
//! and any write of a client replaces it.
//!
//! ```text
//! | the exported time in ms: 48 bits | random: 40 bits | hash of the other bits: 40 bits |
//! ```

use dynkv_client::proto::PutId;
use xxhash_rust::xxh3::xxh3_128;

const TIME_MS_MAX: u64 = (1 << 48) - 1;
const PART_BITS: u32 = 40;
const PART_MASK: u128 = (1 << PART_BITS) - 1;

/// A new put id for a value of an entry that was written at `time_ms`.
pub(crate) fn put_id(time_ms: u64) -> PutId {
    let time = u128::from(time_ms.min(TIME_MS_MAX));
    with_hash((time << PART_BITS) | (rand::random::<u128>() & PART_MASK))
}

/// The time in an id of [`put_id`]. `None` for the id of any other write.
pub(crate) fn time_ms(id: PutId) -> Option<u64> {
    let head = id.0 >> PART_BITS;
    (with_hash(head) == id).then_some((head >> PART_BITS) as u64)
}

fn with_hash(head: u128) -> PutId {
    PutId((head << PART_BITS) | (xxh3_128(&head.to_be_bytes()) & PART_MASK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_of_imports_have_a_time() {
        let time = 1_798_311_219_025;
        assert_eq!(time_ms(put_id(time)), Some(time));
        assert_ne!(put_id(time), put_id(time));
        assert_eq!(time_ms(put_id(u64::MAX)), Some(TIME_MS_MAX));
        for other in [0, 1, u128::MAX, put_id(time).0 ^ 1] {
            assert_eq!(time_ms(PutId(other)), None);
        }
    }
}

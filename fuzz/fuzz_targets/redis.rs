//! The reader of the Redis port stays within its limit, and finds the same requests however their
//! bytes are divided.
#![no_main]

use dynkv_redis::read_in_pieces;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    assert_eq!(read_in_pieces(data, 1 + data.len() % 7), read_in_pieces(data, usize::MAX));
});

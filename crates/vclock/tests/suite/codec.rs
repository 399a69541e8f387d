//! Siblings as bytes.

use dynkv_vclock::{CausalContext, Dot, Siblings};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::{context_of, dot, dots};

type Flags = Siblings<u8, bool>;

#[test]
fn bytes_are_pinned() {
    let context = CausalContext::from_parts([(7, 2)], [Dot::new(9, 300)]);
    let flags = Flags::from_parts(context, [(Dot::new(7, 2), true)]);
    assert_eq!(flags.to_bytes(), [1, 7, 2, 1, 9, 0xac, 2, 1, 7, 2, 1]);
}

#[test]
fn invalid_bytes_are_refused() {
    let counter_of_0 = [0, 0, 1, 7, 0, 1];
    let no_bool = [0, 0, 1, 7, 1, 2];
    let claimed_length = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f];
    let left_over = [0, 0, 0, 0];
    for bytes in [&counter_of_0[..], &no_bool, &claimed_length, &left_over] {
        assert!(Flags::from_bytes(bytes).is_err(), "{bytes:?}");
    }
}

proptest! {
    #[test]
    fn siblings_round_trip(seen in dots(), values in vec((dot(), any::<bool>()), 0..5)) {
        let flags = Flags::from_parts(context_of(&seen), values);
        let bytes = flags.to_bytes();
        prop_assert_eq!(Flags::from_bytes(&bytes), Ok(flags));
        for len in 0..bytes.len() {
            prop_assert!(Flags::from_bytes(&bytes[..len]).is_err());
        }
    }

    #[test]
    fn any_bytes_keep_the_invariants(bytes in vec(0..3u8, 0..12)) {
        if let Ok(flags) = Flags::from_bytes(&bytes) {
            prop_assert!(flags.iter().all(|(dot, _)| flags.context().contains(dot)));
        }
    }
}

//! Keys with timestamps in the future, which the histories with their one right clock lack.

use dynkv_state::{Conflict, Decision, Facts, Operation, Put, PutId, ReadFirst, State, Version};
use dynkv_vclock::{CausalContext, HybridTime};

#[test]
fn only_an_lww_key_of_the_future_is_read_first() {
    let read = |conflict, lead_ms: u64| {
        let mut facts = Facts::at(5_000);
        facts.conflict = conflict;
        facts.clock_ms = Some(5_000);
        let mut version = Version::new(PutId(1), "v");
        version.time = HybridTime::from_parts(5_000 + lead_ms, 0);
        let put = Operation::Put(Put::new(version, CausalContext::default()));
        match State::default().decide(&put, &facts) {
            Decision::ReadFirst(read) => Some(read),
            _ => None,
        }
    };
    assert_eq!(read(Conflict::Lww, 1_001), Some(ReadFirst::MajorityIfPossible));
    assert_eq!(read(Conflict::Lww, 1_000), None);
    assert_eq!(read(Conflict::Siblings, 1_001), None);
}

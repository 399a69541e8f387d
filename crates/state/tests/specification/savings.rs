//! Whatever a replica drops without a round, the merge with an older state must not bring back.
//!
//! `docs/internals/protocols/garbage-collection.md` lists these savings.

use dynkv_state::{Actor, Conflict, State, vclock::Dot};

/// Lifetimes end at multiples of this time.
const PERIOD_MS: u64 = 1000;

/// The states that one replica has had since the last round. Another disk may still have any.
#[derive(Default)]
pub(crate) struct Past(Vec<State>);

impl Past {
    /// Checks each saving of the replica's next `state` against all its earlier ones.
    pub(crate) fn check(&mut self, state: &State, conflict: Conflict, now_ms: u64) {
        // Later, too, because a replica may save long after its last write.
        for now_ms in [0, 1, 3].map(|periods| now_ms + periods * PERIOD_MS) {
            let right = shown(state, now_ms);
            for (saving, saved) in savings(state, conflict, now_ms) {
                for older in &self.0 {
                    for (one, other) in [(&saved, older), (older, &saved)] {
                        let mut merged = one.clone();
                        merged.merge(other.clone(), conflict);
                        assert_eq!(shown(&merged, now_ms), right, "{saving} at {now_ms}");
                    }
                }
            }
        }
        if self.0.last() != Some(state) {
            self.0.push(state.clone());
        }
    }

    /// After a round, no replica accepts an older state.
    pub(crate) fn forget(&mut self) {
        self.0.clear();
    }
}

/// The smaller states that a replica may keep in place of `state`.
fn savings(state: &State, conflict: Conflict, now_ms: u64) -> Vec<(&'static str, State)> {
    let mut hollow = state.clone();
    hollow.free_expired(now_ms);
    let mut unexpired = state.clone();
    unexpired.drop_expired(now_ms);
    let tells_nothing = hollow.tells_nothing() && conflict != Conflict::Lww;
    let mut savings = vec![
        ("the versions that writes and merges have dropped", state.clone()),
        ("the bytes of expired values", hollow),
        ("expired versions", unexpired),
    ];
    savings.extend(tells_nothing.then(|| ("a state that tells nothing", State::default())));
    savings
}

/// The items that a reader gets, with their values and expiries.
fn shown(state: &State, now_ms: u64) -> Vec<(Dot<Actor>, Vec<u8>, Option<u64>)> {
    let items = state.visible_at(now_ms);
    items.map(|(dot, version)| (*dot, version.value.to_vec(), version.expires_ms())).collect()
}

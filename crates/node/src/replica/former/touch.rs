//! Prolongs the versions of a key. A touch writes no dot, so it adds and replaces nothing.

use dynkv_proto::{Actor, Conflict, Stamp, State};
use dynkv_vclock::Dot;

use crate::{
    planted::{self, Bug},
    record::Record,
    replica::{
        former::simpler_rules,
        former::write::{WriteError, WrittenVersion},
        records::NewRecord,
        sizes::Weight,
        store::intact,
    },
};

/// A touch to apply.
#[derive(Clone, Copy)]
pub(crate) struct TouchToWrite {
    pub(crate) until_ms: u64,
    pub(crate) conflict: Conflict,
    /// A time that has certainly passed.
    pub(crate) now_ms: u64,
}

impl TouchToWrite {
    /// Returns `None` in place of the record if no expiry was raised.
    pub(super) fn apply(
        self,
        before: Option<Record>,
        stamp: Stamp,
    ) -> Result<(WrittenVersion, Option<NewRecord>), WriteError> {
        let mut state = match &before {
            Some(record) => intact(record.decode_state()?)?,
            None => State::default(),
        };
        let replaced = Some(Weight::of(&state));
        let mut changed = state.touch(self.now_ms, self.until_ms, false);
        if planted::is(Bug::HollowIsTouched) {
            simpler_rules::prolong_hollow(&mut state, |_| Some(self.until_ms));
            changed = true;
        }
        if changed && planted::is(Bug::TouchWritesVersions) {
            simpler_rules::write_again(&mut state, Actor(self.until_ms, 0));
        }
        // Replicas acknowledge the state by one of its dots.
        let dot = state.visible_at(self.now_ms).next().map(|(dot, _)| *dot);
        let dot = dot.unwrap_or(Dot::new(Actor::default(), 0));
        let record =
            Record { local_actor: before.and_then(|it| it.local_actor), state: state.encode() };
        let written = WrittenVersion::without_context(record.state.clone(), stamp, dot);
        Ok((written, changed.then(|| NewRecord::new(record, &state, replaced))))
    }
}

//! Writes a new version to one node: into a record, or as a hint for a home replica.
//!
//! A node refuses a state that was read before a round of garbage collection in which it takes
//! part. Then the state is read again, and sent if it still contains the version.

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Actor, Conflict, DecodeError, FailureCode, MapLife, State};
use dynkv_replica::{
    hints::HintError,
    partitions::{MergeError, Standing},
    promises::Claim,
    record::{Incoming, Key},
};
use dynkv_ring::NodeId;
use dynkv_store::{Durability, Purpose, StorageError};
use dynkv_vclock::Dot;

use crate::{
    background::Work,
    core::Core,
    peers::PeerError,
    remote::{self, SendError, SendOptions, Source, StampedState},
};

/// Why a state that was read again does not count.
const NOT_HERE: &str = "the version is not on the coordinator's disk: its write has failed, or it was replaced and removed";

/// A new version that is sent to replicas.
#[derive(Clone)]
pub(super) struct NewVersion<'a> {
    pub(super) core: &'a Core,
    pub(super) key: &'a Key,
    pub(super) conflict: Conflict,
    pub(super) dot: Dot<Actor>,
    /// The state that contains the version.
    pub(super) stamped: StampedState,
    /// Where the state can be read again.
    pub(super) source: Source,
}

impl NewVersion<'_> {
    /// Merges the state into this node's record. Returns the standing of this node.
    pub(super) async fn write_here(self, durability: Durability) -> Result<Standing, String> {
        let written = match self.merge(self.stamped.clone(), durability).await {
            Err(MergeError::Behind(_)) => {
                match remote::read_local(self.core, self.key, &self.source) {
                    Ok(Some(stamped))
                        if contains(&stamped.state, &self.stamped.state, self.dot) =>
                    {
                        self.merge(stamped, durability).await
                    }
                    Ok(_) => Err(StorageError::Failed { reason: NOT_HERE.into() }.into()),
                    Err(error) => Err(error.into()),
                }
            }
            written => written,
        };
        written.map_err(|error| error.to_string())
    }

    /// Stores the state on this node as a hint for `home`.
    pub(super) async fn keep_hint_here(self, home: NodeId) -> Result<(), String> {
        let kept = match self.merge_hint(home, self.stamped.clone()).await {
            Err(HintError::Refused(MergeError::Behind(_))) => {
                match remote::read_local(self.core, self.key, &self.source) {
                    Ok(Some(stamped))
                        if contains(&stamped.state, &self.stamped.state, self.dot) =>
                    {
                        self.merge_hint(home, stamped).await
                    }
                    Ok(_) => return Err(NOT_HERE.into()),
                    Err(error) => return Err(error.to_string()),
                }
            }
            kept => kept,
        };
        kept.map_err(|error| error.to_string())
    }

    /// Sends the state to another node. Returns the standing of that node.
    pub(super) async fn send(
        self,
        to: NodeId,
        options: SendOptions,
        claim: Option<Box<Claim>>,
    ) -> Result<Standing, String> {
        let NewVersion { core, key, dot, stamped, source, .. } = self;
        let _permit = match options.class {
            Class::Foreground => None,
            // The client has its answer.
            Class::Background => match core.background.permit(Work::HintPlacement).await {
                Some(permit) => Some(permit),
                None => return Err("too much background work is waiting".into()),
            },
        };
        let sent = stamped.state.clone();
        match remote::send_claiming(core, to, key, &source, stamped, options, claim).await {
            // The pointers differ only if the state was read again. Comparing the bytes would take
            // long.
            Ok((reply, taken))
                if taken.as_ptr() == sent.as_ptr() || contains(&taken, &sent, dot) =>
            {
                Ok(Standing::of(reply.stamp))
            }
            Ok(_) => Err(NOT_HERE.into()),
            Err(SendError::Peer(PeerError::Refused(failure))) => {
                if failure.code == FailureCode::HintsFull {
                    core.peers.hints_full(to);
                }
                Err(failure.message)
            }
            Err(error) => Err(error.to_string()),
        }
    }

    async fn merge(
        &self,
        stamped: StampedState,
        durability: Durability,
    ) -> Result<Standing, MergeError> {
        let incoming = verify(stamped)?;
        self.core
            .replica
            .merge(self.key, incoming, self.conflict, durability, Purpose::NewValue)
            .await
    }

    async fn merge_hint(&self, home: NodeId, stamped: StampedState) -> Result<(), HintError> {
        let incoming = verify(stamped)?;
        self.core.replica.merge_hint(self.key, home, incoming, self.conflict).await
    }
}

fn verify(stamped: StampedState) -> Result<Incoming, StorageError> {
    let damaged = |error: DecodeError| StorageError::Damaged { reason: error.to_string() };
    Incoming::verify(stamped.state, stamped.marks).map_err(damaged)
}

/// Whether a state contains the version `dot` of the `written` one, or has replaced it. A touch has
/// no dot of its own, so the expiries count, too. As in a merge, any expiry is later than none.
fn contains(state: &Bytes, written: &Bytes, dot: Dot<Actor>) -> bool {
    let [Ok(state), Ok(written)] = [state, written].map(|it| State::decode(it.clone())) else {
        return false;
    };
    // The elements of a map with one life follow its setting, and so can be shortened.
    let has_life = MapLife::of(written.context()).is_open();
    let only_rising = written.siblings().iter().filter(|(_, it)| !has_life || it.is_setting());
    let mut expiries = only_rising.filter_map(|(dot, written)| {
        Some((state.siblings().get(dot)?.expires_ms(), written.expires_ms()))
    });
    state.context().contains(&dot) && expiries.all(|(found, written)| found >= written)
}

#[cfg(test)]
mod tests {
    use dynkv_proto::{PutId, Version};
    use dynkv_state::{Change, ChangeId, Delivery, Facts, MapExpiry, Operation};
    use dynkv_vclock::CausalContext;

    use super::*;

    #[test]
    fn only_a_touched_or_a_shortened_map_stands_for_a_touch() {
        let mut facts = Facts::at(1);
        facts.one_life = true;
        let set_lifetime = |until_ms| {
            let mut change = Change::new(ChangeId::new(until_ms, 0), Delivery::WithId);
            change.expiry = MapExpiry::Sliding(until_ms);
            Operation::Change(change.assign("field", "value"))
        };
        let mut state = State::default();
        let writes = [set_lifetime(1000), Operation::Touch(2000), set_lifetime(500)];
        let [(untouched, _), (touched, dot), (shortened, _)] = writes.map(|operation| {
            let receipt = state.write(&operation, &facts, Actor(1, 0)).unwrap();
            (state.encode(), receipt.dot.unwrap())
        });
        assert!(contains(&touched, &touched, dot) && contains(&shortened, &touched, dot));
        assert!(!contains(&untouched, &touched, dot));
    }

    #[test]
    fn untouched_copy_does_not_stand_for_a_touch() {
        let dot = Dot { actor: Actor(1, 0), counter: 1 };
        let [unlimited, untouched, touched] = [None, Some(1000), Some(2000)].map(|expires_ms| {
            let (mut state, mut version) = (State::default(), Version::new(PutId(1), "value"));
            version.set_expires_ms(expires_ms);
            state.put(dot.actor, &CausalContext::new(), version, Conflict::Siblings).unwrap();
            state.encode()
        });
        assert!(contains(&touched, &untouched, dot) && contains(&touched, &touched, dot));
        assert!(!contains(&untouched, &touched, dot));
        // The first touch of a map gives its elements an expiry.
        assert!(!contains(&unlimited, &touched, dot) && contains(&touched, &unlimited, dot));
        assert!(!contains(&State::default().encode(), &touched, dot));
    }
}

//! Collects the promises of the home replicas, during the read of a conditional write or a turn.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    Ballot, Digest, FailureCode, Frame, Promise, PromiseReply, ReplicaGet, ReplicaGetReply,
};
use dynkv_replica::partitions::Standing;
use dynkv_ring::NodeId;
use parking_lot::Mutex;

use crate::{
    core::Core,
    peers::{Patience, PeerError},
};

/// One ballot of a leader.
pub(crate) struct PromiseRound {
    pub(crate) ballot: Ballot,
    pub(crate) if_tag: Digest,
    pub(crate) tombstone: bool,
    /// How long the turn lasts, if the ballot is for one.
    pub(crate) turn: Option<Duration>,
    /// The home replicas that are asked for a promise.
    pub(crate) voters: Vec<NodeId>,
    /// The number of promises that the write needs.
    pub(crate) needed: u8,
    pub(crate) epoch: u64,
    pub(crate) replies: Mutex<Replies>,
}

/// What the home replicas have answered.
#[derive(Default)]
pub(crate) struct Replies {
    pub(super) promised: BTreeSet<NodeId>,
    /// The replicas that cannot store the write, or have no copy of the partition yet.
    pub(super) unable: BTreeSet<NodeId>,
    /// The highest ballot that has a promise in place of this one.
    pub(crate) rival: Option<Ballot>,
}

impl PromiseRound {
    /// Notes the ballot that `home` has promised with this standing.
    pub(crate) fn note(&self, home: NodeId, promised: Option<Ballot>, standing: Standing) {
        let mut replies = self.replies.lock();
        match promised.filter(|_| standing != Standing::LacksData) {
            None => drop(replies.unable.insert(home)),
            Some(ballot) if ballot != self.ballot => replies.rival = replies.rival.max(promised),
            Some(_) if standing == Standing::At(self.epoch) => drop(replies.promised.insert(home)),
            Some(_) => {}
        }
    }

    /// Asks `home` for its promise and its state.
    pub(super) async fn ask(
        &self,
        core: &Core,
        home: NodeId,
        get: ReplicaGet,
        timeout: Duration,
    ) -> Result<(ReplicaGetReply, Bytes), PeerError> {
        let mut request = Promise::new(get, self.ballot, self.if_tag, self.tombstone);
        request.turn_ms = self.turn.map(|lasts| lasts.as_millis() as u32);
        let (frame, patience) = (Frame::new(&request, Bytes::new()), Patience::WhileHeard);
        let answer = core.peers.call_with(home, Class::Foreground, frame, timeout, patience).await;
        if let Err(PeerError::Refused(refusal)) = &answer
            && matches!(refusal.code, FailureCode::NotServing | FailureCode::Storage)
        {
            self.note(home, None, Standing::Fallback);
        }
        let answer = answer?;
        let reply: PromiseReply = answer.message()?;
        self.note(home, reply.promised, Standing::of(reply.get.stamp));
        Ok((reply.get, answer.body))
    }
}

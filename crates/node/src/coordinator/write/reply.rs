//! The reply to a write.

use bytes::Bytes;
use dynkv_proto::{ContextToken, Digest, EditMapReply, EndTurnReply, Frame, PutReply, State};
use dynkv_replica::{WrittenVersion, record::shown};
use dynkv_ring::{NodeId, Position};

use crate::coordinator::{quorum::Need, trace::Trace};

/// What the client expects.
#[derive(Clone, Copy)]
pub(crate) enum Reply {
    /// The context for its next put.
    Put,
    /// The new quantities of a map, and its expiry.
    Quantities,
    /// The values of the key, as from a get.
    Values,
    /// The end of its turn.
    TurnEnded,
}

/// All parts of a reply except the number of acknowledgements.
pub(super) struct PendingReply {
    pub(super) kind: Reply,
    pub(super) version: WrittenVersion,
    pub(super) possible_duplicate: bool,
    pub(super) position: Position,
    pub(super) now_ms: u64,
    pub(super) me: NodeId,
    pub(super) forwarded: bool,
    pub(super) view: Digest,
    pub(super) trace: Trace,
}

impl PendingReply {
    pub(super) fn frame(self, Need { replicas, homes, durable }: Need) -> Frame {
        let PendingReply { possible_duplicate, position, me, view, .. } = self;
        let WrittenVersion { state, receipt, .. } = self.version;
        let (coordinator, trace) = (self.forwarded.then_some(me), self.trace.steps());
        let put = |trace| {
            let token = ContextToken::new(position, receipt.context, receipt.time, Some(me));
            let context = token.encode().into();
            let (actor, counter) = receipt.dot.map(|it| (it.actor, it.counter)).unwrap_or_default();
            PutReply {
                context,
                actor,
                counter,
                replicas,
                homes,
                durable,
                possible_duplicate,
                view,
                coordinator,
                trace,
            }
        };
        match self.kind {
            Reply::Put => Frame::new(&put(trace), Bytes::new()),
            Reply::Quantities => {
                let mut reply = EditMapReply::new(put(trace), receipt.quantities);
                reply.expires_ms = receipt.expires_ms;
                Frame::new(&reply, Bytes::new())
            }
            Reply::TurnEnded => Frame::new(&EndTurnReply { view }, Bytes::new()),
            Reply::Values => {
                let state = State::decode(state).expect("this node has just encoded it");
                let now_ms = if state.has_expiry() { self.now_ms } else { 0 };
                let (mut reply, body) = shown(&state, position, now_ms, Some(me), view);
                (reply.replicas, reply.homes) = (replicas, homes);
                (reply.coordinator, reply.trace) = (coordinator, trace);
                Frame::new(&reply, body)
            }
        }
    }
}

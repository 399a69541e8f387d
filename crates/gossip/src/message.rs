//! The messages between nodes, and the effects for the caller.

use crate::map_message::MapMessage;
use crate::{Incarnation, NodeState, Stamp};

/// A message between two nodes. `N` is the type of node ids, `M` that of the payload's messages.
///
/// Any transport will do: messages may get lost, duplicated or delayed. But the transport must tell
/// the receiver which node has sent the message.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Message<N, M> {
    /// A part of an exchange.
    Exchange(Exchange<N, M>),
    /// The sender has no answer from `target`, and asks the receiver to try.
    Try {
        /// The silent node.
        target: N,
    },
    /// The receiver should answer, since `asker` has no answer from it.
    Ping {
        /// The node that asked the sender to try.
        asker: N,
    },
    /// The answer to a ping.
    Pong {
        /// As in the ping.
        asker: N,
    },
    /// The answer to [`Try`](Self::Try): `target` is alive.
    Alive {
        /// The node that has answered the sender.
        target: N,
    },
}

/// A message in which two nodes compare their data.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Exchange<N, M> {
    /// The number of the message in its exchange: 0 for the opening, 1 for the first answer.
    pub step: u16,
    /// The comparison of the nodes' states.
    pub states: Option<MapMessage<N, NodeState, Stamp>>,
    /// The comparison of the payload.
    pub payload: Option<M>,
}

/// An action for the caller, or an event.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Effect<N, M> {
    /// Send this message. It may get lost.
    Send {
        /// The receiver.
        to: N,
        /// The message.
        message: Message<N, M>,
    },
    /// The payload has changed.
    PayloadChanged,
    /// A node's state has changed, or is known for the first time.
    StateChanged {
        /// The node.
        id: N,
    },
    /// A node is taken for dead: it was suspected, and has not denied it in time.
    Down {
        /// The node.
        id: N,
    },
    /// A node that was down is alive.
    Up {
        /// The node.
        id: N,
    },
    /// Another run of this node's id has a greater incarnation. The other nodes now ignore the
    /// state of this run. The caller has to [supersede](crate::Gossip::supersede) the other run, or
    /// to stop.
    ///
    /// The other run may have ended before this one began, if the boot counter was lost or restored
    /// with the disk. Or it may be alive. This node cannot tell. But if this run has been in the
    /// cluster for a while without learning of the other, the other came later.
    Superseded {
        /// The state of the other run.
        by: Stamp,
    },
    /// A run of an id [rejects](Stamp::rejects) another run of it. Every node that learns of it
    /// returns this effect, except the rejecting one, and nodes to which this run was unknown: for
    /// them it may have happened long ago.
    ///
    /// If the rejected run is alive to receive this, two processes have run under one id at the
    /// same time. This does not depend on timing: nonces are random, so the rejecting run must have
    /// received a message that was sent after the rejected run had begun. The rejected run should
    /// stop. A run that had ended before does not receive the rejection.
    Conflict {
        /// The id of both runs.
        id: N,
        /// The run that was rejected.
        rejected: Incarnation,
        /// The run that rejected it.
        by: Incarnation,
    },
}

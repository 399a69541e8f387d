//! Messages about transfers: partitions that a node receives or hands over.

use dynkv_ring::NodeId;
use serde::{Deserialize, Serialize};

use crate::array::{array, message};

/// How far the transfer of a partition between two nodes has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TransferState {
    /// The responder copies the partition from the peer.
    #[serde(rename = "r")]
    Receiving,
    /// The responder has copied the partition and waits until its replicas have agreed on the next
    /// configuration.
    #[serde(rename = "a")]
    Received,
    /// The responder still serves the partition, until the peer does.
    #[serde(rename = "s")]
    Serving,
    /// The responder no longer serves the partition. It sends the peer what it lacks, then drops
    /// the partition.
    #[serde(rename = "h")]
    HandingOver,
}

array! {
    /// The partitions that are in the same state between the responder and one peer.
    exhaustive pub Transfer {
        /// The state of the partitions.
        state: TransferState,
        /// The other node.
        peer: NodeId,
        /// The partitions, sorted.
        partitions: Vec<u32>,
        /// While receiving: the partitions that have been copied completely from this peer.
        read: Vec<u32>,
        /// The number of records moved between the two nodes since these transfers began.
        records: u64,
        /// The total length of their states, in bytes.
        bytes: u64,
        /// The bytes moved per second, over the last ten seconds.
        rate_bytes: u64,
        /// The time since the last progress, in milliseconds.
        idle_ms: u64,
        /// Whether there was no progress for so long that an operator should look.
        stalled: bool,
        /// Why the transfer waits, or its latest error; may be empty.
        reason: String,
    }
}

message! {
    /// Asks a node for its transfers.
    exhaustive TRANSFERS, Transfers => TransfersReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// The transfers of a node.
    exhaustive TRANSFERS_REPLY, TransfersReply {
        /// The responder.
        node: NodeId,
        /// The limit for received bytes per second; `None` if only the load by clients limits it.
        limit_bytes: Option<u64>,
        /// The number of partitions that the node will serve but does not serve yet.
        to_receive: u32,
        /// The number of partitions that the node holds but will not serve any more.
        to_give_up: u32,
        /// The transfers, sorted by state and peer. A partition that is copied from several nodes
        /// is in several transfers.
        transfers: Vec<Transfer>,
        /// Whether the node knows of any partition that is not where the ring wants it, even if
        /// other nodes have to move it.
        misplaced: bool = false,
        /// The share of background work in the node's time while clients are active, in percent.
        background_share: u8 = 0,
        /// The number of partitions whose data is lost, because all disks that had it were
        /// replaced. They are empty now. Only the node that finds a loss counts it, until it
        /// restarts.
        lost: u64 = 0,
    }
}

message! {
    /// Limits the bytes per second that a node receives in transfers, until it restarts.
    exhaustive LIMIT_TRANSFERS, LimitTransfers => LimitTransfersReply {
        /// Bytes per second; `None` for no limit.
        limit_bytes: Option<u64>,
    }
}

message! {
    /// The limit is in force.
    exhaustive LIMIT_TRANSFERS_REPLY, LimitTransfersReply {
        /// The previous limit.
        before_bytes: Option<u64>,
    }
}

message! {
    /// Sets the share of background work in a node's time, until it restarts.
    exhaustive SET_BACKGROUND_SHARE, SetBackgroundShare => SetBackgroundShareReply {
        /// 1 to 100 percent. It applies while clients are active.
        percent: u8,
    }
}

message! {
    /// The share is in force.
    exhaustive SET_BACKGROUND_SHARE_REPLY, SetBackgroundShareReply {
        /// The previous share, in percent.
        before_percent: u8,
    }
}

message! {
    /// Asks a node for its finished transfers and its pace.
    exhaustive PROGRESS, Progress => ProgressReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// The finished transfers and the pace of a node.
    exhaustive PROGRESS_REPLY, ProgressReply {
        /// For each source, the partitions that have left the state
        /// [`Receiving`](TransferState::Receiving). Empty once nothing is left to receive.
        finished: Vec<(NodeId, Vec<u32>)>,
        /// The share of [`SetBackgroundShare`]; `None` if the node has that of its configuration.
        pace: Option<u8>,
    }
}

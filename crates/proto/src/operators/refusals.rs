//! Messages about the commands that the Redis ports have refused.

use crate::array::{array, message};

array! {
    /// The refusals of one command in one bucket, by one gateway and with one first word.
    #[derive(Default)]
    pub RefusedCommand {
        /// A random number of the gateway. Several nodes may have a report from it.
        gateway: u64,
        /// The bucket of the connection.
        bucket: String,
        /// The name of the command, in upper case.
        command: String,
        /// The first word of the error.
        code: String,
        /// The rest of the latest error.
        reason: String,
        /// The refusals since the last hour without one.
        count: u64,
        /// The time of the latest refusal, in milliseconds since 1970.
        latest_ms: u64,
    }
}

impl RefusedCommand {
    /// Limit for the bytes of each text.
    pub const TEXT_BYTES_MAX: usize = 512;

    /// Whether both count the same refusals, perhaps at different times.
    pub fn counts_same(&self, other: &RefusedCommand) -> bool {
        self.gateway == other.gateway
            && self.bucket == other.bucket
            && self.command == other.command
            && self.code == other.code
    }
}

message! {
    /// Asks a node for the commands that the Redis ports have refused.
    #[derive(Default)]
    REFUSALS, Refusals => RefusalsReply {
        /// Those of the sender's port. The node keeps them for 30 s.
        refused: Vec<RefusedCommand>,
    }
}

message! {
    /// The refusals that gateways have reported to one node.
    #[derive(Default)]
    REFUSALS_REPLY, RefusalsReply {
        /// Empty unless the sender may inspect the cluster, and reports nothing.
        refused: Vec<RefusedCommand>,
    }
}

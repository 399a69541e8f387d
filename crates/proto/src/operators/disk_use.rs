//! Messages about the data that a node keeps because a member is absent, or garbage is overdue.

use dynkv_ring::NodeId;

use crate::array::{array, message};

message! {
    /// Asks a node what it keeps because members are absent.
    #[derive(Default)]
    DISK_USE, DiskUse => DiskUseReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// The data that a node keeps for absent members. The counts are zero while none is absent.
    #[derive(Default)]
    DISK_USE_REPLY, DiskUseReply {
        /// The members that the node cannot reach.
        absent: Vec<NodeId>,
        /// The hints for them.
        hints: u64,
        /// The bytes of the states in those hints.
        hint_bytes: u64,
        /// The records of deleted keys. Large stores estimate the number from a sample.
        tombstones: u64,
        /// The hollow versions in records, from the same sample.
        hollow_versions: u64,
        /// The free bytes of the disk; `None` if the store has no limit.
        free_bytes: Option<u64>,
        /// By how many bytes a second the data has grown in the last minutes, or since a member is
        /// absent. `None` until the node has measured that.
        growth_bytes_per_s: Option<u64>,
        /// The oldest garbage whose time has come; `None` if there is none.
        overdue: Option<Overdue> = None,
    }
}

array! {
    /// The oldest garbage that a node has found in its latest searches.
    pub Overdue {
        /// How long ago it could have been removed.
        overdue_ms: u64,
        /// The cause, as an index into [`OverdueCause::ALL`].
        cause_code: u8,
    }
}

impl Overdue {
    /// Garbage that is overdue by this time.
    pub fn new(overdue_ms: u64, cause: OverdueCause) -> Overdue {
        Overdue { overdue_ms, cause_code: cause as u8 }
    }

    /// Why the garbage is still there; `None` if only a newer version knows the cause.
    pub fn cause(&self) -> Option<OverdueCause> {
        OverdueCause::ALL.get(usize::from(self.cause_code)).copied()
    }
}

/// Why garbage is overdue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OverdueCause {
    /// Rounds succeed, but have not come to it yet.
    #[default]
    Backlog,
    /// Rounds wait for a member that is down, is being refilled, or has partitions to hand over.
    Member,
    /// A member refuses the rounds, or does not answer them.
    Refusal,
    /// The replicas have different states of the keys.
    Difference,
    /// The clock of a member is behind, so that values have not expired for all members.
    Clock,
}

impl OverdueCause {
    /// All causes, in the order of their codes.
    pub const ALL: &[OverdueCause] =
        &[Self::Backlog, Self::Member, Self::Refusal, Self::Difference, Self::Clock];

    /// The cause in one word, for metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Backlog => "backlog",
            Self::Member => "member",
            Self::Refusal => "refusal",
            Self::Difference => "difference",
            Self::Clock => "clock",
        }
    }
}

//! The labels of metrics.

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};

/// The operation of a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum Operation {
    Get,
    Put,
    Delete,
    List,
}

/// The outcome of a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum RequestOutcome {
    /// The request succeeded.
    Done,
    /// The request failed, and has changed nothing.
    NotDone,
    /// The request failed, but may have taken effect.
    Unknown,
    /// This node passed the request to another coordinator, which counts it, too.
    Forwarded,
}

/// Labels of [`Metrics::requests`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct RequestLabels {
    pub(super) operation: Operation,
    pub(super) outcome: RequestOutcome,
}

/// The label of metrics by [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct OperationLabel {
    pub(super) operation: Operation,
}

/// Limit for the buckets that a metric of sizes names.
pub(crate) const BUCKET_LABELS_MAX: usize = 64;

/// The label of metrics by region.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct RegionLabel {
    /// The name of the region.
    pub(crate) region: String,
}

/// The labels of a client's credential.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct CredentialLabels {
    /// The name of the client.
    pub(crate) client: String,
    /// `token` or `certificate`.
    pub(crate) credential: String,
}

/// The label of metrics by bucket.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct BucketLabel {
    /// Beyond 64 buckets, the further ones count together as `/other`.
    bucket: String,
}

impl BucketLabel {
    pub(crate) fn of(bucket: &str) -> BucketLabel {
        BucketLabel { bucket: bucket.into() }
    }

    /// Stands for all further buckets. No bucket has this name.
    pub(crate) fn others() -> BucketLabel {
        BucketLabel::of("/other")
    }
}

/// Why a round of garbage collection was abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum Abandoned {
    /// A member did not answer.
    Unreachable,
    /// A member has promised this round or a later one, or has another history.
    Refused,
    /// The members hold different states of every key.
    Differs,
}

/// Labels of [`Metrics::gc_abandoned`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct AbandonedLabel {
    pub(crate) reason: Abandoned,
}

/// Labels of [`Metrics::gc_overdue_seconds`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct CauseLabel {
    /// `backlog`, `member`, `refusal`, `difference` or `clock`.
    pub(crate) cause: &'static str,
}

/// A kind of background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelValue)]
pub(crate) enum Work {
    /// Updating replicas that returned an older state to a read.
    ReadRepair,
    /// Storing hints on fallbacks after the answer to a put.
    HintPlacement,
    /// Delivering hints to their targets.
    HintDelivery,
    /// Comparing replicas, and exchanging the states that differ.
    AntiEntropy,
    /// Copying partitions of which this node will become a member.
    Joining,
    /// Building and checking Merkle trees.
    TreeUpkeep,
    /// Removing tombstones and old context entries.
    GarbageCollection,
    /// Answering a peer that lacks data which it should have.
    AnswerRepair,
    /// Answering a peer that will become a member of a partition with enough replicas.
    AnswerJoining,
    /// Writing a snapshot of the store.
    Snapshot,
}

/// The label of metrics by [`Work`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct WorkLabel {
    pub(crate) work: Work,
}

/// Whether a client's request can change its bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum Access {
    Read,
    Write,
}

/// Labels of [`Metrics::bucket_requests`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct BucketRequestLabels {
    pub(super) bucket: String,
    pub(super) access: Access,
}

//! Messages for backups: the names of all buckets, and snapshots of a node's store.

use crate::{
    Blob, RunState,
    array::{array, message},
};

message! {
    /// Asks a node for the buckets of which it stores keys.
    exhaustive LIST_BUCKETS, ListBuckets => ListBucketsReply {
        /// [`ListBucketsReply::next`] of the previous page; `None` for the first page.
        after: Option<Blob>,
    }
}

message! {
    /// A page of bucket names. The same name can be on several pages.
    exhaustive LIST_BUCKETS_REPLY, ListBucketsReply {
        /// The names, in byte order.
        buckets: Vec<String>,
        /// Where the next page begins; `None` after the last page.
        next: Option<Blob>,
    }
}

message! {
    /// Lets a node stop writing to its disk, until [`CreateSnapshot`] arrives or the time is over.
    /// While all nodes are stopped, their snapshots show the same moment.
    exhaustive FREEZE, Freeze => FreezeReply {
        /// The longest time, in milliseconds. Nodes allow at most a second.
        timeout_ms: u32,
    }
}

message! {
    /// The node has stopped writing.
    exhaustive FREEZE_REPLY, FreezeReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// Takes a snapshot of a node's store. The answer comes at once; [`Snapshots`] shows when the
    /// file is complete.
    exhaustive CREATE_SNAPSHOT, CreateSnapshot => CreateSnapshotReply {
        /// The name of the snapshot, a part of its file name.
        name: String,
    }
}

message! {
    /// The snapshot is taken, and the node writes its file.
    exhaustive CREATE_SNAPSHOT_REPLY, CreateSnapshotReply {
        /// Whether the node has written nothing since it was stopped by [`Freeze`].
        frozen: bool,
        /// The path of the file on the node's host.
        path: String,
    }
}

message! {
    /// Asks a node for its snapshots.
    exhaustive SNAPSHOTS, Snapshots => SnapshotsReply {
        /// Unused.
        reserved: u8,
    }
}

array! {
    /// A snapshot on a node's disk.
    exhaustive pub SnapshotInfo {
        /// Its name.
        name: String,
        /// When it was taken, in milliseconds since 1970.
        time_ms: u64,
        /// The size of its file, in bytes.
        bytes: u64,
        /// Whether the file is complete.
        state: RunState,
        /// Why it failed, or empty.
        error: String,
        /// The path of the file on the node's host.
        path: String,
    }
}

message! {
    /// The snapshots of a node.
    exhaustive SNAPSHOTS_REPLY, SnapshotsReply {
        /// The snapshots, oldest first.
        snapshots: Vec<SnapshotInfo>,
    }
}

//! Messages that take snapshots and stores off a node.
//!
//! A *name* is that of a snapshot, or that of the folder of a store that was set aside. Only the
//! name of a store contains a dot.

use dynkv_ring::NodeId;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::{
    CreateSnapshotReply,
    array::{array, message},
};

/// The length of each piece of a file, except for the last piece.
pub const PIECE_BYTES: u64 = 256 * 1024;

/// The checksum by which node and client compare a piece.
pub fn piece_checksum(piece: &[u8]) -> u64 {
    xxh3_64(piece)
}

/// The checksums of a file whose bytes arrive in pieces.
#[derive(Clone, Default)]
pub struct FileSum {
    /// The hash of all bytes but `last`.
    sum: Xxh3,
    /// The last eight bytes.
    last: Vec<u8>,
}

impl FileSum {
    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.last.extend_from_slice(bytes);
        let before = self.last.len().saturating_sub(8);
        self.sum.update(&self.last[..before]);
        self.last.drain(..before);
    }

    /// The xxh3-64 hash of all bytes.
    pub fn checksum(&self) -> u64 {
        let mut sum = self.sum.clone();
        sum.update(&self.last);
        sum.digest()
    }

    /// Whether the bytes end with their own checksum, as those of an undamaged snapshot do.
    pub fn is_sealed(&self) -> bool {
        self.last == self.sum.digest().to_be_bytes()
    }
}

/// Whether `name` has 1 to 64 letters, digits, `-` and `_`.
pub fn is_snapshot_name(name: &str) -> bool {
    let is_good = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    (1..=64).contains(&name.len()) && name.chars().all(is_good)
}

/// Whether `name` can be the folder of a store that was set aside.
pub fn is_store_name(name: &str) -> bool {
    let rest = ["store.aside-", "store.damaged-"].iter().find_map(|start| name.strip_prefix(start));
    rest.is_some_and(is_snapshot_name)
}

/// Implements `new` with one argument for each of these fields.
macro_rules! constructors {
    ($($name:ident($($field:ident: $type:ty),+))+) => {$(
        impl $name {
            /// Makes the value from its fields.
            pub fn new($($field: $type),+) -> $name {
                $name { $($field),+ }
            }
        }
    )+};
}

message! {
    /// Like [`CreateSnapshot`](crate::CreateSnapshot), but marks the file as one of a set.
    TAKE_SNAPSHOT, TakeSnapshot => CreateSnapshotReply {
        /// The name of the snapshot.
        name: String,
        /// A random number that is the same for all nodes, and differs for each snapshot.
        set: u64,
        /// The nodes that have confirmed a [`Freeze`](crate::Freeze) before this request was sent.
        frozen: Vec<NodeId>,
    }
}

impl TakeSnapshot {
    /// Makes the `set` of a backup from a random number. A node deletes such a snapshot when its
    /// disk runs short of space. The number is even, and `dyn` gives other snapshots odd ones.
    pub fn backup_set(random: u64) -> u64 {
        (1 << 52) | (random & 0xff_ffff_fffe)
    }

    /// Whether `set` comes from [`backup_set`](TakeSnapshot::backup_set).
    pub fn is_backup_set(set: u64) -> bool {
        set == TakeSnapshot::backup_set(set)
    }
}

message! {
    /// Asks a node for the stores that it has set aside.
    #[derive(Default)]
    STORES_ASIDE, StoresAside => StoresAsideReply {
        /// Unused.
        reserved: u8,
    }
}

array! {
    /// A store that was set aside.
    pub StoreAside {
        /// The name of its folder.
        name: String,
        /// When its files were last written, in milliseconds since 1970.
        time_ms: u64,
        /// The size of its files.
        bytes: u64,
        /// The path of the folder on the node's host.
        path: String,
        /// Whether a client has confirmed that it has a verified copy.
        fetched: bool,
    }
}

message! {
    /// The stores that a node has set aside.
    STORES_ASIDE_REPLY, StoresAsideReply {
        /// The stores, in the order of their names.
        stores: Vec<StoreAside>,
        /// The time of the latest [`NoteBackup`], or 0.
        backup_ms: u64,
    }
}

message! {
    /// Opens a snapshot or a store for [`FetchPiece`].
    BEGIN_FETCH, BeginFetch => BeginFetchReply {
        /// Its name.
        name: String,
    }
}

array! {
    /// A file or a folder of a snapshot or a store.
    pub FetchEntry {
        /// The path below the store, with `/`. It is empty for the only file of a snapshot.
        path: String,
        /// The size of the file; `None` for a folder.
        bytes: Option<u64>,
    }
}

message! {
    /// The content of a snapshot or a store.
    BEGIN_FETCH_REPLY, BeginFetchReply {
        /// Names this fetch. The node answers `Invalid` if it has forgotten the ticket, or if the
        /// name stands for another snapshot meanwhile.
        ticket: u64,
        /// When the content was written, in milliseconds since 1970.
        time_ms: u64,
        /// [`TakeSnapshot::set`], or 0.
        set: u64,
        /// The number of files of this set that make up the whole cluster at one moment. 0 if this
        /// file may show another moment.
        set_size: u32,
        /// The files and folders. A folder comes before its content.
        entries: Vec<FetchEntry>,
    }
}

message! {
    /// Asks for a piece of a file.
    FETCH_PIECE, FetchPiece => FetchPieceReply {
        /// [`BeginFetchReply::ticket`].
        ticket: u64,
        /// The index of the file in [`BeginFetchReply::entries`].
        entry: u32,
        /// The piece begins at this multiple of [`PIECE_BYTES`].
        piece: u64,
        /// The checksum of the bytes that the client has at this place, if it has any.
        have: Option<u64>,
    }
}

message! {
    /// The body is the piece. It is empty if the checksum equals [`FetchPiece::have`].
    FETCH_PIECE_REPLY, FetchPieceReply {
        /// The [`piece_checksum`] of the node's bytes.
        checksum: u64,
    }
}

message! {
    /// Tells a node that the client has all pieces on its disk, and has verified them.
    END_FETCH, EndFetch => NotedReply {
        /// [`BeginFetchReply::ticket`].
        ticket: u64,
    }
}

message! {
    /// Tells a node that a snapshot of the whole cluster is on another disk.
    NOTE_BACKUP, NoteBackup => NotedReply {
        /// When the snapshot was taken, in milliseconds since 1970.
        time_ms: u64,
    }
}

message! {
    /// The node has noted an [`EndFetch`] or a [`NoteBackup`].
    #[derive(Default)]
    NOTED_REPLY, NotedReply {
        /// Unused.
        reserved: u8,
    }
}

message! {
    /// Deletes a snapshot, or a store that was set aside and was fetched.
    DELETE_SNAPSHOT, DeleteSnapshot => DeleteSnapshotReply {
        /// Its name.
        name: String,
        /// Deletes a snapshot only if it belongs to this set.
        set: Option<u64>,
        /// Deletes a fetched store also while the cluster lacks copies.
        force: bool,
    }
}

message! {
    /// The node does not have the snapshot or the store any more.
    DELETE_SNAPSHOT_REPLY, DeleteSnapshotReply {
        /// The size of the deleted files; `None` if the node had nothing of this name.
        freed_bytes: Option<u64>,
    }
}

constructors! {
    TakeSnapshot(name: String, set: u64, frozen: Vec<NodeId>)
    StoreAside(name: String, time_ms: u64, bytes: u64, path: String, fetched: bool)
    StoresAsideReply(stores: Vec<StoreAside>, backup_ms: u64)
    BeginFetch(name: String)
    FetchEntry(path: String, bytes: Option<u64>)
    BeginFetchReply(ticket: u64, time_ms: u64, set: u64, set_size: u32, entries: Vec<FetchEntry>)
    FetchPiece(ticket: u64, entry: u32, piece: u64, have: Option<u64>)
    FetchPieceReply(checksum: u64)
    EndFetch(ticket: u64)
    NoteBackup(time_ms: u64)
    DeleteSnapshot(name: String, set: Option<u64>, force: bool)
    DeleteSnapshotReply(freed_bytes: Option<u64>)
}

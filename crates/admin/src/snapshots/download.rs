//! Copies the snapshot or the store of one node into a folder.
//!
//! Invariant: a file gets its final name only after each of its pieces was found equal to the
//! node's under one ticket, and after it was synced and read back. Bytes that an earlier attempt
//! has left are compared like new ones, and written again because their sync may have failed.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

use dynkv_client::proto::{
    BeginFetchReply, FailureCode, FetchPiece, FileSum, PIECE_BYTES, is_store_name, piece_checksum,
};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, Error};
use futures_util::{StreamExt, stream};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::folder::{create_private, open_partial, sync};
use super::manifest::{ManifestFile, Part, inside, is_plain, target};
use super::nodes::{disk_answer_time, explain};
use super::progress::Progress;

/// Limit for the pieces of one node that are requested and not yet written.
const PIECES_AT_ONCE: usize = 8;

/// Limit for the nodes that send at the same time.
pub(super) const NODES_AT_ONCE: usize = 4;

/// The attempts for one node, and the pause between them, in which a node can restart.
const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Why the copy of a node was not fetched.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{}", explain(.0))]
    Node(#[from] Error),
    #[error("its copy cannot be written here ({0}): check the folder and its free space")]
    Local(#[from] io::Error),
    #[error(
        "a piece was changed on its way to the disk: check the memory and the disk of this machine"
    )]
    Changed,
    #[error("its file is damaged: check its disk, and take another snapshot")]
    Damaged,
    #[error(
        "{0} is in the folder, but is damaged or is another snapshot of this name: move it away, or choose another folder"
    )]
    Differs(String),
    #[error("the store has a file '{}', whose name is not allowed here", .0.escape_debug())]
    Name(String),
}

impl Failure {
    /// Whether a further attempt cannot succeed either.
    pub(super) fn is_lasting(&self) -> bool {
        matches!(self, Failure::Damaged | Failure::Differs(_))
    }

    /// Whether the node cannot hand out its files, as they are on its disk.
    pub(super) fn is_of_the_files(&self) -> bool {
        match self {
            Failure::Node(error) => error.code() == Some(FailureCode::Storage),
            other => matches!(other, Failure::Name(_)),
        }
    }

    fn may_pass_soon(&self) -> bool {
        use FailureCode::{Forbidden, Storage, UnknownKind};
        let Failure::Node(error) = self else { return false };
        !matches!(error.code(), Some(Forbidden | Storage | UnknownKind))
    }
}

/// The place for the pieces of a file.
#[derive(Clone, Copy)]
enum Sink<'a> {
    /// All pieces are written, but only those that differ cross the network.
    Partial(&'a File),
    /// The file has its final name, and is only compared.
    Final(&'a File, &'a str),
    Nowhere,
}

/// The fetch from one node.
pub(super) struct Download<'a> {
    client: &'a Client,
    node: NodeId,
    name: &'a str,
    progress: &'a Progress,
    /// The bytes that the present attempt has handled.
    handled: Cell<u64>,
    /// The bytes that have crossed the network.
    pub(super) received: Cell<u64>,
}

impl<'a> Download<'a> {
    pub(super) fn new(
        client: &'a Client,
        node: NodeId,
        name: &'a str,
        progress: &'a Progress,
    ) -> Download<'a> {
        Download { client, node, name, progress, handled: Cell::new(0), received: Cell::new(0) }
    }

    /// Reads the node's snapshot, and checks it without keeping it.
    pub(super) async fn check(&self) -> Result<(), Failure> {
        let begun = self.begin().await?;
        let bytes = begun.entries.first().and_then(|entry| entry.bytes).unwrap_or(0);
        let sum = self.pieces(begun.ticket, 0, bytes, Sink::Nowhere).await?;
        if sum.is_sealed() { Ok(()) } else { Err(Failure::Damaged) }
    }

    pub(super) async fn to(&self, folder: &Path) -> Result<Part, Failure> {
        for _ in 1..ATTEMPTS {
            match self.attempt(folder).await {
                Err(failure) if failure.may_pass_soon() => sleep(RETRY_PAUSE).await,
                ended => return ended,
            }
            self.progress.retreat(self.handled.take());
        }
        self.attempt(folder).await
    }

    async fn begin(&self) -> Result<BeginFetchReply, Error> {
        self.client.begin_fetch(self.node, self.name, disk_answer_time(self.client)).await
    }

    async fn attempt(&self, folder: &Path) -> Result<Part, Failure> {
        let begun = self.begin().await?;
        let (target, is_store) = (target(self.name, self.node), is_store_name(self.name));
        if !is_store && !matches!(&begun.entries[..], [file] if file.bytes.is_some()) {
            return Err(Failure::Damaged);
        }
        if let Some(odd) = begun.entries.iter().find(|entry| is_store && !is_plain(&entry.path)) {
            return Err(Failure::Name(odd.path.clone()));
        }
        let is_final = inside(folder, &target)?.exists();
        let working = if is_final { target.clone() } else { format!("{target}.partial") };
        let mut folders = vec![folder.to_owned()];
        if is_store {
            folders.push(inside(folder, &working)?);
            create_private(&folders[1])?;
        }
        let mut files = Vec::new();
        for (index, entry) in (0..).zip(&begun.entries) {
            let below = if is_store { format!("/{}", entry.path) } else { String::new() };
            let (place, path) =
                (inside(folder, &format!("{working}{below}"))?, format!("{target}{below}"));
            let Some(bytes) = entry.bytes else {
                create_private(&place)?;
                folders.push(place);
                continue;
            };
            let file = match is_final {
                true if !fs::metadata(&place).is_ok_and(|found| found.len() == bytes) => {
                    return Err(Failure::Differs(path));
                }
                true => File::open(&place)?,
                false => open_partial(&place)?,
            };
            let sink = if is_final { Sink::Final(&file, &path) } else { Sink::Partial(&file) };
            let sum = self.pieces(begun.ticket, index, bytes, sink).await?;
            if !is_store && !sum.is_sealed() {
                return Err(Failure::Damaged);
            }
            if !is_final {
                let read_back = spawn_blocking(move || {
                    file.set_len(bytes)?;
                    file.sync_all()?;
                    sum_of(&place, &Progress::default())
                });
                if read_back.await.map_err(io::Error::from)??.checksum() != sum.checksum() {
                    return Err(Failure::Changed);
                }
            }
            files.push(ManifestFile { path, bytes, xxh3: hex(&sum) });
        }
        folders.iter().try_for_each(|folder| sync(folder))?;
        if !is_final {
            fs::rename(folder.join(&working), folder.join(&target))?;
            sync(folder)?;
        }
        if is_store {
            self.client.end_fetch(self.node, begun.ticket, disk_answer_time(self.client)).await?;
        }
        let view = self.client.view();
        let host = view.membership().member(&self.node).map(|state| state.member.host.clone());
        let BeginFetchReply { time_ms, set, set_size, .. } = begun;
        Ok(Part { node: self.node, host: host.unwrap_or_default(), time_ms, set, set_size, files })
    }

    /// Makes `sink` equal to a file of the node, and returns the checksums of that file.
    async fn pieces(
        &self,
        ticket: u64,
        entry: u32,
        bytes: u64,
        sink: Sink<'_>,
    ) -> Result<FileSum, Failure> {
        let local = match sink {
            Sink::Partial(file) | Sink::Final(file, _) => Some((file, file.metadata()?.len())),
            Sink::Nowhere => None,
        };
        let ask = |piece: u64| async move {
            let offset = piece * PIECE_BYTES;
            let length = PIECE_BYTES.min(bytes - offset);
            let mut own = Vec::new();
            if let Some((mut file, _)) = local.filter(|(_, end)| offset + length <= *end) {
                own.resize(length as usize, 0);
                file.seek(SeekFrom::Start(offset))?;
                match file.read_exact(&mut own) {
                    // A piece whose write has failed may be unreadable until it is written again.
                    Err(_) if matches!(sink, Sink::Partial(_)) => own.clear(),
                    read => read?,
                }
            }
            let have = (!own.is_empty()).then(|| piece_checksum(&own));
            let request = FetchPiece::new(ticket, entry, piece, have);
            let limit = disk_answer_time(self.client);
            let (reply, body) = self.client.fetch_piece(self.node, &request, limit).await?;
            let differs = have != Some(reply.checksum);
            if differs {
                if body.len() as u64 != length || piece_checksum(&body) != reply.checksum {
                    return Err(Failure::Changed);
                }
                self.received.set(self.received.get() + length);
                own = body.into();
            }
            match sink {
                Sink::Partial(mut file) => {
                    file.seek(SeekFrom::Start(offset))?;
                    file.write_all(&own)?;
                }
                Sink::Final(_, path) if differs => return Err(Failure::Differs(path.into())),
                Sink::Final(..) | Sink::Nowhere => {}
            }
            Ok(own)
        };
        let pieces = stream::iter(0..bytes.div_ceil(PIECE_BYTES));
        let (mut pieces, mut sum) = (pieces.map(ask).buffered(PIECES_AT_ONCE), FileSum::default());
        while let Some(piece) = pieces.next().await {
            let piece = piece?;
            sum.update(&piece);
            self.handled.set(self.handled.get() + piece.len() as u64);
            self.progress.advance(piece.len() as u64);
        }
        Ok(sum)
    }
}

/// Reads a whole file, and returns its checksums.
pub(super) fn sum_of(path: &Path, progress: &Progress) -> io::Result<FileSum> {
    let (mut file, mut sum) = (File::open(path)?, FileSum::default());
    let mut piece = vec![0; PIECE_BYTES as usize];
    loop {
        let length = file.read(&mut piece)?;
        if length == 0 {
            return Ok(sum);
        }
        sum.update(&piece[..length]);
        progress.advance(length as u64);
    }
}

/// The checksum as a manifest has it.
pub(super) fn hex(sum: &FileSum) -> String {
    format!("{:016x}", sum.checksum())
}

//! Hands out snapshots and stores that were set aside, and deletes them.
//!
//! Two invariants, for which `docs/internals/protocols/snapshots.md` has the argument:
//!
//! - All pieces that are read under one ticket belong to the same snapshot or store.
//! - A store is deleted only after a client has received all its pieces and has confirmed its copy.

use std::{collections::VecDeque, fs, io, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_datadir::snapshot::{
    file::Reader,
    shelf::{self, Content},
};
use dynkv_proto::{
    BeginFetch, BeginFetchReply, DeleteSnapshot, DeleteSnapshotReply, EndFetch, Failure,
    FailureCode, FetchPiece, FetchPieceReply, NoteBackup, NotedReply, PIECE_BYTES,
    StoresAsideReply, is_store_name, piece_checksum,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    background::Work,
    snapshots::service::{SnapshotService, check_name, on_disk, refused},
};

/// Limit for open fetches. A further one displaces the fetch that has been idle for longest.
const FETCHES_MAX: usize = 16;

/// The time that is charged for encrypting and sending a piece, which cannot be measured here.
const SENDING: Duration = Duration::from_micros(500);

/// The open fetches of a node.
#[derive(Default)]
pub(super) struct Fetches {
    /// The most recently used one is last.
    open: Mutex<VecDeque<Arc<Fetch>>>,
    /// Held while a piece is read, so that fetches together use one thread.
    reading: tokio::sync::Mutex<()>,
}

struct Fetch {
    ticket: u64,
    content: Content,
    /// For each entry and piece, whether it was sent or was found equal.
    served: Mutex<Vec<Vec<bool>>>,
}

/// Not `Stale`, after which a client would repeat the request with the same ticket.
fn stale() -> Failure {
    refused(FailureCode::Invalid, "this fetch has ended, or its files have changed: begin it again")
}

fn check_any_name(name: &str) -> Result<(), Failure> {
    if is_store_name(name) { Ok(()) } else { check_name(name) }
}

impl Fetches {
    fn get(&self, ticket: u64) -> Result<Arc<Fetch>, Failure> {
        let mut open = self.open.lock();
        let at = open.iter().position(|fetch| fetch.ticket == ticket);
        let fetch = at.and_then(|at| open.remove(at)).ok_or_else(stale)?;
        open.push_back(fetch.clone());
        Ok(fetch)
    }
}

impl SnapshotService {
    pub(crate) async fn stores_aside(&self) -> Result<StoresAsideReply, Failure> {
        let Ok(shelf) = self.shelf() else { return Ok(StoresAsideReply::new(Vec::new(), 0)) };
        on_disk(move || Ok(StoresAsideReply::new(shelf.stores(), shelf.backup_ms()))).await
    }

    pub(crate) async fn begin_fetch(
        &self,
        request: BeginFetch,
    ) -> Result<BeginFetchReply, Failure> {
        check_any_name(&request.name)?;
        let shelf = self.shelf()?;
        let content = on_disk(move || {
            let name = &request.name;
            let missing = || io::Error::other(format!("it has no {name}: see `dyn snapshot list`"));
            let path = shelf.find(name).ok_or_else(missing)?;
            if is_store_name(name) { Content::of_store(&path) } else { Content::of_snapshot(&path) }
        });
        let content = content.await?;
        let ticket = self.core.env.random();
        let (set, set_size) =
            content.snapshot.as_ref().map_or((0, 0), |(header, _)| (header.set, header.set_size));
        let reply =
            BeginFetchReply::new(ticket, content.time_ms, set, set_size, content.entries.clone());
        let pieces = content.entries.iter().map(|it| it.bytes.unwrap_or(0).div_ceil(PIECE_BYTES));
        let served = Mutex::new(pieces.map(|pieces| vec![false; pieces as usize]).collect());
        let mut open = self.fetches.open.lock();
        if open.len() == FETCHES_MAX {
            open.pop_front();
        }
        open.push_back(Arc::new(Fetch { ticket, content, served }));
        Ok(reply)
    }

    /// Reads a piece, as background work.
    pub(crate) async fn fetch_piece(
        &self,
        request: FetchPiece,
    ) -> Result<(FetchPieceReply, Bytes), Failure> {
        let fetch = self.fetches.get(request.ticket)?;
        let (index, offset) = (request.entry as usize, request.piece.saturating_mul(PIECE_BYTES));
        let bytes = fetch.content.entries.get(index).and_then(|entry| entry.bytes);
        let Some(left @ 1..) = bytes.and_then(|bytes| bytes.checked_sub(offset)) else {
            return Err(refused(FailureCode::Invalid, "there is no such piece"));
        };
        let background = &self.core.background;
        let _alone = self.fetches.reading.lock().await;
        let _permit = background.permit(Work::Snapshot).await;
        let (begun, shared) = (Instant::now(), fetch.clone());
        let read = on_disk(move || {
            let content = &shared.content;
            let piece = content.read(&content.entries[index], offset, left.min(PIECE_BYTES))?;
            Ok(piece.map(|piece| (piece_checksum(&piece), piece)))
        });
        let (checksum, piece) = read.await?.ok_or_else(stale)?;
        let (body, sending) = match request.have == Some(checksum) {
            true => (Bytes::new(), Duration::ZERO),
            false => (piece.into(), SENDING),
        };
        background.charge(Work::Snapshot, begun.elapsed() + sending);
        fetch.served.lock()[index][request.piece as usize] = true;
        Ok((FetchPieceReply::new(checksum), body))
    }

    pub(crate) async fn end_fetch(&self, request: EndFetch) -> Result<NotedReply, Failure> {
        let fetch = self.fetches.get(request.ticket)?;
        if fetch.served.lock().iter().any(|pieces| pieces.contains(&false)) {
            return Err(refused(FailureCode::Invalid, "not all pieces were fetched"));
        }
        if fetch.content.snapshot.is_none() {
            on_disk(move || shelf::note_fetched(&fetch.content.path)).await?;
        }
        Ok(NotedReply::default())
    }

    pub(crate) async fn note_backup(&self, request: NoteBackup) -> Result<NotedReply, Failure> {
        let (shelf, now_ms) = (self.shelf()?, self.core.env.wall_ms());
        let _alone = self.changing.lock().await;
        let noted = on_disk(move || {
            // An old snapshot may be fetched late. But a time from a wrong clock must not stay.
            let before_ms = Some(shelf.backup_ms()).filter(|before_ms| *before_ms <= now_ms);
            let time_ms = request.time_ms.max(before_ms.unwrap_or(0));
            shelf::note_backup(&shelf.root, time_ms).map(|()| time_ms)
        });
        self.show_backup(noted.await?);
        Ok(NotedReply::default())
    }

    /// Deletes a snapshot or a store. `missing_copies` says why the cluster lacks copies, and is
    /// awaited only for a store.
    pub(crate) async fn delete(
        &self,
        request: DeleteSnapshot,
        missing_copies: impl Future<Output = Option<String>>,
    ) -> Result<DeleteSnapshotReply, Failure> {
        check_any_name(&request.name)?;
        let Ok(shelf) = self.shelf() else { return Ok(DeleteSnapshotReply::new(None)) };
        let _alone = self.changing.lock().await;
        let DeleteSnapshot { name, set, force, .. } = request;
        if !is_store_name(&name) {
            let has_failed = self.forget_failure(&name)?;
            let freed = on_disk(move || {
                let Some(path) = shelf.find(&name) else { return Ok(None) };
                if set.is_some() && set != Some(Reader::open(&path)?.header.set) {
                    return Ok(None);
                }
                let bytes = fs::metadata(&path)?.len();
                fs::remove_file(path).map(|()| Some(bytes))
            });
            return Ok(DeleteSnapshotReply::new(freed.await?.or(has_failed.then_some(0))));
        }
        let (searched, wanted) = (shelf.clone(), name.clone());
        let found = on_disk(move || Ok(searched.stores().into_iter().find(|it| it.name == wanted)));
        let Some(store) = found.await? else { return Ok(DeleteSnapshotReply::new(None)) };
        if !store.fetched {
            let reason = format!(
                "{name} may hold the last copy of a write: first run `dyn snapshot fetch {name} --to DIR`"
            );
            return Err(refused(FailureCode::Storage, reason));
        }
        if !force && let Some(why) = missing_copies.await {
            let reason = format!(
                "{name} stays while the cluster may lack copies ({why}): repeat this when `dyn node removable {}` succeeds",
                shelf.node
            );
            return Err(refused(FailureCode::Quorum, reason));
        }
        on_disk(move || shelf.remove_store(&name)).await?;
        Ok(DeleteSnapshotReply::new(Some(store.bytes)))
    }
}

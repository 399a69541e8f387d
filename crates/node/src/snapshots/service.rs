//! Takes snapshots, and lists them.

use std::{fs, io, ops::ControlFlow, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_datadir::{
    folder,
    snapshot::{
        file::{Header, SPACES, Writer},
        shelf::{PARTIAL, Shelf, absolute},
    },
};
use dynkv_net::slack::slack;
use dynkv_proto::{
    CreateSnapshotReply, Failure, FailureCode, Freeze, FreezeReply, RunState, SnapshotInfo,
    SnapshotsReply, TakeSnapshot, is_snapshot_name,
};
use dynkv_store::{Frozen, Purpose, StorageError, View, explain};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    task::spawn_blocking,
    time::{Instant, sleep},
};

use crate::{background::Work, core::Core, snapshots::fetch::Fetches, tasks};

/// The longest time for which writes may wait so that all nodes take their snapshots at the same
/// moment.
const FREEZE_MAX: Duration = Duration::from_secs(1);

/// Bytes copied in one step: some ten milliseconds.
const STEP_BYTES: u64 = 2 * 1024 * 1024;

/// How often the free space is measured while the snapshot of a backup is on the disk.
const SPACE_PERIOD: Duration = Duration::from_millis(200);

const NO_ROOM: &str = "its disk has no room for both a snapshot and new values: enlarge the disk";

const NO_DISK: &str = "it has no disk: use `dyn export`";

/// Takes snapshots of this node's store, one at a time.
pub(crate) struct SnapshotService {
    pub(super) core: Arc<Core>,
    pub(super) fetches: Fetches,
    /// Held while a file is deleted, or the time of a backup is written.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// The store, while it waits for the other nodes.
    frozen: Mutex<Option<Frozen>>,
    /// The latest snapshot of this process, if it is not complete.
    latest: Mutex<Option<SnapshotInfo>>,
    /// Notified when a file is complete.
    completed: Notify,
}

/// The client adds the name of the node.
pub(super) fn refused(code: FailureCode, reason: impl std::fmt::Display) -> Failure {
    Failure::not_done(code, reason.to_string())
}

/// Runs a function that uses files, on a thread that may wait for the disk.
pub(super) async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let done = spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| refused(FailureCode::Storage, explain(&error)))
}

fn still_writes(name: &str) -> Failure {
    refused(FailureCode::Overloaded, format!("it still writes snapshot {name}: try again later"))
}

impl SnapshotService {
    /// Reads the disk, so call it before the node serves.
    pub(crate) fn new(core: Arc<Core>) -> SnapshotService {
        let service = SnapshotService {
            core,
            fetches: Fetches::default(),
            changing: tokio::sync::Mutex::default(),
            frozen: Mutex::default(),
            latest: Mutex::default(),
            completed: Notify::new(),
        };
        if let Ok(shelf) = service.shelf() {
            shelf.remove_partial();
            service.show_backup(shelf.backup_ms());
        }
        service
    }

    /// Deletes the snapshots of backups before the disk would refuse new values.
    pub(crate) async fn run(self: Arc<Self>) {
        let Ok(shelf) = self.shelf() else { return };
        loop {
            let (shelf, storage) = (shelf.clone(), self.core.replica.storage.clone());
            let alone = self.changing.lock().await;
            let checked = on_disk(move || {
                let mut files = shelf.files_of_backups();
                let doomed = files.pop_if(|_| !storage.has_spare_space());
                doomed.iter().try_for_each(fs::remove_file)?;
                Ok((doomed, files.len()))
            });
            let checked = checked.await;
            drop(alone);
            match checked {
                Ok((Some(path), _)) => {
                    tracing::warn!(path = %path.display(), "deleted the snapshot of a backup, because new values need its space");
                }
                Ok((None, 0)) => self.completed.notified().await,
                _ => sleep(SPACE_PERIOD).await,
            }
        }
    }

    pub(super) fn shelf(&self) -> Result<Shelf, Failure> {
        let root = self.core.data_dir.lock().as_ref().map(|dir| dir.path().to_owned());
        let shelf = root.map(|root| Shelf { root, node: self.core.cluster.me.id });
        shelf.ok_or_else(|| refused(FailureCode::Storage, NO_DISK))
    }

    pub(super) fn show_backup(&self, time_ms: u64) {
        self.core.metrics.backup_time_seconds.set((time_ms / 1000) as i64);
    }

    /// Forgets that the snapshot `name` has failed, and returns whether it had. Refuses while its
    /// file is being written.
    pub(super) fn forget_failure(&self, name: &str) -> Result<bool, Failure> {
        let mut latest = self.latest.lock();
        match latest.as_ref().filter(|latest| latest.name == name).map(|latest| latest.state) {
            Some(RunState::Running) => Err(still_writes(name)),
            Some(_) => Ok(latest.take().is_some()),
            None => Ok(false),
        }
    }

    /// Stops all writing until [`create`](SnapshotService::create), or until the time is over.
    pub(crate) async fn freeze(&self, request: Freeze) -> Result<FreezeReply, Failure> {
        let limit = Duration::from_millis(request.timeout_ms.into()).min(FREEZE_MAX + slack());
        let (began, frozen) = oneshot::channel();
        let storage = &self.core.replica.storage;
        let frozen = match storage.freeze(limit, began) {
            Ok(()) => frozen.await.map_err(|_| StorageError::Closed),
            Err(error) => Err(error),
        };
        let frozen = frozen.map_err(|error| refused(FailureCode::Storage, error))?;
        *self.frozen.lock() = Some(frozen);
        Ok(FreezeReply { reserved: 0 })
    }

    /// Fixes the content of the store, and begins to write it to a file.
    pub(crate) async fn create(
        self: Arc<Self>,
        request: TakeSnapshot,
    ) -> Result<CreateSnapshotReply, Failure> {
        let core = &self.core;
        let frozen = self.frozen.lock().take();
        check_name(&request.name)?;
        let storage = &core.replica.storage;
        storage
            .check_space(Purpose::NewValue)
            .map_err(|problem| refused(FailureCode::Storage, problem))?;
        let identity = core.data_dir.lock().as_ref().map(|dir| dir.identity().clone());
        let mut identity = identity.ok_or_else(|| refused(FailureCode::Storage, NO_DISK))?;
        let shelf = self.shelf()?;
        let (directory, [path, former_path]) = (shelf.folder(), shelf.files_of(&request.name));
        let time_ms = core.env.wall_ms();
        {
            let mut latest = self.latest.lock();
            let running = latest.as_ref().filter(|latest| latest.state == RunState::Running);
            if let Some(running) = running {
                return Err(still_writes(&running.name));
            }
            if path.exists() || former_path.exists() {
                let reason = format!(
                    "there is a snapshot {0} already: choose another name, or run `dyn snapshot delete {0}`",
                    request.name
                );
                return Err(refused(FailureCode::Invalid, reason));
            }
            *latest = Some(SnapshotInfo {
                name: request.name,
                time_ms,
                bytes: 0,
                state: RunState::Running,
                error: String::new(),
                path: absolute(&path),
            });
        }
        let view = match storage.view() {
            Ok(view) => view,
            Err(error) => {
                self.end(RunState::Failed, error.to_string());
                return Err(refused(FailureCode::Storage, error));
            }
        };
        // Checked after the view was opened, so that nothing was written in between.
        let frozen = frozen.is_some_and(|frozen| !frozen.is_over());
        let cluster = core.cluster.view();
        // The level may have risen since the identity was read.
        identity.raise_format(cluster.features.level());
        let has_all = cluster.membership.members().all(|it| request.frozen.contains(&it.member.id));
        // A disk that is not admitted lacks the data of its node.
        let is_part = frozen && core.cluster.is_admitted();
        let set_size = if is_part && has_all { request.frozen.len() as u32 } else { 0 };
        let header = Header { time_ms, identity, set: request.set, set_size };
        let reply = CreateSnapshotReply { frozen, path: absolute(&path) };
        let service = self.clone();
        tasks::spawn(async move {
            match service.write(view, header, &directory, &path).await {
                Ok(()) => {
                    tracing::info!(path = %path.display(), "a snapshot is complete");
                    *service.latest.lock() = None;
                    service.completed.notify_one();
                }
                Err(error) => {
                    let reason = explain(&error);
                    tracing::warn!(path = %path.display(), reason, "a snapshot has failed");
                    service.end(RunState::Failed, reason);
                }
            }
        });
        Ok(reply)
    }

    fn end(&self, state: RunState, error: String) {
        if let Some(latest) = self.latest.lock().as_mut() {
            (latest.state, latest.error) = (state, error);
        }
    }

    /// Writes the file in small steps, as background work.
    async fn write(
        &self,
        view: Box<dyn View>,
        header: Header,
        directory: &Path,
        path: &Path,
    ) -> io::Result<()> {
        let partial = path.with_extension(PARTIAL);
        let is_of_backup = TakeSnapshot::is_backup_set(header.set);
        let (folder, file) = (directory.to_owned(), partial.clone());
        let writer = spawn_blocking(move || {
            folder::create_private(&folder)?;
            // Copies of the file inherit its mode.
            Writer::create(&file, &header).inspect(|_| folder::restrict(&file))
        });
        let writer = writer.await??;
        let mut copy = Copy { view, writer, space: 0, from: Bytes::new() };
        let (core, work) = (&self.core, Work::Snapshot);
        let copied = loop {
            if let Err(problem) = core.replica.storage.check_space(Purpose::NewValue) {
                break Err(io::Error::other(problem));
            }
            let storage = core.replica.storage.clone();
            if is_of_backup && !spawn_blocking(move || storage.has_spare_space()).await? {
                break Err(io::Error::other(NO_ROOM));
            }
            let _permit = core.background.permit(work).await;
            let begun = Instant::now();
            // Not on this thread: reads of cold data and syncs take long.
            let (stepped, advanced) = spawn_blocking(move || copy.advance()).await?;
            copy = stepped;
            core.background.charge(work, begun.elapsed());
            if let Some(latest) = self.latest.lock().as_mut() {
                latest.bytes = copy.writer.bytes;
            }
            match advanced {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(())) => break Ok(copy.writer),
                Err(error) => break Err(error),
            }
        };
        let (directory, path) = (directory.to_owned(), path.to_owned());
        // Syncs take long, so they do not happen on this thread.
        spawn_blocking(move || {
            let finished = copied.and_then(Writer::finish);
            if finished.is_err() {
                // If it stays, the next snapshot of this name replaces it.
                drop(fs::remove_file(&partial));
            }
            finished?;
            fs::rename(&partial, path)?;
            fs::File::open(directory)?.sync_all()
        })
        .await?
    }

    /// The snapshots on the disk, oldest first, with the one that is being written.
    pub(crate) async fn list(&self) -> Result<SnapshotsReply, Failure> {
        // Before the files. A snapshot that becomes complete meanwhile is then not missed.
        let latest = self.latest.lock().clone();
        let mut snapshots = match self.shelf() {
            Ok(shelf) => on_disk(move || Ok(shelf.snapshots())).await?,
            Err(_) => Vec::new(),
        };
        // A file has its name a moment before its snapshot ends.
        snapshots.retain(|found| latest.as_ref().is_none_or(|latest| latest.name != found.name));
        snapshots.extend(latest);
        snapshots.sort_by_key(|snapshot| snapshot.time_ms);
        Ok(SnapshotsReply { snapshots })
    }
}

/// A copy in progress.
struct Copy {
    view: Box<dyn View>,
    writer: Writer,
    /// The number of the current space.
    space: u8,
    /// The first key that is not copied yet.
    from: Bytes,
}

impl Copy {
    /// Copies some entries. Breaks after the last one.
    fn advance(mut self) -> (Copy, io::Result<ControlFlow<()>>) {
        let advanced = self.copy_some();
        (self, advanced)
    }

    fn copy_some(&mut self) -> io::Result<ControlFlow<()>> {
        let Some(space) = SPACES.get(usize::from(self.space)) else {
            return Ok(ControlFlow::Break(()));
        };
        let Copy { view, writer, space: number, from } = self;
        let until = writer.bytes + STEP_BYTES;
        let (mut next, mut written) = (None, Ok(()));
        let scanned = view.scan(*space, from, &mut |key, value| {
            if writer.bytes >= until {
                // Copied, because the key may be a slice of a whole block.
                next = Some(Bytes::copy_from_slice(&key));
                return ControlFlow::Break(());
            }
            written = writer.entry(*number, &key, &value);
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        written?;
        scanned.map_err(io::Error::other)?;
        match next {
            Some(next) => *from = next,
            None => (*number, *from) = (*number + 1, Bytes::new()),
        }
        writer.sync()?;
        Ok(ControlFlow::Continue(()))
    }
}

pub(super) fn check_name(name: &str) -> Result<(), Failure> {
    if is_snapshot_name(name) {
        return Ok(());
    }
    let reason = format!(
        "'{}' cannot be the name of a snapshot: use up to 64 letters, digits, - and _",
        name.escape_debug()
    );
    Err(refused(FailureCode::Invalid, reason))
}

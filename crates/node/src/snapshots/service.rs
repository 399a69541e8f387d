//! Takes snapshots, and lists them.

use std::{
    fs, io,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use dynkv_proto::{
    CreateSnapshot, CreateSnapshotReply, Failure, FailureCode, Freeze, FreezeReply, RunState,
    SnapshotInfo, SnapshotsReply,
};
use parking_lot::Mutex;
use tokio::{sync::oneshot, task::spawn_blocking, time::Instant};

use crate::{
    background::Work,
    core::Core,
    data_dir::{self, DataDir},
    snapshots::file::{Header, Reader, SPACES, Writer},
    storage::{Frozen, Purpose, StorageError, View, problem::explain},
    tasks,
};

/// The longest time for which writes may wait so that all nodes take their snapshots at the same
/// moment.
const FREEZE_MAX: Duration = Duration::from_secs(1);

/// Bytes copied in one step: some ten milliseconds.
const STEP_BYTES: u64 = 2 * 1024 * 1024;

/// The end of the name of a complete file, and of one that is being written.
const COMPLETE: &str = "snapshot";
const PARTIAL: &str = "partial";

/// Limit for the snapshots in a list.
const LISTED_MAX: usize = 1000;

/// Takes snapshots of this node's store, one at a time.
pub(crate) struct SnapshotService {
    core: Arc<Core>,
    /// The store, while it waits for the other nodes.
    frozen: Mutex<Option<Frozen>>,
    /// The latest snapshot of this process, if it is not complete.
    latest: Mutex<Option<SnapshotInfo>>,
}

/// The client adds the name of the node.
fn refused(code: FailureCode, reason: impl std::fmt::Display) -> Failure {
    Failure::not_done(code, reason.to_string())
}

impl SnapshotService {
    pub(crate) fn new(core: Arc<Core>) -> SnapshotService {
        SnapshotService { core, frozen: Mutex::default(), latest: Mutex::default() }
    }

    /// Stops all writing until [`create`](SnapshotService::create), or until the time is over.
    pub(crate) async fn freeze(&self, request: Freeze) -> Result<FreezeReply, Failure> {
        let limit = Duration::from_millis(request.timeout_ms.into()).min(FREEZE_MAX);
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
        request: CreateSnapshot,
    ) -> Result<CreateSnapshotReply, Failure> {
        let core = &self.core;
        let frozen = self.frozen.lock().take();
        check_name(&request.name).map_err(|reason| refused(FailureCode::Invalid, reason))?;
        let storage = &core.replica.storage;
        storage
            .check_space(Purpose::NewValue)
            .map_err(|problem| refused(FailureCode::Storage, problem))?;
        let Some((identity, directory)) =
            core.data_dir.lock().as_ref().map(|dir| (dir.identity().clone(), dir.snapshots()))
        else {
            return Err(refused(FailureCode::Storage, "it has no disk: use `dyn export`"));
        };
        // With the id, the files of all nodes can be copied to one folder.
        let path = directory.join(format!("{}.{}.{COMPLETE}", request.name, core.cluster.me.id));
        let time_ms = core.env.wall_ms();
        {
            let mut latest = self.latest.lock();
            let running = latest.as_ref().filter(|latest| latest.state == RunState::Running);
            if let Some(running) = running {
                let reason = format!("it still writes snapshot {}: try again later", running.name);
                return Err(refused(FailureCode::Overloaded, reason));
            }
            if path.exists() || directory.join(&request.name).with_extension(COMPLETE).exists() {
                let reason = format!("there is a snapshot {} already", request.name);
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
        let header = Header { time_ms, identity };
        let reply = CreateSnapshotReply { frozen, path: absolute(&path) };
        let service = self.clone();
        tasks::spawn(async move {
            match service.write(view, header, &directory, &path).await {
                Ok(()) => {
                    tracing::info!(path = %path.display(), "a snapshot is complete");
                    *service.latest.lock() = None;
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
        data_dir::create_private(directory)?;
        let writer = Writer::create(&partial, &header)?;
        // Copies of the file inherit its mode.
        data_dir::restrict(&partial);
        let mut copy = Copy { view, writer, space: 0, from: Bytes::new() };
        let (core, work) = (&self.core, Work::Snapshot);
        let copied = loop {
            if let Err(problem) = core.replica.storage.check_space(Purpose::NewValue) {
                break Err(io::Error::other(problem));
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
    pub(crate) fn list(&self) -> SnapshotsReply {
        let directory = self.core.data_dir.lock().as_ref().map(DataDir::snapshots);
        let files = directory.and_then(|directory| fs::read_dir(directory).ok());
        let complete = files.into_iter().flatten().flatten().filter_map(|file| info(&file.path()));
        let mut snapshots: Vec<SnapshotInfo> = complete.take(LISTED_MAX).collect();
        snapshots.extend(self.latest.lock().clone());
        snapshots.sort_by_key(|snapshot| snapshot.time_ms);
        SnapshotsReply { snapshots }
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

fn check_name(name: &str) -> Result<(), String> {
    let is_good = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    match !name.is_empty() && name.len() <= 64 && name.chars().all(is_good) {
        true => Ok(()),
        false => Err(format!(
            "'{}' cannot be the name of a snapshot: use up to 64 letters, digits, - and _",
            name.escape_debug()
        )),
    }
}

fn absolute(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| PathBuf::from(path));
    absolute.display().to_string()
}

/// The description of a complete snapshot. `None` if the file is something else.
fn info(path: &Path) -> Option<SnapshotInfo> {
    if path.extension()? != COMPLETE {
        return None;
    }
    let header = Reader::open(path).ok()?.header;
    Some(SnapshotInfo {
        name: path.file_stem()?.to_str()?.split('.').next()?.to_owned(),
        time_ms: header.time_ms,
        bytes: fs::metadata(path).ok()?.len(),
        state: RunState::Done,
        error: String::new(),
        path: absolute(path),
    })
}

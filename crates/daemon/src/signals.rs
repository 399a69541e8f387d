//! Signals that stop a command, and the events that let a node read its files again.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
#[cfg(unix)]
use std::sync::atomic::{AtomicBool, Ordering};
#[cfg(unix)]
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::DaemonError;

/// A signal that follows another one within this time is the same one: `timeout`, `npm` and others
/// pass on a signal that the terminal or they themselves have sent to the whole process group.
const SAME_SIGNAL: Duration = Duration::from_millis(500);

/// True until the command takes over Ctrl-C and SIGTERM with [`Stop::listen`].
#[cfg(unix)]
static ENDS_ON_SIGNAL: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(true.into()));

/// Lets Ctrl-C and SIGTERM end the first process of a container, as they end any other process.
///
/// The kernel drops a signal for process 1 unless that process has a handler for it. The exit codes
/// are those that a shell reports for these signals: 130 and 143.
#[cfg(unix)]
pub fn restore_defaults_in_container() {
    use signal_hook::consts::{SIGINT, SIGTERM};
    use signal_hook::flag::register_conditional_shutdown;
    if std::process::id() != 1 {
        return;
    }
    for signal in [SIGINT, SIGTERM] {
        // The command can do its work without the handler.
        let _ = register_conditional_shutdown(signal, 128 + signal, Arc::clone(&ENDS_ON_SIGNAL));
    }
}

/// The signals that stop the process: Ctrl-C, and on Unix SIGTERM.
///
/// SIGHUP keeps its usual effect: it ends the process, unless `nohup` protects it. Only nodes and
/// gateways handle it; see [`Reload`].
pub struct Stop {
    #[cfg(unix)]
    terminate: tokio::signal::unix::Signal,
    #[cfg(unix)]
    interrupt: tokio::signal::unix::Signal,
    /// When the latest signal arrived.
    latest: Option<Instant>,
    /// Another reason to stop. It counts only if there was no signal yet.
    other: Option<watch::Receiver<Option<&'static str>>>,
}

impl Stop {
    /// Takes over the signals: from now on they do not end the process.
    #[cfg(unix)]
    pub fn listen() -> Result<Stop, DaemonError> {
        use tokio::signal::unix::SignalKind;
        let terminate = listen(SignalKind::terminate())?;
        let interrupt = listen(SignalKind::interrupt())?;
        // Only now, so that no signal is lost in between.
        ENDS_ON_SIGNAL.store(false, Ordering::SeqCst);
        Ok(Stop { terminate, interrupt, latest: None, other: None })
    }

    /// Takes over Ctrl-C: from now on it does not end the process.
    #[cfg(not(unix))]
    pub fn listen() -> Result<Stop, DaemonError> {
        Ok(Stop { latest: None, other: None })
    }

    /// Also returns when `other` has a reason for all nodes of this process to stop.
    pub(crate) fn or_after(mut self, other: watch::Receiver<Option<&'static str>>) -> Stop {
        self.other = Some(other);
        self
    }

    /// Waits for the next signal and returns its name. Dropping the future loses no signal.
    pub async fn recv(&mut self) -> &'static str {
        loop {
            let other = self.other.clone().filter(|_| self.latest.is_none());
            let signal = tokio::select! {
                signal = self.next() => signal,
                reason = first_reason(other) => reason,
            };
            let now = Instant::now();
            let latest = self.latest.replace(now);
            if latest.is_none_or(|latest| now > latest + SAME_SIGNAL) {
                return signal;
            }
        }
    }

    async fn next(&mut self) -> &'static str {
        #[cfg(unix)]
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "Ctrl-C",
        }
        #[cfg(not(unix))]
        {
            // Without a handler no signal can arrive.
            if tokio::signal::ctrl_c().await.is_err() {
                std::future::pending::<()>().await;
            }
            "Ctrl-C"
        }
    }
}

async fn first_reason(other: Option<watch::Receiver<Option<&'static str>>>) -> &'static str {
    if let Some(mut other) = other
        && let Ok(Some(reason)) = other.wait_for(Option::is_some).await.map(|reason| *reason)
    {
        return reason;
    }
    std::future::pending().await
}

/// How often watched files are read.
const FILE_PERIOD: Duration = Duration::from_secs(1);

/// A process has checked its changed files after this time: two periods, and the reload.
pub const FILES_CHECKED_AFTER: Duration = Duration::from_millis(2500);

/// The reasons for a process to read its files again: one of them has changed, or SIGHUP has
/// arrived. A closed terminal sends that, too.
pub struct Reload {
    #[cfg(unix)]
    hangup: tokio::signal::unix::Signal,
    paths: Vec<PathBuf>,
    /// The hash of their contents when they were last reported.
    seen: u64,
}

impl Reload {
    /// Takes over SIGHUP: from now on it does not end the process.
    pub fn listen() -> Result<Reload, DaemonError> {
        Ok(Reload {
            #[cfg(unix)]
            hangup: listen(tokio::signal::unix::SignalKind::hangup())?,
            paths: Vec::new(),
            seen: hash(&[]),
        })
    }

    /// Watches these files from now on. Call it before they are read again, so that no change is
    /// missed.
    pub fn watch(&mut self, paths: Vec<PathBuf>) {
        self.seen = hash(&paths);
        self.paths = paths;
    }

    /// Waits for the next reason. Dropping the future loses none.
    pub async fn recv(&mut self) {
        #[cfg(unix)]
        let signal = self.hangup.recv();
        #[cfg(not(unix))]
        let signal = std::future::pending::<()>();
        tokio::select! {
            _ = signal => {}
            now = changed(&self.paths, self.seen) => self.seen = now,
        }
    }
}

/// Waits until the files differ from `seen` and have been the same for a period, because a
/// certificate and its key arrive one after the other. Returns their hash.
async fn changed(paths: &[PathBuf], seen: u64) -> u64 {
    let mut latest = seen;
    loop {
        sleep(FILE_PERIOD).await;
        let paths = paths.to_vec();
        let now = spawn_blocking(move || hash(&paths)).await.unwrap_or(latest);
        if std::mem::replace(&mut latest, now) == now && now != seen {
            return now;
        }
    }
}

/// Contents and not times: Kubernetes swaps a link, and `cp -p` keeps the time.
fn hash(paths: &[PathBuf]) -> u64 {
    let mut hasher = DefaultHasher::new();
    // Reading a pipe would block, or take its bytes away.
    for path in paths.iter().filter(|path| path.is_file()) {
        fs::read(path).ok().hash(&mut hasher);
    }
    hasher.finish()
}

#[cfg(unix)]
fn listen(
    kind: tokio::signal::unix::SignalKind,
) -> Result<tokio::signal::unix::Signal, DaemonError> {
    tokio::signal::unix::signal(kind)
        .map_err(|e| DaemonError::Refused(format!("cannot listen for signals: {e}")))
}

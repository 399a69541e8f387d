//! Child processes that are always ended.

use std::{
    ffi::OsStr,
    fmt,
    io::{BufRead, BufReader, Read},
    process::{Child, Command, ExitStatus, Stdio},
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use dynkv_net::slack;

use crate::{limits, wait::POLL_INTERVAL};

/// Time limit of a wait for a process. One command can wait for a whole move of partitions.
pub const PROCESS_WAIT_MAX: Duration = Duration::from_secs(300);

/// A child process. Dropping it kills the process.
#[derive(Debug)]
pub struct Process {
    child: Child,
    lines: Receiver<String>,
    seen: Vec<String>,
    log_lines: Receiver<String>,
    /// The lines of stderr that have been received.
    log: String,
}

impl Process {
    /// Starts a process.
    ///
    /// # Panics
    /// If that fails.
    pub fn start(command: &mut Command) -> Process {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let lines = read_lines(child.stdout.take().expect("piped"));
        let log_lines = read_lines(child.stderr.take().expect("piped"));
        Process { child, lines, seen: Vec::new(), log_lines, log: String::new() }
    }

    /// Waits for a line on stdout that contains `text`.
    ///
    /// # Panics
    /// If the process ends first, or after [`PROCESS_WAIT_MAX`].
    pub fn wait_for(&mut self, text: &str) -> String {
        self.wait_unless_ended(text).unwrap_or_else(|| {
            let (status, errors) = self.wait_for_exit();
            panic!("{status} before a line with {text:?} in {:?}: {errors}", self.seen);
        })
    }

    /// Like [`wait_for`](Process::wait_for), but returns `None` if the process ends before.
    pub(crate) fn wait_unless_ended(&mut self, text: &str) -> Option<String> {
        let give_up = Instant::now() + PROCESS_WAIT_MAX;
        loop {
            match self.lines.recv_timeout(give_up.saturating_duration_since(Instant::now())) {
                Ok(line) if line.contains(text) => return Some(line),
                Ok(line) => self.seen.push(line),
                Err(RecvTimeoutError::Timeout) => {
                    panic!("no line with {text:?} in {:?}", self.seen)
                }
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }

    /// Waits for a line on stdout that contains `end`. Returns the lines before it, without those
    /// of earlier calls.
    ///
    /// # Panics
    /// As [`wait_for`](Process::wait_for).
    pub fn lines_until(&mut self, end: &str) -> Vec<String> {
        self.seen.clear();
        self.wait_for(end);
        std::mem::take(&mut self.seen)
    }

    /// Waits until stderr contains `text`.
    ///
    /// # Panics
    /// As [`wait_for`](Process::wait_for).
    pub fn wait_for_log(&mut self, text: &str) {
        let give_up = Instant::now() + PROCESS_WAIT_MAX;
        while !self.log.contains(text) {
            match self.log_lines.recv_timeout(give_up.saturating_duration_since(Instant::now())) {
                Ok(line) => self.log.extend([line.as_str(), "\n"]),
                Err(error) => panic!("no {text:?} in the log ({error}): {}", self.log),
            }
        }
    }

    /// Sends SIGTERM.
    ///
    /// # Panics
    /// If that fails.
    pub fn terminate(&self) {
        self.signal("TERM");
    }

    /// Sends a signal, named without `SIG`.
    ///
    /// # Panics
    /// If that fails.
    pub fn signal(&self, signal: &str) {
        let has_real_limits = slack::slack().is_zero();
        assert!(signal != "STOP" || has_real_limits, "a test of a pause calls `keep_real_limits`");
        // The standard library can only send SIGKILL.
        let sent =
            Command::new("kill").args(["-s", signal]).arg(self.child.id().to_string()).status();
        assert!(sent.is_ok_and(|sent| sent.success()), "SIG{signal} was not sent");
    }

    /// Whether the process still runs.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Kills the process and waits for its end.
    pub fn kill(&mut self) {
        // This fails only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Waits until the process ends by itself. Returns its exit status and its stderr.
    ///
    /// # Panics
    /// After [`PROCESS_WAIT_MAX`].
    pub fn wait_for_exit(&mut self) -> (ExitStatus, String) {
        let status = wait(&mut self.child);
        self.log.extend(self.log_lines.iter().map(|line| line + "\n"));
        (status, std::mem::take(&mut self.log))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Result of a command.
#[derive(Clone, PartialEq, Eq)]
pub struct CommandOutput {
    /// The exit code.
    pub code: Option<i32>,
    /// All of stdout.
    pub stdout: Vec<u8>,
    /// All of stderr.
    pub stderr: String,
}

/// Runs a command to its end.
///
/// # Panics
/// If it takes longer than [`PROCESS_WAIT_MAX`].
pub fn run(command: &mut Command) -> CommandOutput {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let stdout = read_all(child.stdout.take().expect("piped"));
    let stderr = read_all(child.stderr.take().expect("piped"));
    let status = wait(&mut child);
    let [stdout, stderr] =
        [stdout, stderr].map(|reader| reader.join().expect("a reader does not panic"));
    CommandOutput {
        code: status.code(),
        stdout,
        stderr: String::from_utf8_lossy(&stderr).into_owned(),
    }
}

impl fmt::Debug for CommandOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stdout = String::from_utf8_lossy(&self.stdout);
        write!(f, "code {:?}\n--- stdout\n{stdout}\n--- stderr\n{}", self.code, self.stderr)
    }
}

impl CommandOutput {
    /// Returns stdout as text.
    ///
    /// # Panics
    /// If the exit code is not 0.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    /// Checks that the command failed with this exit code, nothing on stdout, and one line on
    /// stderr that contains `text`.
    ///
    /// # Panics
    /// If that is not so.
    #[track_caller]
    pub fn fails(&self, code: i32, text: &str) {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(self.stdout.is_empty(), "{self:?}");
        assert_eq!(self.stderr.lines().count(), 1, "not one line: {self:?}");
        assert!(
            self.stderr.starts_with("dyn: ") && self.stderr.contains(text),
            "{text:?} is not in {self:?}"
        );
    }
}

/// A command with its own home directory and the [`limits`] of this test, and without variables
/// that would select another cluster.
pub fn command(program: impl AsRef<OsStr>, home: &std::path::Path) -> Command {
    let mut command = Command::new(program);
    command.env_remove("DYN_CLUSTER").env_remove("DYN_LOG").env("NO_COLOR", "1");
    command.env("HOME", home).env("XDG_DATA_HOME", home.join("data"));
    command.env(slack::VARIABLE, limits::raise().as_millis().to_string());
    command
}

fn wait(child: &mut Child) -> ExitStatus {
    let give_up = Instant::now() + PROCESS_WAIT_MAX;
    loop {
        if let Some(status) = child.try_wait().expect("a child can be waited for") {
            return status;
        }
        if Instant::now() > give_up {
            let _ = child.kill();
            panic!("process {} has not ended within {PROCESS_WAIT_MAX:?}", child.id());
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn read_lines(from: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = channel();
    // Ends with the process, or when the receiver is dropped.
    thread::spawn(move || {
        let mut lines = BufReader::new(from).split(b'\n').map_while(Result::ok);
        lines.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).into_owned()))
    });
    receiver
}

fn read_all(mut from: impl Read + Send + 'static) -> JoinHandle<Vec<u8>> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        // After an error, keep what was read until then.
        let _ = from.read_to_end(&mut bytes);
        bytes
    })
}

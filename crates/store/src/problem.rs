//! What is wrong with a disk, in words that help the operator.

use std::io;

use thiserror::Error;

/// Why a store refuses some or all writes.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DiskProblem {
    /// New values are refused, so that deletes and repairs still find space.
    #[error(
        "the disk is nearly full ({} free): new values are refused, to keep {} for deletes and repairs. Delete keys, or make room outside the data directory",
        mebibytes(*free_bytes), mebibytes(*reserve_bytes)
    )]
    NearlyFull {
        /// Free space, in bytes.
        free_bytes: u64,
        /// Free space that is kept for deletes and repairs, in bytes.
        reserve_bytes: u64,
    },
    /// The disk does not complete a write. All writes are refused meanwhile.
    #[error(
        "the disk has not completed a write for {seconds} s: this node refuses writes, and other nodes take them"
    )]
    Stalled {
        /// How long the write has taken so far, in seconds.
        seconds: u64,
    },
    /// The engine has failed, and accepts no more writes until the store is opened again.
    #[error("the store accepts no more writes: {reason}")]
    Failed {
        /// What happened, and what to do about it.
        reason: String,
        /// Whether the disk accepts writes again, so that the store can be opened again.
        can_reopen: bool,
    },
    /// The thread that writes has panicked. Only a new process can write again.
    #[error("the storage thread has stopped: {message}")]
    ThreadStopped {
        /// The message of the panic.
        message: String,
    },
    /// Writes arrive faster than the engine writes and merges its files. All are refused meanwhile.
    #[error(
        "writes have waited {seconds} s for flushes and compactions: this node refuses writes until these catch up. Write less, or give the node more memory or a faster disk"
    )]
    Backlog {
        /// How long the write has waited so far, in seconds.
        seconds: u64,
    },
    /// A store in memory has reached its limit. Deletes are accepted.
    #[error(
        "the store in memory has nine tenths of its {}: new values are refused. Delete keys, or add nodes",
        mebibytes(*bytes_max)
    )]
    MemoryFull {
        /// The limit, in bytes.
        bytes_max: u64,
    },
}

impl DiskProblem {
    /// Whether even deletes and the node's own bookkeeping are refused.
    #[inline]
    pub fn stops_all_writes(&self) -> bool {
        !matches!(self, DiskProblem::NearlyFull { .. } | DiskProblem::MemoryFull { .. })
    }
}

/// What a write is for. Decides how much free space it must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A new value of a client, or a hint for one.
    NewValue,
    /// A value that other replicas have and this one lacks. It may use a part of the reserve.
    Repair,
}

pub(crate) fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / (1024.0 * 1024.0))
}

/// Describes an error of the operating system, with the remedy if there is a known one.
pub fn explain(error: &io::Error) -> String {
    match remedy(error) {
        Some(remedy) => format!("{error}. The data is intact: {remedy}"),
        None => error.to_string(),
    }
}

fn remedy(error: &io::Error) -> Option<&'static str> {
    /// `ENFILE` and `EMFILE`, on all Unix systems. The standard library has no kind for them.
    const TOO_MANY_OPEN_FILES: [i32; 2] = [23, 24];
    /// `ENOLCK`, on Linux and on BSD systems.
    const NO_LOCKS: [i32; 2] = [37, 77];
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            Some("make room on the disk, but delete nothing in the data directory")
        }
        io::ErrorKind::ReadOnlyFilesystem => Some(
            "mount the file system writable. If the system made it read-only after an error, `dmesg` shows the error: check the disk first",
        ),
        io::ErrorKind::PermissionDenied => Some(
            "give the data directory, with all files in it, to the user that runs the node (`chown -R`)",
        ),
        _ if error.raw_os_error().is_some_and(|code| TOO_MANY_OPEN_FILES.contains(&code)) => Some(
            "raise the limit for open files (`ulimit -n`, or `LimitNOFILE=` of a systemd service)",
        ),
        _ if error.raw_os_error().is_some_and(|code| NO_LOCKS.contains(&code)) => Some(
            "this file system has no locks, without which two processes could write to it. Use a local disk, or a network disk with locks",
        ),
        io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
            Some("name a folder, not a file or a link that leads nowhere")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedies_never_abandon_data() {
        for (code, expected) in [
            (28, "make room"),
            (30, "writable"),
            (13, "chown"),
            (24, "open files"),
            (20, "name a folder"),
        ] {
            let text = explain(&io::Error::from_raw_os_error(code));
            assert!(text.contains(expected) && text.contains("intact"), "{text}");
        }
        assert_eq!(explain(&io::Error::other("odd")), "odd");
    }
}

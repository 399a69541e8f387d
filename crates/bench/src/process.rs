//! Resources that processes on this machine use: CPU time and memory from Linux's `/proc` (unknown
//! on other systems), and disk space.

use std::fs;
use std::path::Path;
use std::time::Duration;

use walkdir::WalkDir;

/// The CPU time and memory of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// User and system time since the start.
    pub(crate) cpu: Duration,
    /// Resident memory now.
    pub(crate) rss_bytes: u64,
}

/// The CPU time that this process has used.
#[cfg(unix)]
pub(crate) fn own_cpu() -> Option<Duration> {
    use rustix::time::{ClockId, clock_gettime};
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Some(Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec.try_into().ok()?))
}

/// The CPU time that this process has used.
#[cfg(not(unix))]
pub(crate) fn own_cpu() -> Option<Duration> {
    None
}

/// The sum of what the processes `pids` use. `None` if one of them is unknown or the list is empty.
pub(crate) fn usage(pids: &[u32]) -> Option<Usage> {
    let mut total = None;
    for pid in pids {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let total = total.get_or_insert(Usage::default());
        total.cpu += cpu(&stat, ticks_per_second()?)?;
        total.rss_bytes += rss_bytes(&status)?;
    }
    total
}

#[cfg(unix)]
fn ticks_per_second() -> Option<u64> {
    Some(rustix::param::clock_ticks_per_second())
}

#[cfg(not(unix))]
fn ticks_per_second() -> Option<u64> {
    None
}

/// Fields 14 and 15 of `/proc/PID/stat` (proc(5)): user and system time in ticks.
fn cpu(stat: &str, ticks_per_second: u64) -> Option<Duration> {
    // The second field is the program's name in parentheses, which may contain any characters.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut times = fields.split_ascii_whitespace().skip(11).map(str::parse::<u64>);
    let ticks = times.next()?.ok()? + times.next()?.ok()?;
    Some(Duration::from_secs_f64(ticks as f64 / ticks_per_second as f64))
}

/// `VmRSS` of `/proc/PID/status`, converted from KiB.
fn rss_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// The disk space of the files below `folder`, without holes: journals are sparse files.
pub(crate) fn disk_bytes(folder: &Path) -> u64 {
    // Unreadable entries are skipped, because nodes delete files while they run.
    let entries = WalkDir::new(folder).into_iter().filter_map(Result::ok);
    entries
        .filter_map(|entry| fs::symlink_metadata(entry.path()).ok())
        .filter(fs::Metadata::is_file)
        .map(|file| occupied(&file))
        .sum()
}

#[cfg(unix)]
fn occupied(file: &fs::Metadata) -> u64 {
    // stat(2) counts blocks of 512 bytes on every file system.
    std::os::unix::fs::MetadataExt::blocks(file) * 512
}

#[cfg(not(unix))]
fn occupied(file: &fs::Metadata) -> u64 {
    file.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(unix)]
    fn holes_take_no_disk_space() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("a")).unwrap();
        fs::write(folder.path().join("a/full"), vec![1; 100_000]).unwrap();
        fs::File::create(folder.path().join("sparse")).unwrap().set_len(1 << 30).unwrap();
        assert!(disk_bytes(folder.path()) < 1 << 20);
        assert_eq!(disk_bytes(&folder.path().join("none")), 0);
    }

    #[test]
    fn program_name_may_contain_anything() {
        let stat = "42 (a) b (c) S 1 42 42 0 -1 4194560 1 2 3 4 150 50 0 0 20 0 7 0 100 1000 500";
        assert_eq!(cpu(stat, 100), Some(Duration::from_secs(2)));
        for broken in ["", "42 (a", "42 (a) S 1", "42 (a) S 1 1 1 0 -1 1 1 1 1 1 x y"] {
            assert_eq!(cpu(broken, 100), None, "{broken}");
        }
    }

    #[test]
    fn memory_is_in_bytes() {
        assert_eq!(rss_bytes("Name:\tdyn\nVmHWM:\t  9 kB\nVmRSS:\t    2048 kB\n"), Some(2 << 20));
        assert_eq!(rss_bytes("Name:\tdyn\n"), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn own_process_has_usage() {
        let own = usage(&[std::process::id()]).unwrap();
        assert!(own.rss_bytes > 100_000);
        assert!(own_cpu().unwrap() > Duration::ZERO);
        assert_eq!(usage(&[]), None);
        // No process has this id, which is above the limit (2^22).
        assert_eq!(usage(&[std::process::id(), u32::MAX]), None);
    }
}

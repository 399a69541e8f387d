//! Divides the memory that a node may use between requests and the store.

use std::{fs, path::Path, process::Command};

use dynkv_store::FjallOptions;

const MIB: u64 = 1024 * 1024;

/// The least memory that a node works with.
pub const MEMORY_BYTES_MIN: u64 = 128 * MIB;

/// The memory limits of a node's parts, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryPlan {
    /// All requests and answers. A byte of a request occupies up to four: in the received frame,
    /// the encoded state, the store's queue and the buffers to other nodes.
    pub(crate) request_bytes_max: u64,
    /// The caches of records and of the store's blocks.
    pub(crate) cache_bytes: u64,
    /// One memtable. The store may hold five of them, and smaller ones of its other key spaces.
    pub(crate) memtable_bytes: u64,
}

impl MemoryPlan {
    /// The plan for a process that may use `total` bytes.
    pub(crate) fn new(total: u64) -> MemoryPlan {
        let total = total.max(MEMORY_BYTES_MIN);
        let store = FjallOptions::default();
        MemoryPlan {
            request_bytes_max: (total / 8).min(1024 * MIB),
            cache_bytes: (total / 8).min(1024 * MIB),
            memtable_bytes: (total / 32).min(store.memtable_bytes),
        }
    }
}

/// The memory that this process may use, in bytes: the limit of its cgroup, or else the machine's
/// memory.
pub fn available_memory_bytes() -> u64 {
    let read = |path: &Path| fs::read_to_string(path).ok();
    find_limit(read).or_else(macos_memory_bytes).unwrap_or(u64::MAX)
}

/// The memory of a Mac, which has no `/proc`.
fn macos_memory_bytes() -> Option<u64> {
    let ask = || Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output();
    let answer = cfg!(target_os = "macos").then(ask)?.ok()?;
    str::from_utf8(&answer.stdout).ok()?.trim().parse().ok()
}

/// The lowest limit in `/proc` and in the cgroups of this process and their parents.
fn find_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        line.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
    });
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let limits = cgroups.lines().filter_map(|line| {
        // "0::/path" is version 2, "5:memory:/path" is version 1.
        let mut fields = line.splitn(3, ':').skip(1);
        let (root, files): (_, &[&str]) = match fields.next()? {
            // Above `memory.high`, the system slows the process down until it hardly answers.
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            names if names.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        // In a container, the path may not exist. Its own cgroup is the root then.
        let group = Path::new(root).join(fields.next()?.trim_start_matches('/'));
        let parents = group.ancestors().take_while(|parent| parent.starts_with(root));
        let paths = parents.flat_map(|parent| files.iter().map(|file| parent.join(file)));
        paths.filter_map(|path| read(&path)?.trim().parse::<u64>().ok()).min()
    });
    limits.chain(machine).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_counts() {
        const MACHINE: (&str, &str) = ("/proc/meminfo", "MemTotal:  2048 kB\nMemFree: 1 kB\n");
        const V2: (&str, &str) = ("/proc/self/cgroup", "0::/system.slice/dynkv.service\n");
        const V1: (&str, &str) =
            ("/proc/self/cgroup", "7:cpu:/x\n5:hugetlb,memory:/docker/1\n0::/");
        /// The files of a cgroup, and the expected limit.
        type Case = (&'static [(&'static str, &'static str)], Option<u64>);
        let table: [Case; 8] = [
            (
                &[V2, ("/sys/fs/cgroup/memory.max", "9"), ("/sys/fs/cgroup/memory.high", "8")],
                Some(8),
            ),
            (&[], None),
            (&[MACHINE], Some(2 << 20)),
            (&[MACHINE, V2], Some(2 << 20)),
            (
                &[MACHINE, V2, ("/sys/fs/cgroup/system.slice/dynkv.service/memory.max", "max\n")],
                Some(2 << 20),
            ),
            (&[MACHINE, V2, ("/sys/fs/cgroup/system.slice/memory.max", "1000\n")], Some(1000)),
            (&[V1, ("/sys/fs/cgroup/memory/docker/1/memory.limit_in_bytes", "5\n")], Some(5)),
            // In a container only the root is visible. Version 1 writes "no limit" as a number.
            (
                &[
                    MACHINE,
                    V1,
                    ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712"),
                ],
                Some(2 << 20),
            ),
        ];
        for (files, expected) in table {
            let read = |path: &Path| {
                let file = files.iter().find(|(name, _)| Path::new(name) == path)?;
                Some(file.1.to_owned())
            };
            assert_eq!(find_limit(read), expected, "{files:?}");
        }
    }

    #[test]
    fn parts_fit_into_the_whole() {
        for total in [MEMORY_BYTES_MIN, 256 * MIB, 1024 * MIB, 64 * 1024 * MIB] {
            let MemoryPlan { request_bytes_max, cache_bytes, memtable_bytes } =
                MemoryPlan::new(total);
            assert!(4 * request_bytes_max + cache_bytes + 8 * memtable_bytes <= total, "{total}");
        }
        let usual = FjallOptions::default();
        let plan = MemoryPlan::new(u64::MAX);
        assert_eq!((plan.cache_bytes, plan.memtable_bytes), (1024 * MIB, usual.memtable_bytes));
    }
}

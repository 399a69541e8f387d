//! The versions of the export format. An export has the lowest one that can hold its data, so that
//! older releases read all that they understand, and refuse the rest.

use dynkv_client::proto::Level;

/// Values and their siblings.
pub(crate) const OF_VALUES: u32 = 1;

/// Also expiry, maps and concurrent deletes.
pub(crate) const OF_DATA: u32 = 2;

/// Also maps that expire, and buckets with `delete_wins` or a quota.
pub(crate) const OF_COUNTERS: u32 = 3;

/// Also buckets with a named quorum.
pub(crate) const OF_QUORUMS: u32 = 4;

/// Also buckets with `one_life`, and which of their maps have their own lifetime.
pub(crate) const OF_ONE_LIFE: u32 = 5;

/// Also keys with a life that their bucket does not give them, and buckets with `local_decisions`.
pub(crate) const LATEST: u32 = 6;

/// The highest format that a key of a cluster with this level can need.
pub(crate) fn of_any_key(level: Level) -> u32 {
    if level >= Level::SAFETY { LATEST } else { OF_COUNTERS }
}

/// The format for a key. Each of its `versions` says whether it is an element, and if it expires.
pub(crate) fn of_key(versions: impl Iterator<Item = (bool, bool)>, concurrent_delete: bool) -> u32 {
    let formats = versions.map(|version| match version {
        (true, true) => OF_COUNTERS,
        (false, false) => OF_VALUES,
        _ => OF_DATA,
    });
    formats.fold(if concurrent_delete { OF_DATA } else { OF_VALUES }, u32::max)
}

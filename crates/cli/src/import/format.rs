//! The versions of the export format. An export has the lowest one that can hold its data, so that
//! older releases read all that they understand, and refuse the rest.

/// Values and their siblings.
pub(crate) const OF_VALUES: u32 = 1;

/// Also expiry, maps and concurrent deletes.
pub(crate) const OF_DATA: u32 = 2;

/// Also maps that expire, and buckets with `delete_wins` or a quota.
pub(crate) const OF_COUNTERS: u32 = 3;

/// The highest format that a key can need. Later ones depend on the properties of buckets.
pub(crate) const OF_ANY_KEY: u32 = OF_COUNTERS;

/// Also buckets with a named quorum.
pub(crate) const OF_QUORUMS: u32 = 4;

/// Also buckets with `one_life`, and which of their maps have their own lifetime.
pub(crate) const LATEST: u32 = 5;

/// The format for a key. Each of its `versions` says whether it is an element, and if it expires.
pub(crate) fn of_key(versions: impl Iterator<Item = (bool, bool)>, concurrent_delete: bool) -> u32 {
    let formats = versions.map(|version| match version {
        (true, true) => OF_COUNTERS,
        (false, false) => OF_VALUES,
        _ => OF_DATA,
    });
    formats.fold(if concurrent_delete { OF_DATA } else { OF_VALUES }, u32::max)
}

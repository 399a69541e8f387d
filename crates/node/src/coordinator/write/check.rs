//! The checks that all kinds of writes share, and their result.

use bytes::Bytes;
use dynkv_proto::{
    AttemptTimes, BucketProperties, Failure, FailureCode, KEY_BYTES_MAX, Level, Lifetime,
};
use dynkv_replica::{ToWrite, record::Key};
use dynkv_ring::NodeId;
use dynkv_state::{Facts, Joining, Operation};

use crate::{
    coordinator::{
        request::{Context, checked_key, cluster_time, effective_properties, failure, fallbacks},
        write::reply::Reply,
    },
    core::Core,
    placement::{
        is_up,
        losses::{self, Fate},
    },
};

/// Bytes of metadata per value, including its keys and the content type.
pub(super) const META_BYTES_MAX: usize = 4096;

/// A write that has passed all checks.
pub(crate) struct Write {
    pub(super) key: Key,
    pub(super) quorum: BucketProperties,
    pub(crate) new: ToWrite,
    /// Its approximate size.
    pub(super) bytes: usize,
    pub(super) reply: Reply,
    /// When the client repeats this attempt, and when it gives the attempt up.
    pub(super) times: Option<AttemptTimes>,
    /// The nodes that the client has tried before.
    pub(super) tried: Option<Vec<NodeId>>,
    /// Whether it needs free space on the disks.
    pub(super) adds_data: bool,
    /// Whether the client has passed over another leader for its turn.
    pub(super) is_second_choice: bool,
}

impl Write {
    /// A first attempt, under the settings of its bucket.
    pub(super) fn new(
        context: &Context,
        key: Key,
        quorum: BucketProperties,
        operation: Operation,
        bytes: usize,
    ) -> Write {
        let (view, mut facts) = (&context.view, Facts::at(0));
        facts.conflict = quorum.conflict;
        facts.siblings_max = quorum.siblings_max;
        facts.map_bytes_max = quorum.value_bytes_max as usize;
        facts.delete_wins = view.buckets.delete_wins(&key.bucket);
        facts.has_lives = view.buckets.has_lives(&key.bucket);
        facts.life_is_optional =
            facts.has_lives && !facts.delete_wins && view.features.level() >= Level::SAFETY;
        facts.one_life = view.buckets.one_life(&key.bucket);
        facts.joining = Some(Joining::default());
        Write {
            key,
            quorum,
            adds_data: operation.adds_data(),
            new: ToWrite::new(operation, facts),
            bytes,
            reply: Reply::Put,
            times: None,
            tried: None,
            is_second_choice: false,
        }
    }
}

/// When a value with this lifetime expires, in milliseconds since 1970.
pub(super) fn expiry(
    core: &Core,
    context: &Context,
    bucket: &str,
    lifetime: Lifetime,
) -> Result<Option<u64>, Failure> {
    let view = &context.view;
    let invalid = |message: String| failure(view, FailureCode::Invalid, message);
    lifetime.check().map_err(|error| invalid(error.to_string()))?;
    let ttl_ms = match lifetime {
        Lifetime::OfBucket => view.buckets.ttl_ms(bucket),
        Lifetime::ForMs(ttl_ms) => Some(ttl_ms),
        Lifetime::UntilMs(expires_ms) | Lifetime::KeptMs(expires_ms) => {
            return Ok(Some(expires_ms));
        }
        _ => None,
    };
    ttl_ms.map(|ttl_ms| Ok(cluster_time(core, view)?.latest_ms.saturating_add(ttl_ms))).transpose()
}

/// Checks the key of a write. The limit of the bucket applies only if `is_limited`: it may have
/// been lowered since a key was written, and that key can still be deleted.
pub(super) fn writable_key(
    context: &Context,
    bucket: &str,
    key: &Bytes,
    is_limited: bool,
) -> Result<Key, Failure> {
    let (bytes, limit) = (key.len(), context.properties.key_bytes_max as usize);
    if bytes > if is_limited { limit } else { KEY_BYTES_MAX as usize } {
        let message = format!(
            "the key has {bytes} bytes, the limit of bucket '{bucket}' is {limit}: use a shorter key, or raise key_bytes_max with `dyn bucket set`"
        );
        return Err(failure(&context.view, FailureCode::TooLarge, message));
    }
    checked_key(context, bucket.to_owned(), key.clone())
}

/// The properties with the quorums of a write, if enough nodes can be reached for them.
pub(super) fn write_quorum(
    core: &Core,
    context: &Context,
    key: &Key,
    (w, dw, pw): (Option<u8>, Option<u8>, Option<u8>),
) -> Result<BucketProperties, Failure> {
    let (view, homes) = (&context.view, &context.members.homes);
    let chosen_dw = view.buckets.chosen_quorums(&key.bucket).dw;
    let mut properties = effective_properties(context, |properties| {
        properties.w = w.unwrap_or(properties.w);
        // A lower w lowers dw and pw with it, unless the request sets them.
        properties.dw = dw.unwrap_or(chosen_dw.unwrap_or(u8::MAX).min(properties.w));
        properties.pw = pw.unwrap_or(properties.pw.min(properties.w));
    })?;
    if losses::waits(view, &context.members) {
        // The new disks go when the former ones return, so they must not have the only copies.
        let mut left = losses::with_fate(view, &context.members, Fate::Present);
        if !left.any(|replica| is_up(core, &replica.node)) {
            let message = losses::why_waiting(view, &context.members);
            return Err(failure(view, FailureCode::Quorum, message));
        }
        properties.pw = properties.pw.max(1);
    }
    check_reachable(core, context, key, homes, &properties.capped(context.quorum_max()))?;
    Ok(properties)
}

/// Refuses a put that too few reachable nodes could acknowledge: its outcome would be unknown.
fn check_reachable(
    core: &Core,
    context: &Context,
    key: &Key,
    homes: &[NodeId],
    properties: &BucketProperties,
) -> Result<(), Failure> {
    let reachable = |id: &NodeId| *id == core.cluster.me.id || core.peers.is_reachable(*id);
    let homes_reachable = homes.iter().filter(|home| reachable(home)).count();
    if homes_reachable < homes.len()
        && let Some(group) = context.groups(true).unmet(reachable)
    {
        let message = format!(
            "{}, and too few can be reached ({}): nothing was written; see `dyn status`",
            context.unmet(core.cluster.me.id, group),
            down(core, group.1)
        );
        return Err(failure(&context.view, FailureCode::Quorum, message));
    }
    let wanted = usize::from(properties.w.max(properties.dw));
    let what = if homes_reachable < usize::from(properties.pw) {
        format!("{homes_reachable} of the {} home replicas", properties.pw)
    } else if homes_reachable < wanted {
        // Fallbacks can count for home replicas.
        let walk = fallbacks(core, context, key);
        let beside = context.view.hosts.home_beside(core.cluster.me.id, homes);
        let here = usize::from(!beside.is_some_and(|home| reachable(&home)));
        let all = homes_reachable + here + walk.iter().filter(|id| reachable(id)).count();
        if all >= wanted {
            return Ok(());
        }
        format!("{all} of the {wanted} nodes")
    } else {
        return Ok(());
    };
    let message = format!(
        "only {what} that must acknowledge can be reached ({}): nothing was written; see `dyn status`, or write with a smaller -w",
        down(core, homes),
    );
    Err(failure(&context.view, FailureCode::Quorum, message))
}

/// The unreachable home replicas, and why they are.
fn down(core: &Core, homes: &[NodeId]) -> String {
    let others = homes
        .iter()
        .filter(|home| **home != core.cluster.me.id && !core.peers.is_reachable(**home));
    others
        .map(|home| format!("{home}: {}", core.peers.status(*home).last_error))
        .collect::<Vec<_>>()
        .join("; ")
}

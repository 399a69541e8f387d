//! Shows operators what this node stores for a key.

use bytes::Bytes;
use dynkv_proto::{
    Element, Failure, FailureCode, InspectKey, InspectKeyReply, KEY_BYTES_MAX, State, StoredState,
    StoredVersion, VersionDetails, check_bucket_name,
};
use dynkv_replica::record::{Key, Record};
use dynkv_ring::NodeId;
use dynkv_store::StorageError;

use crate::core::Core;

/// Answers with this node's record of a key and its hints for it. Changes nothing, and asks no
/// other node.
pub(crate) fn inspect_key(
    core: &Core,
    request: InspectKey,
) -> Result<(InspectKeyReply, Bytes), Failure> {
    let view = core.cluster.view();
    let refused = |code, message: String| Failure::not_done(code, message);
    core.cluster
        .serving(&view)
        .map_err(|reason| refused(FailureCode::NotServing, reason.to_string()))?;
    check_bucket_name(&request.bucket)
        .map_err(|error| refused(FailureCode::Invalid, error.to_string()))?;
    if request.key.len() > KEY_BYTES_MAX as usize {
        let message =
            format!("the key has {} bytes, the limit is {KEY_BYTES_MAX}", request.key.len());
        return Err(refused(FailureCode::TooLarge, message));
    }
    let me = core.cluster.me.id;
    let key = Key::new(request.bucket, request.key.0, view.membership.partitions());
    let home = core.partitions.members(key.partition).homes.contains(&me);
    let (mut states, mut damaged, mut details) = (Vec::new(), Vec::new(), Vec::new());
    // Also if this node is not a home replica: it may not have deleted the record yet.
    let record = core.replica.read_intact(&key);
    let hints = core.replica.hints.totals().into_keys().map(|target| {
        let hint = core.replica.hints.read(&key.record, &target);
        (Some(target), hint.map(|hint| hint.map(|hint| hint.record)))
    });
    for (hint_for, record) in std::iter::once((None, record)).chain(hints) {
        let show = |record: Record| shown(hint_for, &record, &mut details);
        match record.and_then(|record| record.map(show).transpose()) {
            Ok(Some(state)) => states.push(state),
            Ok(None) => {}
            Err(StorageError::Damaged { reason } | StorageError::Newer { reason }) => {
                damaged.push(match hint_for {
                    None => format!("the record: {reason}"),
                    Some(target) => format!("the hint for {target}: {reason}"),
                });
            }
            Err(error) => {
                return Err(refused(FailureCode::Storage, format!("node {me}: {error}")));
            }
        }
    }
    let incarnation = core.replica.incarnation();
    Ok((InspectKeyReply { node: me, home, states, damaged, incarnation, details }, Bytes::new()))
}

fn shown(
    hint_for: Option<NodeId>,
    record: &Record,
    details: &mut Vec<VersionDetails>,
) -> Result<StoredState, StorageError> {
    let state: State = record.decode_state()?;
    if !state.is_intact() {
        return Err(StorageError::Damaged { reason: "a value fails its checksum".into() });
    }
    details.extend(state.siblings().iter().filter_map(|(dot, version)| {
        let (expires_ms, field) = (version.expires_ms(), Element::of(version).map(|it| it.field));
        let (actor, counter) = (dot.actor, dot.counter);
        (expires_ms.is_some() || field.is_some()).then_some(VersionDetails {
            actor,
            counter,
            expires_ms,
            field,
        })
    }));
    let versions = state.siblings().iter().map(|(dot, version)| StoredVersion {
        actor: dot.actor,
        counter: dot.counter,
        time_ms: version.time.wall_ms(),
        tombstone: version.tombstone,
        len: version.value.len() as u64,
    });
    Ok(StoredState {
        hint_for,
        digest: record.digest()?,
        bytes: record.state.len() as u64,
        versions: versions.collect(),
        context: state.context().clone(),
    })
}

//! Shows operators what this node stores for a key.

use bytes::Bytes;
use dynkv_proto::{
    Failure, FailureCode, InspectKey, InspectKeyReply, KEY_BYTES_MAX, State, StoredState,
    StoredVersion, check_bucket_name,
};
use dynkv_ring::NodeId;

use crate::{
    core::Core,
    record::{Key, Record},
    storage::StorageError,
};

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
    let home = core.configurations.members(key.partition).homes.contains(&me);
    let (mut states, mut damaged) = (Vec::new(), Vec::new());
    // Also if this node is not a home replica: it may not have deleted the record yet.
    let record = core.replica.read_intact(&key);
    let hints = core.replica.hints.totals().into_keys().map(|target| {
        let hint = core.replica.hints.read(&key.record, &target);
        (Some(target), hint.map(|hint| hint.map(|hint| hint.record)))
    });
    for (hint_for, record) in std::iter::once((None, record)).chain(hints) {
        match record.and_then(|record| record.map(|record| shown(hint_for, &record)).transpose()) {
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
    Ok((InspectKeyReply { node: me, home, states, damaged, incarnation }, Bytes::new()))
}

fn shown(hint_for: Option<NodeId>, record: &Record) -> Result<StoredState, StorageError> {
    let state: State = record.decode_state()?;
    if !state.is_intact() {
        return Err(StorageError::Damaged { reason: "a value fails its checksum".into() });
    }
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

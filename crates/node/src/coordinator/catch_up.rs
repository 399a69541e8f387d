//! Merges the copies of other replicas into this node's, for writes that depend on them.

use dynkv_proto::{BucketProperties, Failure, FailureCode};
use dynkv_state::ReadFirst;

use crate::{
    coordinator::{
        get::read_quorum,
        merged_read::MergedRead,
        read::{Missed, Read},
        request::{Context, cluster_time, effective_properties, failure, wait_for_next_members},
        retry::merge_here,
    },
    core::Core,
    planted::{self, Bug},
    record::{Incoming, Key},
};

/// Carries out the read that a write needs. Returns whether a majority has answered.
pub(super) async fn read_first(
    core: &Core,
    context: &mut Context,
    key: &Key,
    read: ReadFirst,
    quorum: &BucketProperties,
) -> Result<bool, Failure> {
    match read {
        ReadFirst::Quorum => catch_up(core, context, key, 1).await,
        ReadFirst::Majority => catch_up(core, context, key, majority(context)).await,
        ReadFirst::MajorityIfPossible => try_catch_up(core, context, key, quorum).await,
    }
}

/// Reads the key with the bucket's quorums, but from at least `r_min` replicas, and stores the
/// result here. Returns whether a majority of the home replicas has answered.
async fn catch_up(
    core: &Core,
    context: &mut Context,
    key: &Key,
    r_min: u8,
) -> Result<bool, Failure> {
    let homes = context.members.homes.len();
    let need = read_quorum(&effective_properties(context, homes, |it| it.r = it.r.max(r_min))?);
    let (answered, merged) = loop {
        let mut read = Read::new(core, context, key, need);
        match read.until_met().await {
            Ok(()) => break (read.proofs_of_absence(), read.merged),
            Err(Missed::Failed(failure)) => return Err(failure),
            Err(Missed::Sealed(sealed)) => {
                drop(read);
                wait_for_next_members(core, context, key.partition, sealed).await;
            }
        }
    };
    store_read(core, context, key, merged).await?;
    Ok(answered > context.members.homes.len() / 2)
}

/// Merges the result of a read into this node's copy.
pub(super) async fn store_read(
    core: &Core,
    context: &Context,
    key: &Key,
    merged: MergedRead,
) -> Result<(), Failure> {
    if merged.state.has_expiry() {
        cluster_time(core, &context.view)?;
    }
    if merged.different().is_empty() {
        return Ok(());
    }
    let again =
        |reason: String| failure(&context.view, FailureCode::Stale, format!("{reason}: try again"));
    let marks =
        merged.marks().ok_or_else(|| again("garbage collection overtook the read".into()))?;
    let incoming = Incoming { bytes: merged.state.encode(), state: merged.state, marks };
    let place = context.place(core.cluster.me.id);
    merge_here(core, context, key, &place, incoming).await.map_err(|error| again(error.to_string()))
}

/// Like [`catch_up`] from a majority, but it fails only if the write needs that many home replicas
/// anyway. Other writes must stay possible without them.
async fn try_catch_up(
    core: &Core,
    context: &mut Context,
    key: &Key,
    quorum: &BucketProperties,
) -> Result<bool, Failure> {
    if planted::is(Bug::ChangeWithoutRead) {
        return Ok(true);
    }
    let (limit, majority) = (context.time_left() / 3, majority(context));
    let is_strict = quorum.pw >= majority.max(quorum.r);
    if is_strict && !planted::is(Bug::StrictChangeAfterFailedRead) {
        return catch_up(core, context, key, majority).await;
    }
    let read = tokio::time::timeout(limit, catch_up(core, context, key, majority)).await;
    Ok(is_strict || matches!(read, Ok(Ok(true))))
}

/// More than half of the replicas.
pub(super) fn majority(context: &Context) -> u8 {
    context.view.membership.replicas() / 2 + 1
}

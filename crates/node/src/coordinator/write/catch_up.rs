//! Merges the copies of other replicas into this node's, for writes that depend on them.

use std::time::Duration;

use dynkv_net::slack::slack;
use dynkv_proto::{BucketProperties, Failure, FailureCode};
use dynkv_replica::{
    hints::HintError,
    partitions::MergeError,
    record::{Incoming, Key, Place},
};
use dynkv_state::{ReadFirst, State};
use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep};

use crate::{
    coordinator::{
        read::{Missed, Read, get::read_quorum, merged::MergedRead},
        request::{Context, cluster_time, effective_properties, failure, wait_for_next_members},
        write::{
            once::{needs_partners, until_cut_off, until_disk_is_late},
            own_copy::{depend_on, forget_older, merge_here},
        },
    },
    core::Core,
    placement::is_up,
};

/// With more expired versions than this, a write reads all regions, so that it may drop them.
const EXPIRED_MAX: usize = 64;

/// A write waits this long for its replicas to promise a round of garbage collection, and reads
/// them again after each pause.
const ROUND_PATIENCE: Duration = Duration::from_millis(100);
const ROUND_PAUSE: Duration = Duration::from_millis(5);

/// Carries out the read that a write needs. Returns whether a majority has answered.
pub(super) async fn read_first(
    core: &Core,
    context: &mut Context,
    key: &Key,
    read: ReadFirst,
    quorum: &BucketProperties,
) -> Result<bool, Failure> {
    let watched = needs_partners(context, quorum).then(|| context.clone());
    let cut_off = OptionFuture::from(watched.as_ref().map(|it| until_cut_off(core, it, key)));
    let read = async {
        match read {
            ReadFirst::Quorum => catch_up(core, context, key, false).await,
            ReadFirst::Majority => catch_up(core, context, key, true).await,
            ReadFirst::MajorityIfPossible => try_catch_up(core, context, key, quorum).await,
        }
    };
    tokio::select! {
        biased;
        is_whole = read => is_whole,
        Some(refusal) = cut_off => Err(refusal),
    }
}

/// Reads the key with the bucket's quorums, if necessary from a [`majority`], and stores the result
/// here. Returns whether the [witnesses](Context::witnesses) of all touches have answered.
async fn catch_up(
    core: &Core,
    context: &mut Context,
    key: &Key,
    needs_majority: bool,
) -> Result<bool, Failure> {
    let (is_whole, widens) = loop {
        let (merged, is_whole) = read_copies(core, context, key, needs_majority).await?;
        let widens = !is_whole && should_read_everywhere(core, context, &merged.state);
        if store_read(core, context, key, merged).await? {
            break (is_whole, widens);
        }
    };
    if !widens {
        return Ok(is_whole);
    }
    let mut wide = context.clone();
    (wide.demand.everywhere, wide.deadline) = (true, Instant::now() + context.time_left() / 4);
    let is_whole = Box::pin(catch_up(core, &mut wide, key, true)).await.unwrap_or(false);
    // In another epoch, the result may have gone to a copy that the write does not see.
    if !is_whole || wide.members.epoch != context.members.epoch {
        return Ok(false);
    }
    context.bases = wide.bases;
    Ok(true)
}

/// The read of [`catch_up`], which stores nothing.
pub(super) async fn read_copies(
    core: &Core,
    context: &mut Context,
    key: &Key,
    needs_majority: bool,
) -> Result<(MergedRead, bool), Failure> {
    loop {
        let r_min = if needs_majority { majority(context) } else { 1 };
        let need = read_quorum(&effective_properties(context, |it| it.r = it.r.max(r_min))?);
        core.replica.records.cache.evict(&key.record);
        let mut read = Read::new(core, context, key, need);
        match read.until_met().await {
            Ok(()) => {}
            Err(Missed::Failed(failure)) => return Err(failure),
            Err(Missed::Sealed(sealed)) => {
                drop(read);
                wait_for_next_members(core, context, key.partition, sealed).await;
                continue;
            }
        }
        let is_whole = context.witnesses().are_met(|it| read.is_witness(it));
        let homes = read.homes_to_report();
        let merged = read.into_merged();
        context.homes_read = homes;
        return Ok((merged, is_whole));
    }
}

/// Expired versions pile up while garbage collection waits for a member.
fn should_read_everywhere(core: &Core, context: &Context, state: &State) -> bool {
    let now_ms = core.passed_ms();
    !context.view.membership.regions().is_empty()
        && !context.demand.everywhere
        && state.siblings().values().filter(|it| it.expires_by(now_ms)).count() > EXPIRED_MAX
        && context.witnesses().are_met(|home| is_up(core, home))
}

/// Merges the result of a read into this node's copy. `false`: the read must be repeated.
pub(super) async fn store_read(
    core: &Core,
    context: &mut Context,
    key: &Key,
    merged: MergedRead,
) -> Result<bool, Failure> {
    let overtaken_at = context.overtaken_at.take();
    if merged.state.has_expiry() {
        cluster_time(core, &context.view)?;
    }
    let place = context.place(core.cluster.me.id);
    let is_stored = merged.is_own();
    if is_stored && (place == Place::Home || merged.own.is_none()) {
        return Ok(true);
    }
    let Some(marks) = merged.marks() else {
        return wait_for_round(context, overtaken_at).await.map(|()| false);
    };
    let incoming = Incoming::new(merged.state.encode(), merged.state, marks);
    forget_older(context, &incoming);
    if is_stored {
        depend_on(core, context, incoming);
        return Ok(true);
    }
    let late = until_disk_is_late(core, context);
    let stored = tokio::select! {
        biased;
        stored = merge_here(core, context, key, incoming) => stored,
        refusal = late => return Err(refusal),
    };
    match stored {
        Ok(()) => Ok(true),
        Err(HintError::Refused(MergeError::Behind(_))) => {
            wait_for_round(context, overtaken_at).await.map(|()| false)
        }
        Err(error) => {
            Err(failure(&context.view, FailureCode::Stale, format!("{error}: try again")))
        }
    }
}

/// Pauses after a round of garbage collection has overtaken a read. That happens in a healthy
/// cluster, so a refusal would take the write to another replica, and out of its leader's order.
async fn wait_for_round(context: &mut Context, since: Option<Instant>) -> Result<(), Failure> {
    let waited = context.overtaken_at.insert(since.unwrap_or_else(Instant::now)).elapsed();
    if waited >= (ROUND_PATIENCE + slack()).min(context.time_left()) {
        let message = "garbage collection overtook the read: try again".into();
        return Err(failure(&context.view, FailureCode::Stale, message));
    }
    sleep(ROUND_PAUSE).await;
    Ok(())
}

/// Like [`catch_up`] from a majority, but it fails only if the write needs that many home replicas
/// anyway. Other writes must stay possible without them.
async fn try_catch_up(
    core: &Core,
    context: &mut Context,
    key: &Key,
    quorum: &BucketProperties,
) -> Result<bool, Failure> {
    let (limit, majority) = (context.time_left() / 3, majority(context));
    let is_named = context.demand.majority || context.demand.local;
    let needed = if is_named { quorum.pw.max(majority) } else { quorum.pw };
    let is_strict = needed >= majority.max(quorum.r).min(context.quorum_max());
    if is_strict {
        return catch_up(core, context, key, true).await;
    }
    // A coordinator that has missed a longer setting would end the life of the map.
    if context.has_one_life && quorum.w >= majority {
        // The read must not need more nodes than the write.
        context.properties.r = majority;
        context.properties.pr = context.properties.pr.min(quorum.pw).min(majority);
        return catch_up(core, context, key, true).await;
    }
    let read = tokio::time::timeout(limit, catch_up(core, context, key, true)).await;
    match read {
        // The write would wait for the late disk once more.
        Ok(Err(refusal)) if refusal.code == FailureCode::Storage => Err(refusal),
        read => Ok(matches!(read, Ok(Ok(true)))),
    }
}

/// More than half of the replicas, or of those in the region to which the request is confined.
fn majority(context: &Context) -> u8 {
    dynkv_quorum::majority(context.read_homes().len()) as u8
}

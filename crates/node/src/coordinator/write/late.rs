//! Stops an attempt that a repetition may have overtaken
//! (`docs/internals/protocols/late-attempts.md`).
//!
//! Invariant: everything that gives a write its meaning is read before this check passes: its
//! context, the time for its timestamp or life, and the state against which its condition holds.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    AttemptTimes, Clock, ClockReply, Failure, FailureCode, FindRepetition, FindRepetitionReply,
    Frame,
};
use dynkv_quorum::Groups;
use dynkv_replica::{ToWrite, WriteError, env::CLOCK_ERROR_MS_MAX};
use dynkv_ring::NodeId;
use dynkv_vclock::HybridTime;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::time::Instant;

use crate::{
    coordinator::{
        request::{Context, failure},
        write::retry::{LOOKUP_FRACTION, refusal},
    },
    core::Core,
    peers::Patience,
};

/// A repetition may begin this long before the moment at which it can be acknowledged.
const HEAD_START_MS: u64 = 1000;

/// Refuses an attempt after its deadline, and a first attempt whose repetition a replica remembers.
/// `met` is the latest timestamp that the attempt has met. Returns whether it has passed as early.
pub(super) async fn check_not_late(
    core: &Core,
    context: &mut Context,
    new: &ToWrite,
    times: AttemptTimes,
    met: HybridTime,
) -> Result<bool, Failure> {
    let now = core.now();
    // A pause of this machine may have stopped all its clocks. A later write still tells the time.
    let met_ms = met.wall_ms();
    let plausible_ms = times.repeat_after_ms.saturating_add(CLOCK_ERROR_MS_MAX);
    if let Some((deadline_ms, mut now)) = times.deadline_ms.zip(now) {
        // No replica remembers the repetition of a touch, so only its deadline can stop it.
        if new.operation.put_id().is_none() && met_ms < plausible_ms {
            now.earliest_ms = now.earliest_ms.max(met_ms);
        }
        // Either this machine was paused, or the clock of that write was ahead.
        if (now.earliest_ms..=met_ms).contains(&deadline_ms) {
            let told_ms = Box::pin(time_elsewhere(core, context)).await;
            now.earliest_ms = now.earliest_ms.max(told_ms.unwrap_or(0));
        }
        let left = Duration::from_millis(deadline_ms.saturating_sub(now.earliest_ms));
        if left.is_zero() {
            core.metrics.puts_refused_late.inc();
            let message = format!(
                "this attempt has reached node {} {} ms after its deadline, and was not carried out",
                core.cluster.me.id,
                now.earliest_ms - deadline_ms
            );
            return Err(failure(&context.view, FailureCode::Late, message));
        }
        context.deadline = Instant::now() + left.min(context.time_left());
    }
    // Each later attempt asks the other nodes about its id anyway.
    if !new.attempt.is_first {
        return Ok(false);
    }
    let met_ms = met_ms.min(plausible_ms);
    let latest_ms = now.map_or(u64::MAX, |now| now.latest_ms).max(met_ms);
    if latest_ms < times.repeat_after_ms {
        return Ok(true);
    }
    let within_ms = (latest_ms - times.repeat_after_ms).saturating_add(HEAD_START_MS);
    // Far nodes make the time inexact, so `local` waits for them only if the moment has passed.
    let needed = match now.is_some_and(|now| now.earliest_ms.max(met_ms) < times.repeat_after_ms) {
        true => Groups::default().majority_of(&context.read_homes()),
        false => context.witnesses(),
    };
    if let Some(put_id) = new.operation.put_id()
        && is_repeated_elsewhere(core, context, FindRepetition::new(put_id, within_ms), needed)
            .await
    {
        core.metrics.puts_refused_late.inc();
        return Err(refusal(core, context, &WriteError::Superseded));
    }
    Ok(false)
}

/// A time that has passed, by the first home replica on another host that tells one.
async fn time_elsewhere(core: &Core, context: &Context) -> Option<u64> {
    let host_of = |node: NodeId| context.view.hosts.of(node);
    let homes = context.members.homes.iter().copied();
    let others = homes.filter(|home| host_of(*home) != host_of(core.cluster.me.id));
    let frame = Frame::new(&Clock { partition: 0 }, Bytes::new());
    let timeout = context.time_left() / LOOKUP_FRACTION;
    let ask = |home| {
        core.peers.call_with(home, Class::Foreground, frame.clone(), timeout, Patience::Suspicious)
    };
    let reachable = others.filter(|home| core.peers.is_reachable(*home));
    let mut answers: FuturesUnordered<_> = reachable.map(ask).collect();
    while let Some(answer) = answers.next().await {
        let reply = answer.ok().and_then(|frame| frame.message::<ClockReply>().ok());
        if let Some(passed_ms) = reply.and_then(|reply| reply.passed_ms) {
            return Some(passed_ms);
        }
    }
    None
}

/// Asks the home replicas, until one remembers a repetition or the `needed` ones rule it out.
async fn is_repeated_elsewhere(
    core: &Core,
    context: &Context,
    question: FindRepetition,
    needed: Groups<NodeId>,
) -> bool {
    let (me, homes) = (core.cluster.me.id, &context.members.homes);
    let mut denials = match core.replica.find_repetition(&question) {
        // The transaction finds the version, or refuses the attempt.
        Some(true) => return false,
        Some(false) => vec![me],
        None => Vec::new(),
    };
    core.metrics.repetitions_sought.inc();
    context.trace.add(me, || "asks the others whether the write has been repeated".into());
    let (frame, timeout) =
        (Frame::new(&question, Bytes::new()), context.time_left() / LOOKUP_FRACTION);
    let others = homes.iter().filter(|home| **home != me && core.peers.is_reachable(**home));
    let ask = |home| {
        core.peers
            .call_with(home, Class::Foreground, frame.clone(), timeout, Patience::Suspicious)
            .map(move |answer| (home, answer))
    };
    let mut answers: FuturesUnordered<_> = others.copied().map(ask).collect();
    while !needed.are_met(|home| denials.contains(home))
        && let Some((home, answer)) = answers.next().await
    {
        let reply = answer.ok().and_then(|frame| frame.message::<FindRepetitionReply>().ok());
        match reply.and_then(|reply| reply.is_repeated) {
            Some(true) => return true,
            Some(false) => denials.push(home),
            None => {}
        }
    }
    false
}

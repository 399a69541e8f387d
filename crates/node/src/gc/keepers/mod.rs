//! Limits the nodes that may hold a partition, so that garbage collection need not ask all members.
//!
//! `docs/internals/protocols/keepers.md` has the rules. `enrol` makes this node a keeper and ends
//! that, `roll_call` shortens the lists of its partitions, and `succeed` takes lists along in a
//! move.
//!
//! Invariant: each majority of a partition's replicas has a list that is open or names a given
//! keeper.

pub(crate) mod enrol;
pub(crate) mod roll_call;
pub(crate) mod succeed;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Digest, Failure, FailureCode, Frame, KEEPERS_LIMIT_KIND, Message, Request};
use dynkv_ring::{Change, Membership, NodeId};
use tokio::time::sleep;

use crate::{
    cluster::View,
    core::Core,
    membership::MembershipChanges,
    placement::{is_up, wanted::wanting},
};

/// How often a node checks its roles. Only every fourth time may it ask all members.
const PERIOD: Duration = Duration::from_millis(500);

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps this node's roles and lists up to date until the node stops.
pub(crate) async fn run(core: Arc<Core>, membership: Arc<MembershipChanges>) {
    until_limited(&core, &membership).await;
    let (mut digest, mut preferring, mut turns) = (Digest::default(), BTreeSet::new(), 0_u64);
    let mut members = Digest::default();
    loop {
        let view = core.cluster.view();
        if core.cluster.serving(&view).is_ok() {
            if digest != view.digest {
                digest = view.digest;
                preferring = wanting(&view, core.cluster.me.id);
                // Nodes refuse another history, so a roll call waits until a change of members has
                // spread. Buckets may change so often that it would wait for ever.
                if members != view.basis().members {
                    members = view.basis().members;
                    turns = 0;
                }
            }
            turns += 1;
            let may_ask_all = turns.is_multiple_of(4);
            let mut outcome = enrol::follow(&core, &view, &preferring, may_ask_all).await;
            if may_ask_all {
                outcome = outcome.and(roll_call::hold(&core, view).await);
            }
            if let Err(error) = outcome {
                tracing::debug!(%error, "a change of keepers was not stored");
            }
        }
        sleep(PERIOD).await;
    }
}

/// Waits for the limit. The first member that is up adds it, once the cluster is large enough.
async fn until_limited(core: &Core, membership: &MembershipChanges) {
    let mut changes = core.cluster.subscribe();
    while !core.cluster.view().are_keepers_limited {
        if !needs_limit(&core.cluster.view()) {
            changes.changed().await;
            continue;
        }
        sleep(PERIOD).await;
        let view = core.cluster.view();
        let first = view.membership.members().map(|it| it.member.id).find(|it| is_up(core, it));
        let limit = [Change::Other { kind: KEEPERS_LIMIT_KIND, payload: Vec::new() }];
        if first == Some(core.cluster.me.id)
            && !view.are_keepers_limited
            && core.cluster.serving(&view).is_ok()
            && let Err(error) = membership.commit(&limit, |_| Ok(())).await
        {
            tracing::debug!(%error, "the keepers are not limited yet");
        }
    }
}

fn needs_limit(view: &View) -> bool {
    let keepers = usize::from(view.membership.replicas().max(3)) + Membership::FALLBACKS;
    view.membership.ring().member_spread().hosts > keepers
}

/// The reply of another node; `None` if it refuses or falls silent.
async fn ask<R: Request<Reply: Message>>(
    core: &Core,
    node: NodeId,
    request: &R,
) -> Option<R::Reply> {
    let frame = Frame::new(request, Bytes::new());
    let answer = tokio::select! {
        biased;
        answer = core.peers.request(node, Class::Foreground, frame, CALL_TIMEOUT) => answer,
        () = core.peers.until_silent(node) => return None,
    };
    let failed = |error| tracing::debug!(%node, %error, "a question about keepers has failed");
    answer.map(|(reply, _)| reply).map_err(failed).ok()
}

/// Refuses a request unless this node serves, and has the sender's history and these partitions.
fn check(core: &Core, digest: Digest, partitions: &[u32]) -> Result<(), Failure> {
    let view = core.cluster.view();
    core.cluster.serving(&view)?;
    let count = view.membership.partitions().get();
    match view.digest == digest && partitions.iter().all(|partition| *partition < count) {
        true => Ok(()),
        false => Err(refusal(core, FailureCode::Stale, "it has another view of the cluster")),
    }
}

fn refusal(core: &Core, code: FailureCode, reason: impl std::fmt::Display) -> Failure {
    Failure::not_done(code, format!("node {}: {reason}", core.cluster.me.id))
}

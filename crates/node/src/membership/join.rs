//! Lets this node join its cluster: it proposes the change to a member.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Blob, FailureCode, Frame, Propose, ProposeReply};
use dynkv_ring::{Change, Entry, InvalidMember, Member, NodeId};
use thiserror::Error;
use tokio::time::{Instant, timeout};

use crate::{
    cluster::{NotServing, View},
    core::Core,
    membership::service::MembershipChanges,
    peers::PeerError,
};

/// How long a member may take to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between attempts, unless the view changes first.
const PAUSE: Duration = Duration::from_millis(500);

/// How long gossip may take to bring a change that a member has accepted.
const SPREAD_MAX: Duration = Duration::from_secs(10);

/// Why a node does not join.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum JoinError {
    /// It can never serve: its id was used before, another process has it, or its disk is an old
    /// copy.
    #[error(transparent)]
    NotServing(NotServing),
    /// Its weight, zone or host is invalid.
    #[error(transparent)]
    Invalid(#[from] InvalidMember),
    /// A member refuses it.
    #[error(
        "member {by} does not let node {node} join: {reason}; see `dyn cluster plan --join {node}`"
    )]
    Refused {
        /// The node.
        node: NodeId,
        /// The member.
        by: NodeId,
        /// The member's reason.
        reason: String,
    },
}

impl MembershipChanges {
    /// Proposes this node to members that can be reached, until it is a member itself. Returns
    /// `false` if it was a member already. `neighbours` run on the same machine.
    pub(crate) async fn join(
        &self,
        member: Member,
        neighbours: &[NodeId],
    ) -> Result<bool, JoinError> {
        let core = &self.core;
        let me = core.cluster.me.id;
        let member = Member { id: me, ..member };
        member.validate()?;
        core.cluster.set_joins();
        let mut changes = core.cluster.subscribe();
        // When a member has accepted the proposal, and when one has first refused it.
        let mut proposed = None;
        let mut refused: Option<(Instant, JoinError)> = None;
        loop {
            let view = core.cluster.view();
            match core.cluster.serving(&view) {
                Ok(()) | Err(NotServing::Admitting { .. }) => return Ok(proposed.is_some()),
                Err(NotServing::NotFounded(_)) => {}
                Err(NotServing::NotMember { .. }) => {
                    let waits = proposed.is_some_and(|at: Instant| at.elapsed() < SPREAD_MAX);
                    match &refused {
                        // A member refuses a node that has joined already. An earlier run may have
                        // done that, and this run does not know yet.
                        Some((since, error)) if since.elapsed() >= SPREAD_MAX => {
                            return Err(error.clone());
                        }
                        _ if waits => {}
                        _ => match propose_join(
                            core,
                            &view,
                            changes_to_join(&view, &member, neighbours),
                        )
                        .await
                        {
                            Some(Ok(())) => (proposed, refused) = (Some(Instant::now()), None),
                            Some(Err(error)) => {
                                refused.get_or_insert((Instant::now(), error));
                            }
                            None => {}
                        },
                    }
                }
                Err(never) => return Err(JoinError::NotServing(never)),
            }
            drop(timeout(PAUSE, changes.changed()).await);
        }
    }
}

/// The changes that add `member` on the host and in the zone of its `neighbours`.
///
/// A neighbour without a host counts as a machine of its own, so it would store the same keys as
/// the new node. It gets the host in the same proposal, which is accepted as a whole or not at all.
fn changes_to_join(view: &View, member: &Member, neighbours: &[NodeId]) -> Vec<Change> {
    let neighbours = neighbours.iter().filter_map(|node| view.membership.member(node));
    let (placed, alone): (Vec<&Member>, Vec<&Member>) =
        neighbours.map(|state| &state.member).partition(|other| !other.host.is_empty());
    let host = &placed.first().unwrap_or(&member).host;
    let zone = &placed.iter().chain(&alone).next().unwrap_or(&member).zone;
    let place = |other: &&Member| Change::Place {
        node: other.id,
        zone: other.zone.clone(),
        host: host.clone(),
    };
    let join = Change::Join(member.clone().with_zone(&**zone).with_host(&**host));
    alone.iter().filter(|_| !host.is_empty()).map(place).chain([join]).collect()
}

/// Proposes `changes` to one member after the other. Returns `None` if none gave a definite answer.
async fn propose_join(
    core: &Core,
    view: &View,
    changes: Vec<Change>,
) -> Option<Result<(), JoinError>> {
    let me = core.cluster.me.id;
    for state in view.membership.members().filter(|state| core.peers.is_reachable(state.member.id))
    {
        let by = state.member.id;
        let entries = changes.iter().map(|change| {
            Entry::new(0, me, change.clone()).map(|entry| Blob::from(entry.to_bytes()))
        });
        let mut entries = match entries.collect::<Result<Vec<_>, _>>() {
            Ok(entries) => entries.into_iter(),
            Err(error) => {
                return Some(Err(JoinError::Refused { node: me, by, reason: error.to_string() }));
            }
        };
        let own = core.cluster.addresses.get(&me).unwrap_or_else(|| core.cluster.me.clone());
        let request = Propose {
            entry: entries.next()?,
            nodes: vec![own],
            more: entries.collect(),
            expect: None,
        };
        let frame = Frame::new(&request, Bytes::new());
        match core.peers.request::<ProposeReply>(by, Class::Foreground, frame, CALL_TIMEOUT).await {
            Ok(_) => return Some(Ok(())),
            Err(PeerError::Refused(failure)) if failure.code == FailureCode::Invalid => {
                return Some(Err(JoinError::Refused { node: me, by, reason: failure.message }));
            }
            // If the proposal was accepted all the same, another member refuses the next one.
            Err(error) => {
                tracing::warn!(%by, %error, "a member did not accept the proposal to join");
            }
        }
    }
    None
}

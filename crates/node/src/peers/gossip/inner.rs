//! The part of the gossip state that messages change. One lock guards it.

use std::time::Duration;

use dynkv_gossip::{Config, Effect, Gossip, NodeState, wire::Exchange};
use dynkv_proto::{Announcement, NodeInfo, NodeLoad};
use dynkv_ring::NodeId;

use crate::{
    cluster::NotServing,
    metrics::Metrics,
    peers::gossip::{
        identity::{Identity, Verdict},
        wire::{self, Carried, Id, Message},
    },
};

pub(super) struct Inner {
    pub(super) gossip: Gossip<Id, Carried>,
    /// Messages that are no answers to a sender, but follow from what it has sent.
    pub(super) outbox: Vec<(NodeId, Message)>,
    pub(super) identity: Identity,
    /// What this node publishes about itself.
    pub(super) announcement: Announcement,
    /// When the load was last updated.
    pub(super) loaded: Option<Duration>,
}

/// The greatest number of messages in the outbox.
const OUTBOX_MAX: usize = 1_000;

/// The consequences of a message, to be applied after the lock is released.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) infos: Vec<NodeInfo>,
    /// Whether history entries or configurations have arrived.
    pub(super) grown: bool,
    /// The boot counter that this run has taken.
    pub(super) boot: Option<u64>,
    /// Why this node must stop serving.
    pub(super) refused: Option<NotServing>,
}

impl Inner {
    /// Publishes the announcement if it has changed.
    pub(super) fn announce(&mut self) {
        let NodeLoad { records, disk_bytes, hints, oldest_hint_s } = self.announcement.load;
        let load = NodeLoad {
            records: rough(records),
            disk_bytes: rough(disk_bytes),
            hints: rough(hints),
            oldest_hint_s: oldest_hint_s.map(rough),
        };
        let bytes = wire::encode_announcement(&Announcement { load, ..self.announcement.clone() });
        if self.gossip.own_state() == bytes {
            return;
        }
        if let Err(error) = self.gossip.set_state(bytes) {
            tracing::warn!(%error, "this node's state was not published");
        }
    }

    pub(super) fn handle(
        &mut self,
        from: NodeId,
        message: Message,
        now: Duration,
        metrics: &Metrics,
    ) -> (Option<Message>, Changes) {
        let step = match &message {
            Message::Exchange(exchange) => exchange.step.saturating_add(1),
            _ => 0,
        };
        let mut answer = None;
        let mut changes = Changes::default();
        for effect in self.gossip.handle(Id(from), message, now) {
            match effect {
                Effect::Send { to, message } if to.0 == from => answer = Some(message),
                Effect::Send { to, message } if self.outbox.len() < OUTBOX_MAX => {
                    self.outbox.push((to.0, message));
                }
                // Gossip repeats what matters.
                Effect::Send { .. } => {}
                Effect::PayloadChanged => changes.grown = true,
                Effect::StateChanged { id } => changes.infos.extend(self.info(id.0)),
                Effect::Superseded { .. } => self.judge(now, metrics, &mut changes),
                Effect::Conflict { id, rejected, by } => {
                    metrics.identity_conflicts.inc();
                    tracing::warn!(
                        node = %id.0, %rejected, %by,
                        "two processes may be running as the same node, and the older one rejects the newer one: look for a copied disk, or a certificate used twice"
                    );
                }
                // `Effect` is non-exhaustive.
                _ => {}
            }
        }
        if changes.boot.is_some() && step < Config::default().steps_max {
            // The answer contains the old incarnation, and the sender may be the other run. So send
            // it the new incarnation at once.
            if let Message::Exchange(opening) = self.gossip.open() {
                answer = Some(Message::Exchange(Exchange { step, ..opening }));
            }
        }
        (answer, changes)
    }

    /// Reacts to another run that supersedes this one, if there is one.
    pub(super) fn judge(&mut self, now: Duration, metrics: &Metrics, changes: &mut Changes) {
        let Some(other) = self.gossip.superseded_by() else { return };
        let verdict = self.identity.judge(other, now);
        let Id(node) = *self.gossip.id();
        let address = self.info(node).map_or_else(String::new, |info| info.address);
        match verdict {
            Verdict::Later => {}
            Verdict::Refuse => {
                metrics.identity_conflicts.inc();
                changes.refused = Some(NotServing::Duplicate { node, address });
            }
            Verdict::Outbid | Verdict::Reject => {
                let reject = verdict == Verdict::Reject;
                if reject {
                    metrics.identity_conflicts.inc();
                    tracing::warn!(
                        %node, elsewhere = %address, rejected = %other.incarnation,
                        "a newer process may be running as this node, and is rejected: look for a copied disk, or a certificate used twice"
                    );
                } else {
                    tracing::info!(%node, before = %other.incarnation, "other nodes know an earlier run of this node with a greater boot counter");
                }
                self.identity.outbid(now);
                if self.gossip.supersede(reject).is_some() {
                    changes.boot = Some(self.gossip.incarnation().boot);
                }
            }
        }
    }

    /// Whether a message about a run of `node` has arrived, not only an introduction.
    pub(super) fn is_heard(&self, node: &NodeId) -> bool {
        self.gossip.state(&Id(*node)).is_some_and(|state| !state.stamp.incarnation.is_placeholder())
    }

    pub(super) fn announcement_of(&self, node: &NodeId) -> Option<Announcement> {
        let state = self.gossip.state(&Id(*node)).filter(|_| self.is_heard(node))?;
        wire::decode_announcement(&state.bytes).ok()
    }

    /// The address and version of a node, from its announcement or from an introduction.
    pub(super) fn info(&self, id: NodeId) -> Option<NodeInfo> {
        let NodeState { stamp, bytes } = self.gossip.state(&Id(id))?;
        match wire::decode_announcement(bytes) {
            Ok(Announcement { address, disk, version, .. }) => {
                Some(NodeInfo { id, address, boot: stamp.incarnation.boot, disk, version })
            }
            Err(error) => {
                tracing::warn!(node = %id, %error, "the announcement of a node cannot be read: is its version newer?");
                None
            }
        }
    }
}

/// Rounds down to three significant bits. Otherwise, each small change of the load would have to be
/// sent to all nodes.
pub(super) fn rough(number: u64) -> u64 {
    let dropped = (u64::BITS - number.leading_zeros()).saturating_sub(3);
    number >> dropped << dropped
}

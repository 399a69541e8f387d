//! Answers to the nodes that found a cluster. docs/internals/protocols/founding.md explains the
//! protocol.

use dynkv_proto::{
    Failure, FailureCode, FoundingAccept, FoundingAcceptReply, FoundingPrepare,
    FoundingPrepareReply, FoundingTell, FoundingTellReply, NodeInfo,
};
use dynkv_ring::{History, NodeId};

use crate::{
    cluster::Promise,
    membership::{features::invalid, service::MembershipChanges},
};

impl MembershipChanges {
    /// Promises to take part in an attempt, if all seeds of this node can be asked, too. A silent
    /// seed may belong to a founding of which this node has not heard.
    pub(crate) async fn answer_prepare(
        &self,
        request: FoundingPrepare,
    ) -> Result<FoundingPrepareReply, Failure> {
        let cluster = &self.core.cluster;
        let (seeds, silent) = self.ask_seeds().await;
        // If a seed was founded, this node is now, too, and refuses here.
        let Promise { promised, mut participants } = cluster.promise(request.attempt).await?;
        if let Some((seed, reason)) = silent.first() {
            return Err(Failure::not_done(
                FailureCode::NotServing,
                format!(
                    "node {} cannot reach its seed {seed} ({reason}). It may lead to an existing cluster: correct --seed, or start the node there",
                    cluster.me.id
                ),
            ));
        }
        participants.extend(seeds);
        Ok(FoundingPrepareReply {
            promised,
            node: cluster.me.clone(),
            level: cluster.knows,
            participants,
        })
    }

    /// Accepts the result of an attempt.
    pub(crate) async fn answer_accept(
        &self,
        request: FoundingAccept,
    ) -> Result<FoundingAcceptReply, Failure> {
        let FoundingAccept { attempt, participants, history } = request;
        let promised = self.core.cluster.accept(attempt, participants, history).await?;
        Ok(FoundingAcceptReply { promised })
    }

    /// Takes over the founding of `peer`.
    pub(crate) async fn answer_tell(
        &self,
        peer: NodeId,
        request: FoundingTell,
    ) -> Result<FoundingTellReply, Failure> {
        let history = History::from_bytes(&request.history);
        let history = history.map_err(|error| invalid(error.to_string()))?;
        self.learn_founding(peer, history, request.nodes).await?;
        Ok(FoundingTellReply { reserved: 0 })
    }

    /// Takes over the founding of `peer`, from which `history` comes directly.
    pub(super) async fn learn_founding(
        &self,
        peer: NodeId,
        history: History,
        nodes: Vec<NodeInfo>,
    ) -> Result<(), Failure> {
        if self.core.cluster.learn(peer, history.clone()).await? {
            tracing::info!(%peer, "this node has learned which founding its cluster is of");
            self.begin_membership(&history, nodes);
        }
        Ok(())
    }

    /// Lets gossip begin, now that this node belongs to a founding.
    pub(super) fn begin_membership(&self, history: &History, nodes: Vec<NodeInfo>) {
        let core = &self.core;
        if let Some(founding) = history.founding() {
            core.peers.set_founding(founding.id);
            core.note_founding(founding.id);
        }
        core.cluster.addresses.merge(nodes.clone());
        core.gossip.introduce(nodes);
        history.entries().for_each(|entry| core.gossip.carry(entry.clone()));
    }
}

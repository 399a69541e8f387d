//! Whether a disk may be taken away, and the acceptance of lost ones.

use std::time::Duration;

use dynkv_proto::{
    Answer, Compact, CompactReply, DiskUse, DiskUseReply, Holder, InspectPartition,
    InspectPartitionReply, RecoveryChange, Redundancy, RedundancyReply, SAVE_STRANDED, WarningKind,
};
use dynkv_ring::NodeId;
use futures_util::future::join_all;

use crate::{
    Client, Error, Propose, calls::attempts::RetryPolicy, inner::deadline,
    operators::admin::Recipient, operators::maintenance::ask_node,
};

const REFILLING: &str = "its disk is new, and not all lost copies are made again yet";

impl Client {
    /// Asks a node what it knows about missing copies and lost disks.
    ///
    /// # Errors
    /// [`Error`] if the node does not answer within `timeout`.
    pub async fn redundancy(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<RedundancyReply, Error> {
        let request = Redundancy { reserved: () };
        ask_node(
            &self.inner,
            &Recipient::Node(node),
            deadline(&self.inner, Some(timeout)),
            RetryPolicy::Read,
            &request,
        )
        .await
    }

    /// Asks a node how much it keeps because members are absent, and how fast its data grows.
    ///
    /// # Errors
    /// [`Error`] if the node does not answer within `timeout`.
    pub async fn disk_use(&self, node: NodeId, timeout: Duration) -> Result<DiskUseReply, Error> {
        let (to, until) = (Recipient::Node(node), deadline(&self.inner, Some(timeout)));
        ask_node(&self.inner, &to, until, RetryPolicy::Read, &DiskUse::default()).await
    }

    /// Asks a node for a page of the records that it stores in a partition.
    ///
    /// # Errors
    /// [`Error`] if the node does not answer in time.
    pub async fn inspect_partition(
        &self,
        node: NodeId,
        request: &InspectPartition,
    ) -> Result<InspectPartitionReply, Error> {
        let until = deadline(&self.inner, None);
        ask_node(&self.inner, &Recipient::Node(node), until, RetryPolicy::Read, request).await
    }

    /// Has a node rewrite its files without deleted and overwritten values. With the `number` of an
    /// earlier reply, asks how far that run has come. Needs an admin.
    ///
    /// # Errors
    /// [`Error`] if the node does not answer within `timeout`.
    pub async fn compact(
        &self,
        node: NodeId,
        number: Option<u64>,
        timeout: Duration,
    ) -> Result<CompactReply, Error> {
        let (to, until) = (Recipient::Node(node), deadline(&self.inner, Some(timeout)));
        let mut request = Compact::default();
        request.number = number;
        ask_node(&self.inner, &to, until, RetryPolicy::Read, &request).await
    }

    /// Why an orchestrator must still wait for a node: it does not serve, or its disk is new and
    /// being refilled. The reason names the members for which a refill waits. `None` if the node is
    /// ready, for which a node with its old disk needs no other.
    pub async fn why_unready(&self, node: NodeId, timeout: Duration) -> Option<String> {
        let asked = async {
            let status = self.status(node).timeout(timeout).await?;
            if !status.serving {
                return Ok(Some(status.reason));
            }
            if !self.redundancy(node, timeout).await?.is_refilling {
                return Ok(None);
            }
            let warnings = self.health(node).timeout(timeout).await?.warnings;
            let wait = warnings.iter().find(|warning| warning.kind == WarningKind::Refill);
            Ok(Some(wait.map_or(REFILLING.into(), |wait| format!("{REFILLING}: {}", wait.text))))
        };
        asked.await.unwrap_or_else(|error: Error| Some(error.to_string()))
    }

    /// Why `nodes` and their disks must not be taken away now; empty if they may. Without `nodes`,
    /// the answer holds for any one member.
    ///
    /// Asks all members. One that is silent for `timeout` is a reason, because it may keep hints or
    /// have lost its disk. So is one that does not reach another. The answer reserves nothing: ask
    /// again before the next node.
    ///
    /// The disk of a removed node must stay while a member reports its writes as stranded.
    pub async fn removal_obstacles(&self, nodes: &[NodeId], timeout: Duration) -> Vec<String> {
        let view = match self.refresh().await {
            Ok(view) => view,
            Err(error) => return vec![error.to_string()],
        };
        let membership = view.membership();
        if !membership.is_founded() {
            return vec!["no node that answers belongs to the cluster".into()];
        }
        let mut reasons = Vec::new();
        for node in nodes {
            if membership.member(node).is_none() && membership.departure(node).is_none() {
                reasons.push(format!("{node} is not a member"));
            }
        }
        let members: Vec<NodeId> = membership.members().map(|state| state.member.id).collect();
        let departed = nodes.iter().copied().filter(|node| membership.departure(node).is_some());
        let (stranded, replies) = tokio::join!(
            biased;
            self.stranded_writes(departed.collect(), &members, timeout),
            join_all(members.iter().map(|node| self.redundancy(*node, timeout)))
        );
        reasons.extend(stranded);
        let answering = members.iter().zip(&replies).filter(|(_, reply)| reply.is_ok());
        let answering: Vec<NodeId> = answering.map(|(node, _)| *node).collect();
        // Before the holdings: a node that reaches a peer counts only after the check of its disk.
        let mut unconnected = Vec::new();
        if replies.iter().all(|reply| reply.as_ref().is_ok_and(|it| it.obstacles.is_empty())) {
            unconnected = self.missing_connections(&members, timeout).await;
        }
        let holdings = self.holdings(&answering, timeout).await;
        let mut losses =
            if nodes.is_empty() { members.chunks(1) } else { nodes.chunks(nodes.len()) };
        reasons.extend(losses.clone().find_map(|lost| {
            match holdings.survives(&lost.iter().copied().collect()) {
                // While a partition moves, the advice is to wait.
                Answer::No(why) if holdings.iter().all(|(_, it)| it.is_planned) => Some(format!(
                    "{why}: take fewer hosts at once, or first add a host. To take this one away for good, let it leave with `dyn cluster plan`"
                )),
                answer => answer.objection(),
            }
        }));
        // The present disk may have the missed store, which the node has set aside.
        let missed = holdings.missed_disks().iter().map(|disk| disk.node);
        for node in missed.filter(|node| nodes.is_empty() || nodes.contains(node)) {
            reasons.push(format!(
                "{node}: its former disk may have the only copies of some writes: see `dyn diag`"
            ));
        }
        for (node, reply) in members.iter().zip(replies) {
            let of_node = match reply {
                Err(Error::Connect { .. }) => {
                    vec!["its state is unknown, because it cannot be reached".into()]
                }
                Err(error) => vec![format!("its state is unknown: {error}")],
                Ok(reply) if reply.is_refilling => vec![REFILLING.into()],
                Ok(reply) if reply.obstacles.is_empty() && !holdings.is_settled(node) => {
                    vec![
                        "it has just started, or a change of the cluster is still spreading".into(),
                    ]
                }
                Ok(reply) => reply.obstacles,
            };
            reasons.extend(of_node.iter().map(|reason| format!("{node}: {reason}")));
        }
        if reasons.is_empty() {
            reasons = unconnected;
        }
        // Without any other obstacle, this one ends by itself.
        let awaits_voucher = |lost: &[NodeId]| {
            let lost = Vec::from_iter(lost.iter().copied().filter(|node| members.contains(node)));
            !lost.is_empty() && holdings.awaits_voucher(&lost)
        };
        if reasons.is_empty() && losses.any(awaits_voucher) {
            reasons.push("the members have yet to see each other finish the latest move".into());
        }
        reasons
    }

    /// Why the disks of `departed` nodes are still needed. Only one member may know of that.
    async fn stranded_writes(
        &self,
        departed: Vec<NodeId>,
        members: &[NodeId],
        timeout: Duration,
    ) -> Vec<String> {
        if departed.is_empty() {
            return Vec::new();
        }
        let asked = members.iter().map(|node| self.health(*node).timeout(timeout).into_future());
        let mut reasons = Vec::new();
        let mut warnings = Vec::new();
        for (member, health) in members.iter().zip(join_all(asked).await) {
            match health {
                Ok(health) => warnings.extend(health.warnings),
                Err(error) => reasons.push(format!(
                    "{member}: it may know of stranded writes, and does not answer: {error}"
                )),
            }
        }
        warnings.retain(|warning| warning.kind == WarningKind::Stranded);
        let is_stranded =
            |node: &&str| warnings.iter().any(|it| it.key.split(' ').any(|it| it == *node));
        let stranded = Vec::from_iter(departed.iter().map(NodeId::as_str).filter(is_stranded));
        if !stranded.is_empty() {
            reasons.push(format!(
                "acknowledged writes may be stranded on {}. To save them, {SAVE_STRANDED}. Afterwards, or if those writes are not needed: `dyn cluster accept-loss {}`",
                stranded.join(", "),
                stranded.join(" ")
            ));
        }
        reasons
    }

    /// Which of `members` do not reach each other. A restarted node may answer this client long
    /// before the resolvers of its peers know its new address.
    async fn missing_connections(&self, members: &[NodeId], timeout: Duration) -> Vec<String> {
        let reasons = members.iter().map(|node| async move {
            let peers = match self.status(*node).timeout(timeout).await {
                Ok(status) => status.peers,
                Err(error) => return Some(format!("{node}: its state is unknown: {error}")),
            };
            let missing = peers
                .iter()
                .find(|peer| members.contains(&peer.id) && (!peer.connected || peer.suspected))?;
            Some(format!("{node}: it does not reach {}", missing.id))
        });
        join_all(reasons).await.into_iter().flatten().collect()
    }

    /// Gives up lost disks ([`RedundancyReply::awaited`]), and all writes that only they hold. The
    /// partitions that wait for them continue. Needs an admin's certificate.
    pub fn accept_loss(&self, disks: Vec<Holder>) -> Propose {
        self.propose(RecoveryChange::LossAccepted(disks).to_change(), Vec::new())
    }
}

//! One round of questions to all nodes, from which the diagnosis is made.

use std::collections::BTreeSet;
use std::sync::Arc;

use dynkv_client::proto::{
    DiskUseReply, ExpiringCredential, HealthReply, HintsReply, Holdings, RedundancyReply,
    RefusedCommand, TransfersReply, Warning, WarningKind,
};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, ClusterView};
use futures_util::FutureExt;
use tokio::time::{Instant, timeout};

use crate::condition::ask_witnesses;
use crate::live::Live;
use crate::nodes::{
    NodeAnswer, NodeStatus, Round, answer_time, ask_each, glance_time, holdings, member_ids,
    members, with_same_members,
};
use crate::problems::silent_seeds;
use crate::snapshots::{self, SnapshotsReport};
use crate::usage::{self, Usage};

/// The answers of all members at one moment. All lists have the same nodes in the same order.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Survey {
    /// The cluster as the client knew it after the answers.
    pub view: Arc<ClusterView>,
    /// The state of each node, and how it sees the others.
    pub status: Vec<NodeStatus>,
    /// The problems that each node knows of.
    pub health: Vec<NodeAnswer<HealthReply>>,
    /// The hints that each node keeps.
    pub hints: Vec<NodeAnswer<HintsReply>>,
    /// The partitions that move.
    pub transfers: Vec<NodeAnswer<TransfersReply>>,
    /// Lost disks, and stores that were set aside.
    pub redundancy: Vec<NodeAnswer<RedundancyReply>>,
    /// The data that each node keeps for absent members.
    pub disk_use: Vec<NodeAnswer<DiskUseReply>>,
    /// The sizes of the buckets with a quota; `None` if there are none, or the sizes were refused.
    pub quotas: Option<Usage>,
    /// The snapshots on the nodes, and the time of the latest backup.
    pub snapshots: SnapshotsReport,
    /// The disks that hold the partitions.
    pub holdings: Holdings,
    /// The conditions of the members, and what moves.
    pub live: Live,
    /// The credentials in use that end soon.
    pub(crate) expiring: Vec<NodeAnswer<Vec<ExpiringCredential>>>,
    /// The commands that the Redis ports have refused. Only a diagnosis asks for them.
    pub(crate) refusals: Vec<NodeAnswer<Vec<RefusedCommand>>>,
    /// The seeds of this client that lead to no node. Only a diagnosis looks for them.
    pub(crate) silent_seeds: Vec<String>,
    /// The sizes of all buckets. Only a diagnosis asks for them.
    pub(crate) sizes: Option<Usage>,
}

impl Survey {
    /// The warnings of all members.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = &Warning> {
        self.health.iter().filter_map(NodeAnswer::answered).flat_map(|(_, it)| &it.warnings)
    }

    /// The nodes that have run after their removal, and whose writes were not given up since.
    pub fn stranded(&self) -> Vec<NodeId> {
        let warnings = self.warnings().filter(|it| it.kind == WarningKind::Stranded);
        let nodes = warnings.flat_map(|it| it.key.split(' ')).filter_map(|it| it.parse().ok());
        BTreeSet::from_iter(nodes).into_iter().collect()
    }

    /// Asks all members at the same time.
    pub async fn take(client: &Client) -> Survey {
        Survey::take_with(client, false).await
    }

    /// If `is_brief`, each status names only the peers in trouble, so that the answers do not grow
    /// with the square of the members. A diagnosis needs all peers.
    pub async fn take_with(client: &Client, is_brief: bool) -> Survey {
        with_same_members(client, || Survey::take_once(client, is_brief)).await
    }

    async fn take_once(client: &Client, is_brief: bool) -> Survey {
        let (round, limit, asked) = (Round::new(client), answer_time(client), Instant::now());
        let members = members(&client.view());
        let ids: Vec<NodeId> = members.iter().map(|info| info.id).collect();
        let view = client.view();
        let with_quota: Vec<String> =
            view.buckets().quotas().map(|(name, _)| name.into()).collect();
        let quotas = Box::pin(async {
            if with_quota.is_empty() { None } else { usage::report(client, &with_quota).await.ok() }
        });
        let (quotas, snapshots, mut status, health, hints, transfers, redundancy, disk_use) = tokio::join!(
            quotas,
            Box::pin(snapshots::report_in(&round, client, &ids)),
            round.status(members, limit, is_brief),
            round.ask(&ids, |node| client.health(node).timeout(limit)),
            round.ask(&ids, |node| client.hints(node).timeout(limit)),
            round.ask(&ids, |node| client.transfers(node).timeout(limit)),
            round.ask(&ids, |node| client.redundancy(node, limit).boxed()),
            round.ask(&ids, |node| client.disk_use(node, limit).boxed()),
        );
        Box::pin(ask_witnesses(client, &mut status, asked)).await;
        let (holdings, view) = (holdings(client, &status).await, client.view());
        Survey {
            live: Live::of(&view, &status, &holdings),
            holdings,
            view,
            status,
            health,
            hints,
            transfers,
            redundancy,
            disk_use,
            quotas,
            snapshots,
            expiring: Vec::new(),
            refusals: Vec::new(),
            silent_seeds: Vec::new(),
            sizes: None,
        }
    }

    /// Like [`take`](Survey::take), with the further questions of a diagnosis.
    pub(crate) async fn take_all(client: &Client) -> Survey {
        let (view, limit) = (client.view(), glance_time(client));
        let ids = member_ids(&view);
        let expiring = ask_each(client, &ids, |node| client.expiring(node, limit).boxed());
        let refusals = ask_each(client, &ids, |node| client.refusals(node, limit).boxed());
        let sizes = Box::pin(async { timeout(limit, usage::report(client, &[])).await.ok()?.ok() });
        let (survey, expiring, refusals, silent_seeds, sizes) = tokio::join!(
            Box::pin(Survey::take(client)),
            expiring,
            refusals,
            silent_seeds(client),
            sizes
        );
        Survey { expiring, refusals, silent_seeds, sizes, ..survey }
    }
}

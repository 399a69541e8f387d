//! Spreads configurations: directly to the nodes concerned, and by gossip to all others.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Configuration, Frame, ReconfigExchange, ReconfigExchangeReply, Round};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::future::join_all;

use crate::core::Core;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Adopts the configurations that are later than the known ones, and passes them to gossip.
pub(crate) async fn adopt(core: &Core, configurations: Vec<Configuration>) {
    match core.partitions.adopt(configurations).await {
        Ok(adopted) => adopted.into_iter().for_each(|configuration| carry(core, configuration)),
        // Gossip delivers it again.
        Err(error) => tracing::warn!(%error, "a configuration was not stored"),
    }
}

/// Adopts the configuration that this node has proposed and that was decided under `ballot`. Other
/// nodes may learn of it only after that: see `docs/internals/protocols/reconfiguration.md`.
pub(crate) async fn adopt_own(core: &Core, decided: Configuration, ballot: Round) -> bool {
    match core.partitions.adopt_own(decided.clone(), ballot).await {
        Ok(true) => {
            carry(core, decided);
            true
        }
        Ok(false) => false,
        Err(error) => {
            tracing::warn!(%error, "a decided configuration was not stored");
            false
        }
    }
}

fn carry(core: &Core, configuration: Configuration) {
    tracing::debug!(
        partition = configuration.partition,
        epoch = configuration.epoch,
        "a partition has a new configuration"
    );
    core.metrics.configurations_adopted.inc();
    core.gossip.carry_configuration(configuration);
}

/// Sends a configuration to `nodes`.
pub(crate) async fn tell(core: &Core, mut nodes: Vec<NodeId>, configuration: Configuration) {
    nodes.sort_unstable();
    nodes.dedup();
    let exchanges = nodes.into_iter().filter(|other| *other != core.cluster.me.id).map(|other| {
        let configurations = vec![configuration.clone()];
        async move { exchange(core, other, configurations).await }
    });
    join_all(exchanges).await;
}

/// Exchanges the configuration of a partition with `other`. If `other` answers, both then know the
/// later one.
pub(crate) async fn agree(core: &Core, other: NodeId, partition: PartitionId) {
    let mine = core.partitions.members(partition).to_configuration(partition.0);
    exchange(core, other, vec![mine]).await;
}

async fn exchange(core: &Core, other: NodeId, configurations: Vec<Configuration>) {
    let frame = Frame::new(&ReconfigExchange { configurations }, Bytes::new());
    match core
        .peers
        .request::<ReconfigExchangeReply>(other, Class::Foreground, frame, CALL_TIMEOUT)
        .await
    {
        Ok((reply, _)) => adopt(core, reply.configurations).await,
        Err(error) => tracing::debug!(%other, %error, "a configuration was not exchanged"),
    }
}

/// Adopts the configurations in the request, and answers with the later ones that this node knows.
pub(crate) async fn answer(core: &Core, request: ReconfigExchange) -> ReconfigExchangeReply {
    let received: Vec<(u32, u64)> = request
        .configurations
        .iter()
        .map(|configuration| (configuration.partition, configuration.epoch))
        .collect();
    adopt(core, request.configurations).await;
    let mine = received.into_iter().map(|(partition, epoch)| {
        (core.partitions.members(PartitionId(partition)), partition, epoch)
    });
    let later = mine.filter(|(members, _, epoch)| members.epoch > *epoch);
    ReconfigExchangeReply {
        configurations: later
            .map(|(members, partition, _)| members.to_configuration(partition))
            .collect(),
    }
}

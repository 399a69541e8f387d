//! The members and their shares of the ring.

use dynkv_client::ring::{Member, NodeId, Ring, Status};
use dynkv_client::{Client, ClusterView};

use crate::error::AdminError;
use crate::nodes::check_founded;
use crate::regions;
use crate::report::reports;

/// The ring as the client knows it. Refused before the cluster is created.
pub fn report(client: &Client) -> Result<RingReport, AdminError> {
    check_founded(client)?;
    let view = client.view();
    Ok(RingReport::of(client.cluster(), &view, view.ring()))
}

reports! {
    /// The ring of a cluster.
    pub struct RingReport, fn of(cluster: &str, view: &ClusterView, ring: &Ring) {
        /// The name of the cluster.
        cluster: String = cluster.into(),
        /// The number of partitions.
        partitions: u32 = view.membership().partitions().get(),
        /// The replicas of each partition.
        replicas: u8 = view.membership().replicas(),
        /// The digest of the client's history.
        view: String = view.digest().to_string(),
        /// The members.
        members: Vec<Share> =
            view.membership().members().map(|it| Share::of(view, &it.member, it.status)).collect(),
        /// The regions.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        regions: Vec<regions::Region> = regions::all(view.membership()),
        /// Nodes that have left or were removed.
        departed: Vec<NodeId> = view.membership().departed().map(|(id, _)| id).collect(),
        /// The home replicas, by partition.
        home_replicas: Vec<Vec<NodeId>> =
            ring.partitions().ids().map(|partition| ring.homes(partition).to_vec()).collect(),
    }

    /// A member and its part of the ring.
    pub struct Share, fn of(view: &ClusterView, member: &Member, status: Status) {
        /// Its id.
        node: NodeId = member.id,
        /// Its address; empty if unknown.
        address: String = address_of(view, &member.id),
        /// Its zone.
        zone: String = member.zone_name().into(),
        /// Its region.
        #[serde(skip_serializing_if = "Option::is_none")]
        region: Option<String> = view.membership().regions().of(&member.id).map(String::from),
        /// Its host; may be empty.
        host: String = member.host.clone(),
        /// Its weight.
        weight: u32 = member.weight,
        /// `active` or `leaving`.
        status: &'static str = if status == Status::Active { "active" } else { "leaving" },
        /// The partitions of which it is a home replica.
        partitions: u32 = view.ring().load(&member.id).partitions,
        /// Its share of the data, from 0 to 1.
        share: f64 = view.ring().share(&member.id),
    }
}

pub(crate) fn address_of(view: &ClusterView, node: &NodeId) -> String {
    view.node(node).map(|info| info.address.clone()).unwrap_or_default()
}

//! The client's view of the cluster.

use std::collections::BTreeMap;
use std::fmt;

use dynkv_proto::{
    BelowFloor, Buckets, Digest, Features, NodeInfo, Recoveries, Removals, Split, ViewReply,
    has_n_changed,
};
use dynkv_ring::{DecodeError, Entry, History, HistoryError, Membership, NodeId, Ring};
use thiserror::Error;

/// A snapshot of the cluster: members, ring, buckets, features and addresses.
///
/// [`Client::view`](crate::Client::view) returns the latest one. The client updates it in the
/// background; a snapshot that you hold does not change.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) {
/// use dynkv_client::ring::Position;
///
/// let view = client.view();
/// let partition = Position::of("carts", b"alice").partition(view.ring().partitions());
/// println!("partition {partition}, kept by {:?}", view.ring().homes(partition));
/// # }
/// ```
#[derive(Clone)]
pub struct ClusterView {
    history: History,
    membership: Membership,
    buckets: Buckets,
    features: Features,
    has_n_changed: bool,
    nodes: BTreeMap<NodeId, NodeInfo>,
}

/// Why a node's view cannot be merged into ours.
#[derive(Clone, Debug, Error)]
pub(crate) enum ViewError {
    #[error("it sent a membership history that cannot be read ({0})")]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error(transparent)]
    Split(#[from] Split),
    #[error(transparent)]
    BelowFloor(#[from] BelowFloor),
}

impl ClusterView {
    /// An empty view.
    pub(crate) fn new() -> ClusterView {
        let history = History::new();
        ClusterView::of(Membership::fold(&history), history, BTreeMap::new())
    }

    fn of(
        membership: Membership,
        history: History,
        nodes: BTreeMap<NodeId, NodeInfo>,
    ) -> ClusterView {
        let buckets = Buckets::fold(&membership);
        let features = Features::fold(&history);
        let has_n_changed = has_n_changed(&membership);
        ClusterView { history, membership, buckets, features, has_n_changed, nodes }
    }

    /// This view merged with a node's, or `None` if that adds nothing.
    pub(crate) fn merged(&self, reply: ViewReply) -> Result<Option<ClusterView>, ViewError> {
        let theirs =
            reply.history.map(|bytes| History::from_bytes(&bytes)).transpose()?.unwrap_or_default();
        // A restore takes the history and the boot counters back, which no merge can do.
        if theirs.founding() == self.history.founding()
            && !Recoveries::fold(&theirs).past().agrees_with(Recoveries::fold(&self.history).past())
        {
            return ClusterView::new().with(&theirs, reply.nodes);
        }
        Split::check(&self.history, &theirs)?;
        // The cluster takes no entry from a removed node, so it may never get these.
        let removed = Removals::fold(&theirs).nodes();
        let is_stranded = |it: &Entry| removed.contains(&it.issuer()) && !theirs.contains(it);
        if theirs.founding() == self.history.founding() && self.history.entries().any(is_stranded) {
            let empty = ClusterView { nodes: self.nodes.clone(), ..ClusterView::new() };
            return empty.with(&theirs, reply.nodes);
        }
        self.with(&theirs, reply.nodes)
    }

    /// This view with more entries and nodes, or `None` if that adds nothing.
    pub(crate) fn with(
        &self,
        more: &History,
        infos: Vec<NodeInfo>,
    ) -> Result<Option<ClusterView>, ViewError> {
        let mut history = self.history.clone();
        let added = history.merge(more)?;
        let mut nodes = self.nodes.clone();
        for info in infos {
            // The information with the higher boot counter is newer. A new disk may repeat a
            // counter: then gossip decides among the nodes, and the client follows them.
            if nodes.get(&info.id).is_none_or(|known| known.boot <= info.boot) {
                nodes.insert(info.id, info);
            }
        }
        if added == 0 {
            return Ok((nodes != self.nodes).then(|| ClusterView { nodes, ..self.clone() }));
        }
        let view = ClusterView::of(self.membership.refold(&history), history, nodes);
        if view.membership.is_founded() {
            view.features.check_floor()?;
        }
        Ok(Some(view))
    }

    /// The history of all membership changes, from which everything else here follows.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// The digest of the history. Two views with equal digests name the same members and replicas.
    pub fn digest(&self) -> Digest {
        Digest(u128::from_be_bytes(self.history.digest()))
    }

    /// The members and their places, weights and disks.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The home replicas of each partition.
    pub fn ring(&self) -> &Ring {
        self.membership.ring()
    }

    /// The properties of the buckets.
    pub fn buckets(&self) -> &Buckets {
        &self.buckets
    }

    /// The smallest `w` of any bucket, also of those that were never set.
    /// For whether some nodes have all writes, ask [`holdings`](crate::Client::holdings).
    pub fn smallest_w(&self) -> usize {
        let set = self.buckets.iter().map(|(_, properties)| properties.w);
        let smallest = set.chain([self.buckets.get("").w]).min().unwrap_or(1);
        usize::from(smallest.min(self.membership().replicas())).max(1)
    }

    /// Whether n has ever changed, so that a partition may still have another number of replicas.
    pub fn has_n_changed(&self) -> bool {
        self.has_n_changed
    }

    /// The protocol features that are enabled.
    pub fn features(&self) -> &Features {
        &self.features
    }

    /// The addresses and versions of the nodes, sorted by id.
    ///
    /// Before the cluster is founded, these are the nodes that have answered so far.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &NodeInfo> {
        self.nodes.values()
    }

    /// The address and version of one node, if it is known.
    pub fn node(&self, id: &NodeId) -> Option<&NodeInfo> {
        self.nodes.get(id)
    }
}

impl fmt::Debug for ClusterView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterView")
            .field("cluster", &self.membership.cluster())
            .field("digest", &self.digest())
            .field("entries", &self.history.len())
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_disk_with_the_same_boot_counter_is_found() {
        let (mut view, id) = (ClusterView::new(), "n1".parse().unwrap());
        for (boot, address, expected) in [(2, "a:1", "a:1"), (2, "b:1", "b:1"), (1, "c:1", "b:1")] {
            let info = NodeInfo { id, address: address.into(), boot, disk: 1, version: "".into() };
            view = view.with(&History::default(), vec![info]).unwrap().unwrap_or(view);
            assert_eq!(view.node(&id).unwrap().address, expected);
        }
    }
}

//! The membership history and what follows from it.

use std::{collections::BTreeSet, sync::OnceLock};

use dynkv_proto::{
    Basis, Buckets, Digest, Failure, FailureCode, Features, FormerQuorums, PackedHistory,
    Recoveries, are_keepers_limited, are_regions_ready, has_n_changed, quorum_hosts,
};
use dynkv_quorum::Hosts;
use dynkv_ring::{Departure, History, Layout, Membership, NodeId, most_hosts};

/// The history and everything folded from it. Immutable: a change makes a new view.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) history: History,
    /// The history for clients, once one has asked for it.
    pub(crate) packed: OnceLock<PackedHistory>,
    basis: OnceLock<Basis>,
    pub(crate) membership: Membership,
    pub(crate) buckets: Buckets,
    pub(crate) features: Features,
    pub(crate) hosts: Hosts<NodeId>,
    pub(crate) former_quorums: FormerQuorums,
    pub(crate) recoveries: Recoveries,
    /// The nodes that were removed or replaced.
    pub(crate) removed: BTreeSet<NodeId>,
    pub(crate) digest: Digest,
    /// The number of entries that change n or name regions.
    pub(crate) layouts: u32,
    pub(crate) are_regions_ready: bool,
    pub(crate) has_n_changed: bool,
    pub(crate) are_keepers_limited: bool,
}

impl View {
    /// A cluster with this many members paces its handshakes and its gossip about moves.
    pub(crate) const LARGE_FROM: usize = 10;

    pub(crate) fn new(history: History) -> View {
        let membership = Membership::fold(&history);
        View::of(history, membership)
    }

    /// With a history that has more entries.
    pub(crate) fn follow(&self, history: History) -> View {
        let membership = self.membership.refold(&history);
        View::of(history, membership)
    }

    /// Refuses the quorums `local` and `remote` until the regions are ready.
    pub(crate) fn check_regions_ready(&self) -> Result<(), Failure> {
        let (code, message) = match self.membership.regions().is_empty() {
            _ if self.are_regions_ready => return Ok(()),
            true => (
                FailureCode::Invalid,
                "the quorums local and remote need regions: name them with `dyn cluster plan --region NAME=ZONE,ZONE`",
            ),
            false => (
                FailureCode::Stale,
                "the quorums local and remote can be used once all members know the regions, no partition moves and no hint waits: see `dyn status`",
            ),
        };
        Err(Failure { view: self.digest, ..Failure::not_done(code, message) })
    }

    /// The part of the history on which verdicts rest.
    pub(crate) fn basis(&self) -> &Basis {
        self.basis.get_or_init(|| Basis::of(&self.history, &self.buckets))
    }

    /// Whether packing the history saves a datagram or more.
    pub(crate) fn is_long(&self) -> bool {
        self.history.len() >= 64
    }

    pub(crate) fn is_large(&self) -> bool {
        self.membership.members().len() >= View::LARGE_FROM
    }

    /// Whether the members that agree are a majority, if each host has one vote.
    pub(crate) fn most_hosts(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        most_hosts(self.membership.members().map(|state| &state.member), agrees)
    }

    fn of(history: History, membership: Membership) -> View {
        let buckets = Buckets::fold(&membership);
        let features = Features::fold(&history);
        let hosts = quorum_hosts(&membership);
        let digest = Digest(u128::from_be_bytes(history.digest()));
        let recoveries = Recoveries::fold(&history);
        let layouts = membership.other_entries().iter().filter_map(|it| Layout::of(it.change()));
        let (layouts, are_regions_ready) = (layouts.count() as u32, are_regions_ready(&membership));
        let removed = membership.departed().filter(|(_, how)| *how != Departure::Left);
        View {
            removed: removed.map(|(node, _)| node).collect(),
            are_keepers_limited: are_keepers_limited(&membership),
            has_n_changed: has_n_changed(&membership),
            former_quorums: FormerQuorums::fold(&history, &membership),
            packed: OnceLock::new(),
            basis: OnceLock::new(),
            history,
            membership,
            buckets,
            features,
            hosts,
            recoveries,
            digest,
            layouts,
            are_regions_ready,
        }
    }
}

//! The membership history and what follows from it.

use dynkv_proto::{Buckets, Digest, Features, Recoveries};
use dynkv_ring::{History, Membership};

use super::Hosts;

/// The history and everything folded from it. Immutable: a request works with one view from
/// beginning to end.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) history: History,
    pub(crate) membership: Membership,
    pub(crate) buckets: Buckets,
    pub(crate) features: Features,
    pub(crate) hosts: Hosts,
    pub(crate) recoveries: Recoveries,
    pub(crate) digest: Digest,
}

impl View {
    pub(crate) fn new(history: History) -> View {
        let membership = Membership::fold(&history);
        View::of(history, membership)
    }

    /// With a history that has more entries.
    pub(crate) fn follow(&self, history: History) -> View {
        let membership = self.membership.refold(&history);
        View::of(history, membership)
    }

    fn of(history: History, membership: Membership) -> View {
        let buckets = Buckets::fold(&membership);
        let features = Features::fold(&membership);
        let hosts = Hosts::fold(&membership, &features);
        let digest = Digest(u128::from_be_bytes(history.digest()));
        let recoveries = Recoveries::fold(&history);
        View { history, membership, buckets, features, hosts, recoveries, digest }
    }
}

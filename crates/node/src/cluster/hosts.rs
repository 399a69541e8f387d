//! Which nodes count as one in a quorum, because they share a host.

use std::{collections::BTreeSet, ops::Deref};

use dynkv_proto::{Features, quorum_hosts};
use dynkv_quorum::{Contact, Counting};
use dynkv_ring::{Membership, NodeId};

use crate::support::planted::{self, Bug};

/// The hosts of the members, with the planted bugs of counting.
#[derive(Debug, Default)]
pub(crate) struct Hosts(dynkv_quorum::Hosts<NodeId>);

impl Hosts {
    pub(crate) fn fold(membership: &Membership, features: &Features) -> Hosts {
        Hosts(quorum_hosts(membership, features))
    }
}

impl Deref for Hosts {
    type Target = dynkv_quorum::Hosts<NodeId>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Counting<NodeId> for Hosts {
    fn may_fill(&self, fallback: &Contact<NodeId>, homes: &[NodeId]) -> bool {
        self.0.may_fill(fallback, homes) || planted::is(Bug::NodeCountsTwice)
    }

    fn count(&self, answers: Vec<Contact<NodeId>>, homes: &[NodeId]) -> u8 {
        if planted::is(Bug::SlotCountsTwice) {
            let host = |node| self.home_beside(node, homes).unwrap_or_else(|| self.of(node));
            return BTreeSet::from_iter(answers.iter().map(|it| host(it.node))).len() as u8;
        }
        if planted::is(Bug::NodeCountsTwice) {
            return BTreeSet::from_iter(answers.iter().map(|it| it.slot)).len() as u8;
        }
        self.0.count(answers, homes)
    }
}

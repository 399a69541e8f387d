//! Which home replicas forward requests because they do not serve a partition yet.
//!
//! While nodes join, the client's view names the future home replicas, but not which nodes already
//! serve. A home that does not serve forwards the request to one that does, and the answer names
//! the coordinator. To save the detour, the client asks that coordinator first for a while.
//! Requests for a leader take the detour.

use std::collections::BTreeMap;
use std::time::Duration;

use dynkv_ring::{NodeId, PartitionId};
use tokio::time::Instant;

/// How long a redirect is followed. After that the forwarding homes may serve, so they are asked
/// again.
const REDIRECT_LIFETIME: Duration = Duration::from_secs(10);

/// What is known about the forwarded requests for one partition.
#[derive(Debug)]
struct Redirect {
    /// The nodes that have forwarded requests.
    forwarders: Vec<NodeId>,
    /// The node that answered the latest forwarded request.
    coordinator: NodeId,
    expires_at: Instant,
}

/// At most one redirect for each partition.
#[derive(Debug, Default)]
pub(crate) struct Redirects(BTreeMap<PartitionId, Redirect>);

/// The nodes to ask about a partition: first `direct`, then `forwarding`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Routes {
    /// Home replicas, and the coordinator of the latest redirect.
    pub(crate) direct: Vec<NodeId>,
    /// Home replicas that would forward the request.
    pub(crate) forwarding: Vec<NodeId>,
}

impl Redirects {
    /// Records an answer to a request that was sent to `node`. `coordinator` is the node that
    /// answered, if `node` forwarded the request.
    pub(crate) fn answered(
        &mut self,
        partition: PartitionId,
        node: NodeId,
        coordinator: Option<NodeId>,
        now: Instant,
    ) {
        let Some(coordinator) = coordinator.filter(|coordinator| *coordinator != node) else {
            return;
        };
        let fresh = || Redirect {
            forwarders: Vec::new(),
            coordinator,
            expires_at: now + REDIRECT_LIFETIME,
        };
        let redirect = self.0.entry(partition).or_insert_with(fresh);
        if redirect.expires_at <= now {
            *redirect = fresh();
        }
        redirect.coordinator = coordinator;
        // The coordinator serves now, even if it forwarded before.
        redirect.forwarders.retain(|forwarder| *forwarder != coordinator && *forwarder != node);
        redirect.forwarders.push(node);
    }

    /// Forgets the redirects to `node`, which has failed.
    pub(crate) fn failed(&mut self, node: NodeId) {
        self.0.retain(|_, redirect| redirect.coordinator != node);
    }

    /// Sorts the home replicas of a partition into direct and forwarding ones.
    pub(crate) fn routes(
        &mut self,
        partition: PartitionId,
        homes: &[NodeId],
        now: Instant,
    ) -> Routes {
        if self.0.get(&partition).is_some_and(|redirect| redirect.expires_at <= now) {
            self.0.remove(&partition);
        }
        let Some(redirect) = self.0.get(&partition) else {
            return Routes { direct: homes.to_vec(), forwarding: Vec::new() };
        };
        let (forwarding, mut direct): (Vec<_>, Vec<_>) =
            homes.iter().partition(|home| redirect.forwarders.contains(home));
        if !forwarding.is_empty() && !direct.contains(&redirect.coordinator) {
            direct.push(redirect.coordinator);
        }
        Routes { direct, forwarding }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: PartitionId = PartitionId(7);

    fn node(n: usize) -> NodeId {
        format!("n{n}").parse().unwrap()
    }

    /// The direct and the forwarding nodes for the homes n1, n2 and n3, by their numbers.
    fn routes(redirects: &mut Redirects, now: Instant) -> (Vec<usize>, Vec<usize>) {
        let Routes { direct, forwarding } = redirects.routes(PARTITION, &[1, 2, 3].map(node), now);
        let numbers =
            |nodes: Vec<NodeId>| nodes.iter().map(|id| id.as_str()[1..].parse().unwrap()).collect();
        (numbers(direct), numbers(forwarding))
    }

    #[test]
    fn forwarding_homes_come_last_until_expiry() {
        let (mut redirects, now) = (Redirects::default(), Instant::now());
        redirects.answered(PARTITION, node(1), None, now);
        redirects.answered(PARTITION, node(1), Some(node(1)), now);
        assert_eq!(routes(&mut redirects, now), (vec![1, 2, 3], vec![]));
        redirects.answered(PARTITION, node(1), Some(node(4)), now);
        assert_eq!(routes(&mut redirects, now), (vec![2, 3, 4], vec![1]));
        redirects.answered(PARTITION, node(3), Some(node(2)), now + REDIRECT_LIFETIME / 2);
        assert_eq!(routes(&mut redirects, now), (vec![2], vec![1, 3]));
        let later = now + REDIRECT_LIFETIME;
        assert_eq!(routes(&mut redirects, later), (vec![1, 2, 3], vec![]));
        assert!(redirects.0.is_empty());
        let other = redirects.routes(PartitionId(8), &[node(1)], now);
        assert_eq!(other, Routes { direct: vec![node(1)], forwarding: vec![] });
    }

    #[test]
    fn new_redirect_replaces_an_expired_one() {
        let (mut redirects, now) = (Redirects::default(), Instant::now());
        redirects.answered(PARTITION, node(1), Some(node(4)), now);
        redirects.answered(PARTITION, node(2), Some(node(4)), now + REDIRECT_LIFETIME);
        assert_eq!(routes(&mut redirects, now + REDIRECT_LIFETIME), (vec![1, 3, 4], vec![2]));
    }

    #[test]
    fn coordinator_is_no_longer_a_forwarder() {
        let (mut redirects, now) = (Redirects::default(), Instant::now());
        redirects.answered(PARTITION, node(1), Some(node(4)), now);
        redirects.answered(PARTITION, node(2), Some(node(1)), now);
        assert_eq!(routes(&mut redirects, now), (vec![1, 3], vec![2]));
        redirects.answered(PARTITION, node(1), Some(node(2)), now);
        assert_eq!(routes(&mut redirects, now), (vec![2, 3], vec![1]));
    }

    #[test]
    fn failed_coordinator_is_forgotten() {
        let (mut redirects, now) = (Redirects::default(), Instant::now());
        redirects.answered(PARTITION, node(1), Some(node(4)), now);
        redirects.failed(node(5));
        redirects.failed(node(1));
        assert_eq!(routes(&mut redirects, now), (vec![2, 3, 4], vec![1]));
        redirects.failed(node(4));
        assert_eq!(routes(&mut redirects, now), (vec![1, 2, 3], vec![]));
    }

    /// n8 was a home before the view changed.
    #[test]
    fn forwarder_that_is_no_home_changes_nothing() {
        let (mut redirects, now) = (Redirects::default(), Instant::now());
        redirects.answered(PARTITION, node(8), Some(node(9)), now);
        assert_eq!(routes(&mut redirects, now), (vec![1, 2, 3], vec![]));
    }
}

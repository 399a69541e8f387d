//! Asks the configured seeds, so that a founded node finds members whose addresses have changed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dynkv_net::Expect;
use dynkv_proto::NodeInfo;
use dynkv_ring::NodeId;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use crate::{
    core::Core,
    membership::gossip::{
        rounds::{PERIOD_STARTING, exchange, exchange_over, knows_members, others},
        service::Gossip,
    },
};

const PERIOD: Duration = Duration::from_secs(1);

/// How often the same problem with a seed is logged.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// The seeds are checked when all members have been connected for this long, and again at this
/// interval while one is outdated.
const CHECK_AFTER: Duration = Duration::from_secs(10);

impl Gossip {
    /// Asks the seeds while a member is not connected. That member may have another address by now,
    /// which a seed may know. So two halves of a cluster find each other after a long separation.
    pub(crate) async fn ask_seeds(self: Arc<Self>, seeds: Vec<String>) {
        let core = &self.core;
        let mut seeds = Seeds::new(seeds);
        let mut changes = core.cluster.subscribe();
        let mut check_at = Some(Instant::now() + CHECK_AFTER);
        while !core.gossip.is_silent() {
            if changes.has_changed() {
                check_at.get_or_insert_with(|| Instant::now() + CHECK_AFTER);
            }
            changes.mark_unchanged();
            let starting = !knows_members(&core.cluster);
            let is_founded = core.cluster.founding().is_some();
            if is_founded && starting
                || others(&core.cluster).iter().any(|info| !core.peers.is_connected(info.id))
            {
                seeds.ask(core).await;
                check_at = Some(Instant::now() + CHECK_AFTER);
            } else if is_founded && check_at.is_some_and(|at| at <= Instant::now()) {
                check_at = seeds.find_outdated(core).await.then(|| Instant::now() + CHECK_AFTER);
            }
            let period = if starting { PERIOD_STARTING } else { PERIOD };
            // The sender lives in `node`: this ends with a change or with the time.
            drop(timeout(period, changes.until_changed()).await);
        }
    }
}

/// The configured seeds, and the nodes found there.
struct Seeds {
    addresses: Vec<String>,
    /// The node that last answered at each seed. Its own address may be written differently.
    answered: BTreeMap<String, NodeId>,
    logged: BTreeMap<String, Instant>,
    /// The addresses of the members when all seeds last answered.
    checked: Option<Vec<String>>,
}

impl Seeds {
    fn new(addresses: Vec<String>) -> Seeds {
        Seeds { addresses, answered: BTreeMap::new(), logged: BTreeMap::new(), checked: None }
    }

    /// The seeds that may lead to a missing member. The others lead to this node, to a connected
    /// member, or to an address at which this node looks for a member anyway.
    fn to_ask(
        &self,
        me: &NodeInfo,
        others: &[NodeInfo],
        connected: impl Fn(NodeId) -> bool,
    ) -> Vec<String> {
        let idle = |seed: &String| {
            let dialled = others.iter().chain([me]).any(|info| info.address == *seed);
            let known = |id: NodeId| {
                id == me.id || connected(id) && others.iter().any(|info| info.id == id)
            };
            dialled || self.answered.get(seed).is_some_and(|&id| known(id))
        };
        self.addresses.iter().filter(|seed| !idle(seed)).cloned().collect()
    }

    /// Asks all seeds at the same time, so that a silent one does not delay the others.
    async fn ask(&mut self, core: &Core) {
        let others = others(&core.cluster);
        let seeds = self.to_ask(&core.cluster.me, &others, |id| core.peers.is_connected(id));
        let asked = seeds.iter().map(|seed| ask_one(core, seed, &others));
        let outcomes: Vec<Result<NodeId, String>> = join_all(asked).await;
        for (seed, outcome) in seeds.into_iter().zip(outcomes) {
            match outcome {
                Ok(id) => {
                    self.answered.insert(seed, id);
                }
                Err(error) => self.log(seed, &error),
            }
        }
    }

    /// Dials the seeds that are no address of a member, unless no member has moved since they have
    /// answered. Returns whether one is silent.
    async fn find_outdated(&mut self, core: &Core) -> bool {
        let members = others(&core.cluster).into_iter().chain([core.cluster.me.clone()]);
        let addresses = Vec::from_iter(members.map(|info| info.address));
        if self.checked.as_ref().is_some_and(|all| all.iter().all(|it| addresses.contains(it))) {
            self.checked = Some(addresses);
            return false;
        }
        let unknown = Vec::from_iter(self.addresses.iter().filter(|it| !addresses.contains(it)));
        let dials =
            join_all(Vec::from_iter(unknown.iter().map(|it| core.peers.dial(it, Expect::AnyNode))))
                .await;
        let silent = unknown.into_iter().zip(dials).filter(|(_, dial)| dial.is_err());
        let silent = Vec::from_iter(silent.map(|(seed, _)| seed.clone()));
        self.checked = silent.is_empty().then_some(addresses);
        *core.outdated_seeds.lock() = silent;
        self.checked.is_none()
    }

    fn log(&mut self, seed: String, error: &str) {
        if self.logged.get(&seed).is_none_or(|at| at.elapsed() >= LOG_PERIOD) {
            tracing::warn!(%seed, %error, "a seed does not answer");
            self.logged.insert(seed, Instant::now());
        }
    }
}

/// Carries out an exchange with the node at `seed`. Returns its id.
async fn ask_one(core: &Core, seed: &str, others: &[NodeInfo]) -> Result<NodeId, String> {
    let (id, connection) = core.peers.connect_seed(seed, others).await?;
    let outcome = match connection {
        // This node itself, or another process with its id, which must learn of this one.
        Some(connection) if id == core.cluster.me.id => exchange_over(core, id, &connection).await,
        _ => exchange(core, id).await,
    };
    outcome.map(|()| id).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::info;

    fn id(text: &str) -> NodeId {
        text.parse().expect("a good id")
    }

    #[test]
    fn seed_of_a_connected_node_is_not_asked_again() {
        let me = info("n1", 1, 1, "10.0.0.1:7");
        let others = [info("n2", 1, 2, "10.0.0.2:7"), info("n3", 1, 3, "three:7")];
        let written = ["10.0.0.1:7", "one:7", "two:7", "three:7", "four:7"].map(String::from);
        let mut seeds = Seeds::new(written.to_vec());
        assert_eq!(seeds.to_ask(&me, &others, |_| true), ["one:7", "two:7", "four:7"]);
        seeds.answered.insert("one:7".into(), me.id);
        seeds.answered.insert("two:7".into(), id("n2"));
        assert_eq!(seeds.to_ask(&me, &others, |node| node == id("n2")), ["four:7"]);
        // The node may have another address by now, and the seed may lead to it.
        assert_eq!(seeds.to_ask(&me, &others, |_| false), ["two:7", "four:7"]);
    }
}

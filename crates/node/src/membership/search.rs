//! How a node without a founding finds its cluster: it asks its seeds.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::slack::slack;
use dynkv_net::{Class, Connection, Expect};
use dynkv_proto::{Frame, NodeInfo, Removals, View as ViewRequest, ViewReply, kinds};
use dynkv_ring::History;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::{cluster::View, core::Core, membership::service::MembershipChanges};

/// How long a seed may take to answer. One that takes longer is treated as silent.
const SEED_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the seeds are asked.
const PERIOD: Duration = Duration::from_millis(100);

/// The period is ten times the duration of the last answers, up to this limit, so that many waiting
/// nodes do not overload their seeds.
const PERIOD_MAX: Duration = Duration::from_secs(2);

/// How often the same problem with a seed is logged.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// The seeds of a node, and its connections to them until it belongs to a founding.
pub(super) struct Seeds {
    addresses: Vec<String>,
    connections: Mutex<BTreeMap<String, Connection>>,
}

impl Seeds {
    pub(super) fn new(addresses: Vec<String>) -> Seeds {
        Seeds { addresses, connections: Mutex::default() }
    }

    async fn connection(&self, core: &Core, address: &str) -> Result<Connection, String> {
        let lock = || self.connections.lock();
        let open = lock().get(address).filter(|connection| !connection.is_closed()).cloned();
        if let Some(connection) = open {
            return Ok(connection);
        }
        let connection = core.peers.dial(address, Expect::AnyNode).await?;
        lock().insert(address.to_owned(), connection.clone());
        Ok(connection)
    }
}

impl MembershipChanges {
    /// Asks the seeds until the node belongs to a founding, or stops.
    pub(crate) async fn find_founding(self: Arc<Self>) {
        let core = &self.core;
        let mut news = core.cluster.subscribe();
        let mut logged = BTreeMap::<String, Instant>::new();
        while core.cluster.founding().is_none() && !core.gossip.is_silent() {
            let asked = Instant::now();
            let (_, silent) = self.ask_seeds().await;
            let took = if silent.is_empty() { asked.elapsed() } else { Duration::ZERO };
            for (seed, error) in &silent {
                if logged.get(seed).is_none_or(|at| at.elapsed() >= LOG_PERIOD) {
                    tracing::warn!(%seed, %error, "a seed does not answer");
                    logged.insert(seed.clone(), Instant::now());
                }
            }
            core.cluster.set_silent_seeds(silent);
            news.mark_unchanged();
            // The nodes of a process share one rate, and do not repeat their handshakes in step.
            let turns = 2 * core.neighbours.lock().len();
            let turn = if turns > 2 { core.env.random_below(turns) as u32 } else { 0 };
            let pause = (10 * took).clamp(PERIOD, PERIOD_MAX) + PERIOD * turn;
            drop(timeout(pause, news.changed()).await);
        }
        self.seeds.connections.lock().clear();
    }

    /// Asks all seeds, and participants of the attempt that this node has accepted. Takes over
    /// the founding to which one of them belongs.
    ///
    /// Returns the seeds that answered, without this node, and those that did not, with the
    /// reasons.
    pub(super) async fn ask_seeds(&self) -> (Vec<NodeInfo>, Vec<(String, String)>) {
        let mut accepted = self.core.cluster.participants();
        // Otherwise all participants would dial each other at once, just before the founding.
        if accepted.len() >= View::LARGE_FROM {
            accepted = vec![accepted.swap_remove(self.core.env.random_below(accepted.len()))];
        }
        let others = accepted.iter().filter(|info| info.id != self.core.cluster.me.id);
        let others = join_all(others.map(|info| self.ask_seed(&info.address)));
        let seeds = join_all(self.seeds.addresses.iter().map(|seed| self.ask_seed(seed)));
        let (seeds, _) = tokio::join!(seeds, others);
        let (mut found, mut silent) = (Vec::new(), Vec::new());
        for (seed, answer) in self.seeds.addresses.iter().zip(seeds) {
            match answer {
                Ok(info) if info.id == self.core.cluster.me.id => {}
                Ok(info) => found.push(info),
                Err(error) => silent.push((seed.clone(), error)),
            }
        }
        (found, silent)
    }

    /// Asks the node at `address` who it is, and takes over its founding if it belongs to one.
    async fn ask_seed(&self, address: &str) -> Result<NodeInfo, String> {
        let core = &self.core;
        let asked = async {
            let connection = self.seeds.connection(core, address).await?;
            let id = *connection.peer().node_id().ok_or("a client answers there")?;
            let request = ViewRequest { view: core.cluster.view().digest };
            let frame = Frame::new(&request, Bytes::new());
            let answer = connection.call(Class::Foreground, frame, SEED_TIMEOUT).await;
            let answer = answer.map_err(|error| error.to_string())?;
            if answer.kind == kinds::FAILURE {
                return Err(answer
                    .message::<dynkv_proto::Failure>()
                    .map_or_else(|error| error.to_string(), |failure| failure.message));
            }
            let reply: ViewReply = answer.message().map_err(|error| error.to_string())?;
            Ok((id, reply))
        };
        let late = || Err(format!("no answer within {} ms", SEED_TIMEOUT.as_millis()));
        let (id, ViewReply { history, nodes, .. }) =
            timeout(SEED_TIMEOUT + slack(), asked).await.unwrap_or_else(|_| late())?;
        let info = nodes.iter().find(|info| info.id == id).cloned();
        let info = info.ok_or_else(|| format!("{id} does not say where it is"))?;
        let me = &core.cluster.me;
        if id == me.id && info.disk != me.disk {
            return Err(format!(
                "another process runs as node {id} there: stop one of the two, or give it a certificate of its own"
            ));
        }
        if let Some(history) = history {
            let history = History::from_bytes(&history).map_err(|error| error.to_string())?;
            if Removals::fold(&history).time_of(&me.id).is_some() {
                // After a split, another seed may be on the side that still has this node.
                sleep(SEED_TIMEOUT).await;
            }
            if history.founding().is_some() {
                let learned = self.learn_founding(id, history, nodes).await;
                learned.map_err(|failure| failure.message)?;
            }
        }
        Ok(info)
    }
}

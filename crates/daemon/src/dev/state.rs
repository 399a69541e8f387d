//! The state of a development cluster, and what its user can do to it. `/v1/dev` exchanges both as
//! JSON.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Subcommand;
use dynkv_client::ring::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::regions::{DELAY_MS, Regions};
use crate::config::parse_duration;

/// The processes of a development cluster, and their faults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// In the order of their numbers.
    pub nodes: Vec<NodeState>,
    /// The connections that are cut.
    pub cuts: Vec<Cut>,
    /// The nodes that are delayed.
    pub slow: Vec<Slow>,
    /// The load, while there is one.
    pub load: Option<Load>,
    /// The folder of the cluster.
    pub dir: String,
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    /// The id of the node.
    pub node: NodeId,
    /// Whether it runs.
    pub state: Run,
    /// The latest address, if the node does not run.
    pub address: SocketAddr,
}

/// Whether a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Run {
    /// The node works.
    Running,
    /// The node has crashed, or was stopped.
    Stopped,
    /// The node exists, but does nothing, like a process after SIGSTOP.
    Paused,
}

/// Datagrams from one node to another are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
}

/// Datagrams that a node sends are late.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slow {
    /// The id of the node.
    pub node: NodeId,
    /// The delay of each datagram.
    pub by_ms: u64,
}

/// The load that `dyn dev load` makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The requests in each second.
    pub per_second: u32,
}

/// An action of the user on the cluster: a subcommand of `dyn dev`, and a request to `/v1/dev`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Subcommand)]
#[serde(tag = "action", rename_all = "lowercase")]
pub enum Action {
    /// Let a node crash, and wait until the others notice it
    ///
    /// The node ends like a process that is killed. The writes that it has acknowledged are on its
    /// disk.
    Stop {
        /// The node, for example n3
        node: NodeId,
        /// Stop it gracefully, like a process on SIGTERM
        #[arg(long)]
        #[serde(default)]
        graceful: bool,
    },
    /// Start a stopped node or continue a paused one, and wait until it has the writes that it
    /// missed
    Start {
        /// The node, for example n3
        node: NodeId,
    },
    /// Let a node hang, and wait until the others notice it
    ///
    /// The node does nothing, like a process after SIGSTOP. `dyn dev start` continues it.
    Pause {
        /// The node, for example n3
        node: NodeId,
    },
    /// Replace the disk of a node by an empty one, and wait until it has its data again
    ///
    /// The node copies its data from the others. Wipe one node at a time, because a write that only
    /// the wiped disks held is lost.
    Wipe {
        /// The node, for example n3
        node: NodeId,
    },
    /// Cut the connection between two nodes, and wait until they notice it
    ///
    /// Clients still reach both nodes. The name of a region stands for all its nodes.
    Cut {
        /// One node
        #[arg(value_name = "NODE")]
        from: NodeId,
        /// The other node
        #[arg(value_name = "NODE")]
        to: NodeId,
        /// Lose only what the first node sends to the second one
        #[arg(long)]
        #[serde(default)]
        one_way: bool,
    },
    /// Delay everything that a node sends, to nodes and to clients
    ///
    /// The HTTP gateway runs in the same process as the nodes, and reaches them without a network.
    /// So an HTTP request is delayed only when one replica sends it to another.
    Slow {
        /// The node, for example n3
        node: NodeId,
        /// The delay, for example 50ms; at most 1s, and 0 for none
        #[arg(long = "by", value_name = "TIME", value_parser = parse_delay)]
        by_ms: u64,
    },
    /// End all cuts and delays, and wait until the nodes are up to date
    Heal,
    /// Let a further node join, and wait until it has its share of the data
    Add,
    /// Send some requests each second, to have something to watch
    ///
    /// The requests use 200 keys of the bucket `load`. Some puts of a key are concurrent, so
    /// siblings come and go.
    Load {
        /// How many requests a second; 0 ends the load
        #[arg(default_value_t = 20)]
        per_second: u32,
    },
}

/// Reads a delay in milliseconds.
fn parse_delay(text: &str) -> Result<u64, String> {
    if ["0", "0ms", "0s"].contains(&text) {
        return Ok(0);
    }
    let delay =
        parse_duration(text).map_err(|_| "write a time, for example 50ms, or 0 for none")?;
    Ok(delay.as_millis() as u64)
}

impl State {
    /// The node with this id.
    pub fn node(&self, node: NodeId) -> Option<&NodeState> {
        self.nodes.iter().find(|known| known.node == node)
    }

    /// The nodes that run and are not paused.
    pub fn running(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|node| node.state == Run::Running).map(|node| node.node)
    }

    /// Whether datagrams between two nodes are lost, in one direction at least.
    pub fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        [(one, other), (other, one)].iter().any(|&(from, to)| self.cuts.contains(&Cut { from, to }))
    }
}

/// The state that the nodes of the process, their sockets and the HTTP gateway share.
#[derive(Debug, Default)]
pub(crate) struct SharedState {
    state: Mutex<State>,
    /// Without a fault, a datagram costs no lock.
    has_faults: AtomicBool,
    pub(crate) regions: Regions,
}

impl SharedState {
    pub(crate) fn new(dir: String, regions: Regions) -> SharedState {
        let state = State { dir, ..State::default() };
        SharedState { state: Mutex::new(state), has_faults: AtomicBool::new(false), regions }
    }

    pub(crate) fn get(&self) -> State {
        self.state.lock().clone()
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let has_faults = !state.cuts.is_empty() || !state.slow.is_empty();
        self.has_faults.store(has_faults, Ordering::Relaxed);
    }

    /// Notes that a node runs at `address`.
    pub(crate) fn set_running(&self, node: NodeId, address: SocketAddr) {
        self.change(|state| match state.nodes.iter_mut().find(|known| known.node == node) {
            Some(known) => (known.state, known.address) = (Run::Running, address),
            None => state.nodes.push(NodeState { node, state: Run::Running, address }),
        });
    }

    pub(crate) fn set_run(&self, node: NodeId, run: Run) {
        self.change(|state| {
            if let Some(known) = state.nodes.iter_mut().find(|known| known.node == node) {
                known.state = run;
            }
        });
    }

    /// Notes that a node has left the cluster. It cannot be started again.
    pub(crate) fn remove(&self, node: NodeId) {
        self.change(|state| state.nodes.retain(|known| known.node != node));
    }

    /// The delay of a datagram that `from` sends to the address `to`, in milliseconds. `None` if it
    /// is lost. Only datagrams between nodes are lost: clients have other addresses.
    pub(crate) fn delay_ms(&self, from: NodeId, to: SocketAddr) -> Option<u64> {
        if !self.has_faults.load(Ordering::Relaxed) && self.regions.names().is_empty() {
            return Some(0);
        }
        let state = self.state.lock();
        let target = state.nodes.iter().find(|node| node.address == to).map(|node| node.node);
        if target.is_some_and(|to| state.cuts.contains(&Cut { from, to })) {
            return None;
        }
        let is_far = target.is_some_and(|to| self.regions.of(to) != self.regions.of(from));
        let slow = state.slow.iter().find(|slow| slow.node == from);
        Some(slow.map_or(0, |slow| slow.by_ms) + if is_far { DELAY_MS } else { 0 })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn id(text: &str) -> NodeId {
        text.parse().unwrap()
    }

    #[test]
    fn cuts_lose_datagrams_between_nodes_only() {
        let shared = SharedState::new("dir".into(), Regions::default());
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        for (node, port) in [("n1", 1), ("n2", 2), ("n3", 3)] {
            shared.set_running(id(node), at(port));
        }
        assert_eq!(shared.delay_ms(id("n1"), at(2)), Some(0));
        shared.change(|state| {
            state.cuts.push(Cut { from: id("n1"), to: id("n2") });
            state.slow.push(Slow { node: id("n2"), by_ms: 50 });
        });
        let delay = |from, port| shared.delay_ms(id(from), at(port));
        // Port 9 is that of a client.
        assert_eq!([delay("n1", 2), delay("n1", 3), delay("n1", 9)], [None, Some(0), Some(0)]);
        assert_eq!([delay("n2", 1), delay("n2", 9)], [Some(50), Some(50)]);

        // The cut holds for the node, not for its address.
        shared.set_running(id("n2"), at(4));
        assert_eq!([delay("n1", 4), delay("n1", 2)], [None, Some(0)]);
        assert!(
            shared.get().is_cut(id("n2"), id("n1")) && !shared.get().is_cut(id("n2"), id("n3"))
        );
    }

    #[test]
    fn json_is_as_documented() {
        let shared = SharedState::new("/d".into(), Regions::default());
        shared.set_running(id("n1"), SocketAddr::from(([127, 0, 0, 1], 41001)));
        shared.change(|state| state.load = Some(Load { per_second: 20 }));
        assert_eq!(
            serde_json::to_string(&shared.get()).unwrap(),
            r#"{"nodes":[{"node":"n1","state":"running","address":"127.0.0.1:41001"}],"cuts":[],"slow":[],"load":{"per_second":20},"dir":"/d"}"#
        );
        let read = |value| serde_json::from_value::<Action>(value).map_err(|e| e.to_string());
        let stop = json!({"action": "stop", "node": "n3"});
        assert_eq!(read(stop), Ok(Action::Stop { node: id("n3"), graceful: false }));
        assert_eq!(read(json!({"action": "heal"})), Ok(Action::Heal));
        assert!(read(json!({"action": "explode"})).unwrap_err().contains("`wipe`"));
        assert!(read(json!({"action": "slow", "node": "n1"})).unwrap_err().contains("by_ms"));
    }
}

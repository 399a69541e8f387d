//! What an endpoint knows about host names: running lookups, and the last address of each node.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::thread;

use dynkv_ring::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The most entries of each table. Losing an entry costs only a lookup.
const ENTRIES_MAX: usize = 4096;

/// The addresses of a name, or the error of the resolver.
type Found = Result<Vec<SocketAddr>, String>;

#[derive(Default)]
pub(crate) struct Names {
    /// The lookups whose results no attempt to connect has taken yet.
    lookups: Mutex<BTreeMap<String, watch::Receiver<Option<Found>>>>,
    last_addresses: Mutex<BTreeMap<NodeId, SocketAddr>>,
}

impl Names {
    /// Looks up `host:port`. If this is cancelled, the next call continues the same lookup. So a
    /// silent name server occupies one thread for each name, and a slow answer is not lost.
    pub(crate) async fn look_up(&self, name: &str) -> Found {
        let mut lookup = self.lookup(name)?;
        let found = lookup.wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
        self.lookups.lock().remove(name);
        found.unwrap_or_else(|| Err("the resolver has crashed".into()))
    }

    fn lookup(&self, name: &str) -> Result<watch::Receiver<Option<Found>>, String> {
        let mut lookups = self.lookups.lock();
        if let Some(lookup) = lookups.get(name) {
            return Ok(lookup.clone());
        }
        let ((result, lookup), owned) = (watch::channel(None), name.to_owned());
        let run = move || {
            let found = owned.to_socket_addrs().map(Iterator::collect);
            result.send_replace(Some(found.map_err(|error| error.to_string())));
        };
        // Not a thread of the runtime, whose shutdown would wait for the name server.
        thread::Builder::new().name("dynkv-lookup".into()).spawn(run).map_err(|e| e.to_string())?;
        insert(&mut lookups, name.to_owned(), lookup.clone());
        Ok(lookup)
    }

    /// Whether a lookup of `name` waits for the name server.
    pub(crate) fn is_pending(&self, name: &str) -> bool {
        self.lookups.lock().get(name).is_some_and(|lookup| lookup.borrow().is_none())
    }

    /// The address of the latest connection to `node`.
    pub(crate) fn last_address(&self, node: NodeId) -> Option<SocketAddr> {
        self.last_addresses.lock().get(&node).copied()
    }

    pub(crate) fn set_last_address(&self, node: NodeId, address: SocketAddr) {
        insert(&mut self.last_addresses.lock(), node, address);
    }
}

fn insert<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, value: V) {
    table.insert(key, value);
    if table.len() > ENTRIES_MAX {
        table.pop_first();
    }
}

//! The configurations of partitions that gossip carries.

use std::collections::BTreeSet;

use dynkv_gossip::{Latest, Payload, Reply, VersionedMap};
use dynkv_proto::Configuration;

use crate::peers::gossip::wire::Holders;

type Map = VersionedMap<u32, Latest<Holders>>;

/// The latest configuration of each partition that has moved.
#[derive(Default)]
pub(crate) struct CarriedConfigurations {
    pub(super) map: Map,
    /// The partitions whose received configurations may not be adopted yet.
    received: BTreeSet<u32>,
    /// Whether changes wait for the next round. In a large cluster, some partition changes all the
    /// time during a move, and all nodes would gossip at their highest rate until it ends.
    pub(super) is_quiet: bool,
}

impl CarriedConfigurations {
    /// The received configurations that are later than the `adopted` epochs of their partitions.
    pub(super) fn later(&mut self, adopted: impl Fn(u32) -> u64) -> Vec<Configuration> {
        let later = Vec::from_iter(self.received.iter().filter_map(|&partition| {
            let latest = self.map.get(&partition).filter(|it| it.version > adopted(partition))?;
            Some(Configuration {
                partition,
                epoch: latest.version,
                members: latest.value.0.clone(),
            })
        }));
        // These stay, because the disk may fail to store them.
        self.received = later.iter().map(|it| it.partition).collect();
        later
    }
}

impl Payload for CarriedConfigurations {
    type Message = <Map as Payload>::Message;

    fn open(&mut self) -> Self::Message {
        self.map.open()
    }

    fn handle(&mut self, message: Self::Message) -> Reply<Self::Message> {
        let partitions = Vec::from_iter(message.values.iter().map(|(partition, _)| *partition));
        let mut reply = self.map.handle(message);
        if reply.changes > 0 {
            self.received.extend(partitions.into_iter().filter(|it| self.map.get(it).is_some()));
        }
        if self.is_quiet {
            reply.changes = 0;
        }
        reply
    }
}

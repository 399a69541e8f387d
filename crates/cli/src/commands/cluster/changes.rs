//! Changes of members on the command line.

use clap::Args;
use dynkv_admin::members::{Changes, Naming, Newcomer, Replacement, Setting, parse_weight};
use dynkv_client::ring::NodeId;

/// The changes by kind, in the order in which they are made. Nodes join before others go, so that
/// no data moves to a node that goes.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct ChangeOptions {
    /// Add a node; give its address if it has not been started yet. This option and the other
    /// changes may be repeated
    #[arg(long, value_name = "NODE[=HOST:PORT]", help_heading = "Changes")]
    join: Vec<Newcomer>,
    /// Remove a node at once and add another one in its place, with the same weight and zone
    /// unless they are given
    #[arg(long, value_name = "OLD=NEW[=HOST:PORT]", help_heading = "Changes")]
    replace: Vec<Replacement>,
    /// Set the zone of a node
    #[arg(long, value_name = "NODE=ZONE", help_heading = "Changes")]
    zone: Vec<Setting<String>>,
    /// Set the host of a node: nodes on one host fail together
    #[arg(long, value_name = "NODE=HOST", help_heading = "Changes")]
    host: Vec<Setting<String>>,
    /// Set the weight of a node, 1 to 100: its share of the data relative to others
    #[arg(long, value_name = "NODE=WEIGHT", value_parser = parse_weight, help_heading = "Changes")]
    weight: Vec<Setting<u32>>,
    /// Let a node hand over its data and leave
    #[arg(long, value_name = "NODE", help_heading = "Changes")]
    leave: Vec<NodeId>,
    /// Remove a dead node at once
    #[arg(long, value_name = "NODE", help_heading = "Changes")]
    remove: Vec<NodeId>,
    /// Remove or replace this node or host even if it may have the only copy of a partition. The
    /// keys of such a partition are lost
    #[arg(long, value_name = "NODE", help_heading = "Changes")]
    accept_loss: Vec<NodeId>,
    /// Store each partition on this many nodes, 1 to 16
    #[arg(long, value_name = "N", help_heading = "Changes")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=16))]
    replicas: Option<u8>,
    /// Name the region of some zones, for good. Once there are regions, the zone of each member
    /// needs one
    #[arg(long, value_name = "REGION=ZONE,ZONE", help_heading = "Changes")]
    region: Vec<Naming>,
}

impl From<ChangeOptions> for Changes {
    fn from(given: ChangeOptions) -> Changes {
        let mut all = Changes::default();
        (all.join, all.replace) = (given.join, given.replace);
        (all.zone, all.host, all.weight) = (given.zone, given.host, given.weight);
        (all.leave, all.remove, all.accept_loss) = (given.leave, given.remove, given.accept_loss);
        (all.replicas, all.region) = (given.replicas, given.region);
        all
    }
}

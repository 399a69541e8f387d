//! The time of the cluster. The clock of this host may be wrong.

pub(crate) mod estimate;
mod late_attempts;
mod node_clocks;

//! Each model keeps its invariants, and its broken variants do not.

mod changes;
mod conditions;
mod decided;
mod disks;
mod folded;
mod founding;
mod keepers;
mod late;
mod reconfig;
mod regions;

//! Executable models of the protocols that dynkv's promises rest on.
//!
//! The explorers in [`engine`] run a model in random schedules, and exhaustively where it is small
//! enough. `README.md` says what is modelled and what is not.
//!
//! - [`engine`]: what a model is, and how it is explored.
//! - [`changes`]: a change of a map counts once, with or without its id.
//! - [`conditions`]: which of several conditional writers win.
//! - [`decided`]: a ballot from the read to the write orders commands that a gateway computes.
//! - [`disks`]: only an operator gives up the last copy of a write.
//! - [`folded`]: why a put without a context needs two requests.
//! - [`founding`]: how a cluster is created at most once.
//! - [`keepers`]: a round of garbage collection skips no node that may hold its partition.
//! - [`late`]: no late attempt of a repeated write undoes a later write.
//! - [`reconfig`]: which replicas serve a partition while nodes join, leave, fail and are replaced.

pub mod changes;
pub mod conditions;
pub mod decided;
pub mod disks;
pub mod engine;
pub mod folded;
pub mod founding;
pub mod keepers;
pub mod late;
pub mod reconfig;

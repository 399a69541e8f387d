//! What a node knows of its cluster: the membership history, what follows from it, and where the
//! nodes are.
//!
//! Each part uses only parts in lower rows. `*` stands for the other files.
//!
//! ```text
//! torn
//! *
//! ```

mod addresses;
pub(crate) mod disk;
mod founding;
mod load_error;
pub(crate) mod neighbours;
pub(crate) mod removed;
mod serving;
mod state;
mod stored_history;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod torn;
mod view;

pub(crate) use self::{
    founding::{Committed, Promise},
    serving::OTHER_CA,
    state::{Cluster, HistoryError},
    stored_history::{HISTORY, NODES, carried_over, merge_piece, pieces},
    view::View,
};
pub use self::{
    load_error::LoadError,
    serving::{NotServing, Unfounded},
};

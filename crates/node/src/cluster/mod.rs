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
    addresses::NODES,
    founding::{Committed, Promise},
    serving::OTHER_CA,
    state::{Cluster, HistoryError, carried_over},
    stored_history::{HISTORY, merge_piece, pieces},
    view::View,
};
pub use self::{
    serving::{NotServing, Unfounded},
    state::LoadError,
};

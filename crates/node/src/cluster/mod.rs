//! What a node knows of its cluster: the membership history, what follows from it, and where the
//! nodes are.

mod addresses;
mod founding;
pub(crate) mod neighbours;
pub(crate) mod notes;
pub(crate) mod removed;
mod serving;
mod state;
#[cfg(test)]
pub(crate) mod tests;
mod view;

pub use self::serving::{NotServing, Unfounded};
pub(crate) use self::{
    founding::{Committed, Promise},
    serving::OTHER_CA,
    state::{Cluster, HistoryError},
    view::View,
};

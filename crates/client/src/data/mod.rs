//! The requests of applications: gets, puts, changes of maps, and listings.

pub(crate) mod busy_maps;
pub(crate) mod context;
pub(crate) mod get;
pub(crate) mod key;
pub(crate) mod list;
pub(crate) mod list_many;
pub(crate) mod list_page;
pub(crate) mod map;
pub(crate) mod map_change;
pub(crate) mod put;
pub(crate) mod replace;
pub(crate) mod turn;
pub(crate) mod update;

//! The requests of operators, which the `dyn` command line sends.

pub(crate) mod admin;
pub(crate) mod backup;
mod bucket_load;
mod fetch;
pub(crate) mod holdings;
pub(crate) mod load;
pub(crate) mod maintenance;
mod redundancy;
mod refusals;
mod sizes;
pub(crate) mod transfers;

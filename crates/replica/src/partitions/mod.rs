//! This node's part in each partition: one table behind one lock, its loading and its storing.
//!
//! [`dynkv_partition`] has the rules. Memory contains the result of all transactions that have run.
//! Other nodes get an answer only when the change is on disk.

mod load;
mod marks;
mod members;
mod report;
mod roles;
mod seats;
mod standing;
mod stored;
mod table;
mod voting;

pub use self::{
    marks::{MergeError, Written},
    members::Members,
    seats::DiskCheck,
    standing::Standing,
    stored::{CONFIGURATIONS, MARKS},
    table::{Part, Partitions},
};

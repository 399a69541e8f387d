//! The disk space of a node: what buckets take of it, and what waits for an absent member.
//!
//! `count` and `sizes` find and report the sizes of buckets, and `quota` follows their quotas.
//! `docs/operations.md` and `docs/reference/counting.md` have the rules.
//!
//! `free` drops the bytes of expired values without asking other nodes, and `report` tells
//! operators how much must stay. `docs/internals/protocols/expiry.md` has the rules.

mod count;
mod free;
mod quota;
mod report;
mod sizes;

pub(crate) use self::{
    count::count_partitions,
    free::free_expired_values,
    quota::follow_quotas,
    report::DiskReport,
    sizes::{bucket_sizes, set_size_metrics},
};

//! The cells of the table that cannot work, each with its reason, and those that are slower.

use dynkv_proto::Quorum;

use super::{Fault, Layout, Operation, Row};

/// Why the row does not judge the operation.
pub(super) fn excuse(
    Row { fault, layout, quorum, .. }: Row,
    operation: Operation,
) -> Option<&'static str> {
    use Operation::*;
    let only_reads = matches!(operation, Get | List | Synced | Revoke | Increments);
    let names_keys = operation != Bucket;
    Some(match (layout, quorum, operation) {
        (_, Quorum::Local | Quorum::Remote, _) if !layout.has_regions() => {
            "`local` and `remote` need regions"
        }
        (Layout::Five, Quorum::Majority, _) => "the default numbers are a majority already",
        (.., Crowd) if layout.has_regions() || fault == Fault::ReadsSlow => {
            "far nodes and slow disks add to the time of a failover"
        }
        (Layout::Large, _, Join) => "a join would change the keepers that `garbage` relies on",
        (Layout::Large, ..) => return None,
        (.., Garbage) => "in a small cluster, the sick member keeps every partition",
        (Layout::Region, _, Join) => "a new disk must reach most hosts",
        (Layout::Region, _, Export)
        | (Layout::Region, Quorum::None, List)
        | (Layout::Region, Quorum::None | Quorum::Local, Watch | Synced) => {
            "it needs all writes, and the other region may acknowledge some alone"
        }
        (Layout::Region, Quorum::Majority, _) | (Layout::Region, _, Condition) if names_keys => {
            "half of the replicas are no majority"
        }
        (Layout::Region, Quorum::Remote, _) if names_keys && !only_reads => {
            "a `remote` write needs the other region"
        }
        (Layout::Region, _, Space) if fault == Fault::Restarting => {
            "a node that has restarted frees nothing until it has heard the clocks of most hosts"
        }
        _ => return None,
    })
}

/// The factor by which the limits of a cell grow, because even healthy nodes answer late.
pub(super) fn slowness(Row { fault, layout, quorum, .. }: Row, operation: Operation) -> u32 {
    let is_plain = matches!(operation, Operation::Get | Operation::Put | Operation::Delete);
    let is_default = quorum == Quorum::None && is_plain;
    let stays_near = is_default || quorum.is_regional() && operation != Operation::Condition;
    match (fault, layout) {
        (Fault::ReadsSlow, _) => 12,
        // A page waits for all partitions that the join has sealed.
        (_, Layout::Near | Layout::Far)
            if matches!(operation, Operation::List | Operation::Export) =>
        {
            8
        }
        (_, Layout::Near | Layout::Far) if stays_near && quorum != Quorum::Remote => 2,
        (_, Layout::Near | Layout::Far) => 5,
        // The request may try each far node, until the cut is noticed.
        (_, Layout::Region) if !stays_near => 12,
        _ => 1,
    }
}

//! The data that nodes keep until an absent member returns.

use std::fmt;

use dynkv_client::proto::DiskUseReply;
use dynkv_client::ring::{NodeId, Ring};

use crate::nodes::NodeAnswer;
use crate::report::reports;
use crate::text;

reports! {
    /// The data that one node keeps until the absent members return.
    pub struct Waiting, fn of(node: NodeId, reply: &DiskUseReply, host_growth: u64) {
        /// The node that keeps it.
        node: NodeId = node,
        /// The members that it cannot reach.
        absent: Vec<NodeId> = reply.absent.clone(),
        /// Its hints for them.
        hints: u64 = reply.hints,
        /// The bytes of those hints.
        hint_bytes: u64 = reply.hint_bytes,
        /// Its records of deleted keys; an estimate if it has more than 4,096 records.
        tombstones: u64 = reply.tombstones,
        /// Its expired values without their bytes, estimated likewise.
        hollow_versions: u64 = reply.hollow_versions,
        /// The free bytes of its disk; `None` if its store has no limit.
        free_bytes: Option<u64> = reply.free_bytes,
        /// The growth of its data in the last ten minutes; `None` until that is measured.
        growth_bytes_per_s: Option<u64> = reply.growth_bytes_per_s,
        /// The seconds until the nodes of its host have filled the disk; `None` if they never do.
        full_in_s: Option<u64> = reply.free_bytes.and_then(|free| free.checked_div(host_growth)),
    }
}

/// One report for each node that has answered. The nodes of a host share its disk.
pub(super) fn of_all(ring: &Ring, rows: &[NodeAnswer<DiskUseReply>]) -> Vec<Waiting> {
    let answers = || rows.iter().filter_map(NodeAnswer::answered);
    let share_disk = |one: NodeId, other: NodeId| match (ring.member(&one), ring.member(&other)) {
        (Some(one), Some(other)) => one.shares_host_with(other),
        _ => one == other,
    };
    let host_growth = |node: NodeId| {
        let sharing = answers().filter(|(other, _)| share_disk(node, *other));
        sharing.filter_map(|(_, reply)| reply.growth_bytes_per_s).fold(0, u64::saturating_add)
    };
    answers().map(|(node, reply)| Waiting::of(node, reply, host_growth(node))).collect()
}

/// The nodes that miss a member.
pub(super) fn of_nodes(ring: &Ring, rows: &[NodeAnswer<DiskUseReply>]) -> Vec<Waiting> {
    of_all(ring, rows).into_iter().filter(|kept| !kept.absent.is_empty()).collect()
}

impl Waiting {
    /// Whether the node keeps nothing for the absent members.
    pub fn is_empty(&self) -> bool {
        [self.hints, self.tombstones, self.hollow_versions] == [0; 3]
    }

    /// How fast the node's data grows, and when its disk will be full.
    pub(super) fn forecast(&self) -> String {
        const DAY_S: u64 = 86_400;
        let growth = match self.growth_bytes_per_s {
            None => "the growth of its data is not measured yet".into(),
            Some(0) => "its data does not grow".into(),
            Some(bytes) => format!("its data grows by {} a second", text::bytes(bytes)),
        };
        let time = match self.full_in_s {
            Some(seconds) if seconds >= 7 * DAY_S => format!("{} days", seconds / DAY_S),
            Some(seconds) => text::duration(seconds * 1000),
            None => return growth,
        };
        format!("{growth}, and the disk of its host is full in {time}")
    }
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hints =
            format!("{} ({})", text::count(self.hints, "hint"), text::bytes(self.hint_bytes));
        let amounts = [
            (self.hints, hints),
            (self.tombstones, text::count(self.tombstones, "tombstone")),
            (self.hollow_versions, text::count(self.hollow_versions, "hollow version")),
        ];
        let kept = text::join(amounts.iter().filter(|it| it.0 > 0).map(|it| &it.1));
        let kept = if self.is_empty() { "nothing" } else { &kept };
        let (absent, forecast) = (text::join(&self.absent), self.forecast());
        write!(f, "{} misses {absent}, and keeps {kept}; {forecast}", self.node)
    }
}

#[cfg(test)]
mod tests {
    use dynkv_client::ring::Member;

    use super::*;
    use crate::fixtures::{answer, id, no_answer};

    #[test]
    fn forecast_divides_the_free_space_by_the_growth() {
        let ring = Ring::new(["n1", "n2", "n3"], 3).unwrap();
        let mut reply = DiskUseReply::default();
        assert!(of_nodes(&ring, &[answer("n1", reply.clone()), no_answer("n3")]).is_empty());
        (reply.absent, reply.tombstones, reply.free_bytes) = (vec![id("n3")], 2, Some(66_000));
        for (growth, full_in_s, end) in [
            (None, None, "is not measured yet"),
            (Some(0), None, "does not grow"),
            (Some(100), Some(660), "is full in 11m"),
        ] {
            reply.growth_bytes_per_s = growth;
            let waiting = of_nodes(&ring, &[answer("n1", reply.clone())]).remove(0);
            let text = waiting.to_string();
            assert_eq!(waiting.full_in_s, full_in_s);
            assert!(text.contains("n1 misses n3, and keeps 2 tombstones;"), "{text}");
            assert!(text.ends_with(end), "{text}");
        }
    }

    #[test]
    fn nodes_of_a_host_fill_its_disk_together() {
        let nodes = [("a1", "a", 100), ("a2", "a", 200), ("a3", "a", 0), ("b1", "b", 100)];
        let members = nodes.map(|(node, host, _)| Member::new(id(node)).with_host(host));
        let rows = nodes.map(|(node, _, growth)| {
            let mut reply = DiskUseReply::default();
            reply.free_bytes = Some(6_000);
            reply.growth_bytes_per_s = Some(growth);
            answer(node, reply)
        });
        let all = of_all(&Ring::new(members, 2).unwrap(), &rows);
        let times: Vec<_> = all.iter().map(|kept| kept.full_in_s).collect();
        assert_eq!(times, [20, 20, 20, 60].map(Some));
    }
}

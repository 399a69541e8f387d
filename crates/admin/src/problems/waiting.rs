//! The data that nodes keep until an absent member returns.

use std::fmt;

use dynkv_client::proto::DiskUseReply;
use dynkv_client::ring::NodeId;

use crate::nodes::NodeAnswer;
use crate::report::reports;
use crate::text;

reports! {
    /// The data that one node keeps until the absent members return.
    pub struct Waiting, pub(super) fn of(node: NodeId, reply: &DiskUseReply) {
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
        /// The seconds until the disk is full at that rate; `None` if it never is.
        full_in_s: Option<u64> = reply
            .free_bytes
            .zip(reply.growth_bytes_per_s)
            .and_then(|(free, growth)| free.checked_div(growth)),
    }
}

/// The nodes that miss a member.
pub(super) fn of_nodes(rows: &[NodeAnswer<DiskUseReply>]) -> Vec<Waiting> {
    let answers = rows.iter().filter_map(NodeAnswer::answered);
    let waiting = answers.filter(|(_, reply)| !reply.absent.is_empty());
    waiting.map(|(node, reply)| Waiting::of(node, reply)).collect()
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
            None => return "the growth of its data is not measured yet".into(),
            Some(0) => return "its data does not grow".into(),
            Some(bytes) => format!("its data grows by {} a second", text::bytes(bytes)),
        };
        let time = match self.full_in_s {
            Some(seconds) if seconds >= 7 * DAY_S => format!("{} days", seconds / DAY_S),
            Some(seconds) => text::duration(seconds * 1000),
            None => return growth,
        };
        format!("{growth}, which fills its disk in {time}")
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
    use super::*;
    use crate::fixtures::{answer, id, no_answer};

    #[test]
    fn forecast_divides_the_free_space_by_the_growth() {
        let mut reply = DiskUseReply::default();
        assert!(of_nodes(&[answer("n1", reply.clone()), no_answer("n3")]).is_empty());
        (reply.absent, reply.tombstones, reply.free_bytes) = (vec![id("n3")], 2, Some(66_000));
        for (growth, full_in_s, end) in [
            (None, None, "is not measured yet"),
            (Some(0), None, "does not grow"),
            (Some(100), Some(660), "fills its disk in 11m"),
        ] {
            reply.growth_bytes_per_s = growth;
            let waiting = of_nodes(&[answer("n1", reply.clone())]).remove(0);
            let text = waiting.to_string();
            assert_eq!(waiting.full_in_s, full_in_s);
            assert!(text.contains("n1 misses n3, and keeps 2 tombstones;"), "{text}");
            assert!(text.ends_with(end), "{text}");
        }
    }
}

//! How full the membership history is. Entries are never removed, so members and disks get a
//! reserve that buckets cannot use.

use dynkv_ring::History;

use crate::HEADER_BYTES_MAX;

/// From this [fill](history_fill) on, nodes refuse changes of buckets.
pub const HISTORY_FILL_OF_BUCKETS: f64 = 0.75;

/// The longest encoding of the marks of one partition.
const MARKS_BYTES_MAX: usize = 62;

/// The share of its room that a history uses: of its entries or of its bytes, whichever is greater.
///
/// A history travels in the header of one message. In the [admission](crate::AdmitReply) of a disk,
/// it shares that header with the marks of all partitions.
pub fn history_fill(history: &History) -> f64 {
    let partitions = history.founding().map_or(0, |founding| founding.partitions.get() as usize);
    let bytes_max = HEADER_BYTES_MAX - partitions * MARKS_BYTES_MAX;
    let of_bytes = history.to_bytes().len() as f64 / bytes_max as f64;
    of_bytes.max(history.len() as f64 / History::MAX_ENTRIES as f64)
}

#[cfg(test)]
mod tests {
    use dynkv_ring::{Change, Entry, Founding, FoundingId, Member, PartitionCount};

    use super::*;
    use crate::{AdmitReply, Marks, Message, PartitionMarks, Round};

    fn filled(partitions: u32, entries: u64, payload_bytes: usize) -> History {
        let node = "n1".parse().unwrap();
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: PartitionCount::new(partitions).unwrap(),
            replicas: 1,
            members: vec![Member::new(node)],
        };
        let mut history = History::new();
        history.insert(Entry::new(0, node, Change::Create(founding)).unwrap()).unwrap();
        for time in 1..entries {
            let change = Change::Other { kind: 300, payload: vec![0; payload_bytes] };
            history.insert(Entry::new(time, node, change).unwrap()).unwrap();
        }
        history
    }

    #[test]
    fn short_entries_count_by_their_number() {
        assert_eq!(history_fill(&filled(16, 25_000, 0)), 0.25);
    }

    #[test]
    fn nearly_full_history_fits_into_an_admission() {
        let round = Round(u64::MAX, u64::MAX);
        let marks = Marks { promise: round, agreed: round, decided: round };
        for (partitions, entries) in [(256, 4090), (65_536, 128)] {
            let history = filled(partitions, entries, 1000);
            assert!((0.98..1.0).contains(&history_fill(&history)));
            let marks = (0..partitions).map(|partition| PartitionMarks { partition, marks });
            let history = history.to_bytes().into();
            let reply = AdmitReply { marks: marks.collect(), history, is_newcomer: false };
            assert!(reply.to_header().len() <= HEADER_BYTES_MAX);
        }
    }
}

//! The keys of a backup: the records and hints of all its files, merged.
//!
//! A file consists of *runs* of entries that are sorted by record key: one run of records, and at
//! most one run of hints for each length of a key. The merge keeps the next key of each run in
//! memory, and one state.
//!
//! Every copy of a key takes part, also on a node that is no longer its replica. That brings no
//! value back, because garbage collection keeps a tombstone while any member has an older state.
//! Only a disk that has missed a round can hold such a value, and its marks reveal that.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek},
    ops::Range,
    path::Path,
};

use bytes::{Buf, Bytes};
use dynkv_proto::{Answer, Buckets, Digest, Holdings, Marks, Round, State};
use dynkv_replica::{
    hints::layout::{HINTS, Hint, record_key_of},
    partitions::{CONFIGURATIONS, MARKS, Partitions},
    record::{Record, parse_record_key, partition_of},
};
use dynkv_ring::{History, Membership, NodeId};
use dynkv_store::{Space, StorageError};

use crate::{
    disk::{ADMITTED, CAUGHT_UP, REFILLING},
    history::{HISTORY, merge_piece},
    snapshot::file::Reader,
};

/// The bytes of an entry before its key: the space and two lengths.
const HEAD_BYTES: usize = 9;

/// Snapshot files of the nodes of one cluster. They are only read.
#[derive(Default)]
pub struct MergedSnapshots {
    files: Vec<NodeFile>,
    runs: Vec<Run>,
    history: History,
}

struct NodeFile {
    node: String,
    marks: BTreeMap<u32, Marks>,
    /// The stored configurations, by partition.
    cells: BTreeMap<u32, Bytes>,
    /// Whether the disk was admitted, and not being refilled.
    is_filled: bool,
    /// See [`dynkv_proto::HoldingReply::caught_up`].
    caught_up: Option<Vec<NodeId>>,
    input: BufReader<File>,
    /// The offset of the next byte of `input`.
    offset: u64,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    file: usize,
    has_hints: bool,
    start: u64,
    end: u64,
}

/// The first entry of a run, ordered by its record key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    record: Bytes,
    /// The offset of the value, which ends where `rest` starts.
    value: u64,
    rest: Run,
}

impl MergedSnapshots {
    /// Reads the file at `path` to find its runs, its marks and its history.
    ///
    /// # Errors
    /// If it is no intact snapshot, or belongs to another cluster. It is not added then.
    pub fn add(&mut self, path: &Path) -> io::Result<()> {
        let mut reader = Reader::open(path)?;
        let mut input = BufReader::new(File::open(path)?);
        // The entries follow the line with the format and the line with the header.
        input.skip_until(b'\n')?;
        input.skip_until(b'\n')?;
        let offset = input.stream_position()?;
        let (mut history, mut marks) = (self.history.clone(), BTreeMap::new());
        let mut cells = BTreeMap::new();
        let mut is_admitted = false;
        let mut is_refilling = false;
        let mut caught_up = None;
        let (mut runs, mut previous, mut end) = (Vec::<Run>::new(), Bytes::new(), offset);
        while let Some((space, key, value)) = reader.next()? {
            let start = end;
            end += (HEAD_BYTES + key.len() + value.len()) as u64;
            let has_hints = space == Space::Hints && key.starts_with(HINTS);
            if has_hints || space == Space::Records {
                let record = record_in(key, has_hints);
                match runs.last_mut().filter(|run| (run.has_hints, run.end) == (has_hints, start)) {
                    Some(run) if previous <= record => run.end = end,
                    _ => runs.push(Run { file: self.files.len(), has_hints, start, end }),
                }
                previous = record;
            } else if space == Space::Meta && key.starts_with(&HISTORY) {
                merge_piece(&mut history, &value).map_err(io::Error::other)?;
            } else if space == Space::Meta && key == ADMITTED {
                is_admitted = true;
            } else if space == Space::Meta && key == REFILLING {
                is_refilling = true;
            } else if space == Space::Meta && key == CAUGHT_UP {
                caught_up = ciborium::from_reader(&value[..]).ok();
            } else if let (Space::Meta, Some(at)) = (space, key.strip_prefix(CONFIGURATIONS)) {
                cells.insert(partition_of(at), value);
            } else if let (Space::Meta, Some(partition)) = (space, key.strip_prefix(MARKS)) {
                let damaged = || io::Error::other("its garbage collection marks are damaged");
                marks.insert(
                    partition_of(partition),
                    Marks::from_bytes(&value).ok_or_else(damaged)?,
                );
            }
        }
        self.history = history;
        self.runs.extend(runs);
        self.files.push(NodeFile {
            node: reader.header.identity.node,
            marks,
            cells,
            is_filled: is_admitted && !is_refilling,
            caught_up,
            input,
            offset,
        });
        Ok(())
    }

    /// The properties of the buckets. `None` if no file knows the founding of the cluster.
    pub fn buckets(&self) -> Option<Buckets> {
        self.history.founding().map(|_| Buckets::fold(&Membership::fold(&self.history)))
    }

    /// Why the members without a file may have further writes: partitions were moving, or the
    /// nodes of a host have counted singly. A manifest may call such a backup complete.
    pub fn gap_of_absent(&self) -> Option<String> {
        let (holdings, sources) = self.holdings();
        let is_moving = holdings.iter().any(|(_, placement)| !placement.is_planned);
        if let Answer::No(why) = self.judge(&holdings, &sources)?
            && is_moving
        {
            return Some(format!("it was taken during a move, and {why}"));
        }
        let membership = Membership::fold(&self.history);
        let members = membership.members().map(|state| state.member.id);
        let absent = Vec::from_iter(members.filter(|node| !sources.contains(node)));
        let answer = holdings.rules_out_former_quorums(&self.judged(&holdings)?, &absent);
        answer.objection()
    }

    /// Why the files may lack writes because some disks were new. A manifest may call such a
    /// backup complete.
    pub fn gap_of_new_disks(&self) -> Option<String> {
        let new = self.files.iter().filter(|file| !file.is_filled).map(|file| file.node.as_str());
        let new = Some(Vec::from_iter(new).join(", ")).filter(|new| !new.is_empty())?;
        let (holdings, sources) = self.holdings();
        self.judge(&holdings, &sources)?.objection()?;
        Some(format!("the disks of {new} were new, and lacked their data"))
    }

    /// `None` if no file knows the founding of the cluster.
    fn judge(&self, holdings: &Holdings, sources: &BTreeSet<NodeId>) -> Option<Answer> {
        Some(holdings.has_all_writes(&self.judged(holdings)?, sources))
    }

    /// The buckets whose writes count. `None` if no file knows the founding of the cluster.
    fn judged<'a>(&self, holdings: &'a Holdings) -> Option<Vec<&'a str>> {
        // As in a backup, the default quorum need not count beside named ones.
        let skipped = usize::from(self.buckets()?.quorums().next().is_some());
        Some(holdings.buckets().split_off(skipped))
    }

    /// Whether the members without a file could have begun a bucket by themselves.
    pub fn may_lack_buckets(&self) -> bool {
        let (holdings, sources) = self.holdings();
        matches!(holdings.has_all_writes(&[""], &sources), Answer::No(_))
    }

    /// The holdings according to the files, and their nodes.
    fn holdings(&self) -> (Holdings, BTreeSet<NodeId>) {
        let reply = |file: &NodeFile| {
            let node = file.node.parse().ok()?;
            let mut reply = Partitions::report_stored(self.history.founding()?, node, &file.cells)?;
            reply.view = Digest(u128::from_be_bytes(self.history.digest()));
            reply.is_serving = file.is_filled;
            // Only the running cluster could tell these, and the manifest has its verdict.
            reply.laggards = Some(Vec::new());
            reply.caught_up.clone_from(&file.caught_up);
            Some((node, reply))
        };
        let replies = BTreeMap::from_iter(self.files.iter().filter_map(reply));
        let sources = replies.keys().copied().collect();
        (Holdings::new(&self.history, Membership::fold(&self.history), replies), sources)
    }

    /// Visits each chosen bucket and key once, with its merged state. If copies of chosen keys were
    /// left out, returns the reason for the first one.
    ///
    /// # Errors
    /// Those of `visit`, and those of the operating system.
    pub fn scan<E: From<StorageError>>(
        &mut self,
        is_chosen: impl Fn(&str, &[u8]) -> bool,
        mut visit: impl FnMut(String, Bytes, State) -> Result<(), E>,
    ) -> Result<Option<String>, E> {
        let buckets = self.buckets().unwrap_or_default();
        let mut decided = BTreeMap::<u32, Round>::new();
        for (partition, marks) in self.files.iter().flat_map(|file| &file.marks) {
            let latest = decided.entry(*partition).or_default();
            *latest = marks.decided.max(*latest);
        }
        let mut next = BinaryHeap::new();
        for run in &self.runs {
            next.extend(self.files[run.file].first_of(run.clone())?.map(Reverse));
        }
        let (mut merged, mut problem) = (None::<State>, None);
        while let Some(Reverse(entry)) = next.pop() {
            let file = &mut self.files[entry.rest.file];
            let name = parse_record_key(&entry.record);
            if name.is_none() {
                problem.get_or_insert_with(|| format!("{} had a damaged key", file.node));
            }
            let chosen = name.filter(|(bucket, key)| is_chosen(bucket, key));
            if let Some((bucket, key)) = &chosen {
                let (merged, partition) =
                    (merged.get_or_insert_default(), partition_of(&entry.record));
                let agreed = file.marks.get(&partition).copied().unwrap_or_default().agreed;
                let is_old = decided.get(&partition).is_some_and(|decided| agreed < *decided);
                let flaw = match file.state_of(&entry)? {
                    _ if is_old => Some("has missed a garbage collection"),
                    None => Some("was damaged"),
                    Some(state) if merged.clash(&state).is_some() => {
                        Some("contradicts another copy")
                    }
                    Some(state) => {
                        merged.merge(state, buckets.get(bucket).conflict);
                        None
                    }
                };
                if let (Some(flaw), None) = (flaw, &problem) {
                    let (key, node) = (key.escape_ascii(), &file.node);
                    problem = Some(format!("the copy of {bucket}/{key} on {node} {flaw}"));
                }
            }
            next.extend(file.first_of(entry.rest)?.map(Reverse));
            if next.peek().is_none_or(|Reverse(next)| next.record != entry.record)
                && let Some(((bucket, key), state)) = chosen.zip(merged.take())
            {
                visit(bucket, key, state)?;
            }
        }
        Ok(problem)
    }
}

/// The record key in the key of an entry; empty if the key of a hint is damaged.
fn record_in(key: Bytes, is_hint: bool) -> Bytes {
    if is_hint { record_key_of(&key).unwrap_or_default() } else { key }
}

impl NodeFile {
    fn first_of(&mut self, run: Run) -> Result<Option<Entry>, StorageError> {
        if run.start == run.end {
            return Ok(None);
        }
        let key = run.start + HEAD_BYTES as u64;
        let mut lengths = self.read(run.start + 1..key)?;
        let value = key + u64::from(lengths.get_u32());
        let start = value + u64::from(lengths.get_u32());
        if start > run.end {
            return Err(self.unreadable(&io::Error::other("it has changed")));
        }
        let record = record_in(self.read(key..value)?, run.has_hints);
        Ok(Some(Entry { record, value, rest: Run { start, ..run } }))
    }

    /// `None` if the state is damaged.
    fn state_of(&mut self, entry: &Entry) -> Result<Option<State>, StorageError> {
        let value = self.read(entry.value..entry.rest.start)?;
        let record = match entry.rest.has_hints {
            true => Hint::decode(value).map(|hint| hint.record),
            false => Record::decode(value),
        };
        Ok(record.and_then(|record| record.decode_state()).ok().filter(State::is_intact))
    }

    fn read(&mut self, range: Range<u64>) -> Result<Bytes, StorageError> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        // Unlike an absolute seek, this keeps the buffer.
        let sought = self.input.seek_relative(range.start as i64 - self.offset as i64);
        sought
            .and_then(|()| self.input.read_exact(&mut bytes))
            .map_err(|it| self.unreadable(&it))?;
        self.offset = range.end;
        Ok(bytes.into())
    }

    fn unreadable(&self, error: &io::Error) -> StorageError {
        StorageError::Failed {
            reason: format!("the file of {} cannot be read ({error})", self.node),
        }
    }
}

#[cfg(test)]
mod tests {
    use dynkv_proto::{Actor, Conflict, PutId, Version};
    use dynkv_replica::{hints::layout::hint_key, record::record_key};
    use dynkv_ring::PartitionId;
    use dynkv_vclock::CausalContext;
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::snapshot::file::Writer;

    /// The entries of a file, by the number of their space and their key.
    type Entries = BTreeMap<(u8, Bytes), Bytes>;

    fn scan(files: &[Entries]) -> (Vec<(Bytes, State)>, Option<String>) {
        let (folder, mut merged) = (tempfile::tempdir().unwrap(), MergedSnapshots::default());
        for (number, entries) in files.iter().enumerate() {
            let node = format!("n{number}");
            let header = serde_json::json!({"time_ms": 1, "identity":
                {"format": 5, "cluster": "c", "node": node, "disk": 1, "boot": 1}});
            let path = folder.path().join(node);
            let mut writer =
                Writer::create(&path, &serde_json::from_value(header).unwrap()).unwrap();
            for ((space, key), value) in entries {
                writer.entry(*space, key, value).unwrap();
            }
            writer.finish().unwrap();
            merged.add(&path).unwrap();
        }
        // The keys of these tests have three lengths.
        assert!(merged.runs.len() <= files.len() * (1 + 3));
        let mut found = Vec::new();
        let visit = |_, key, state| {
            found.push((key, state));
            Ok::<_, StorageError>(())
        };
        let problem = merged.scan(|_, _| true, visit).unwrap();
        (found, problem)
    }

    fn record(actor: u64, value: u8) -> Record {
        let (mut state, nothing) = (State::default(), CausalContext::new());
        state
            .put(
                Actor(1000 + actor, 0),
                &nothing,
                Version::new(PutId(value.into()), vec![value]),
                Conflict::Siblings,
            )
            .unwrap();
        Record { local_actor: None, state: state.encode() }
    }

    fn file_with(value: Bytes) -> Entries {
        [((0, record_key(PartitionId(7), "b", b"k")), value)].into()
    }

    #[test]
    fn old_disk_brings_no_collected_key_back() {
        let marks = |agreed, decided| {
            let marks = Marks {
                promise: Round(2, 0),
                agreed: Round(agreed, 0),
                decided: Round(decided, 0),
            };
            ((1, Bytes::from([MARKS, &[0, 7]].concat())), Bytes::from(marks.to_bytes()))
        };
        for (agreed, is_old) in [(None, true), (Some(1), true), (Some(2), false)] {
            let mut holder = file_with(record(1, 1).encode());
            holder.extend(agreed.map(|agreed| marks(agreed, 1)));
            let (found, problem) = scan(&[holder, [marks(2, 2)].into()]);
            assert_eq!((found[0].1.is_absent(), problem.is_some()), (is_old, is_old));
        }
    }

    #[test]
    fn unusable_copy_is_reported() {
        for (bad, flaw) in
            [("x".into(), "b/k on n1 was damaged"), (record(1, 2).encode(), "contradicts")]
        {
            let (found, problem) = scan(&[file_with(record(1, 1).encode()), file_with(bad)]);
            assert_eq!(found[0].1.encode(), record(1, 1).state);
            assert!(problem.unwrap().contains(flaw));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn every_copy_is_merged_into_one_state(
            copies in prop::collection::btree_set((0..3usize, vec(0..3u8, 1..=3), 0..3u8), 0..120),
        ) {
            let (mut files, mut expected) = (vec![Entries::new(); 3], BTreeMap::<Bytes, State>::new());
            for (actor, (file, key, target)) in (0..).zip(copies) {
                let (record, at) = (record(actor, 1), record_key(PartitionId(7), "b", &key));
                let state = record.decode_state().unwrap();
                expected.entry(key.into()).or_default().merge(state, Conflict::Siblings);
                let hinted = hint_key(&at, &format!("n{target}").parse().unwrap());
                match target {
                    0 => files[file].insert((0, at), record.encode()),
                    _ => files[file].insert((2, hinted), Hint { sequence: 1, since_ms: 1, record }.encode()),
                };
            }
            prop_assert_eq!(scan(&files), (Vec::from_iter(expected), None));
        }
    }
}

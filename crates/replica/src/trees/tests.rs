//! Tests that trees match the stored index, for all outcomes of writes and all times of reading.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::ControlFlow,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use dynkv_merkle::{Rebuild, Span, Tree};
use dynkv_proto::{Digest, TreePosition};
use dynkv_ring::{PartitionId, Position};
use dynkv_state::Garbage;
use dynkv_store::{
    Apply, Committed, Done, Durability, Overlay, Space, Storage, StorageError, StorageStats,
    Transaction, Visit,
};
use proptest::prelude::*;

use crate::{
    record::{RecordAt, record_key},
    records::Records,
    trees::{
        book::PartitionTree,
        build::{Progress, ToCheck},
        index::{Index, ReadAhead, RecordSummary, index_key, index_value, place_of},
        *,
    },
};

/// Two partitions, both on this node.
const BITS: u8 = 1;
const KEYS: u8 = 12;

type Map = BTreeMap<(Space, Bytes), Bytes>;

/// A store that the test drives step by step: when a batch runs, with which outcome, and when it is
/// synced, even during a scan.
#[derive(Default)]
struct Stepwise {
    map: Mutex<Map>,
    queue: Mutex<VecDeque<(Durability, Apply)>>,
    unsynced: Mutex<Vec<Done>>,
    /// The steps before and after the next scans.
    around_scan: Mutex<VecDeque<(Step, Step)>>,
}

struct Reader(Map);

impl Committed for Reader {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.0.get(&(space, Bytes::copy_from_slice(key))).cloned())
    }
}

fn failed() -> StorageError {
    StorageError::Failed { reason: "the test makes it fail".into() }
}

impl Stepwise {
    fn map(&self) -> MutexGuard<'_, Map> {
        self.map.lock().unwrap()
    }

    fn run_batch(&self, operations: usize, outcome: Outcome) {
        let batch: Vec<_> = {
            let mut queue = self.queue.lock().unwrap();
            let count = operations.min(queue.len());
            queue.drain(..count).collect()
        };
        let (reader, mut overlay) = (Reader(self.map().clone()), Overlay::new());
        let (mut in_memory, mut on_disk): (Vec<Done>, Vec<Done>) = (Vec::new(), Vec::new());
        for (durability, apply) in batch {
            let done = apply(&mut Transaction::new(&reader, &mut overlay));
            match durability {
                Durability::Memory | Durability::Later => in_memory.push(done),
                Durability::Disk => on_disk.push(done),
            }
        }
        if outcome != Outcome::Fails {
            for (key, value) in overlay {
                match value {
                    Some(value) => self.map().insert(key, value),
                    None => self.map().remove(&key),
                };
            }
        }
        self.saved_trees_are_right();
        match outcome {
            Outcome::Works => {
                in_memory.into_iter().for_each(|done| done(Ok(())));
                self.unsynced.lock().unwrap().append(&mut on_disk);
            }
            Outcome::Fails | Outcome::LandsAndFails => {
                in_memory.into_iter().chain(on_disk).for_each(|done| done(Err(failed())));
            }
        }
    }

    fn sync(&self, works: bool) {
        let unsynced = std::mem::take(&mut *self.unsynced.lock().unwrap());
        for done in unsynced {
            done(if works { Ok(()) } else { Err(failed()) });
        }
    }

    /// Checks that all saved trees match the index, as if the process ended now.
    fn saved_trees_are_right(&self) {
        let saved: Vec<_> = self
            .map()
            .iter()
            .filter(|((space, _), _)| *space == Space::Meta)
            .map(|(_, v)| v.clone())
            .collect();
        for bytes in saved {
            let saved = Tree::from_bytes(&bytes).unwrap();
            let stored = self.built(saved.span().index());
            assert_eq!((saved.root(), saved.len()), (stored.root(), stored.len()));
        }
    }

    /// Builds a tree from the stored index.
    fn built(&self, partition: u32) -> Tree {
        let mut rebuild = Rebuild::new(Span::new(BITS, partition).unwrap(), 0);
        let quiet = Stepwise { map: Mutex::new(self.map().clone()), ..Stepwise::default() };
        while !rebuild.read(&Index(&quiet), 1000).unwrap() {}
        rebuild.finish().unwrap()
    }

    fn carry_out(&self, step: Step) {
        match step {
            Step::Batch(operations, outcome) => self.run_batch(operations, outcome),
            Step::Sync(works) => self.sync(works),
            Step::Nothing => {}
        }
    }
}

impl Storage for Stepwise {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.map().get(&(space, Bytes::copy_from_slice(key))).cloned())
    }

    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        from: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let (before, after) =
            self.around_scan.lock().unwrap().pop_front().unwrap_or((Step::Nothing, Step::Nothing));
        self.carry_out(before);
        let map = self.map().clone();
        let start = (space, Bytes::copy_from_slice(prefix.max(from)));
        for ((found, key), value) in map.range(start..) {
            if *found != space
                || !key.starts_with(prefix)
                || visit(key.clone(), value.clone()) == ControlFlow::Break(())
            {
                break;
            }
        }
        self.carry_out(after);
        Ok(())
    }

    fn submit(&self, durability: Durability, apply: Apply) -> Result<(), StorageError> {
        self.queue.lock().unwrap().push_back((durability, apply));
        Ok(())
    }

    fn stats(&self) -> StorageStats {
        StorageStats::default()
    }

    fn close(&self) {}
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Works,
    Fails,
    LandsAndFails,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Nothing,
    Batch(usize, Outcome),
    Sync(bool),
}

#[derive(Clone, Debug)]
enum Action {
    Write(u8, u128, Durability),
    Step(Step),
    Page(Step, Step),
    CheckPage(Step, Step),
    BeginCopy(u64),
    EndCopy,
    Save,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let outcome = prop_oneof![8 => Just(Outcome::Works), 1 => Just(Outcome::Fails), 1 => Just(Outcome::LandsAndFails)];
    prop_oneof![
        2 => Just(Step::Nothing),
        4 => (1usize..4, outcome).prop_map(|(operations, outcome)| Step::Batch(operations, outcome)),
        2 => prop::bool::weighted(0.9).prop_map(Step::Sync),
    ]
}

fn action() -> impl Strategy<Value = Action> {
    let durability = prop_oneof![Just(Durability::Memory), Just(Durability::Disk)];
    prop_oneof![
        8 => (0..KEYS, 0u128..4, durability).prop_map(|(key, digest, durability)| Action::Write(key, digest, durability)),
        4 => step().prop_map(Action::Step),
        6 => (step(), step()).prop_map(|(before, after)| Action::Page(before, after)),
        3 => (step(), step()).prop_map(|(before, after)| Action::CheckPage(before, after)),
        1 => (0u64..500).prop_map(Action::BeginCopy),
        1 => Just(Action::EndCopy),
        1 => Just(Action::Save),
        1 => Just(Action::Restart),
    ]
}

fn open(storage: &Arc<Stepwise>) -> Arc<Trees> {
    let trees = Trees::load(storage.clone(), Arc::default()).unwrap();
    let mut book = trees.book();
    book.bits = BITS;
    for partition in 0..1 << BITS {
        let tree = book.loaded.remove(&partition).map(Arc::new);
        book.partitions.insert(partition, PartitionTree { tree, ..PartitionTree::default() });
    }
    drop(book);
    Arc::new(trees)
}

fn at(key: u8) -> RecordAt {
    let position = Position::of("b", &[key]);
    RecordAt { record: record_key(PartitionId((position.0 >> 127) as u32), "b", &[key]), position }
}

fn summary(digest: u128) -> RecordSummary {
    RecordSummary { digest: Digest(digest), garbage: Garbage::default() }
}

/// Writes the index entry of a record; the digest 0 removes it.
fn write(trees: &Arc<Trees>, key: u8, digest: u128, durability: Durability) {
    let records = Records::new(trees.clone(), trees.metrics.clone());
    let (trees, storage) = (trees.clone(), trees.storage.clone());
    let apply: Apply = Box::new(move |tx| {
        let old = trees.indexed(tx, &at(key)).unwrap();
        let change = match (digest, old) {
            (0, None) => None,
            (0, Some(old)) => Some(records.remove(tx, &at(key), old, None)),
            _ => Some(records.put_digest(tx, &at(key), old, summary(digest))),
        };
        Box::new(move |outcome| {
            if let (Some(change), Ok(())) = (change, outcome) {
                change.committed();
            }
        })
    });
    storage.submit(durability, apply).unwrap();
}

impl Trees {
    /// Adds the only partition and builds all trees. No write may be in progress.
    pub(crate) fn hold_all(&self) {
        self.book().partitions.entry(0).or_default();
        while let Some(partition) = self.next_to_build(0, 0) {
            self.build_page(partition, 1000).expect("readable");
        }
    }
}

/// Completes all writes and builds all trees.
fn complete_all(storage: &Stepwise, trees: &Trees) {
    storage.around_scan.lock().unwrap().clear();
    storage.run_batch(usize::MAX, Outcome::Works);
    storage.sync(true);
    let mut pages = 0;
    while let Some(partition) = trees.next_to_build(0, 0) {
        assert_ne!(
            trees.build_page(partition, 3).unwrap().0,
            Progress::Disturbed,
            "nothing else writes"
        );
        pages += 1;
        assert!(pages < 100, "the build does not end");
    }
}

fn check(storage: &Stepwise, trees: &Trees) {
    for partition in 0..1 << BITS {
        let (tree, stored) = (trees.ready(partition).unwrap(), storage.built(partition));
        assert_eq!((tree.root(), tree.len()), (stored.root(), stored.len()));
    }
    assert!(trees.book().writing.is_empty());
    // The checks along the way have found no difference.
    assert_eq!(trees.metrics.tree_drifts.get(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn trees_match_stored_index(actions in prop::collection::vec(action(), 1..80)) {
        let storage = Arc::new(Stepwise::default());
        let mut trees = open(&storage);
        for action in actions {
            match action {
                Action::Write(key, digest, durability) => write(&trees, key, digest, durability),
                Action::Step(step) => storage.carry_out(step),
                Action::Page(before, after) => {
                    if let Some(partition) = trees.next_to_build(0, 0) {
                        storage.around_scan.lock().unwrap().push_back((before, after));
                        trees.build_page(partition, 2).unwrap();
                    }
                }
                Action::CheckPage(before, after) => {
                    if let ToCheck::Partition(partition) = trees.next_to_check(None) {
                        storage.around_scan.lock().unwrap().push_back((before, after));
                        trees.build_page(partition, 2).unwrap();
                    }
                }
                Action::BeginCopy(records) => trees.begin_copy(0, records),
                Action::EndCopy => trees.end_copy(0),
                Action::Save => {
                    for partition in 0..1 << BITS {
                        trees.submit_saving(partition, drop).unwrap();
                    }
                }
                Action::Restart => {
                    // As after a crash: queued writes are lost, unsynced ones may be there.
                    storage.queue.lock().unwrap().clear();
                    storage.unsynced.lock().unwrap().clear();
                    trees = open(&storage);
                }
            }
        }
        complete_all(&storage, &trees);
        check(&storage, &trees);
    }
}

/// One write with each possible outcome.
#[test]
fn failed_write_rebuilds_only_its_tree() {
    let storage = Arc::new(Stepwise::default());
    let trees = open(&storage);
    complete_all(&storage, &trees);
    let partition = (at(1).position.0 >> 127) as u32;
    for (outcome, digest) in [(Outcome::Works, 1), (Outcome::Fails, 2), (Outcome::LandsAndFails, 3)]
    {
        write(&trees, 1, digest, Durability::Memory);
        storage.run_batch(1, outcome);
        assert_eq!(trees.ready(partition).is_some(), outcome == Outcome::Works, "{outcome:?}");
        assert!(trees.ready(1 - partition).is_some(), "{outcome:?}");
        complete_all(&storage, &trees);
        check(&storage, &trees);
    }
}

#[test]
fn saved_trees_are_used_until_a_change() {
    let storage = Arc::new(Stepwise::default());
    let trees = open(&storage);
    (0..KEYS).for_each(|key| write(&trees, key, 7, Durability::Memory));
    complete_all(&storage, &trees);
    for partition in 0..1 << BITS {
        trees.submit_saving(partition, drop).unwrap();
    }
    storage.run_batch(9, Outcome::Works);
    for _ in 0..2 {
        let trees = open(&storage);
        assert_eq!(trees.next_to_build(0, 0), None);
        check(&storage, &trees);
    }
    let trees = open(&storage);
    write(&trees, 1, 8, Durability::Memory);
    storage.run_batch(1, Outcome::Works);
    check(&storage, &trees);
    let partition = (at(1).position.0 >> 127) as u32;
    assert_eq!(open(&storage).next_to_build(0, 0), Some(partition));
}

#[test]
fn tree_grows_with_its_entries() {
    let storage = Arc::new(Stepwise::default());
    let trees = open(&storage);
    complete_all(&storage, &trees);
    for key in 0..200 {
        write(&trees, key, 7, Durability::Memory);
        storage.run_batch(1, Outcome::Works);
        // Writes continue while a tree of another size is being built.
        if let Some(partition) = trees.next_to_build(0, 0) {
            trees.build_page(partition, 5).unwrap();
        }
    }
    complete_all(&storage, &trees);
    assert!((0..1 << BITS).all(|partition| trees.ready(partition).unwrap().depth() >= 2));
    check(&storage, &trees);
}

#[test]
fn tree_is_built_once_for_a_copy() {
    let storage = Arc::new(Stepwise::default());
    let trees = open(&storage);
    complete_all(&storage, &trees);
    (0..1 << BITS).for_each(|partition| trees.begin_copy(partition, 200));
    for key in 0..200 {
        write(&trees, key, 7, Durability::Memory);
        storage.run_batch(1, Outcome::Works);
        assert_eq!(trees.next_to_build(0, 0), None);
    }
    (0..1 << BITS).for_each(|partition| trees.end_copy(partition));
    assert_eq!(trees.next_to_build(0, 0), None);
    check(&storage, &trees);
}

#[test]
fn wrong_tree_is_found_and_replaced() {
    let storage = Arc::new(Stepwise::default());
    let trees = open(&storage);
    (0..KEYS).for_each(|key| write(&trees, key, 7, Durability::Memory));
    complete_all(&storage, &trees);
    // Changes the index without updating the tree.
    let place = place_of(&at(3));
    storage
        .map()
        .insert((Space::Digests, index_key(place, &at(3).record)), index_value(summary(9)));
    let mut done = None;
    for _ in 0..2 {
        let ToCheck::Partition(partition) = trees.next_to_check(done) else {
            panic!("it has a tree")
        };
        while trees.build_page(partition, 3).unwrap().0 == Progress::More {}
        done = Some(partition);
    }
    assert_eq!(trees.next_to_check(done), ToCheck::NoMore);
    assert_eq!(trees.metrics.tree_drifts.get(), 1);
    let partition = (at(3).position.0 >> 127) as u32;
    assert_eq!(trees.ready(partition).unwrap().root(), storage.built(partition).root());
}

/// Two keys at one position, made by hand: both are in the index, and comparisons see one entry.
#[test]
fn keys_at_one_position_are_one_entry() {
    let storage = Arc::new(Stepwise::default());
    let place = TreePosition(5 << 64 | 7);
    for (record, digest) in [("one", 10), ("two", u128::MAX)] {
        let key = index_key(place, record.as_bytes());
        storage.map().insert((Space::Digests, key), index_value(summary(digest)));
    }
    assert_eq!(Index(&*storage).at(place).unwrap().len(), 2);
    let mut ahead = ReadAhead::new(&*storage);
    assert_eq!(ahead.at(place).unwrap().len(), 2);
    assert_eq!(ahead.digest_at(place).unwrap(), Some(Digest(9)));
    assert_eq!(ahead.digest_at(TreePosition(place.0 + 1)).unwrap(), None);
}

proptest! {
    #[test]
    fn read_ahead_equals_single_lookups(
        stored in prop::collection::btree_set(0u128..60, 0..40),
        mut asked in prop::collection::vec(0u128..60, 0..60),
        sorted in any::<bool>(),
    ) {
        let storage = Arc::new(Stepwise::default());
        for place in stored {
            storage.map().insert((Space::Digests, index_key(TreePosition(place), b"one")), index_value(summary(place)));
            if place % 7 == 0 {
                storage.map().insert((Space::Digests, index_key(TreePosition(place), b"two")), index_value(summary(1)));
            }
        }
        if sorted {
            asked.sort_unstable();
        }
        let mut ahead = ReadAhead::new(&*storage);
        for place in asked.into_iter().map(TreePosition) {
            prop_assert_eq!(ahead.at(place), Index(&*storage).at(place));
        }
    }
}

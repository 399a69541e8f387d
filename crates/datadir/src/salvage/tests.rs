//! Stores of the real engine, with damaged files.

use std::{fs, ops::ControlFlow, path::PathBuf};

use dynkv_proto::State;
use dynkv_replica::{hints::layout::hint_key, record::record_key};
use dynkv_ring::PartitionId;
use tempfile::TempDir;

use super::*;

const MARK: &[u8] = b"marks/\0\0";

struct Disk(TempDir);

impl Disk {
    fn new() -> Disk {
        Disk(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Also returns whether the disk got a new id.
    fn try_open(&self) -> Result<(Filler, bool), StorageError> {
        let open_dir = || DataDir::open(self.0.path(), "c", "n1".parse().unwrap(), 1).unwrap();
        let mut data_dir = open_dir();
        let before = data_dir.disk;
        let storage = open(&mut data_dir, &FjallOptions::default(), before + 1).unwrap()?;
        let after = data_dir.disk;
        drop(data_dir);
        assert_eq!(open_dir().disk, after, "the id is stored");
        Ok((Filler::new(storage), after != before))
    }

    #[track_caller]
    fn open(&self, is_new_disk: bool) -> Filler {
        let (store, is_new) = self.try_open().unwrap();
        assert_eq!(is_new, is_new_disk);
        store
    }

    /// Flips a bit at the first `text` in a file. Returns the new content.
    fn flip(&self, name: &str, text: &[u8]) -> Vec<u8> {
        let mut bytes = fs::read(self.path(name)).unwrap();
        let at = bytes.windows(text.len()).position(|found| found == text).unwrap();
        bytes[at] ^= 1;
        fs::write(self.path(name), &bytes).unwrap();
        bytes
    }
}

fn record() -> Record {
    Record { local_actor: None, state: State::default().encode() }
}

fn at(number: usize) -> RecordAt {
    let key = format!("{number:04}-key").into_bytes();
    RecordAt { record: record_key(PartitionId(0), "b", &key), position: Position::of("b", &key) }
}

trait TestStore {
    fn records(&mut self, numbers: std::ops::Range<usize>, marks: &'static str);
    fn count(&self, space: Space) -> usize;
}

impl TestStore for Filler {
    /// Writes one batch of records with their digests, and with marks.
    fn records(&mut self, numbers: std::ops::Range<usize>, marks: &'static str) {
        for at in numbers.map(at) {
            let summary = index_value(summary_of(&record()).unwrap());
            self.put(Space::Digests, index_key(place_of(&at), &at.record), summary).unwrap();
            self.put(Space::Records, at.record, record().encode()).unwrap();
        }
        self.put(Space::Meta, MARK.into(), marks.into()).unwrap();
        self.write().unwrap();
    }

    fn count(&self, space: Space) -> usize {
        let mut count = 0;
        let mut visit = |_, _| {
            count += 1;
            ControlFlow::Continue(())
        };
        self.storage.scan(space, &[], &[], &mut visit).unwrap();
        count
    }
}

#[test]
fn lost_batch_makes_a_new_disk_with_old_marks() {
    for flushed in [None, Some(Space::Meta), Some(Space::Digests), Some(Space::Records)] {
        let disk = Disk::new();
        let mut store = disk.open(false);
        store.records(0..1, "before");
        store.records(1..2, "lost");
        let hint = Hint { sequence: 9, since_ms: 0, record: record() }.encode();
        store.put(Space::Hints, hint_key(&at(7).record, &"n2".parse().unwrap()), hint).unwrap();
        store.put(Space::Meta, SAVED.into(), "tree".into()).unwrap();
        store.records(2..3, "after");
        flushed.inspect(|space| store.storage.flush(*space));
        drop(store);
        drop(disk.open(false));
        let journal = disk.flip("store/0.jnl", b"lost");

        let store = disk.open(true);
        let records = if flushed == Some(Space::Records) { 3 } else { 2 };
        let counts = [Space::Records, Space::Digests, Space::Hints].map(|space| store.count(space));
        assert_eq!(counts, [records, records, 2]);
        let marks = store.storage.get(Space::Meta, MARK).unwrap();
        assert!(marks.map_or(flushed == Some(Space::Meta), |marks| marks == "before"));
        assert_eq!(store.storage.get(Space::Meta, SAVED), Ok(None));
        assert_eq!(fs::read(disk.path("store.damaged-0000000000000001-5/0.jnl")).unwrap(), journal);
        drop(store);
        // A crash between the two renames.
        fs::rename(disk.path("store"), disk.path("store.rebuilt")).unwrap();
        assert_eq!(disk.open(false).count(Space::Records), records);
    }
}

#[test]
fn bad_block_costs_only_its_records() {
    for is_healed in [false, true] {
        let disk = Disk::new();
        let mut store = disk.open(false);
        // The older table must not stand in for the bad block.
        for _ in 0..2 {
            store.records(0..1000, "marks");
            store.storage.flush(Space::Records);
        }
        drop(store);
        disk.flip("store/keyspaces/1/tables/2", b"0000-key");
        let mut store = disk.open(false);
        let is_bad =
            |number: &usize| store.storage.get(Space::Records, &at(*number).record).is_err();
        let bad = (0..1000).filter(is_bad).count();
        assert!((1..200).contains(&bad), "{bad}");
        if is_healed {
            store.records(0..bad, "marks");
        }
        drop(store);
        let store = disk.open(!is_healed);
        let left = if is_healed { 1000 } else { 1000 - bad };
        assert_eq!([Space::Records, Space::Digests].map(|space| store.count(space)), [left; 2]);
    }
}

#[test]
fn bad_index_stops_the_store_and_loses_nothing() {
    let disk = Disk::new();
    let mut store = disk.open(false);
    store.records(0..10, "marks");
    store.storage.flush(Space::Digests);
    drop(store);
    disk.flip("store/keyspaces/4/tables/1", b"-key");
    let storage = disk.open(false).storage;
    storage.scan(Space::Digests, &[], &[], &mut |_, _| ControlFlow::Continue(())).unwrap_err();
    assert!(storage.problem().unwrap().to_string().contains("rebuilds"));
    drop(storage);
    assert_eq!(disk.open(false).count(Space::Digests), 10);
}

#[test]
fn store_without_its_list_of_tables_is_kept() {
    let disk = Disk::new();
    let mut store = disk.open(false);
    store.records(0..10, "marks");
    store.storage.flush(Space::Records);
    store.put(Space::Records, at(0).record, vec![7; 1000].into()).unwrap();
    store.write().unwrap();
    store.storage.flush(Space::Records);
    drop(store);
    for name in ["1/current", "1/blobs/1", "1/blobs", "1", "0"] {
        let name = &format!("store/keyspaces/{name}");
        fs::rename(disk.path(name), disk.path("gone")).unwrap();
        assert!(matches!(disk.try_open(), Err(StorageError::Damaged { .. })), "{name}");
        fs::rename(disk.path("gone"), disk.path(name)).unwrap();
    }
    assert_eq!(disk.open(false).count(Space::Records), 10);
}

#[test]
fn bad_blob_costs_only_its_record() {
    let disk = Disk::new();
    let mut store = disk.open(false);
    store.records(0..3, "marks");
    for number in 0..3 {
        store.put(Space::Records, at(number).record, vec![number as u8; 1000].into()).unwrap();
    }
    store.write().unwrap();
    store.storage.flush(Space::Records);
    drop(store);
    // Intact files pass the check.
    fs::write(disk.path("store/suspect"), []).unwrap();
    drop(FjallStorage::open(&disk.path("store"), &FjallOptions::default()).unwrap());
    disk.flip("store/keyspaces/1/blobs/0", &[1; 100]);
    let read = disk.open(false).storage.get(Space::Records, &at(1).record);
    assert!(matches!(read, Err(StorageError::Damaged { .. })));
    let storage = disk.open(true).storage;
    let found = [0, 1, 2].map(|number| storage.get(Space::Records, &at(number).record).unwrap());
    assert_eq!(found, [Some(vec![0; 1000].into()), None, Some(vec![2; 1000].into())]);
}

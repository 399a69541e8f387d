//! The real engine after power cuts and damage.

use std::{fs, time::UNIX_EPOCH};

use fjall::AbstractTree;

use xxhash_rust::xxh3::xxh3_64;

use super::{journal::Journals, *};
use crate::write_durably;

impl FjallStorage {
    pub(super) fn engine(&self) -> Engine {
        self.with_engine(|engine| Ok(engine.clone())).unwrap()
    }

    pub(super) async fn put(&self, key: u8, value: &[u8]) -> Result<(), StorageError> {
        let value = Some(Bytes::copy_from_slice(value));
        write_durably(self, vec![(Space::Records, vec![key].into(), value)]).await
    }
}

fn open(directory: &Path) -> Result<FjallStorage, StorageError> {
    FjallStorage::open(directory, &FjallOptions::default())
}

fn noise(bytes: u64) -> Vec<u8> {
    (0..bytes / 8).flat_map(|number| xxh3_64(&number.to_be_bytes()).to_be_bytes()).collect()
}

/// Adds batches. Returns the journal without its zeros, and the file `synced`.
async fn append(directory: &Path, keys: std::ops::Range<u8>, bytes: u64) -> (Vec<u8>, Vec<u8>) {
    let storage = open(directory).unwrap();
    for key in keys {
        storage.put(key, &noise(bytes)).await.unwrap();
    }
    let synced = fs::read(directory.join("synced")).unwrap();
    drop(storage);
    drop(open(directory).unwrap());
    fs::write(directory.join("synced"), &synced).unwrap();
    (fs::read(directory.join("0.jnl")).unwrap(), synced)
}

fn is_lost(directory: &Path) -> bool {
    Journals::read(directory).unwrap().loss().is_some()
}

#[tokio::test]
async fn any_flip_or_cut_is_noticed_or_harmless() {
    let dir = tempfile::tempdir().unwrap();
    let (whole, synced) = append(dir.path(), 0..3, 8).await;
    for at in 0..whole.len() {
        fs::write(dir.path().join("0.jnl"), &whole[..at]).unwrap();
        assert!(is_lost(dir.path()), "cut at {at}");
        for bit in [1, 128] {
            let mut journal = whole.clone();
            journal[at] ^= bit;
            fs::write(dir.path().join("0.jnl"), journal).unwrap();
            if !is_lost(dir.path()) {
                let storage = open(dir.path()).unwrap();
                for key in 0..3 {
                    assert_eq!(storage.get(Space::Records, &[key]), Ok(Some(noise(8).into())));
                }
                drop(storage);
                fs::write(dir.path().join("synced"), &synced).unwrap();
            }
        }
    }
}

#[tokio::test]
async fn any_page_after_the_sync_may_be_missing() {
    let dir = tempfile::tempdir().unwrap();
    let (before, synced) = append(dir.path(), 0..1, 8).await;
    let (whole, _) = append(dir.path(), 1..3, 10_000).await;
    for page in 0..whole.len().div_ceil(4096) {
        let mut journal = whole.clone();
        journal[before.len().max(page * 4096)..whole.len().min((page + 1) * 4096)].fill(0);
        fs::write(dir.path().join("0.jnl"), journal).unwrap();
        fs::remove_file(dir.path().join("synced")).unwrap();
        assert_eq!(
            is_lost(dir.path()),
            page < 2,
            "without the file, later batches count as synced"
        );
        fs::write(dir.path().join("synced"), &synced).unwrap();
        open(dir.path()).unwrap().put(3, b"later").await.unwrap();
        let storage = open(dir.path()).unwrap();
        let has = [0, 1, 2, 3].map(|key| storage.get(Space::Records, &[key]).unwrap().is_some());
        assert_eq!(has, [true, page > 2, false, true]);
    }
    assert!(dir.path().join(format!("0.torn-{}", before.len())).exists());
}

#[tokio::test]
async fn only_unsynced_batches_are_written_again() {
    let dir = tempfile::tempdir().unwrap();
    let (_, earlier) = append(dir.path(), 0..1, 8).await;
    let (whole, latest) = append(dir.path(), 1..3, 100_000).await;
    let journal = fs::File::options().write(true).open(dir.path().join("0.jnl")).unwrap();
    for (synced, is_written) in [(latest, false), (earlier, true)] {
        fs::write(dir.path().join("synced"), synced).unwrap();
        journal.set_modified(UNIX_EPOCH).unwrap();
        drop(open(dir.path()).unwrap());
        assert_eq!(journal.metadata().unwrap().modified().unwrap() != UNIX_EPOCH, is_written);
        assert!(fs::read(dir.path().join("0.jnl")).unwrap() == whole);
    }
}

#[tokio::test]
async fn store_begins_again_only_if_it_never_had_a_write() {
    // A table or a batch shows a write, also in a store without the file `synced`.
    for (has_write, has_table) in [(false, false), (true, false), (true, true)] {
        for lost in ["version", "keyspaces/0/current", "keyspaces"] {
            let dir = tempfile::tempdir().unwrap();
            let database = Database::builder(dir.path()).open().unwrap();
            let records = database.keyspace("records", Default::default).unwrap();
            if has_write {
                records.insert("k", "v").unwrap();
            }
            if has_table {
                records.rotate_memtable_and_wait().unwrap();
            }
            drop((records, database));
            if has_table && lost != "keyspaces" {
                fs::write(dir.path().join("0.jnl"), []).unwrap();
            }
            fs::rename(dir.path().join(lost), dir.path().join("gone")).unwrap();
            assert_eq!(FjallStorage::is_missing(dir.path()).unwrap(), !has_write, "{lost}");
            match open(dir.path()) {
                Ok(storage) if !has_write => storage.put(0, b"v").await.unwrap(),
                opened => assert!(has_write && opened.is_err(), "{lost}: {opened:?}"),
            }
        }
    }
}

#[tokio::test]
async fn checks_follow_the_engine_to_a_new_journal() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, value) = (open(dir.path()).unwrap(), noise(8_100_000));
    let path = |name: &str| dir.path().join(name);
    for key in 0..8 {
        storage.put(key, &value).await.unwrap();
    }
    storage.flush(Space::Records);
    let before = fs::read(path("synced")).unwrap();
    assert!(path("1.jnl").exists() && !is_lost(dir.path()));
    storage.put(9, b"v").await.unwrap();
    drop(storage);

    fs::rename(path("1.jnl"), path("gone")).unwrap();
    assert!(is_lost(dir.path()));
    fs::rename(path("gone"), path("1.jnl")).unwrap();
    fs::File::options().write(true).open(path("0.jnl")).unwrap().set_len(9_000_000).unwrap();
    assert!(is_lost(dir.path()));
    // As the engine does when all of it is in tables.
    fs::remove_file(path("0.jnl")).unwrap();
    assert!(!is_lost(dir.path()));
    fs::write(path("1.jnl"), []).unwrap();
    assert!(is_lost(dir.path()));
    fs::write(path("synced"), before).unwrap();
    assert!(!is_lost(dir.path()));
}

#[tokio::test]
async fn failed_compaction_is_not_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    for key in [0, 255] {
        // The second table overlaps the first, and stays in level 0.
        storage.put(0, &noise(400)).await.unwrap();
        storage.put(key / 2, b"v").await.unwrap();
        storage.flush(Space::Records);
    }
    let table = dir.path().join("keyspaces/1/tables/2");
    let mut bytes = fs::read(&table).unwrap();
    bytes[100] ^= 1;
    fs::write(table, bytes).unwrap();
    let records = storage.engine().records;
    // No read meets the bad block.
    for _ in 0..6000 {
        if storage.put(255, b"v").await.is_err() {
            break;
        } else if records.sealed_memtable_count() == 0 {
            records.rotate_memtable().unwrap();
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    drop((records, storage));
    assert!(matches!(open(dir.path()), Err(StorageError::Damaged { .. })));
}

pub(super) fn open_with(directory: &Path, memtable_bytes: u64) -> FjallStorage {
    FjallStorage::open(directory, &FjallOptions { memtable_bytes, ..Default::default() }).unwrap()
}

#[tokio::test]
async fn memtable_size_follows_the_setting() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    for (memtable_bytes, is_flushed) in [(10_000, true), (1_000_000, false), (15_000, true)] {
        let storage = open_with(dir.path(), memtable_bytes);
        storage.flush(Space::Records);
        storage.put(0, &noise(20_000)).await.unwrap();
        // The worker takes its requests in order.
        storage.flush(Space::Meta);
        storage.engine().meta.insert("k", "v").unwrap();
        storage.flush(Space::Meta);
        assert_eq!(storage.engine().records.tree.active_memtable().is_empty(), is_flushed);
    }
}

#[test]
fn busy_worker_slows_writes_and_then_refuses_them() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open_with(dir.path(), 50_000);
    let engine = storage.engine();
    std::thread::scope(|scope| {
        let busy = engine.records.tree.get_flush_lock();
        // More commits than the worker's queue has places.
        let writer = scope.spawn(|| {
            let commit = |key: u32| {
                let (sender, written) = std::sync::mpsc::channel();
                let apply: Apply = Box::new(move |tx| {
                    tx.put(Space::Records, key.to_string().into(), "v".into());
                    Box::new(move |outcome| sender.send(outcome).unwrap())
                });
                storage.submit(Durability::Later, apply).unwrap();
                written.recv().unwrap().unwrap();
                storage.backlog_percent()
            };
            (0..5000).map(commit).collect::<std::collections::BTreeSet<u8>>()
        });
        while !matches!(storage.problem(), Some(DiskProblem::Backlog { .. })) {
            assert!(!writer.is_finished(), "the memtables have no limit");
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(engine.records.sealed_memtable_count(), 3);
        assert!(engine.records.tree.active_memtable().size() < 51_000);
        let refused = storage.submit(Durability::Later, Box::new(|_| Box::new(drop)));
        assert!(matches!(refused, Err(StorageError::Refused(DiskProblem::Backlog { .. }))));
        drop(busy);
        assert!(writer.join().unwrap().len() > 90, "the backlog grows in small steps");
    });
    assert_eq!(engine.records.len().unwrap(), 5000);
}

#[test]
fn store_can_be_dropped_by_its_own_threads() {
    for by_writer in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let storage = Arc::new(open(dir.path()).unwrap());
        let ((go, wait), (done, dropped)) = (sync_channel(1), sync_channel(1));
        let last = storage.clone();
        let close = move || {
            wait.recv().unwrap();
            drop(last);
            done.send(()).unwrap();
        };
        match by_writer {
            true => storage.submit(Durability::Disk, Box::new(|_| Box::new(|_| close()))).unwrap(),
            false => storage.read_elsewhere(ReadFor::Request, Box::new(close)),
        }
        drop(storage);
        go.send(()).unwrap();
        dropped.recv().unwrap();
    }
}

#[test]
fn close_and_freeze_commit_the_writes_before_them() {
    for freezes in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let storage = open(dir.path()).unwrap();
        let (go, wait) = sync_channel(1);
        let hold: Apply = Box::new(move |_| {
            wait.recv().unwrap();
            Box::new(drop)
        });
        let write: Apply = Box::new(|tx| {
            tx.put(Space::Records, "k".into(), "v".into());
            Box::new(drop)
        });
        storage.submit(Durability::Disk, hold).unwrap();
        storage.submit(Durability::Disk, write).unwrap();
        let (began, frozen) = oneshot::channel();
        match freezes {
            true => storage.freeze(Duration::from_secs(60), began).unwrap(),
            false => storage.queue(Submitted::Close).unwrap(),
        }
        go.send(()).unwrap();
        let _frozen = freezes.then(|| frozen.blocking_recv().unwrap());
        if !freezes {
            join(storage.writer.lock().take().unwrap());
        }
        assert_eq!(storage.get(Space::Records, b"k"), Ok(Some("v".into())));
    }
}

/// Each operation's fetch begins before the operations ahead of it have changed the key.
#[test]
fn fetched_record_hides_no_later_change() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, key) = (open(dir.path()).unwrap(), Bytes::from_static(b"k"));
    let (sender, found) = std::sync::mpsc::channel();
    let written = |number: u8| (!number.is_multiple_of(5)).then(|| Bytes::from(vec![number; 600]));
    for number in 1..200 {
        (0..100).for_each(|_| storage.outlook.note_latency(Space::Records, Duration::from_secs(1)));
        let (sender, at) = (sender.clone(), key.clone());
        let apply: Apply = Box::new(move |tx| {
            let before = tx.get(Space::Records, &at);
            match written(number) {
                Some(value) => tx.put(Space::Records, at, value),
                None => tx.delete(Space::Records, at),
            }
            Box::new(move |done| sender.send(done.and(before)).unwrap())
        });
        storage
            .submit_reading(&[(Space::Records, key.clone())], Durability::Memory, apply)
            .unwrap();
    }
    (0..199).for_each(|number| assert_eq!(found.recv().unwrap(), Ok(written(number))));
}

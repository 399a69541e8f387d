//! Upkeep on an imagined disk with little room.

use std::{collections::BTreeSet, fs};

use fjall::AbstractTree;

use super::{
    merge_tests::{eventually, records, store_of},
    merges::LAST,
    reserve::Budget,
    rewrite::files_in,
    tests::open_with,
    unfinished::named_files,
    *,
};
use crate::{Transaction, write_durably};

const MIB: u64 = 1024 * 1024;

/// Writes keys with these numbers, and flushes them.
async fn add_table(storage: &FjallStorage, keys: std::ops::Range<u32>, bytes: usize) {
    let value = Bytes::from(vec![7; bytes]);
    let put = |key: u32| (Space::Records, key.to_string().into(), Some(value.clone()));
    write_durably(storage, keys.map(put).collect()).await.unwrap();
    storage.flush(Space::Records);
}

/// A store with about 8 MiB in tables, and some blobs. All are in the last level but one.
async fn filled(directory: &Path) -> (FjallStorage, Arc<Levels>) {
    let storage = open_with(directory, 32 * MIB);
    let levels = storage.levels.upgrade().unwrap();
    // The engine moves a first table into the last level.
    add_table(&storage, 0..20, 1_000).await;
    add_table(&storage, 10..16_000, 500).await;
    for level in 0..LAST - 1 {
        assert!(levels.sink(Space::Records, level, Budget::Spare, |all| all));
    }
    wait_for_deletions(&levels);
    (storage, levels)
}

fn wait_for_deletions(levels: &Levels) {
    let tree = &levels.engine.records.tree;
    eventually(|| {
        levels.engine.release_old_versions().unwrap();
        (files(levels).len() == tree.table_count() + tree.blob_file_count()).then_some(())
    });
}

fn files(levels: &Levels) -> BTreeSet<PathBuf> {
    files_in(&levels.engine.records).unwrap().into_iter().collect()
}

/// Resizes the disk. Its reserve is a tenth of the new size.
pub(super) fn leave_free(levels: &Levels, bytes: u64) {
    *levels.health.disk_bytes.lock() = Some(occupied_bytes(&levels.directory) + bytes);
    levels.measure();
}

#[tokio::test]
async fn only_a_sweep_merges_into_the_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let (_storage, levels) = filled(dir.path()).await;
    let merge = |budget| levels.sink(Space::Records, LAST - 1, budget, |all| all);
    let output = levels.input_bytes(Space::Records, LAST - 1);
    leave_free(&levels, output);
    assert!(!merge(Budget::Reserve), "the last bytes are left to deletes");
    leave_free(&levels, output + MIB);
    assert!(!merge(Budget::Spare));
    assert!(merge(Budget::Reserve));
}

#[tokio::test]
async fn sweep_flushes_nothing_without_room() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open_with(dir.path(), 32 * MIB);
    let levels = storage.levels.upgrade().unwrap();
    storage.put(1, &[7; 2 * MIB as usize]).await.unwrap();
    leave_free(&levels, MIB);
    store_of(&storage).sweep().unwrap();
    assert_eq!(files(&levels), BTreeSet::new());
}

#[tokio::test]
async fn stopped_merge_removes_only_its_own_files() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, levels) = filled(dir.path()).await;
    // After the next merge, only this view needs the flushed table.
    add_table(&storage, 5..15, 100).await;
    let view = storage.view().unwrap();
    assert!(levels.sink(Space::Records, 0, Budget::Spare, |all| all));
    let before = files(&levels);

    leave_free(&levels, 5 * MIB);
    let next_table = levels.engine.records.tree.next_table_id();
    assert!(!levels.sink(Space::Records, LAST - 1, Budget::Reserve, |_| 0));
    assert!(levels.engine.records.tree.next_table_id() > next_table, "the merge has begun");
    assert_eq!(files(&levels), before);
    assert_eq!(storage.problem().filter(DiskProblem::stops_all_writes), None);
    let expected = records(&*view);
    assert_eq!(expected.len(), 16_000);

    leave_free(&levels, 100 * MIB);
    assert!(levels.sink(Space::Records, LAST - 1, Budget::Spare, |all| all));
    drop((view, levels, storage));
    assert_eq!(records(&*open_with(dir.path(), MIB).view().unwrap()), expected);
}

#[tokio::test]
async fn stopped_compaction_of_an_old_store_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    FjallStorage::create_without_blobs(dir.path());
    let storage = open_with(dir.path(), 32 * MIB);
    let levels = storage.levels.upgrade().unwrap();
    let mut writes = Vec::new();
    for key in 0..800_u32 {
        // The old layout compresses.
        let mut value = vec![0; 10_000];
        rand::fill(&mut value[..]);
        writes.push((Space::Records, key.to_string().into(), Some(value.into())));
    }
    write_durably(&storage, writes).await.unwrap();
    storage.flush(Space::Records);
    let before = files(&levels);
    leave_free(&levels, 5 * MIB);
    assert!(!levels.compact(Space::Records, 0, Budget::Spare).unwrap());
    assert_eq!(files(&levels), before);
    assert_eq!(records(&*storage.view().unwrap()).len(), 800);
}

#[tokio::test]
async fn unreadable_manifest_keeps_all_files() {
    let dir = tempfile::tempdir().unwrap();
    let (_storage, levels) = filled(dir.path()).await;
    let folder = levels.engine.records.path();
    assert_eq!(named_files(folder).unwrap(), files(&levels));
    let unfinished = folder.join("tables/1000");
    fs::write(&unfinished, "unfinished").unwrap();

    fs::write(folder.join("v0"), "damaged").unwrap();
    levels.remove_unfinished(Space::Records);
    assert!(unfinished.exists());
    // A full disk can leave a part of the next manifest.
    fs::rename(folder.join("v0"), folder.join("v1000")).unwrap();
    levels.remove_unfinished(Space::Records);
    assert!(!unfinished.exists());
}

#[tokio::test]
async fn failed_store_makes_room_to_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, levels) = filled(dir.path()).await;
    let before = files(&levels);
    for unfinished in ["tables/1000", "blobs/1000"] {
        let path = levels.engine.records.path().join(unfinished);
        fs::write(path, vec![1; MIB as usize / 2]).unwrap();
    }
    leave_free(&levels, 0);
    let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
    levels.health.note(dir.path(), Err(full.into())).unwrap_err();
    eventually(|| {
        matches!(storage.problem(), Some(DiskProblem::Failed { can_reopen: true, .. }))
            .then_some(())
    });
    assert_eq!(files(&levels), before);
    assert!(storage.check_space(Purpose::NewValue).is_err(), "it reopens for deletes");
}

#[tokio::test]
async fn refused_rewrite_names_the_room_that_it_needs() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, levels) = filled(dir.path()).await;
    let rewrite = || {
        let number = storage.rewrite(None).number;
        eventually(|| storage.rewrite(Some(number)).outcome)
    };
    let before = files(&levels);
    leave_free(&levels, 150 * MIB);
    let refusal = rewrite().unwrap_err();
    assert!(refusal.contains("has not begun") && refusal.contains("A run needs 15"), "{refusal}");
    assert_eq!(files(&levels), before);
    leave_free(&levels, 155 * MIB);
    assert_eq!(rewrite(), Ok(()));
}

#[tokio::test]
async fn markers_wait_for_room_beyond_the_reserve() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, levels) = filled(dir.path()).await;
    // These keys are absent. Otherwise the full disk would begin a sweep, which removes markers.
    let delete = |key: u32| (Space::Records, key.to_string().into(), None);
    write_durably(&storage, (20_000..21_000).map(delete).collect()).await.unwrap();
    leave_free(&levels, 0);
    let slow = std::iter::repeat_with(|| std::thread::sleep(Duration::from_millis(3)));
    storage.markers.timed(Space::Records, slow).take(20).for_each(drop);
    assert!(storage.markers.are_worth_a_merge(&levels.engine, Space::Records));
    leave_free(&levels, levels.table_bytes(Space::Records) + MIB);
    assert_eq!(store_of(&storage).with_costly_markers(), []);
    leave_free(&levels, 100 * MIB);
    eventually(|| (storage.stats().records == 16_000).then_some(()));
}

#[tokio::test]
async fn merge_of_flushes_runs_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, levels) = filled(dir.path()).await;
    let records = &levels.engine.records;
    leave_free(&levels, 0);
    for _ in 0..6 {
        add_table(&storage, 0..2_000, 500).await;
    }
    assert_eq!(records.l0_table_count(), 6);
    // More than a tenth of the disk, but too little for the merge.
    leave_free(&levels, 4 * MIB);
    assert!(storage.check_space(Purpose::NewValue).is_err());
    leave_free(&levels, levels.input_bytes(Space::Records, 0) + MIB);
    eventually(|| (records.l0_table_count() == 0).then_some(()));
}

/// Runs one operation, and returns its refusal.
async fn try_to(
    storage: &FjallStorage,
    write: impl FnOnce(&mut Transaction<'_>) -> Result<(), StorageError> + Send + 'static,
) -> Result<(), StorageError> {
    let (sender, outcome) = oneshot::channel();
    let apply: Apply = Box::new(move |tx| {
        let tried = write(tx);
        Box::new(move |committed| drop(sender.send(committed.and(tried))))
    });
    storage.submit(Durability::Disk, apply)?;
    outcome.await.unwrap()
}

/// Tries to write `count` values of `bytes` in one operation. Returns the first refusal.
async fn try_puts(storage: &FjallStorage, count: u32, bytes: usize) -> Result<(), StorageError> {
    let value = Bytes::from(vec![7; bytes]);
    try_to(storage, move |tx| {
        (0..count)
            .try_for_each(|key| tx.try_put(Space::Records, key.to_string().into(), value.clone()))
    })
    .await
}

async fn try_tombstone(storage: &FjallStorage, bytes: usize) -> Result<(), StorageError> {
    let value = Bytes::from(vec![7; bytes]);
    try_to(storage, |tx| tx.try_put_tombstone(Space::Records, "5".into(), value)).await
}

#[tokio::test]
async fn full_disk_takes_only_writes_that_free_space() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open_with(dir.path(), 32 * MIB);
    let levels = storage.levels.upgrade().unwrap();
    add_table(&storage, 0..100, 100_000).await;
    leave_free(&levels, MIB);
    let is_refused = |outcome| matches!(outcome, Err(StorageError::Refused(_)));
    assert!(is_refused(try_puts(&storage, 1, 100_000).await), "a rewrite");
    assert!(is_refused(try_puts(&storage, 1, 99_000).await), "a shorter context");
    assert_eq!(try_puts(&storage, 1, 40_000).await, Ok(()), "one of two siblings is gone");
    assert_eq!(try_puts(&storage, 2, 200).await, Ok(()), "tombstones");
    assert_eq!(try_tombstone(&storage, 99_000).await, Ok(()), "the tombstone of a busy map");
    assert!(is_refused(try_tombstone(&storage, 300_000).await), "a longer tombstone");
    leave_free(&levels, 0);
    assert!(is_refused(try_puts(&storage, 1, 200).await), "nothing fits");
    leave_free(&levels, 100 * MIB);
    assert_eq!(try_puts(&storage, 1, 100_000).await, Ok(()));
    assert_eq!(storage.problem(), None);
}

#[tokio::test]
async fn operation_fills_at_most_one_commit() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open_with(dir.path(), 32 * MIB);
    assert_eq!(try_puts(&storage, 1, 5 * MIB as usize).await, Ok(()), "any one value fits");
    assert_eq!(try_puts(&storage, 100, MIB as usize).await, Err(StorageError::CommitFull));
    assert_eq!(storage.stats().live_bytes / MIB, crate::COMMIT_BYTES_MAX / MIB);
}

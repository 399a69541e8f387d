//! Merges in parts, with the real engine.

use std::collections::{BTreeMap, BTreeSet};

use fjall::AbstractTree;
use rand::{prelude::*, rngs::StdRng};

use super::{
    draft::{Replacement, runs_of},
    merge_tests::{eventually, records, store_of},
    merges::LAST,
    part::Part,
    reserve::Budget,
    room_tests::leave_free,
    tests::open_with,
    *,
};
use crate::write_durably;

const MIB: u64 = 1024 * 1024;

type Model = BTreeMap<Bytes, Bytes>;

/// Writes and deletes some neighbouring keys, or keys of the whole range.
async fn change(storage: &FjallStorage, model: &mut Model, random: &mut StdRng) {
    let first = random.random_range(0..200_u8);
    let keys = if random.random() { first..=first + 20 } else { 0..=255 };
    let mut writes = Vec::new();
    for key in keys.sample(random, 15) {
        let key = Bytes::from(vec![key]);
        assert_eq!(storage.get(Space::Records, &key).unwrap(), model.remove(&key));
        let value = Bytes::from(vec![random.random(); random.random_range(0..1000)]);
        let value = random.random_bool(0.7).then_some(value);
        model.extend(value.clone().map(|value| (key.clone(), value)));
        writes.push((Space::Records, key, value));
    }
    write_durably(storage, writes).await.unwrap();
}

/// Any part of any merge, with the blob files that it empties.
fn any_part(levels: &Levels, level: usize, random: &mut StdRng) -> Option<(Part, BTreeSet<u64>)> {
    let tree = &levels.engine.records.tree;
    let runs = runs_of(tree);
    let lower = runs[level + 1].concat();
    if level + 1 == LAST && random.random() {
        let tables = Vec::from_iter(lower.into_iter().filter(|_| random.random()));
        let version = tree.current_version();
        let files = BTreeSet::from_iter(version.blob_files.list_ids().copied());
        let emptied = files.into_iter().filter(|_| random.random()).collect();
        return Some((Part::renewing(LAST, tables), emptied));
    }
    let first = (0..runs[level].len()).choose(random)?;
    let part = Part::growing(level + 1, &runs[level][first..], &lower).choose(random)?;
    let part = if random.random_bool(0.2) { part.cutting_largest() } else { part };
    Some((part, BTreeSet::new()))
}

fn write(levels: &Arc<Levels>, part: &Part, emptied: &BTreeSet<u64>) -> Replacement {
    let mut files = levels.new_files(Space::Records, Budget::Spare);
    part.write(&levels.engine.records.tree, emptied, 2_000, &mut files).unwrap()
}

#[tokio::test]
async fn parts_beside_writes_change_no_value() {
    let dir = tempfile::tempdir().unwrap();
    let mut random = StdRng::seed_from_u64(1);
    let mut model = Model::new();
    let mut replaced = [0; LAST];
    for _ in 0..3 {
        let storage = open_with(dir.path(), 10_000);
        for level in (0..LAST).cycle().take(48) {
            let earlier = (storage.view().unwrap(), model.clone());
            let levels = storage.levels.upgrade().unwrap();
            let mut choices = StdRng::seed_from_u64(random.random());
            let merge = std::thread::spawn(move || {
                levels.merge(Space::Records, &[level + 1, level], || {
                    let Some((part, emptied)) = any_part(&levels, level, &mut choices) else {
                        return Ok(false);
                    };
                    Ok(levels.replace(Space::Records, &write(&levels, &part, &emptied))?.is_some())
                })
            });
            change(&storage, &mut model, &mut random).await;
            replaced[level] += u32::from(merge.join().unwrap());
            assert_eq!(records(&*earlier.0), earlier.1);
            assert_eq!(records(&*storage.view().unwrap()), model);
        }
        assert_eq!(storage.problem(), None);
    }
    assert!(replaced.iter().all(|parts| *parts > 0), "{replaced:?}");

    // A wrong count of stale values would drop a blob file too early, or never.
    let storage = open_with(dir.path(), MIB);
    store_of(&storage).sweep().unwrap();
    assert_eq!(records(&*storage.view().unwrap()), model);
    let deletes = model.into_keys().map(|key| (Space::Records, key, None));
    write_durably(&storage, deletes.collect()).await.unwrap();
    store_of(&storage).sweep().unwrap();
    assert_eq!(storage.engine().records.disk_space(), 0);
}

/// A store with two tables of level 0 that overlap, and the outcome of their merge.
async fn with_merged_tables(directory: &Path) -> (FjallStorage, Arc<Levels>, Replacement) {
    let storage = open_with(directory, MIB);
    let levels = storage.levels.upgrade().unwrap();
    // The engine moves the first table into the last level.
    for value in [b"a", b"b", b"c"] {
        storage.put(1, value).await.unwrap();
        storage.flush(Space::Records);
    }
    let runs = runs_of(&levels.engine.records.tree);
    let part = Part::growing(1, &runs[0], &[]).last().unwrap();
    let replacement = write(&levels, &part, &BTreeSet::new());
    (storage, levels, replacement)
}

#[tokio::test]
async fn replacement_keeps_a_sealed_memtable() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, levels, replacement) = with_merged_tables(dir.path()).await;
    let keyspace = levels.engine.records.clone();
    storage.put(2, b"sealed").await.unwrap();
    let no_flush = keyspace.tree.get_flush_lock();
    keyspace.rotate_memtable().unwrap();
    std::thread::scope(|scope| {
        let replace = scope.spawn(|| levels.replace(Space::Records, &replacement));
        // The draft is complete with its fourth manifest.
        let manifests = || std::fs::read_dir(dir.path().join("draft-records-1")).ok();
        let first = keyspace.tree.current_version().id();
        let has_draft = |mut files: std::fs::ReadDir| {
            files.any(|file| file.unwrap().file_name() == *format!("v{}", first + 4))
        };
        eventually(|| (replace.is_finished() || manifests().is_some_and(has_draft)).then_some(()));
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(storage.get(Space::Records, &[2]).unwrap().unwrap(), &b"sealed"[..]);
        drop(no_flush);
        assert!(replace.join().unwrap().unwrap().is_some());
    });
    let values = Vec::from_iter(records(&*storage.view().unwrap()).into_values());
    assert_eq!(values, [&b"c"[..], b"sealed"]);
}

#[tokio::test]
async fn replacement_of_merged_tables_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, levels, replacement) = with_merged_tables(dir.path()).await;
    storage.put(1, b"d").await.unwrap();
    storage.flush(Space::Records);
    assert!(levels.sink(Space::Records, 0, Budget::Spare, |all| all));
    assert!(levels.replace(Space::Records, &replacement).unwrap().is_none());
    assert_eq!(storage.get(Space::Records, &[1]).unwrap().unwrap(), &b"d"[..]);
}

#[tokio::test]
async fn unwritten_manifest_leaves_the_former_one() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, levels, replacement) = with_merged_tables(dir.path()).await;
    let keyspace = levels.engine.records.clone();
    let next = keyspace.tree.current_version().id() + 1;
    let in_the_way =
        Vec::from_iter((next..next + 20).map(|id| keyspace.path().join(format!("v{id}"))));
    in_the_way.iter().for_each(|path| std::fs::create_dir(path).unwrap());
    levels.replace(Space::Records, &replacement).unwrap_err();
    levels.engine.release_old_versions().unwrap();
    in_the_way.iter().for_each(|path| std::fs::remove_dir(path).unwrap());
    drop((replacement, keyspace, levels, storage));
    let storage = open_with(dir.path(), MIB);
    assert_eq!(storage.get(Space::Records, &[1]).unwrap().unwrap(), &b"c"[..]);
}

#[tokio::test]
async fn full_disk_returns_the_space_of_a_tenth() {
    // In the second case, all tables point to the blob files, and are larger than the room.
    for (keys, blob_period) in [(20_000_u32, u32::MAX), (12_000, 7)] {
        let dir = tempfile::tempdir().unwrap();
        let storage = open_with(dir.path(), MIB / 2);
        let levels = storage.levels.upgrade().unwrap();
        let key = |number: u32| Bytes::from(number.wrapping_mul(2_654_435_761).to_string());
        let value = |number: u32| vec![7; if number % blob_period == 1 { 2_000 } else { 400 }];
        leave_free(&levels, 30 * MIB);
        for first in (0..keys).step_by(200) {
            let put = |number| (Space::Records, key(number), Some(value(number).into()));
            write_durably(&storage, (first..first + 200).map(put).collect()).await.unwrap();
        }
        storage.flush(Space::Records);
        assert!(store_of(&storage).merge_levels(Space::Records, false, Budget::Spare).unwrap());
        let file_bytes = || levels.engine.records.disk_space();
        let before = file_bytes();
        // As new values would, this takes all space beyond the reserve.
        let fill = || {
            if !levels.health.is_full() {
                leave_free(&levels, levels.health.reserve().for_new_values() - 50_000);
            }
        };
        leave_free(&levels, before / 3);
        fill();
        assert!(levels.health.free_bytes() < before / 3);

        let deletes = (0..keys).step_by(10).map(|number| (Space::Records, key(number), None));
        write_durably(&storage, deletes.collect()).await.unwrap();
        eventually(|| {
            fill();
            (file_bytes() < before / 100 * 92).then_some(())
        });
        assert_eq!(records(&*storage.view().unwrap()).len() as u32, keys / 10 * 9);
    }
}

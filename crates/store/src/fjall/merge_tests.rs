//! Merges and sweeps of the real engine.

use std::collections::BTreeMap;

use rand::{prelude::*, rngs::StdRng};

use super::{merges::LAST, reserve::Budget, tests::open_with, *};
use crate::write_durably;

pub(super) fn store_of(storage: &FjallStorage) -> Arc<Store> {
    let levels = storage.levels.upgrade().unwrap();
    Store::new(levels, storage.live.clone(), storage.markers.clone(), Arc::default())
}

fn sweep(storage: &FjallStorage) {
    store_of(storage).sweep().unwrap();
}

/// Repeats `step` until it returns something, for at most two minutes.
pub(super) fn eventually<T>(mut step: impl FnMut() -> Option<T>) -> T {
    let attempts = (0..6_000).map(|_| {
        std::thread::sleep(Duration::from_millis(20));
        step()
    });
    attempts.flatten().next().expect("it has not happened in two minutes")
}

fn files_with(directory: &Path, text: &[u8]) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let find = |path: PathBuf| {
        if path.is_dir() {
            return files_with(&path, text);
        }
        let mut bytes = std::fs::read(&path).unwrap_or_default();
        // Journals end in many zeros.
        while bytes.ends_with(&[0; 4096]) {
            bytes.truncate(bytes.len() - 4096);
        }
        Vec::from_iter(bytes.windows(text.len()).any(|it| it == text).then_some(path))
    };
    paths.flat_map(find).collect()
}

#[tokio::test]
async fn rewrite_leaves_no_deleted_value_in_any_file() {
    for has_blobs in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        if !has_blobs {
            FjallStorage::create_without_blobs(dir.path());
        }
        let storage = open_with(dir.path(), 1 << 20);
        let mut random = StdRng::seed_from_u64(1);
        let is_secret = |key: &u8| key.is_multiple_of(25);
        for key in 0..=255 {
            let mut value = vec![0; if key % 2 == 0 { 100 } else { 5_000 }];
            random.fill_bytes(&mut value);
            value.extend(if is_secret(&key) { b"secret" } else { b"public" });
            let write = |space| (space, vec![key].into(), Some(Bytes::from(value.clone())));
            let writes = [Space::Records, Space::Hints].map(write);
            write_durably(&storage, writes.into()).await.unwrap();
            match key {
                100 => sweep(&storage),
                200 => storage.flush(Space::Records),
                _ => {}
            }
        }
        let earlier = storage.view().unwrap();
        for key in (0..=255).filter(is_secret) {
            let writes = [Space::Records, Space::Hints].map(|it| (it, vec![key].into(), None));
            write_durably(&storage, writes.into()).await.unwrap();
        }
        let kept = records(&*storage.view().unwrap());
        assert!(files_with(dir.path(), b"secret").len() >= 3);

        let number = storage.rewrite(None).number;
        eventually(|| (!dir.path().join("0.jnl").exists()).then_some(()));
        assert_eq!(storage.rewrite(Some(number)).outcome, None, "the view keeps the old values");
        drop(earlier);
        assert_eq!(eventually(|| storage.rewrite(Some(number)).outcome), Ok(()));
        assert_eq!(files_with(dir.path(), b"secret"), [] as [PathBuf; 0]);
        let done = storage.rewrite(Some(number));
        assert!(done.total_bytes > 0 && done.done_bytes == done.total_bytes, "{done:?}");
        drop(storage);
        assert_eq!(records(&*open_with(dir.path(), 1 << 20).view().unwrap()), kept);
    }
}

#[tokio::test]
async fn scans_make_the_markers_go_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open_with(dir.path(), 32 << 20);
    for restarts in [false, true] {
        for value in [Some(Bytes::from("job")), None] {
            let write = |key: u32| (Space::Records, key.to_string().into(), value.clone());
            write_durably(&storage, (0..3_000).map(write).collect()).await.unwrap();
        }
        storage.put(b'z', b"live").await.unwrap();
        if restarts {
            drop(storage);
            storage = open_with(dir.path(), 32 << 20);
        }
        assert!(storage.stats().records > 3_000);
        eventually(|| {
            storage
                .scan_keys_before(Space::Records, &[], &[], &[], &mut |_| ControlFlow::Break(()))
                .unwrap();
            (storage.stats().records == 1).then_some(())
        });
    }
}

pub(super) fn records(view: &dyn View) -> BTreeMap<Bytes, Bytes> {
    let mut found = BTreeMap::new();
    let mut visit = |key, value| {
        found.insert(key, value);
        ControlFlow::Continue(())
    };
    view.scan(Space::Records, &[], &mut visit).unwrap();
    found
}

#[tokio::test]
async fn sweep_returns_the_space_of_deleted_values() {
    for (has_blobs, bytes) in [(true, 20_000), (true, 500), (false, 20_000)] {
        let dir = tempfile::tempdir().unwrap();
        if !has_blobs {
            let database = Database::builder(dir.path()).open().unwrap();
            // A store without any write would be created anew.
            database.keyspace("records", Default::default).unwrap().remove("absent").unwrap();
        }
        let storage = open_with(dir.path(), 1 << 20);
        let mut value = vec![0; bytes];
        StdRng::seed_from_u64(1).fill_bytes(&mut value);
        for key in 0..200 {
            storage.put(key, &value).await.unwrap();
        }
        sweep(&storage);
        let file_bytes = || occupied_bytes(&dir.path().join("keyspaces/1"));
        assert!(file_bytes() > 200 * bytes as u64);
        // Each blob file keeps some values.
        let deleted = (0..200).filter(|key| key % 20 != 0);
        let deletes = deleted.map(|key| (Space::Records, vec![key].into(), None));
        write_durably(&storage, deletes.collect()).await.unwrap();
        sweep(&storage);
        let left = records(&*storage.view().unwrap());
        assert_eq!(left.into_values().collect::<Vec<_>>(), vec![value; 10]);
        drop(storage);
        assert!(file_bytes() < 20 * bytes as u64 + 60_000, "{}", file_bytes());
    }
}

#[tokio::test]
async fn sweep_returns_the_space_of_shortened_hints() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open_with(dir.path(), 64 << 20);
    let mut random = StdRng::seed_from_u64(1);
    for bytes in [20_000, 100] {
        let hint = |key: u8| {
            let mut value = vec![0; bytes];
            random.fill_bytes(&mut value);
            (Space::Hints, vec![key].into(), Some(value.into()))
        };
        write_durably(&storage, (0..200).map(hint).collect()).await.unwrap();
        sweep(&storage);
        let file_bytes = storage.levels.upgrade().unwrap().engine.hints.disk_space() as usize;
        assert!((200 * bytes..400 * bytes).contains(&file_bytes), "{file_bytes}");
    }
}

#[tokio::test]
async fn concurrent_merges_and_restarts_change_no_value() {
    let dir = tempfile::tempdir().unwrap();
    let (mut random, mut model) = (StdRng::seed_from_u64(1), BTreeMap::new());
    for _ in 0..4 {
        let storage = open_with(dir.path(), 30_000);
        let levels = storage.levels.upgrade().unwrap();
        let store = store_of(&storage);
        let mut threads = Vec::new();
        let mut earlier = (storage.view().unwrap(), model.clone());
        for step in 0..60 {
            let mut writes = Vec::new();
            for key in (0..=255).sample(&mut random, 20) {
                let key = Bytes::from(vec![key]);
                assert_eq!(storage.get(Space::Records, &key).unwrap(), model.remove(&key));
                let value = Bytes::from(vec![random.random(); random.random_range(0..1500)]);
                let value = random.random_bool(0.7).then_some(value);
                model.extend(value.clone().map(|value| (key.clone(), value)));
                writes.push((Space::Records, key, value));
            }
            write_durably(&storage, writes).await.unwrap();
            let (levels, store) = (levels.clone(), store.clone());
            let level = random.random_range(0..LAST);
            threads.push(std::thread::spawn(move || match step % 20 {
                0 => store.sweep().unwrap(),
                _ => {
                    assert!(levels.sink(Space::Records, level, Budget::Spare, |all| all));
                }
            }));
            if threads.len() > 8 {
                threads.remove(0).join().unwrap();
            }
            if step % 7 == 0 {
                assert_eq!(records(&*earlier.0), earlier.1);
                earlier = (storage.view().unwrap(), model.clone());
            }
        }
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        assert_eq!(records(&*storage.view().unwrap()), model);
    }
}

#[tokio::test]
async fn abandoned_merge_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open_with(dir.path(), 32 << 20);
    for byte in [1, 2] {
        let put = |key: u32| (Space::Records, key.to_string().into(), Some(vec![byte; 400].into()));
        write_durably(&storage, (0..8000).map(put).collect()).await.unwrap();
        storage.flush(Space::Records);
    }
    let (records_before, keyspace) = (records(&*storage.view().unwrap()), storage.engine().records);
    let files = new_files::NewFiles::new(&keyspace.tree, storage.health.clone(), || true);
    merge_hook::Hook::new(files, storage.outlook.clone())
        .during(|| keyspace.major_compact())
        .unwrap_err();
    drop((keyspace, storage));
    let storage = open_with(dir.path(), 32 << 20);
    assert_eq!(records(&*storage.view().unwrap()), records_before);
    assert_eq!(std::fs::read_dir(dir.path().join("keyspaces/1/tables")).unwrap().count(), 2);
}

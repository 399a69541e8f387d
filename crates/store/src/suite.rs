//! Tests that every store must pass, run against each implementation.

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    path::Path,
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use bytes::Bytes;
use proptest::prelude::*;

use crate::{
    DiskProblem, Durability, FjallOptions, FjallStorage, KEY_BYTES_MAX, MemoryStorage, Space,
    Storage, StorageError, Transaction, VALUE_BYTES_MAX,
};

fn key(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Submits `apply` and waits for its outcome.
fn write(
    storage: &dyn Storage,
    durability: Durability,
    apply: impl FnOnce(&mut Transaction<'_>) + Send + 'static,
) -> Result<(), StorageError> {
    let (sender, receiver) = mpsc::channel();
    storage.submit(
        durability,
        Box::new(move |tx| {
            apply(tx);
            Box::new(move |result| drop(sender.send(result)))
        }),
    )?;
    receiver.recv().expect("every accepted operation is answered")
}

fn put(storage: &dyn Storage, at: &str, value: &str) {
    let (at, value) = (key(at), key(value));
    write(storage, Durability::Disk, move |tx| tx.put(Space::Records, at, value)).unwrap();
}

fn scan(
    storage: &dyn Storage,
    space: Space,
    prefix: &str,
    from: &str,
    limit: usize,
) -> Vec<String> {
    let mut seen = Vec::new();
    storage
        .scan(space, prefix.as_bytes(), from.as_bytes(), &mut |key, value| {
            seen.push(format!(
                "{}={}",
                String::from_utf8_lossy(&key),
                String::from_utf8_lossy(&value)
            ));
            if seen.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
        .unwrap();
    seen
}

fn reads_return_latest_write(storage: &dyn Storage) {
    assert_eq!(storage.get(Space::Records, b"a"), Ok(None));
    put(storage, "a", "1");
    put(storage, "a", "2");
    assert_eq!(storage.get(Space::Records, b"a"), Ok(Some(key("2"))));
    assert_eq!(storage.get(Space::Meta, b"a"), Ok(None), "spaces are separate");
    write(storage, Durability::Memory, |tx| tx.delete(Space::Records, key("a"))).unwrap();
    assert_eq!(storage.get(Space::Records, b"a"), Ok(None));
}

fn scans_are_ordered_within_prefix(storage: &dyn Storage) {
    for at in ["b2", "a", "b", "b10", "c"] {
        put(storage, at, "v");
    }
    write(storage, Durability::Memory, |tx| tx.put(Space::Meta, key("b"), key("m"))).unwrap();
    assert_eq!(scan(storage, Space::Records, "b", "", 9), ["b=v", "b10=v", "b2=v"]);
    assert_eq!(scan(storage, Space::Records, "b", "b1", 9), ["b10=v", "b2=v"]);
    assert_eq!(scan(storage, Space::Records, "b", "", 1), ["b=v"]);
    assert_eq!(scan(storage, Space::Records, "x", "", 9), Vec::<String>::new());
    // The store on disk keeps an entry of its own here.
    assert_eq!(scan(storage, Space::Meta, "b", "", 9), ["b=m"]);
}

/// Each operation sees the writes of those before it, committed or not, so that a counter loses no
/// step.
fn operations_see_earlier_ones(storage: &Arc<dyn Storage>) {
    const STEPS: u64 = 500;
    let (sender, receiver) = mpsc::channel();
    for step in 0..STEPS {
        let sender = sender.clone();
        let durability = if step % 7 == 0 { Durability::Disk } else { Durability::Memory };
        let submitted = storage.submit(
            durability,
            Box::new(move |tx| {
                let before = tx.get(Space::Records, &key("n")).expect("readable");
                let before = before
                    .map_or(0, |bytes| u64::from_be_bytes(bytes[..].try_into().expect("8 bytes")));
                assert_eq!(before, step);
                tx.put(
                    Space::Records,
                    key("n"),
                    Bytes::copy_from_slice(&(before + 1).to_be_bytes()),
                );
                Box::new(move |result| sender.send((step, result)).expect("the test waits"))
            }),
        );
        submitted.expect("the queue is longer than this test");
    }
    let done: BTreeMap<u64, _> = receiver.into_iter().take(STEPS as usize).collect();
    assert_eq!(done.len() as u64, STEPS);
    assert!(done.values().all(Result::is_ok));
    assert_eq!(storage.get(Space::Records, b"n").unwrap().unwrap()[..], STEPS.to_be_bytes());
}

/// `done` runs before the next operation. The renewal of the incarnation after a failed write
/// depends on it.
fn done_runs_before_next_operation(storage: &Arc<dyn Storage>) {
    let (sender, receiver) = mpsc::channel();
    let again = storage.clone();
    let submitted = storage.submit(
        Durability::Memory,
        Box::new(move |tx| {
            tx.put(Space::Records, key("first"), key("1"));
            Box::new(move |result| {
                result.expect("a working store");
                let chained = again.submit(
                    Durability::Memory,
                    Box::new(move |tx| {
                        let first = tx.get(Space::Records, &key("first")).expect("readable");
                        Box::new(move |_| sender.send(first).expect("the test waits"))
                    }),
                );
                chained.expect("not closed");
            })
        }),
    );
    submitted.expect("not closed");
    assert_eq!(receiver.recv().unwrap(), Some(key("1")));
}

fn closed_store_refuses_everything(storage: &dyn Storage) {
    put(storage, "a", "1");
    storage.close();
    let refused =
        write(storage, Durability::Memory, |tx| tx.put(Space::Records, key("a"), key("2")));
    assert_eq!(refused, Err(StorageError::Closed));
    assert_eq!(storage.get(Space::Records, b"a"), Err(StorageError::Closed));
    let scanned = storage.scan(Space::Records, b"", b"", &mut |_, _| ControlFlow::Continue(()));
    assert_eq!(scanned, Err(StorageError::Closed));
    storage.close();
}

fn invalid_length_fails_only_its_operation(storage: &dyn Storage) {
    let (long_key, long_value) = (KEY_BYTES_MAX + 1, VALUE_BYTES_MAX + 1);
    for (key_bytes, value_bytes) in
        [(0, Some(1)), (0, None), (long_key, Some(1)), (long_key, None), (1, Some(long_value))]
    {
        // A frozen store queues both operations for one batch. The store in memory has no batches.
        let (began, frozen) = tokio::sync::oneshot::channel();
        drop(storage.freeze(Duration::from_secs(60), began));
        let (sender, outcomes) = mpsc::channel();
        // Pages of zeros take no memory until they are written.
        let zeros = |bytes| Bytes::from(vec![0; bytes]);
        let valid = vec![(key("a"), Some(key("kept")))];
        let invalid = vec![
            (key("a"), None),
            (zeros(key_bytes), value_bytes.map(zeros)),
            (key("a"), Some(key("undone"))),
            (key("b"), Some(key("undone"))),
        ];
        for writes in [valid, invalid] {
            let sender = sender.clone();
            let apply: crate::Apply = Box::new(move |tx| {
                writes.into_iter().for_each(|(at, value)| match value {
                    Some(value) => tx.put(Space::Records, at, value),
                    None => tx.delete(Space::Records, at),
                });
                Box::new(move |outcome| drop(sender.send(outcome)))
            });
            storage.submit(Durability::Disk, apply).unwrap();
        }
        drop((frozen, sender));
        let value_bytes = value_bytes.unwrap_or(0);
        let refusal = StorageError::InvalidLength { key_bytes, value_bytes };
        assert_eq!(Vec::from_iter(outcomes), [Ok(()), Err(refusal)]);
        assert_eq!(scan(storage, Space::Records, "", "", 9), ["a=kept"]);
    }
}

fn reads_accept_any_length(storage: &dyn Storage) {
    let (longest, long) = (&*"k".repeat(KEY_BYTES_MAX), &*"k".repeat(KEY_BYTES_MAX + 1));
    put(storage, longest, "");
    put(storage, "z", "");
    for (at, value) in [("", None), (longest, Some(key(""))), (long, None)] {
        assert_eq!(storage.get(Space::Records, at.as_bytes()), Ok(value));
    }
    for (prefix, from, count) in
        [("", longest, 2), ("", long, 1), (longest, "", 1), (longest, long, 0), (long, "", 0)]
    {
        assert_eq!(scan(storage, Space::Records, prefix, from, 9).len(), count);
        let mut keys = 0;
        let mut visit = |_: &[u8]| {
            keys += 1;
            ControlFlow::Continue(())
        };
        storage
            .scan_keys_before(Space::Records, prefix.as_bytes(), from.as_bytes(), &[], &mut visit)
            .unwrap();
        assert_eq!(keys, count);
    }
    if let Ok(view) = storage.view() {
        view.scan(Space::Records, long.as_bytes(), &mut |_, _| ControlFlow::Break(())).unwrap();
    }
}

fn scans_end_before_their_bound(storage: &dyn Storage) {
    ["a", "b1", "b2", "b3", "c"].into_iter().for_each(|at| put(storage, at, ""));
    let long = format!("b2{}", "x".repeat(KEY_BYTES_MAX));
    for (prefix, from, before, expected) in [
        ("", "", "", "a b1 b2 b3 c"),
        ("", "b", "b3", "b1 b2"),
        ("b", "", "d", "b1 b2 b3"),
        ("b", "", &long, "b1 b2"),
        ("b", "b2", "b2", ""),
        ("b", "", "a", ""),
        ("b", "c", "d", ""),
    ] {
        let (mut keys, [prefix, from, before]) =
            (Vec::new(), [prefix, from, before].map(str::as_bytes));
        let mut visit = |key: &[u8]| {
            keys.push(String::from_utf8_lossy(key).into_owned());
            ControlFlow::Continue(())
        };
        storage.scan_keys_before(Space::Records, prefix, from, before, &mut visit).unwrap();
        assert_eq!(keys.join(" "), expected);
    }
}

fn check(make: impl Fn() -> Arc<dyn Storage>) {
    reads_return_latest_write(&*make());
    scans_are_ordered_within_prefix(&*make());
    scans_end_before_their_bound(&*make());
    operations_see_earlier_ones(&make());
    done_runs_before_next_operation(&make());
    invalid_length_fails_only_its_operation(&*make());
    reads_accept_any_length(&*make());
    closed_store_refuses_everything(&*make());
}

fn fjall(dir: &Path) -> FjallStorage {
    FjallStorage::open(dir, &FjallOptions::default()).expect("a store opens in an empty directory")
}

#[test]
fn memtable_sizes_differ_between_nodes() {
    let usual = FjallOptions::default().memtable_bytes;
    let bytes = |n: u8| {
        let id = format!("n{n}").parse().expect("a letter and digits");
        let options = FjallOptions::of_node(&id, usual);
        assert!((usual * 3 / 4..usual * 5 / 4).contains(&options.memtable_bytes));
        options.memtable_bytes
    };
    let mut sizes: Vec<u64> = (1..=7).map(bytes).collect();
    sizes.sort_unstable();
    // With half a percent between them, two nodes drift apart within a hundred memtables.
    assert!(sizes.windows(2).all(|two| two[1] - two[0] > usual / 200), "{sizes:?}");
}

#[test]
fn memory_store_passes_suite() {
    check(|| Arc::new(MemoryStorage::new()));
}

#[test]
fn disk_store_passes_suite() {
    let dir = tempfile::tempdir().unwrap();
    let count = Mutex::new(0);
    check(|| {
        let mut count = count.lock().unwrap();
        *count += 1;
        Arc::new(fjall(&dir.path().join(count.to_string())))
    });
}

#[test]
fn disk_store_keeps_writes_across_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let storage = fjall(dir.path());
    write(&storage, Durability::Memory, |tx| tx.put(Space::Records, key("a"), key("1"))).unwrap();
    drop(storage);
    assert_eq!(fjall(dir.path()).get(Space::Records, b"a"), Ok(Some(key("1"))));
}

#[test]
fn disk_store_refuses_second_open() {
    let dir = tempfile::tempdir().unwrap();
    let _open = fjall(dir.path());
    let second = FjallStorage::open(dir.path(), &FjallOptions::default());
    assert!(matches!(second, Err(StorageError::Failed { .. })), "{second:?}");
}

#[test]
fn disk_store_counts_live_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let storage = fjall(dir.path());
    let live = |storage: &FjallStorage| storage.stats().live_bytes;
    put(&storage, "a", "1");
    let one = live(&storage);
    put(&storage, "a", "12345");
    put(&storage, "b", "1");
    assert_eq!(live(&storage), 2 * one + 4);
    write(&storage, Durability::Memory, |tx| {
        let read = tx.get(Space::Records, &key("a")).unwrap();
        assert!(read.is_some());
        tx.delete(Space::Records, key("a"));
    })
    .unwrap();
    assert_eq!(live(&storage), one);
    drop(storage);
    assert_eq!(live(&fjall(dir.path())), one, "the counter is stored");
}

/// The node ends with an error then, instead of answering each write with a failure.
#[test]
fn panic_in_storage_thread_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let storage = fjall(dir.path());
    let apply = Box::new(|_: &mut Transaction<'_>| panic!("a deliberate panic"));
    storage.submit(Durability::Disk, apply).unwrap();
    let message = loop {
        match storage.problem() {
            Some(DiskProblem::ThreadStopped { message }) => break message,
            _ => std::thread::yield_now(),
        }
    };
    assert_eq!(message, "a deliberate panic");
    let refused = write(&storage, Durability::Disk, |_| {});
    assert!(matches!(refused, Err(StorageError::Refused(DiskProblem::ThreadStopped { .. }))));
    assert_eq!(storage.get(Space::Records, b"a"), Ok(None), "reads still work");
}

#[test]
fn view_shows_one_moment() {
    let dir = tempfile::tempdir().unwrap();
    let storage = fjall(dir.path());
    put(&storage, "a", "1");
    let view = storage.view().unwrap();
    put(&storage, "a", "2");
    put(&storage, "b", "2");
    let mut seen = Vec::new();
    let mut visit = |key: Bytes, value: Bytes| {
        seen.push((key, value));
        ControlFlow::Continue(())
    };
    view.scan(Space::Records, b"", &mut visit).unwrap();
    assert_eq!(seen, [(key("a"), key("1"))]);
    storage.close();
    // A view does not keep the store open, so that the node can open it again.
    assert_eq!(view.scan(Space::Records, b"", &mut |_, _| panic!()), Err(StorageError::Closed));
    assert_eq!(fjall(dir.path()).get(Space::Records, b"a"), Ok(Some(key("2"))));
}

#[test]
fn frozen_store_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let storage = Arc::new(fjall(dir.path()));
    let freeze = |limit| {
        let (began, frozen) = tokio::sync::oneshot::channel();
        storage.freeze(limit, began).unwrap();
        frozen.blocking_recv().unwrap()
    };
    let frozen = freeze(Duration::from_secs(600));
    let (sender, written) = mpsc::channel();
    let writer = storage.clone();
    let thread = std::thread::spawn(move || {
        put(&*writer, "a", "1");
        sender.send(()).unwrap();
    });
    assert!(written.recv_timeout(Duration::from_millis(50)).is_err() && !frozen.is_over());
    assert_eq!(storage.get(Space::Records, b"a"), Ok(None));
    drop(frozen);
    thread.join().unwrap();

    // The limit ends it as well.
    let frozen = freeze(Duration::from_millis(1));
    put(&*storage, "a", "2");
    assert!(frozen.is_over());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// After any sequence of batches, both stores hold the same as a plain map.
    #[test]
    fn memory_and_disk_stores_agree(batches in prop::collection::vec(prop::collection::vec((0u8..6, prop::option::of(0u8..9)), 1..5), 1..8)) {
        let dir = tempfile::tempdir().unwrap();
        let stores: [Arc<dyn Storage>; 2] = [Arc::new(MemoryStorage::new()), Arc::new(fjall(dir.path()))];
        let mut model = BTreeMap::new();
        for batch in batches {
            for storage in &stores {
                let batch = batch.clone();
                write(&**storage, Durability::Memory, move |tx| {
                    for (at, value) in batch {
                        match value {
                            Some(value) => tx.put(Space::Records, Bytes::from(vec![at]), Bytes::from(vec![value])),
                            None => tx.delete(Space::Records, Bytes::from(vec![at])),
                        }
                    }
                }).unwrap();
            }
            for (at, value) in batch {
                match value {
                    Some(value) => model.insert(vec![at], vec![value]),
                    None => model.remove(&vec![at]),
                };
            }
        }
        for storage in &stores {
            let mut seen = BTreeMap::new();
            storage.scan(Space::Records, b"", b"", &mut |key, value| {
                seen.insert(key.to_vec(), value.to_vec());
                ControlFlow::Continue(())
            }).unwrap();
            prop_assert_eq!(&seen, &model);
        }
    }
}

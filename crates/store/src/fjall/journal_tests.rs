//! The limit of the journals, with the real engine.

use std::{thread::sleep, time::Instant};

use super::{reserve::ONE_JOURNAL_BYTES, *};

/// No memtable fills up, so the test decides what is flushed.
fn open(directory: &Path, journal_bytes_max: u64) -> FjallStorage {
    let options = FjallOptions { memtable_bytes: 1 << 30, journal_bytes_max, ..Default::default() };
    FjallStorage::open(directory, &options).unwrap()
}

fn write_megabytes(storage: &FjallStorage, space: Space, megabytes: u8) {
    for key in 0..megabytes {
        storage.engine().keyspace(space).insert([key], vec![key; 1_000_000]).unwrap();
    }
}

/// Fills a journal of 65 MB. It has a delete in `quiet`, which ends up in no table.
fn strand_journal(storage: &FjallStorage, quiet: Space, busy: Space) {
    let keyspace = storage.engine().keyspace(quiet).clone();
    keyspace.remove("delivered").unwrap();
    write_megabytes(storage, busy, 65);
    storage.flush(quiet);
    keyspace.major_compact().unwrap();
    storage.flush(busy);
}

fn wait_for_one_journal(storage: &FjallStorage, quiet: Space) {
    let give_up = Instant::now() + Duration::from_secs(60);
    while storage.engine().database.journal_count() > 1
        || storage.journals().bytes > ONE_JOURNAL_BYTES
    {
        assert!(Instant::now() < give_up, "{quiet:?} holds back {:?}", storage.journals());
        sleep(Duration::from_millis(10));
    }
    assert_eq!(storage.journals().exceeded_for, Duration::ZERO);
}

/// The number of entries that a reader sees.
fn count(storage: &FjallStorage, space: Space) -> usize {
    let mut count = 0;
    let mut visit = |key: Bytes, _| {
        count += usize::from(!FjallStorage::is_own(space, &key));
        ControlFlow::Continue(())
    };
    storage.scan(space, &[], &[], &mut visit).unwrap();
    count
}

#[test]
fn no_key_space_holds_a_journal_back() {
    for quiet in Space::ALL {
        let busy = if quiet == Space::Records { Space::Digests } else { Space::Records };
        let dir = tempfile::tempdir().unwrap();
        let storage = open(dir.path(), ONE_JOURNAL_BYTES);
        strand_journal(&storage, quiet, busy);
        write_megabytes(&storage, busy, 5);
        wait_for_one_journal(&storage, quiet);
        drop(storage);
        let storage = open(dir.path(), ONE_JOURNAL_BYTES);
        for space in Space::ALL {
            assert_eq!(count(&storage, space), if space == busy { 65 } else { 0 }, "{space:?}");
        }
    }
}

#[test]
fn idle_store_deletes_the_journals_that_it_finds() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path(), u64::MAX);
    for quiet in [Space::Hints, Space::Digests] {
        strand_journal(&storage, quiet, Space::Records);
    }
    // Only the current journal has these.
    write_megabytes(&storage, Space::Records, 70);
    drop(storage);
    let storage = open(dir.path(), FjallOptions::default().journal_bytes_max);
    wait_for_one_journal(&storage, Space::Hints);
    assert_eq!([Space::Records, Space::Hints].map(|space| count(&storage, space)), [70, 0]);
}

//! Damage to the files of a stopped node.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use rand::{prelude::*, rngs::StdRng};

/// The engine ends each batch of a journal with these bytes.
const BATCH_END: &[u8] = b"FJL\x03";

/// The file with the highest number.
fn latest(folder: &Path, suffix: &str) -> PathBuf {
    let names = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
    let numbers = names.filter_map(|name| name.to_str()?.strip_suffix(suffix)?.parse::<u64>().ok());
    folder.join(format!("{}{suffix}", numbers.max().expect("a numbered file")))
}

fn overwrite(path: &Path, at: usize, bytes: &[u8]) {
    File::options().write(true).open(path).unwrap().write_all_at(bytes, at as u64).unwrap();
}

fn flip(path: &Path, at: usize, random: &mut StdRng) {
    println!("  flips a bit at {at} of {}", path.display());
    let mut byte = [0];
    File::open(path).unwrap().read_exact_at(&mut byte, at as u64).unwrap();
    overwrite(path, at, &[byte[0] ^ (1 << random.random_range(0..8))]);
}

/// The current journal, without most of its trailing zeros.
fn journal(store: &Path) -> (PathBuf, Vec<u8>) {
    let path = latest(store, ".jnl");
    let mut bytes = fs::read(&path).unwrap();
    while bytes.ends_with(&[0; 4096]) {
        bytes.truncate(bytes.len() - 4096);
    }
    (path, bytes)
}

/// The ends of the batches, last first.
fn ends(journal: &[u8]) -> impl Iterator<Item = usize> {
    (0..=journal.len()).rev().filter(|end| journal[..*end].ends_with(BATCH_END))
}

/// Appends a batch of which a power cut has lost a part.
pub(super) fn tear(store: &Path, random: &mut StdRng) {
    let (path, bytes) = journal(store);
    let mut ends = ends(&bytes);
    let Some(end) = ends.next() else { return };
    let mut batch = bytes[ends.next().unwrap_or(0)..end].to_vec();
    let third = batch.len().div_ceil(3);
    batch.chunks_mut(third).choose(random).unwrap().fill(0);
    overwrite(&path, end, &batch);
}

/// Damages the frame of a recent batch. To the engine, the journal seems to end there.
pub(super) fn flip_frame(store: &Path, random: &mut StdRng) {
    let (path, bytes) = journal(store);
    if let Some(end) = ends(&bytes).take(random.random_range(20..60)).last() {
        flip(&path, end - 1, random);
    }
}

pub(super) fn flip_journal(store: &Path, random: &mut StdRng) {
    let (path, bytes) = journal(store);
    if let Some(end) = ends(&bytes).next() {
        flip(&path, random.random_range(0..end), random);
    }
}

pub(super) fn tables(store: &Path) -> Vec<PathBuf> {
    let folders = ["keyspaces/1/tables", "keyspaces/1/blobs"].into_iter();
    let entries = folders.flat_map(|folder| fs::read_dir(store.join(folder)).unwrap());
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Damages the data in each large table or blob file. Some of these may be out of use.
pub(super) fn flip_tables(store: &Path, random: &mut StdRng) {
    for table in tables(store) {
        let length = fs::metadata(&table).unwrap().len() as usize;
        if length > 100_000 {
            flip(&table, random.random_range(0..length / 2), random);
        }
    }
}

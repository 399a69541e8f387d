//! Finds repeated keys among any number of rows, in bounded memory.
//!
//! Hashes of keys are sorted in memory. If there are too many, they are dealt into temporary files
//! by some of their bits, so that equal hashes meet in one file, and each file is searched in the
//! same way.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};

use xxhash_rust::xxh3::xxh3_128;

/// The hashes in memory: 2 MiB.
const HELD_MAX: usize = 64 * 1024;
/// The bits of a hash that select one of the files.
const FILE_BITS: u32 = 6;

/// The rows whose key an earlier row has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    pub(super) rows: u64,
    /// The number of the first such row, and that of the earlier row with its key.
    pub(super) first: Option<(u64, u64)>,
}

pub(super) struct Repeats {
    /// Hashes with the numbers of their rows. With 128 bits, different keys do not collide.
    held: Vec<(u128, u64)>,
    held_max: usize,
    files: Vec<BufWriter<File>>,
    /// The low bits in which all hashes of this search are equal.
    used_bits: u32,
    found: Found,
}

impl Repeats {
    pub(super) fn new() -> Repeats {
        Repeats::part(HELD_MAX, 0, Found::default())
    }

    fn part(held_max: usize, used_bits: u32, found: Found) -> Repeats {
        Repeats { held: Vec::new(), held_max, files: Vec::new(), used_bits, found }
    }

    /// Adds a key. The numbers of the rows must rise.
    pub(super) fn add(&mut self, key: &[u8], row: u64) -> io::Result<()> {
        self.add_hash(xxh3_128(key), row)
    }

    fn add_hash(&mut self, hash: u128, row: u64) -> io::Result<()> {
        self.held.push((hash, row));
        if self.held.len() >= self.held_max {
            self.remove_repeats();
            // One key in countless rows must not be dealt into files for ever.
            if self.held.len() > self.held_max / 2 {
                self.write_out()?;
            }
        }
        Ok(())
    }

    fn remove_repeats(&mut self) {
        self.held.sort_unstable();
        let found = &mut self.found;
        self.held.dedup_by(|later, earlier| {
            let is_repeat = later.0 == earlier.0;
            if is_repeat {
                let rows = (later.1, earlier.1);
                found.rows += 1;
                found.first = Some(found.first.map_or(rows, |first| first.min(rows)));
            }
            is_repeat
        });
    }

    fn write_out(&mut self) -> io::Result<()> {
        while self.files.len() < 1 << FILE_BITS {
            self.files.push(BufWriter::new(tempfile::tempfile()?));
        }
        for (hash, row) in self.held.drain(..) {
            let file =
                &mut self.files[hash.rotate_right(self.used_bits) as usize % (1 << FILE_BITS)];
            file.write_all(&hash.to_le_bytes())?;
            file.write_all(&row.to_le_bytes())?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Found> {
        self.remove_repeats();
        if !self.files.is_empty() {
            self.write_out()?;
        }
        let Repeats { held, held_max, files, used_bits, mut found } = self;
        drop(held);
        for file in files {
            let mut file = BufReader::new(file.into_inner()?);
            file.rewind()?;
            let mut part = Repeats::part(held_max, used_bits + FILE_BITS, found);
            let (mut hash, mut row) = ([0; 16], [0; 8]);
            while !file.fill_buf()?.is_empty() {
                file.read_exact(&mut hash)?;
                file.read_exact(&mut row)?;
                part.add_hash(u128::from_le_bytes(hash), u64::from_le_bytes(row))?;
            }
            found = part.finish()?;
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn files_find_the_same_repeats_as_memory(
            keys in prop::collection::vec(0..400_u16, 0..300),
            held_max in 4..40_usize,
        ) {
            let mut repeats = Repeats::part(held_max, 0, Found::default());
            let mut expected = Found::default();
            for (row, key) in keys.iter().enumerate() {
                repeats.add(&key.to_le_bytes(), row as u64).unwrap();
                prop_assert!(repeats.held.len() < held_max);
                if let Some(earlier) = keys[..row].iter().position(|other| other == key) {
                    expected.rows += 1;
                    expected.first.get_or_insert((row as u64, earlier as u64));
                }
            }
            prop_assert_eq!(repeats.finish().unwrap(), expected);
        }
    }
}

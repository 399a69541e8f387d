//! Reads the engine's journals, to tell a torn tail from lost writes.
//!
//! The engine cannot tell them apart. It silently cuts a journal at an entry that it cannot parse,
//! and refuses to open if a checksum fails.
//!
//! ```text
//!  batch = 1 | items: u32 | sequence number: u64 | item ... | 3 | xxh3-64 of the items | "FJL\x03"
//!  item  = 2 | type: u8 | compression: u8 | key space: u64 | K: u16 | u32 | V: u32 | key | value
//! ```
//!
//! Numbers are little-endian. K and V are the stored lengths. Zeros may follow the last batch.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write},
    ops::Range,
    path::{Path, PathBuf},
};

use bytes::Buf;
use xxhash_rust::xxh3::Xxh3Default;

use crate::{
    durable::{drop_cache, sync_folder},
    fjall::{
        engine::is_bad_sector,
        synced::{Position, journal_number, journal_path},
    },
};

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const MAGIC: &[u8] = b"FJL\x03";

/// No store reaches this sequence number. The engine panics at twice this number.
const SEQNO_MAX: u64 = 1 << 62;

/// The unit in which a file can be unreadable.
const PAGE_BYTES: u64 = 4096;

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// An intact batch.
struct Batch {
    seqno: u64,
    bytes: Range<u64>,
}

struct Journal {
    number: u64,
    batches: Vec<Batch>,
    /// How many of them precede the first damage.
    leading: usize,
    has_damage: bool,
    /// No checksum covers sequence numbers, so only their order shows damage.
    is_ordered: bool,
    /// The error of a page that could not be read, and counts as damage.
    unreadable: Option<io::Error>,
}

/// Synced batches that are damaged or missing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loss {
    pub(super) journal: u64,
    /// All batches with lower sequence numbers are intact.
    pub(super) seqno: u64,
}

/// The journals of a store, oldest first.
pub(super) struct Journals<'a> {
    directory: &'a Path,
    journals: Vec<Journal>,
    synced: Option<Position>,
}

impl Journals<'_> {
    pub(super) fn read(directory: &Path) -> io::Result<Journals<'_>> {
        let mut journals = Vec::new();
        for entry in fs::read_dir(directory)? {
            if let Some(number) = journal_number(&entry?.file_name()) {
                journals.push(Journal::read(File::open(journal_path(directory, number))?, number)?);
            }
        }
        journals.sort_by_key(|journal| journal.number);
        Journals { directory, journals, synced: Position::load(directory)? }.if_readable()
    }

    /// Accepts unreadable pages only after the last sync, where a failed write leaves them on ext4.
    /// Earlier ones may be readable at the next attempt, so they must not cause a rebuild.
    fn if_readable(mut self) -> io::Result<Self> {
        if (self.synced.is_none() || self.loss().is_some())
            && let Some(error) = self.journals.iter_mut().find_map(|it| it.unreadable.take())
        {
            return Err(error);
        }
        if let Some(error) = self.journals.iter().find_map(|it| it.unreadable.as_ref()) {
            tracing::warn!(%error, "a page of the journal after the last known sync is unreadable");
        }
        Ok(self)
    }

    /// Reads the journals without batches that only the cache has, because their sync has failed.
    pub(super) fn read_from_disk(directory: &Path) -> io::Result<Journals<'_>> {
        let cached = Journals::read(directory)?;
        if cached.unsynced().next().is_none() {
            return Ok(cached);
        }
        cached.unsynced().try_for_each(|(path, _)| drop_cache(&File::open(path)?))?;
        Journals::read(directory)
    }

    /// The journals with batches after the last known sync, each with the bytes of these batches.
    fn unsynced(&self) -> impl Iterator<Item = (PathBuf, Range<u64>)> {
        let synced = self.synced.unwrap_or_default();
        self.journals.iter().filter_map(move |Journal { number, batches, leading, .. }| {
            let is_unsynced = |it: &&Batch| (*number, it.seqno) >= (synced.journal, synced.end);
            let batches = &batches[..*leading];
            let bytes = batches.iter().find(is_unsynced)?.bytes.start..batches.last()?.bytes.end;
            Some((journal_path(self.directory, *number), bytes))
        })
    }

    /// Writes the batches after the last known sync again, because a disk's own cache may also show
    /// bytes that it has not stored. No byte changes, so an interruption does no harm.
    pub(super) fn rewrite_unsynced(&self) -> io::Result<()> {
        let mut buffer = vec![0; ZEROS.len()];
        self.unsynced().try_for_each(|(path, bytes)| {
            let mut file = File::options().read(true).write(true).open(path)?;
            for at in bytes.clone().step_by(buffer.len()) {
                let piece = &mut buffer[..ZEROS.len().min((bytes.end - at) as usize)];
                file.seek(SeekFrom::Start(at))?;
                file.read_exact(piece)?;
                file.seek(SeekFrom::Start(at))?;
                file.write_all(piece)?;
            }
            file.sync_all()
        })
    }

    /// Whether there is only the first journal, and it has nothing but zeros.
    pub(super) fn are_new(&self) -> bool {
        matches!(
            self.journals[..],
            [Journal { number: 0, leading: 0, has_damage: false, is_ordered: true, .. }]
        )
    }

    /// The first damage that a power cut does not explain.
    pub(super) fn loss(&self) -> Option<Loss> {
        let (first, mut seqno) = (self.journals.first()?.number, 0);
        let last = self.journals.last()?;
        for (expected, journal) in (first..).zip(&self.journals) {
            if journal.number != expected {
                return Some(Loss { journal: expected, seqno });
            }
            seqno = seqno.max(journal.end());
            // The engine syncs a journal before it begins the next.
            let is_sealed = journal.number != last.number;
            if !journal.is_ordered || is_sealed && (journal.has_damage || journal.leading == 0) {
                return Some(Loss { journal: expected, seqno });
            }
        }
        let (journal, is_lost) = match self.synced {
            // The engine deletes a journal when all of it is in tables.
            Some(Position { journal, end }) => {
                (journal, journal > last.number || journal >= first && seqno < end)
            }
            None => (last.number, last.leading < last.batches.len()),
        };
        is_lost.then_some(Loss { journal, seqno })
    }

    /// Removes the torn tail of journals without a [`loss`](Journals::loss). Returns their end.
    pub(super) fn cut_tail(&self) -> io::Result<Position> {
        let Some(last) = self.journals.last() else { return Ok(Position::default()) };
        if last.has_damage {
            let path = journal_path(self.directory, last.number);
            let length = last.batches[..last.leading].last().map_or(0, |batch| batch.bytes.end);
            if last.leading < last.batches.len() {
                // If the file `synced` lagged behind, these batches may have been acknowledged.
                let cause = if last.unreadable.is_some() { ".unreadable" } else { "" };
                let kept = path.with_extension(format!("torn-{length}{cause}"));
                copy(&path, &last.batches[last.leading..], &kept)?;
                sync_folder(self.directory)?;
            }
            let file = File::options().write(true).open(&path)?;
            file.set_len(length)?;
            file.sync_all()?;
            tracing::warn!(journal = %path.display(), length, "an incomplete write after the last known sync was cut off");
        }
        Ok(Position { journal: last.number, end: last.end() })
    }

    /// Writes journals with only the intact batches into another directory.
    pub(super) fn copy_intact(&self, to: &Path) -> io::Result<()> {
        self.journals.iter().try_for_each(|Journal { number, batches, .. }| {
            copy(&journal_path(self.directory, *number), batches, &journal_path(to, *number))
        })
    }
}

impl Journal {
    fn read(mut file: impl Read + Seek, number: u64) -> io::Result<Journal> {
        let (end, mut unreadable) = (file.seek(SeekFrom::End(0))?, None);
        file.rewind()?;
        let mut input = BufReader::with_capacity(ZEROS.len(), file);
        let mut batches: Vec<Batch> = Vec::new();
        let (mut at, mut has_garbage, mut is_ordered) = (0, false, true);
        while at < end {
            let buffer = match input.fill_buf() {
                Ok([]) => break,
                Err(error) if is_bad_sector(&error) => {
                    at = input.seek(SeekFrom::Start((at + 1).next_multiple_of(PAGE_BYTES)))?;
                    (unreadable, has_garbage) = (Some(error), true);
                    continue;
                }
                read => read?,
            };
            if buffer[0] != START {
                let is_zero = ZEROS.starts_with(buffer);
                let next = if is_zero { None } else { buffer.iter().position(|b| *b == START) };
                let skipped = next.unwrap_or(buffer.len());
                has_garbage |= !is_zero;
                input.consume(skipped);
                at += skipped as u64;
                continue;
            }
            let mut counted = (&mut input).take(u64::MAX);
            let seqno = match read_batch(&mut counted) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
                Err(error) if is_bad_sector(&error) => {
                    unreadable = Some(error);
                    None
                }
                read => read?,
            };
            let length = u64::MAX - counted.limit();
            let Some(seqno) = seqno else {
                input.seek_relative(1 - length as i64)?;
                (at, has_garbage) = (at + 1, true);
                continue;
            };
            // Either of two numbers that are out of order may be the wrong one.
            match batches.pop_if(|before| before.seqno >= seqno) {
                Some(_) => is_ordered = false,
                None => batches.push(Batch { seqno, bytes: at..at + length }),
            }
            at += length;
        }
        let ends = [0].into_iter().chain(batches.iter().map(|batch| batch.bytes.end));
        let leading = ends.zip(&batches).take_while(|(end, next)| *end == next.bytes.start).count();
        let has_damage = has_garbage || leading < batches.len();
        Ok(Journal { number, batches, leading, has_damage, is_ordered, unreadable })
    }

    fn end(&self) -> u64 {
        self.batches[..self.leading].last().map_or(0, |batch| batch.seqno + 1)
    }
}

/// Reads a batch. Returns its sequence number if it is intact.
fn read_batch(input: &mut impl BufRead) -> io::Result<Option<u64>> {
    let (mut start, mut item, mut end) = ([0; 13], [0; 21], [0; 13]);
    input.read_exact(&mut start)?;
    let (items, seqno) = ((&start[1..]).get_u32_le(), (&start[5..]).get_u64_le());
    let mut sum = Xxh3Default::new();
    for _ in 0..items {
        input.read_exact(&mut item)?;
        // Most bytes of values that resemble a batch fail here, before a long read.
        if item[0] != ITEM || item[5..11] != [0; 6] {
            return Ok(None);
        }
        sum.update(&item);
        let length = u64::from((&item[11..]).get_u16_le()) + u64::from((&item[17..]).get_u32_le());
        hash(&mut input.by_ref().take(length), &mut sum)?;
    }
    input.read_exact(&mut end)?;
    let is_intact =
        end[0] == END && end[1..9] == sum.digest().to_le_bytes() && end.ends_with(MAGIC);
    Ok((is_intact && seqno < SEQNO_MAX).then_some(seqno))
}

/// Adds all of `input` to `sum`.
pub(super) fn hash(input: &mut impl BufRead, sum: &mut Xxh3Default) -> io::Result<()> {
    while let buffer @ [_, ..] = input.fill_buf()? {
        sum.update(buffer);
        let length = buffer.len();
        input.consume(length);
    }
    Ok(())
}

fn copy(from: &Path, batches: &[Batch], to: &Path) -> io::Result<()> {
    let (mut input, mut output) = (File::open(from)?, BufWriter::new(File::create(to)?));
    for run in batches.chunk_by(|batch, next| batch.bytes.end == next.bytes.start) {
        let start = input.seek(SeekFrom::Start(run[0].bytes.start))?;
        io::copy(&mut (&input).take(run[run.len() - 1].bytes.end - start), &mut output)?;
    }
    output.flush()?;
    output.get_ref().sync_all()
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    /// A file with one unreadable page.
    struct Holed(io::Cursor<Vec<u8>>, u64);

    impl Read for Holed {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let at = self.0.position();
            if at / PAGE_BYTES == self.1 {
                return Err(io::Error::from_raw_os_error(5));
            }
            Read::take(&mut self.0, PAGE_BYTES - at % PAGE_BYTES).read(buffer)
        }
    }

    impl Seek for Holed {
        fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
            self.0.seek(to)
        }
    }

    #[test]
    fn only_pages_after_the_sync_may_be_unreadable() {
        let sum = Xxh3Default::new().digest().to_le_bytes();
        let batch =
            |n: u64| [&[START, 0, 0, 0, 0][..], &n.to_le_bytes(), &[END], &sum, MAGIC].concat();
        let intact = |page, end: Option<u64>| {
            let (dir, bytes) =
                (tempfile::tempdir().unwrap(), Vec::from_iter((0..500).flat_map(batch)));
            fs::write(dir.path().join("0.jnl"), &bytes).unwrap();
            let file = Holed(io::Cursor::new(bytes), page);
            let journals = vec![Journal::read(file, 0).unwrap()];
            let synced = end.map(|end| Position { journal: 0, end });
            let read = Journals { directory: dir.path(), journals, synced }.if_readable().ok()?;
            let Journal { leading, batches, has_damage, .. } = &read.journals[0];
            read.cut_tail().unwrap();
            assert_eq!(dir.path().join("0.torn-4082.unreadable").exists(), *has_damage);
            Some((*leading, batches.len(), *has_damage))
        };
        // A page holds 157 batches and a half.
        assert_eq!(intact(1, Some(157)), Some((157, 341, true)));
        assert_eq!(intact(1, Some(158)), None);
        assert_eq!(intact(3, None), None);
        assert_eq!(intact(4, None), Some((500, 500, false)));
    }
}

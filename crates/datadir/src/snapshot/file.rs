//! The format of a snapshot file.
//!
//! ```text
//!  dynkv snapshot 1\n | header, JSON | \n | entry | entry | ... | 0xff | entries: u64 | checksum: u64
//!  entry    = space: u8 | key length: u32 | value length: u32 | key | value
//!  checksum = xxh3-64 of all bytes before it
//! ```

use std::{
    fmt::Display,
    fs::File,
    io::{self, BufReader, BufWriter, Read, Write},
    path::Path,
};

use bytes::Bytes;
use dynkv_store::Space;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::folder::{FORMAT, Identity};

const MAGIC: &[u8] = b"dynkv snapshot 1\n";

/// The spaces by their numbers in the file.
pub const SPACES: [Space; 4] = [Space::Records, Space::Meta, Space::Hints, Space::Digests];

/// In place of the number of a space: the last entry was before.
const END: u8 = 0xff;

/// The longest header, key and value. Damaged lengths must not cause a huge allocation.
const LENGTH_MAX: u64 = 1 << 30;

/// The first part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// When it was taken, in milliseconds since 1970.
    pub time_ms: u64,
    /// Whose store it is.
    pub identity: Identity,
    /// The number that the files of all nodes have in common; 0 if the file has none.
    #[serde(default)]
    pub set: u64,
    /// The number of files of the set that make up the whole cluster at one moment. 0 if a member
    /// was left out, or if this node has written between the freeze and the snapshot.
    #[serde(default)]
    pub set_size: u32,
}

/// Writes a snapshot.
pub struct Writer {
    out: BufWriter<File>,
    sum: Xxh3,
    /// The bytes written so far.
    pub bytes: u64,
    entries: u64,
}

impl Writer {
    /// Creates the file, and writes its header.
    pub fn create(path: &Path, header: &Header) -> io::Result<Writer> {
        let out = BufWriter::with_capacity(256 * 1024, File::create(path)?);
        let mut writer = Writer { out, sum: Xxh3::new(), bytes: 0, entries: 0 };
        writer.write(MAGIC)?;
        writer.write(&serde_json::to_vec(header)?)?;
        writer.write(b"\n")?;
        Ok(writer)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum.update(bytes);
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }

    /// Writes an entry of the space with this number.
    pub fn entry(&mut self, space: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.entries += 1;
        self.write(&[space])?;
        // Records are far shorter than 4 GiB.
        self.write(&(key.len() as u32).to_be_bytes())?;
        self.write(&(value.len() as u32).to_be_bytes())?;
        self.write(key)?;
        self.write(value)
    }

    /// Brings what was written to the disk. In small steps, this does not slow down other writes.
    pub fn sync(&mut self) -> io::Result<()> {
        self.out.flush()?;
        self.out.get_ref().sync_data()
    }

    /// Writes the number of entries and the checksum, and syncs the file.
    pub fn finish(mut self) -> io::Result<()> {
        self.write(&[END])?;
        self.write(&self.entries.to_be_bytes())?;
        let sum = self.sum.digest();
        self.write(&sum.to_be_bytes())?;
        self.out.flush()?;
        self.out.get_ref().sync_all()
    }
}

/// Reads a snapshot.
pub struct Reader {
    input: BufReader<File>,
    sum: Xxh3,
    entries: u64,
    /// The header, which `open` has read.
    pub header: Header,
}

fn damaged(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn newer(what: &str, found: impl Display, known: impl Display) -> io::Error {
    let version = env!("CARGO_PKG_VERSION");
    damaged(&format!(
        "{what} has format {found}, and dynkv {version} knows format {known}: restore it with the version that wrote it"
    ))
}

impl Reader {
    /// Opens the file, and reads its header.
    pub fn open(path: &Path) -> io::Result<Reader> {
        Reader::of(File::open(path)?)
    }

    pub(super) fn of(file: File) -> io::Result<Reader> {
        let mut input = BufReader::with_capacity(256 * 1024, file);
        let mut magic = [0; MAGIC.len()];
        let (name, known) = MAGIC.split_at(b"dynkv snapshot ".len());
        if input.read_exact(&mut magic).is_err() || !magic.starts_with(name) {
            return Err(damaged("it is no snapshot"));
        }
        if magic != *MAGIC {
            let [found, known] = [&magic[name.len()..], known].map(<[u8]>::trim_ascii);
            return Err(newer("it", found.escape_ascii(), known.escape_ascii()));
        }
        let mut line = Vec::new();
        io::BufRead::read_until(&mut (&mut input).take(64 * 1024), b'\n', &mut line)?;
        let header: Header = serde_json::from_slice(&line)?;
        if !(1..=FORMAT).contains(&header.identity.format) {
            return Err(newer("its store", header.identity.format, FORMAT));
        }
        let mut sum = Xxh3::new();
        sum.update(&magic);
        sum.update(&line);
        Ok(Reader { input, sum, entries: 0, header })
    }

    fn read(&mut self, length: usize) -> io::Result<Bytes> {
        if length as u64 > LENGTH_MAX {
            return Err(damaged("an entry is too long: the file is damaged"));
        }
        // Grows with the bytes that are there, whatever the length says.
        let mut bytes = Vec::new();
        (&mut self.input).take(length as u64).read_to_end(&mut bytes)?;
        if bytes.len() < length {
            return Err(damaged("the file is cut short"));
        }
        self.sum.update(&bytes);
        Ok(bytes.into())
    }

    fn number<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let bytes = self.read(N)?;
        bytes[..].try_into().map_err(|_| damaged("the file is cut short"))
    }

    /// The next entry. `None` after the last one, if the file is whole.
    pub(super) fn next(&mut self) -> io::Result<Option<(Space, Bytes, Bytes)>> {
        let [space] = self.number()?;
        if space == END {
            let entries = u64::from_be_bytes(self.number()?);
            let expected = self.sum.digest();
            let sum = u64::from_be_bytes(self.number()?);
            return match entries == self.entries && sum == expected {
                true => Ok(None),
                false => Err(damaged("the checksum is wrong: the file is damaged")),
            };
        }
        let space = *SPACES.get(usize::from(space)).ok_or_else(|| damaged("an unknown entry"))?;
        let key_bytes = u32::from_be_bytes(self.number()?) as usize;
        let value_bytes = u32::from_be_bytes(self.number()?) as usize;
        let (key, value) = (self.read(key_bytes)?, self.read(value_bytes)?);
        self.entries += 1;
        Ok(Some((space, key, value)))
    }
}

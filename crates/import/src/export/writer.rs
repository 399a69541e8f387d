//! Writes the lines of a cluster's export to stdout.

use std::io::{self, Write};
use std::thread::{self, JoinHandle};

use serde_json::Value;
use tokio::sync::mpsc;

use super::{PIECE_BYTES, raise_format};
use crate::ImportError;

/// The first line names the format, which depends on the keys. So this many bytes of lines wait for
/// a key that needs a later format. A longer export gets the highest that its cluster can need.
const UNDECIDED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Pieces that wait for stdout. Then the export waits as well.
const PIECES_MAX: usize = 4;

/// Writes lines to stdout on a thread of its own: a slow reader must not block the connections.
pub(super) struct Writer {
    /// The highest format that a key can need.
    pub(super) format_max: u32,
    /// The first line, while its format is undecided.
    pub(super) header: Option<Value>,
    piece: Vec<u8>,
    pieces: Option<mpsc::Sender<Vec<u8>>>,
    thread: Option<JoinHandle<io::Result<()>>>,
    bytes: u64,
}

impl Writer {
    pub(super) fn start(format_max: u32) -> Writer {
        let (pieces, mut receiver) = mpsc::channel::<Vec<u8>>(PIECES_MAX);
        let thread = thread::spawn(move || {
            let mut out = io::stdout().lock();
            while let Some(piece) = receiver.blocking_recv() {
                out.write_all(&piece)?;
            }
            out.flush()
        });
        Writer {
            header: None,
            format_max,
            piece: Vec::new(),
            pieces: Some(pieces),
            thread: Some(thread),
            bytes: 0,
        }
    }

    /// Notes that the export needs `format`. Writes the first line if no key can need a higher one.
    pub(super) fn need(&mut self, format: u32) {
        let Some(header) = &mut self.header else { return };
        if raise_format(header, format) >= u64::from(self.format_max) {
            self.write_header();
        }
    }

    /// Puts the first line in front of the others, unless that is done.
    fn write_header(&mut self) {
        let Some(header) = self.header.take() else { return };
        let line = format!("{header}\n");
        self.bytes += line.len() as u64;
        self.piece.splice(..0, line.into_bytes());
    }

    /// Returns the length of the line.
    pub(super) async fn line(&mut self, line: &Value) -> Result<usize, ImportError> {
        let before = self.piece.len();
        serde_json::to_writer(&mut self.piece, line).expect("a JSON value fits into memory");
        self.piece.push(b'\n');
        let written = self.piece.len() - before;
        self.bytes += written as u64;
        if self.piece.len() >= UNDECIDED_BYTES_MAX {
            self.need(self.format_max);
        }
        if self.header.is_none() && self.piece.len() >= PIECE_BYTES {
            self.send().await?;
        }
        Ok(written)
    }

    async fn send(&mut self) -> Result<(), ImportError> {
        let piece = std::mem::take(&mut self.piece);
        match &self.pieces {
            Some(pieces) if pieces.send(piece).await.is_ok() => Ok(()),
            // The thread has ended with an error.
            _ => self.join(),
        }
    }

    /// Waits until everything is written. Returns the number of bytes.
    pub(super) async fn finish(&mut self) -> Result<u64, ImportError> {
        self.write_header();
        self.send().await?;
        self.pieces = None;
        self.join()?;
        Ok(self.bytes)
    }

    fn join(&mut self) -> Result<(), ImportError> {
        let written = self.thread.take().map_or(Ok(Ok(())), JoinHandle::join);
        let reason = match written {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the writing thread has panicked".to_owned(),
        };
        // Also if the reader of a pipe ends early, because its copy is not complete.
        Err(ImportError::Incomplete(format!(
            "the export is not complete: stdout cannot be written ({reason})"
        )))
    }
}

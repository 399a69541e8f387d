//! Encodes and decodes CBOR.
//!
//! ciborium defines the format, but takes about 200 instructions for each item. So `Writer` and
//! `Reader` try first. They know only the items of which frequent messages and states consist,
//! and give up on all others and on each error. Then ciborium starts from the beginning.
//!
//! Invariant: if they do not give up, their result is that of ciborium.

mod reader;
#[cfg(test)]
mod tests;
mod writer;

use std::fmt;

use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;

use self::{reader::Reader, writer::Writer};
use crate::DecodeError;

// The major types of RFC 8949, as the top three bits of an item's first byte.
const UNSIGNED: u8 = 0 << 5;
const NEGATIVE: u8 = 1 << 5;
const BYTES: u8 = 2 << 5;
const TEXT: u8 = 3 << 5;
const ARRAY: u8 = 4 << 5;
const MAP: u8 = 5 << 5;

// Items of one byte.
const FALSE: u8 = 0xf4;
const TRUE: u8 = 0xf5;
const NULL: u8 = 0xf6;
const UNDEFINED: u8 = 0xf7;

/// The reader or the writer leaves this value to ciborium.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("the value is unusual or invalid")]
struct GiveUp;

impl serde::de::Error for GiveUp {
    fn custom<T: fmt::Display>(_: T) -> GiveUp {
        GiveUp
    }
}

impl serde::ser::Error for GiveUp {
    fn custom<T: fmt::Display>(_: T) -> GiveUp {
        GiveUp
    }
}

/// Encodes a value as CBOR. This cannot fail, because our types always serialize.
pub fn to_cbor<T: Serialize>(value: &T) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    append_cbor(value, &mut out);
    out
}

/// Like [`to_cbor`], but appends the item to `out`.
pub fn append_cbor<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    let start = out.len();
    if value.serialize(&mut Writer(out)).is_err() {
        out.truncate(start);
        ciborium::into_writer(value, out)
            .expect("our types always serialize, and writing to a Vec never fails");
    }
}

/// Decodes a CBOR item that takes up all of `bytes`.
pub fn from_cbor<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    Reader::read_all(bytes).or_else(|GiveUp| from_any_cbor(bytes))
}

fn from_any_cbor<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut rest = bytes;
    // ciborium decodes short strings in a scratch buffer. Its default of 4 KiB is slow to clear.
    let mut scratch = [0; 64];
    let value = ciborium::de::from_reader_with_buffer(&mut rest, &mut scratch)
        .map_err(|error| DecodeError::Header { reason: error.to_string() })?;
    if !rest.is_empty() {
        return Err(DecodeError::Header { reason: format!("{} surplus bytes", rest.len()) });
    }
    Ok(value)
}

//! Keys and the states that are stored under them.

mod format;
mod incoming;
mod key;
mod shown;

pub(crate) use self::format::split_record_key;
pub use self::{
    format::{
        Record, bucket_prefix, name_of, parse_name, parse_record_key, partition_of,
        partition_prefix, record_key, unreadable,
    },
    incoming::Incoming,
    key::{Key, Place, RecordAt},
    shown::shown,
};

//! Keys and the states that are stored under them.

mod format;
mod incoming;
mod key;
mod shown;

#[cfg(test)]
pub(crate) use self::format::record_key;
pub(crate) use self::{
    format::{
        Record, bucket_prefix, name_of, parse_name, parse_record_key, partition_of,
        partition_prefix, unreadable,
    },
    incoming::Incoming,
    key::{Key, Place, RecordAt},
    shown::shown,
};

//! Reading a snapshot file does not panic, and yields no more bytes than the file has.
#![no_main]

use std::io::Write;

use libfuzzer_sys::fuzz_target;
use tempfile::NamedTempFile;

fuzz_target!(|data: &[u8]| {
    let mut file = NamedTempFile::new().expect("a temporary file");
    file.write_all(data).expect("room for the file");
    if let Ok(bytes) = dynkv_datadir::snapshot::count_snapshot_bytes(file.path()) {
        assert!(bytes < data.len());
    }
});

//! Reading a snapshot file does not panic, and yields no more bytes than the file has.
#![no_main]

use std::io::Write;

use libfuzzer_sys::fuzz_target;
use tempfile::NamedTempFile;

fuzz_target!(|data: &[u8]| {
    let mut file = NamedTempFile::new().expect("a temporary file");
    file.write_all(data).expect("room for the file");
    if let Ok(entries) = dynkv_datadir::snapshot::snapshot_entries(file.path()) {
        let read = entries.map_while(Result::ok);
        let bytes: usize = read.map(|(_, key, value)| key.len() + value.len()).sum();
        assert!(bytes < data.len());
    }
});

//! Reading the lines of an import does not panic, and yields at most one entry for each line.
//! Reading the same bytes as CSV or JSON rows does not panic either.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(entries) = dynkv_import::count_entries(data) {
        assert!(entries <= data.split(|byte| *byte == b'\n').count());
    }
    if let Ok(rows) = dynkv_import::count_rows(data) {
        assert!(rows <= data.len() / 2);
    }
});

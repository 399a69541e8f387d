//! An import needs a few times the memory of one row, also if it refuses the file.

use std::fs;
use std::path::Path;

use dynkv_tests::process::{self, command};

use crate::DYN;

const TIME: &str = "/usr/bin/time";
const ROW_BYTES: usize = 3 << 20;
/// For the copies of a row, and for the most cells that a row may have.
const GROWTH_KIB_MAX: u64 = 48 << 10;

/// The peak memory of a dry run, which reads `file` through `filter`.
#[track_caller]
fn peak_kib(file: &str, filter: &str, options: &str, code: i32, message: &str) -> u64 {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("in"), file).unwrap();
    let script =
        format!("{filter} < in | {TIME} -o peak -f %M \"$0\" import - --dry-run {options}");
    let mut shell = command("sh", home.path());
    let ran = process::run(shell.current_dir(home.path()).args(["-c", &script, DYN]));
    assert!(ran.stderr.len() < 2000, "{} bytes of errors", ran.stderr.len());
    assert!(ran.code == Some(code) && ran.stderr.contains(message), "{ran:?}");
    let peak = fs::read_to_string(home.path().join("peak")).unwrap();
    peak.lines().last().unwrap().parse().unwrap()
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn memory_stays_near_the_size_of_a_row() {
    if !Path::new(TIME).exists() {
        dynkv_tests::skip("GNU time is not installed");
        return;
    }
    let long = |start: &str, part: &str, end: &str| {
        format!("{start}{}{end}", part.repeat(ROW_BYTES / part.len()))
    };
    let (rows, nested) = ("--bucket b --key k", long(r#"{"data":["#, r#"{"k":1},"#, "{}]}"));
    let least = peak_kib("k\n1", "cat", rows, 0, "1 key");
    let list = long(r#"{"Item":{"k":{"S":"a"},"l":{"L":["#, r#"{"N":"1"},"#, r#"{"N":"1"}]}}}"#);
    let entry = |member: &str| format!(r#"{{"key":"a","value":"b","{member}":"#);
    for (file, filter, options, code, message) in [
        (&nested, "cat", rows, 2, "if the rows are in 'data'"),
        (&nested, "gzip -1", "", 2, "name the bucket and the key"),
        (&list, "cat", rows, 0, "1 key"),
        (&long("{", r#""a":1,"#, r#""k":1}"#), "cat", rows, 2, "more than 100000 members"),
        (&long("k,v\n", ",", "1"), "cat", rows, 2, "line 2: the row has more than 100000 cells"),
        (&long("", "1,", "1"), "gzip -1", rows, 2, "line 1: the row has more than 100000 cells"),
        (&long("k,v\n1,\"", "\"\"", ""), "cat", rows, 2, "opens a quote that is not closed"),
        (&long(&(entry("ttl") + "["), "1,", "1]}"), "cat", "", 3, "more than 500000 members"),
        (&long(&(entry("meta") + "\""), "a", "\"}"), "cat", "", 3, "is not an entry"),
    ] {
        let growth = peak_kib(file, filter, options, code, message).saturating_sub(least);
        assert!(growth < GROWTH_KIB_MAX, "{growth} KiB for {}", &file[..40]);
    }
}

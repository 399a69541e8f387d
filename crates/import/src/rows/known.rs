//! Formats that an import recognises and cannot read, each with the way to convert it.

use crate::backup::{is_manifest, is_snapshot};

/// The bytes at the start of a file that [`other_format`] needs.
pub(super) const START_BYTES: usize = 4096;

const SAVE_AS_CSV: &str = "save the sheet as CSV UTF-8, and import that file with --key COLUMN";
const FROM_REDIS: &str = "start a redis-server with it, and write the keys as JSON lines with the command under \"Redis\" in docs/import.md";
const UNPACK: &str = "unpack it, and import the file or the folder that it contains";

/// Names the format of a file that begins with `start`, and says what to do.
pub(super) fn other_format(start: &[u8]) -> Option<String> {
    let at =
        |offset: usize, magic: &[u8]| start.get(offset..).is_some_and(|it| it.starts_with(magic));
    let has = |part: &[u8]| start.windows(part.len()).any(|window| window == part);
    let text = dynkv_http::json::without_mark(start).trim_ascii_start();
    let begins = |magic: &str| {
        text.get(..magic.len()).is_some_and(|it| it.eq_ignore_ascii_case(magic.as_bytes()))
    };
    let is_zip = at(0, b"PK\x03\x04");
    let (format, fix) = match start {
        _ if at(0, b"REDIS00") || at(0, b"VALKEY0") => ("a Redis dump (RDB)", FROM_REDIS),
        _ if at(0, b"*") && (at(2, b"\r\n$") || at(3, b"\r\n$")) || at(0, b"file appendonly") => {
            ("an append-only file of Redis (AOF)", FROM_REDIS)
        }
        _ if is_zip && has(b"opendocument.spreadsheet") => ("a workbook (ods)", SAVE_AS_CSV),
        _ if is_zip && (has(b"xl/") || has(b"[Content_Types].xml") || has(b"docProps/")) => {
            ("a workbook (xlsx)", SAVE_AS_CSV)
        }
        [0xd0, 0xcf, 0x11, 0xe0, ..] => ("a workbook (xls)", SAVE_AS_CSV),
        _ if at(0, b"PAR1\x15") => (
            "a Parquet file",
            "convert it with `duckdb -c \"COPY (FROM 'FILE') TO 'rows.json'\"`, and import that with --key MEMBER",
        ),
        _ if at(0, b"Obj\x01") => ("an Avro file", "convert it with `avro-tools tojson FILE`"),
        _ if at(0, b"ARROW1\0") => ("an Arrow file", "save the table as CSV or as JSON lines"),
        _ if at(0, b"SQLite format 3\0") => (
            "an SQLite database",
            "write a table as JSON with `sqlite3 -json FILE 'select * from TABLE'`, and import that with --key COLUMN",
        ),
        _ if at(0, b"PGDMP") || has(b"-- PostgreSQL database dump") || begins("-- MySQL dump") => {
            ("the dump of an SQL database", "restore it, and export a table as CSV")
        }
        _ if at(16, b"\xed\xda\x0c\xed") => (
            "a snapshot of etcd, or another bbolt database",
            "restore it with `etcdutl snapshot restore`, start etcd, and import the output of `etcdctl get --prefix '' -w json`",
        ),
        _ if at(0, b"\xe0\x01\0\xea") || begins("$ion_1_0") => (
            "in the format Amazon Ion",
            "export the table again with `--export-format DYNAMODB_JSON`",
        ),
        _ if is_snapshot(start) => (
            "the snapshot of a dynkv node",
            "restore it with `dyn snapshot restore`, or import the output of `dyn export --from FILE`",
        ),
        _ if is_manifest(text) => (
            "the manifest of a backup of dynkv",
            "restore its folder with `dyn snapshot restore`, or import the output of `dyn export --from FOLDER`",
        ),
        _ if is_zip => ("a zip archive", UNPACK),
        _ if at(257, b"ustar\0") || at(257, b"ustar  \0") => ("a tar archive", UNPACK),
        [b'7', b'z', 0xbc, 0xaf, ..] => ("a 7z archive", UNPACK),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => ("compressed with zstd", "unpack it with `zstd -d`"),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => ("compressed with xz", "unpack it with `xz -d`"),
        [0x04, 0x22, 0x4d, 0x18, ..] => ("compressed with lz4", "unpack it with `lz4 -d`"),
        [0x1f, 0x8b, ..] => ("compressed with gzip twice", "unpack it with `gzip -d`"),
        _ if at(0, b"BZh") && at(4, b"1AY&SY") => {
            ("compressed with bzip2", "unpack it with `bzip2 -d`")
        }
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            ("in UTF-32", "convert it with `iconv -f UTF-32 -t UTF-8`")
        }
        _ if at(0, b"%PDF-") => ("a PDF document", "export the data from its source as CSV"),
        _ if ["<?xml", "<!doctype", "<html", "<table"].into_iter().any(begins) => {
            ("XML or HTML", "if it is a table, open it in a spreadsheet and save it as CSV UTF-8")
        }
        _ if begins("```") => ("a code block of Markdown", "remove the lines with ```"),
        _ if ["//", "/*", "#"].into_iter().any(begins) && is_json_below(text) => {
            ("JSON below a comment", "remove the comment, because JSON has none")
        }
        _ => return None,
    };
    Some(format!("it is {format}: {fix}"))
}

fn is_json_below(text: &[u8]) -> bool {
    let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    lines.any(|line| matches!(line, b"[" | b"{" | [b'{', b'"', .., b'}'] | [b'[', b'{', ..]))
}

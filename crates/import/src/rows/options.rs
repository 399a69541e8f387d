//! The options that say how rows become keys and values.

use clap::Args;
use dynkv_admin::text::quoted;
use dynkv_client::proto::Lifetime;
use dynkv_client::typed::parse_ttl;
use encoding_rs::Encoding;

/// How to read a file of rows. A column is also a member of a JSON object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "CSV, TSV, JSON, and exports of DynamoDB and etcd")]
pub struct RowOptions {
    /// The column or member with the key; repeat it to join several, such as a partition key and a
    /// sort key
    #[arg(long, value_name = "COLUMN")]
    pub key: Vec<String>,
    /// The text between the parts of a joined key [default: /]
    #[arg(long, value_name = "TEXT", requires = "key")]
    pub key_separator: Option<String>,
    /// The column with the value [default: the whole row, as a JSON object]
    #[arg(long, value_name = "COLUMN")]
    pub value: Option<String>,
    /// The column that says how long the value lives after the import: 30m, 7d, seconds, or none
    #[arg(long, value_name = "COLUMN")]
    pub ttl_column: Option<String>,
    /// The column that says when the value expires: a date, or seconds or milliseconds since 1970,
    /// such as the TTL attribute of DynamoDB
    #[arg(long, value_name = "COLUMN", conflicts_with = "ttl_column")]
    pub expires_column: Option<String>,
    /// The keys that have a lease in etcd: skip them, keep them like the others, or let them live
    /// for a time, such as 10m
    #[arg(long, value_name = "skip|keep|TIME", value_parser = parse_leased)]
    pub leased: Option<Leased>,
    /// The encoding of a file without a byte order mark, for example windows-1252 or utf-16le
    /// [default: UTF-8]
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    pub encoding: Option<&'static Encoding>,
    /// The character between cells, or tab [default: a comma, a semicolon, a tab or |]
    #[arg(long, value_name = "CHARACTER", value_parser = parse_delimiter)]
    pub delimiter: Option<u8>,
    /// Read quotes in cells as ordinary characters
    #[arg(long)]
    pub no_quotes: bool,
    /// A backslash makes the next character of any cell an ordinary one, as in the CSV of
    /// Cassandra's cqlsh
    #[arg(long)]
    pub backslash: bool,
    /// A backslash escapes a quote or a backslash, but only inside quotes, as in the CSV of DSBulk
    #[arg(long, conflicts_with_all = ["backslash", "no_quotes"])]
    pub dsbulk: bool,
    /// The names of all columns of a table that has no header
    #[arg(long = "columns", value_name = "NAME,NAME", value_delimiter = ',')]
    pub header: Vec<String>,
    /// The column of --value is in Base64, as in an export of Consul; null is an empty value
    #[arg(long, requires = "value")]
    pub base64: bool,
    /// Each member of a JSON object is a row, with the columns `key` and `value`
    #[arg(long, requires = "key")]
    pub members: bool,
}

/// The treatment of a key with a lease, whose remaining time the export of etcd lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leased {
    /// The key is left out.
    Skip,
    /// The key gets this lifetime.
    Live(Lifetime),
}

impl RowOptions {
    /// Whether the user has given one of the options, so that the source consists of rows.
    pub(crate) fn is_given(&self) -> bool {
        *self != RowOptions::default()
    }

    pub(super) fn lifetime_column(&self) -> Option<&String> {
        self.ttl_column.as_ref().or(self.expires_column.as_ref())
    }

    /// All columns that the options name.
    pub(super) fn columns(&self) -> impl Iterator<Item = &String> {
        self.key.iter().chain(&self.value).chain(self.lifetime_column())
    }

    /// The options that a proposal can contain, as they are typed in a shell.
    pub(super) fn typed(&self) -> String {
        let header = (!self.header.is_empty()).then(|| self.header.join(","));
        let keys = self.key.iter().map(|key| ("--key", Some(key.clone())));
        let named = [("--columns", header)].into_iter().chain(keys).chain([
            ("--value", self.value.clone()),
            ("--ttl-column", self.ttl_column.clone()),
            ("--expires-column", self.expires_column.clone()),
            ("--encoding", self.encoding.map(|encoding| encoding.name().into())),
            ("--delimiter", self.delimiter.map(|byte| char::from(byte).into())),
        ]);
        let mut words = Vec::new();
        for (option, value) in named {
            let Some(value) = value else { continue };
            // As a word of its own, such a value would be taken for an option.
            let joint = if value.starts_with('-') { '=' } else { ' ' };
            words.push(format!("{option}{joint}{}", quoted(&value)));
        }
        let flags = [
            ("--members", self.members),
            ("--base64", self.base64),
            ("--no-quotes", self.no_quotes),
            ("--backslash", self.backslash),
            ("--dsbulk", self.dsbulk),
        ];
        words.extend(flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_string()));
        words.join(" ")
    }
}

/// Reads `skip`, `keep` or a time.
pub(super) fn parse_leased(text: &str) -> Result<Leased, &'static str> {
    match (text, parse_ttl(text)) {
        ("skip", _) => Ok(Leased::Skip),
        ("keep", _) => Ok(Leased::Live(Lifetime::OfBucket)),
        (_, Ok(lifetime @ Lifetime::ForMs(_))) => Ok(Leased::Live(lifetime)),
        _ => Err("write skip, keep, or a time from 1ms to 100y, for example 10m"),
    }
}

/// Reads the name of an encoding.
pub(super) fn parse_encoding(text: &str) -> Result<&'static Encoding, &'static str> {
    // Python writes latin-1 and utf_8.
    let labels = [text.to_owned(), text.replace('_', "-"), text.replace(['-', '_'], "")];
    let known = |label: &String| Encoding::for_label_no_replacement(label.as_bytes());
    let advice = "write a name such as windows-1252, iso-8859-2, macintosh, shift_jis or utf-16le";
    labels.iter().find_map(known).ok_or(advice)
}

/// Reads `tab` or one character.
pub(super) fn parse_delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("write tab, or one ASCII character other than a quote, for example ';'"),
    }
}

//! Rows of JSON files: objects one after the other, in arrays, or in the answers of other stores.

use std::io;

use super::decode::{Reader, Text};
use super::dynamodb;
use super::row::{Place, Row};
use super::scanner::{Scanner, members};

/// The members of an answer beside its list of rows, in etcd and in DynamoDB.
const BESIDE_LIST: [&str; 8] = [
    "header",
    "count",
    "more",
    "Count",
    "ScannedCount",
    "ConsumedCapacity",
    "LastEvaluatedKey",
    "NextToken",
];

/// An object that contains the rows as a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The output of `etcdctl get -w json`.
    Etcd,
    /// The output of `aws dynamodb scan` or `query`.
    Scan,
}

impl Answer {
    /// The answer with which a text begins.
    fn of(head: &[u8]) -> Option<Answer> {
        let mut scanner = Scanner::new(head);
        scanner.expect(b'{').ok()?;
        loop {
            match scanner.name().ok()?.as_str() {
                "Items" => {
                    scanner.expect(b'[').ok()?;
                    let is_scan = match scanner.take(b']').ok()? {
                        true => head.windows(12).any(|it| it == b"ScannedCount"),
                        // An item that does not end within `head` counts as typed.
                        false => scanner.value().map_or(true, |item| {
                            members(&item).is_ok_and(|cells| dynamodb::is_typed(&cells))
                        }),
                    };
                    return is_scan.then_some(Answer::Scan);
                }
                name if BESIDE_LIST.contains(&name) => {
                    let value = scanner.value().ok()?;
                    if name == "header" && value.contains("\"raft_term\":") {
                        return Some(Answer::Etcd);
                    }
                    scanner.expect(b',').ok()?;
                }
                _ => return None,
            }
        }
    }

    fn list(self) -> &'static str {
        match self {
            Answer::Etcd => "kvs",
            Answer::Scan => "Items",
        }
    }
}

/// Whether a text begins like JSON. A table may begin with a title in brackets.
pub(super) fn is_json(head: &[u8]) -> bool {
    match head.trim_ascii() {
        [b'[', b'0'..=b'9', rest @ ..] => rest.ends_with(b"]") || !rest.contains(&b']'),
        [b'[', rest @ ..] => !rest.first().is_some_and(u8::is_ascii_alphabetic),
        text => text.starts_with(b"{"),
    }
}

/// Where the scanner is. The number counts the members or elements that it has read there.
#[derive(Clone, Copy)]
enum Level {
    Top,
    Answer(u64),
    Array(u64),
}

/// The objects of a JSON file. Keeps one of them in memory.
pub(super) struct Objects {
    scanner: Scanner<Reader>,
    pub(super) answer: Option<Answer>,
    level: Level,
    /// Whether the last answer says that the store has further rows.
    pub(super) has_more: bool,
}

impl Objects {
    pub(super) fn open(text: Text) -> Objects {
        let answer = Answer::of(&text.head);
        let scanner = Scanner::new(text.into_reader());
        Objects { scanner, answer, level: Level::Top, has_more: false }
    }

    pub(super) fn next(&mut self) -> io::Result<Option<Row>> {
        loop {
            let scanner = &mut self.scanner;
            self.level = match self.level {
                Level::Top if scanner.peek()?.is_none() => return Ok(None),
                Level::Top if self.answer.is_some() => {
                    scanner.expect(b'{')?;
                    self.has_more = false;
                    Level::Answer(0)
                }
                Level::Top if scanner.take(b'[')? => Level::Array(0),
                Level::Top => return self.row(None),
                Level::Answer(_) if scanner.take(b'}')? => Level::Top,
                Level::Answer(read) => self.member(read)?,
                Level::Array(_) if scanner.take(b']')? => {
                    self.answer.map_or(Level::Top, |_| Level::Answer(1))
                }
                Level::Array(read) => {
                    if read > 0 {
                        scanner.expect(b',')?;
                    }
                    self.level = Level::Array(read + 1);
                    return self.row(Some(read + 1));
                }
            };
        }
    }

    /// Reads a member of an answer, or only the beginning of its list.
    fn member(&mut self, read: u64) -> io::Result<Level> {
        if read > 0 {
            self.scanner.expect(b',')?;
        }
        let name = self.scanner.name()?;
        if Some(name.as_str()) == self.answer.map(Answer::list) {
            return self.scanner.expect(b'[').map(|()| Level::Array(0));
        }
        if !BESIDE_LIST.contains(&name.as_str()) && name != "ResponseMetadata" {
            let problem = "this object is not like the first one: import one format at a time";
            return Err(self.scanner.place().error(problem));
        }
        let value = self.scanner.value()?;
        self.has_more |= matches!(name.as_str(), "more" | "LastEvaluatedKey" | "NextToken")
            && !matches!(value.as_str(), "false" | "null" | "{}");
        Ok(Level::Answer(read + 1))
    }

    fn row(&mut self, object: Option<u64>) -> io::Result<Option<Row>> {
        self.scanner.peek()?;
        let place = Place { object, ..self.scanner.place() };
        let cells = members(&self.scanner.value()?).map_err(|problem| place.error(problem))?;
        Ok(Some(Row { place, cells }))
    }
}

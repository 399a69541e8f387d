//! The rows of one file, whatever its format.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use data_encoding::BASE64;

use super::decode::{Reader, Text};
use super::dynamodb;
use super::objects::{Answer, Objects, is_json};
use super::options::RowOptions;
use super::row::{Cell, Place, Row, invalid};
use super::table::Table;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// With this delimiter.
    Table(u8),
    Json,
    DynamoDb,
    /// Its rows have the cells `key` and `value`, and perhaps `lease`.
    Etcd,
}

enum Parser {
    Table(Box<Table>),
    Objects(Objects),
}

pub(super) struct RowFile {
    parser: Parser,
    pub(super) format: Format,
    /// The first object, which was read to recognise the format.
    pub(super) ahead: Option<Row>,
    /// With `--members`: a row for each remaining member of the latest object.
    members: Option<VecDeque<Row>>,
}

impl RowFile {
    /// `None` if the file has only empty lines.
    pub(super) fn open(file: Reader, options: &RowOptions) -> io::Result<Option<RowFile>> {
        let text = Text::open(file, options.encoding)?;
        if options.delimiter.is_some() || !options.header.is_empty() || !is_json(&text.head) {
            if options.members {
                return Err(invalid("it is no JSON, so it has no members: leave out --members"));
            }
            return Ok(Table::open(text, options)?.map(|table| RowFile {
                format: Format::Table(table.delimiter),
                parser: Parser::Table(Box::new(table)),
                ahead: None,
                members: None,
            }));
        }
        let mut objects = Objects::open(text);
        let ahead = objects.next()?;
        if let Some(problem) = ahead.as_ref().and_then(dynamodb::other_part) {
            return Err(invalid(problem));
        }
        let format = match (objects.answer, &ahead) {
            (Some(Answer::Etcd), _) => Format::Etcd,
            (Some(Answer::Scan), _) => Format::DynamoDb,
            (None, Some(row)) if row.get("dynkv_export").is_some() => {
                return Err(invalid(
                    "it is an export of dynkv, which names its keys and values itself: leave out --key and the other options for rows",
                ));
            }
            (None, Some(row)) if dynamodb::is_typed(&dynamodb::item(row)) => Format::DynamoDb,
            (None, _) => Format::Json,
        };
        let members = options.members.then(VecDeque::new);
        Ok(Some(RowFile { parser: Parser::Objects(objects), format, ahead, members }))
    }

    pub(super) fn next(&mut self) -> io::Result<Option<Row>> {
        while self.members.as_ref().is_some_and(VecDeque::is_empty) {
            let Some(object) = self.next_whole()? else { return Ok(None) };
            self.members = Some(member_rows(object));
        }
        match &mut self.members {
            Some(members) => Ok(members.pop_front()),
            None => self.next_whole(),
        }
    }

    /// The next row as the file has it.
    fn next_whole(&mut self) -> io::Result<Option<Row>> {
        let row = match (self.ahead.take(), &mut self.parser) {
            (Some(row), _) => Some(row),
            (None, Parser::Table(table)) => table.next()?,
            (None, Parser::Objects(objects)) => objects.next()?,
        };
        let Some(row) = row else { return Ok(None) };
        let plain = match self.format {
            Format::DynamoDb => dynamodb::plain(&row),
            Format::Etcd => of_etcd(&row),
            Format::Table(_) | Format::Json => return Ok(Some(row)),
        };
        plain.map(Some).map_err(|problem| row.place.error(problem))
    }

    /// The place of the header, if there is a title above it.
    pub(super) fn header_below_title(&self) -> Option<Place> {
        let Parser::Table(table) = &self.parser else { return None };
        table.has_title.then_some(table.header_place)
    }

    /// Whether further pages follow. `None` unless the file has pages of an answer.
    pub(super) fn has_more(&self) -> Option<bool> {
        let Parser::Objects(objects) = &self.parser else { return None };
        objects.answer.map(|_| objects.has_more)
    }

    pub(super) fn table(&self) -> Option<&Table> {
        let Parser::Table(table) = &self.parser else { return None };
        Some(table)
    }
}

fn member_rows(Row { place, cells }: Row) -> VecDeque<Row> {
    let names: [Arc<str>; 2] = ["key".into(), "value".into()];
    let row = |(name, value): (Arc<str>, Cell)| {
        let cells = names.clone().into_iter().zip([Cell::Text(name.to_string()), value]);
        Row { place, cells: cells.collect() }
    };
    cells.into_iter().map(row).collect()
}

/// Decodes a pair of etcd. Its JSON has bytes in Base64, and leaves out an empty value.
fn of_etcd(row: &Row) -> Result<Row, String> {
    let decoded = |name: &str| match BASE64.decode(row.get(name).map_or(&[][..], Cell::bytes)) {
        Ok(bytes) => Ok((name.into(), Cell::Binary(bytes))),
        Err(_) => Err(format!("the {name} is not Base64: export with `etcdctl get -w json` again")),
    };
    let mut cells = vec![decoded("key")?, decoded("value")?];
    let lease = row.get("lease").filter(|lease| lease.bytes() != b"0");
    cells.extend(lease.map(|lease| ("lease".into(), lease.clone())));
    Ok(Row { place: row.place, cells })
}

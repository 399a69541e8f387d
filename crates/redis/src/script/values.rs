//! Converts between the values of Lua and those of the port, as Redis does.

use bytes::Bytes;
use mlua::{Lua, MultiValue, Table, Value};

use super::budget::{Budget, Refusal};
use crate::reply::{Reply, bulk, unsupported};

/// With these fields, a table stands for a reply of RESP3.
const RESP3_FIELDS: [&str; 5] = ["big_number", "double", "map", "set", "verbatim_string"];

pub(super) fn strings(lua: &Lua, words: &[Bytes]) -> mlua::Result<Table> {
    let strings = words.iter().map(|word| lua.create_string(word));
    lua.create_sequence_from(strings.collect::<mlua::Result<Vec<_>>>()?)
}

/// The words of a command. `None` if an argument is neither a string nor a number.
pub(super) fn words(values: MultiValue, budget: &mut Budget) -> mlua::Result<Option<Vec<Bytes>>> {
    let mut words = Vec::new();
    for value in values {
        let word = match value {
            Value::String(text) => Bytes::copy_from_slice(&text.as_bytes()),
            Value::Integer(number) => number.to_string().into(),
            Value::Number(number) => number.to_string().into(),
            _ => return Ok(None),
        };
        budget.spend(word.len(), 0)?;
        words.push(word);
    }
    Ok(Some(words))
}

pub(super) fn from_reply(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    Ok(match reply {
        Reply::Status(text) => Value::Table(lua.create_table_from([("ok", text)])?),
        Reply::Error(code, text) => {
            Value::Table(lua.create_table_from([("err", format!("{code} {text}"))])?)
        }
        Reply::Integer(number) => Value::Number(number as f64),
        Reply::Bulk(bytes) => Value::String(lua.create_string(bytes)?),
        Reply::Nil => Value::Boolean(false),
        Reply::Array(items) | Reply::Map(items) => {
            let table = lua.create_table()?;
            for item in items {
                table.raw_push(from_reply(lua, item)?)?;
            }
            Value::Table(table)
        }
        Reply::Line(..) | Reply::Hangup => unreachable!("no command of a script has this reply"),
    })
}

pub(super) fn to_reply(value: Value, budget: &mut Budget, depth: usize) -> mlua::Result<Reply> {
    let reply = match value {
        Value::String(text) => bulk(text.as_bytes().to_vec()),
        Value::Integer(number) => Reply::Integer(number),
        Value::Number(number) => Reply::Integer(number as i64),
        Value::Boolean(true) => Reply::Integer(1),
        Value::Table(table) => match line(&table)? {
            Some(line) => line,
            None => {
                budget.spend(0, depth)?;
                let items = table.sequence_values().map(|it| to_reply(it?, budget, depth + 1));
                return items.collect::<mlua::Result<_>>().map(Reply::Array);
            }
        },
        _ => Reply::Nil,
    };
    budget.spend(reply.weight(), depth).map(|()| reply)
}

/// The error or the status that a table stands for.
fn line(table: &Table) -> mlua::Result<Option<Reply>> {
    for (field, kind) in [("err", '-'), ("ok", '+')] {
        if let Value::String(text) = table.raw_get(field)? {
            return Ok(Some(Reply::Line(kind, text.to_string_lossy())));
        }
    }
    for field in RESP3_FIELDS {
        if !table.raw_get::<Value>(field)?.is_nil() {
            let text = format!("a script cannot return a table with the field '{field}'");
            return Err(Refusal(unsupported(text)).into());
        }
    }
    Ok(None)
}

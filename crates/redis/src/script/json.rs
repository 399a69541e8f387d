//! `cjson.encode` and `cjson.decode`. Each returns a value, or the text of an error for the script.

use mlua::{Lua, LuaString, Table, Value};
use serde_json::Value as Json;

use super::budget::{Budget, Refusal};

/// An array with holes may have so many items, or twice as many as it has values.
const SPARSE_ITEMS_MAX: usize = 10;

type Outcome = mlua::Result<Result<Value, String>>;

pub(super) fn encode(lua: &Lua, value: Value) -> Outcome {
    match to_json(value, &mut Budget::of(lua), 0) {
        // Like Redis, it escapes each slash.
        Ok(json) => Ok(Ok(Value::String(lua.create_string(json.to_string().replace('/', "\\/"))?))),
        Err(failure) if failure.downcast_ref::<Refusal>().is_some() => Err(failure),
        Err(failure) => Ok(Err(format!("Cannot serialise: {failure}"))),
    }
}

pub(super) fn decode(lua: &Lua, text: LuaString) -> Outcome {
    let mut budget = Budget::of(lua);
    // Parsing cannot be interrupted, and takes many times the memory of its text.
    budget.spend(16 * text.as_bytes().len(), 0)?;
    match serde_json::from_slice(&text.as_bytes()) {
        Ok(json) => from_json(lua, json).map(Ok),
        Err(problem) => Ok(Err(problem.to_string())),
    }
}

fn from_json(lua: &Lua, json: Json) -> mlua::Result<Value> {
    Budget::of(lua).spend(0, 0)?;
    Ok(match json {
        Json::Null => Value::NULL,
        Json::Bool(is_true) => Value::Boolean(is_true),
        Json::Number(number) => Value::Number(number.as_f64().unwrap_or(f64::NAN)),
        Json::String(text) => Value::String(lua.create_string(text)?),
        Json::Array(items) => {
            let table = lua.create_table()?;
            for item in items {
                table.raw_push(from_json(lua, item)?)?;
            }
            Value::Table(table)
        }
        Json::Object(members) => {
            let table = lua.create_table()?;
            for (name, member) in members {
                table.raw_set(name, from_json(lua, member)?)?;
            }
            Value::Table(table)
        }
    })
}

fn to_json(value: Value, budget: &mut Budget, depth: usize) -> mlua::Result<Json> {
    budget.spend(value.as_string().map_or(0, |text| text.as_bytes().len()), depth)?;
    Ok(match value {
        Value::Nil | Value::LightUserData(_) => Json::Null,
        Value::Boolean(is_true) => is_true.into(),
        Value::Integer(number) => number.into(),
        Value::Number(number) if number.is_finite() => number.into(),
        Value::String(text) => text.to_str()?.to_owned().into(),
        Value::Table(table) => table_to_json(&table, budget, depth + 1)?,
        other => return Err(mlua::Error::external(other.to_string()?)),
    })
}

/// A table is an array if all its keys are positive integers. The empty one is an object.
fn table_to_json(table: &Table, budget: &mut Budget, depth: usize) -> mlua::Result<Json> {
    let mut members = Vec::new();
    table.for_each(|key: Value, value: Value| {
        members.push((key, to_json(value, budget, depth)?));
        Ok(())
    })?;
    let place = |(key, _): &(Value, Json)| key.as_usize().filter(|place| *place > 0);
    let places = members.iter().map(place).collect::<Option<Vec<_>>>().unwrap_or_default();
    let Some(&length) = places.iter().max() else {
        let named = |(key, json)| match to_json(key, budget, depth)? {
            Json::String(name) => Ok((name, json)),
            Json::Number(number) => Ok((number.to_string(), json)),
            _ => Err(mlua::Error::external("table key must be a number or string")),
        };
        return members.into_iter().map(named).collect::<Result<_, _>>().map(Json::Object);
    };
    if length > SPARSE_ITEMS_MAX.max(2 * places.len()) {
        return Err(mlua::Error::external("excessively sparse array"));
    }
    let mut items = vec![Json::Null; length];
    for (place, (_, json)) in places.into_iter().zip(members) {
        items[place - 1] = json;
    }
    Ok(Json::Array(items))
}

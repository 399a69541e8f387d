//! Sizes, names and paths as people type them, in options and in files.

use std::error::Error;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::{PathBufValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Command};
use dynkv_admin::text::parse_size;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

/// Reads a size in a file: a number, or text with a unit.
pub(crate) fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let text = match toml::Value::deserialize(deserializer)? {
        toml::Value::String(text) => text,
        other => other.to_string(),
    };
    parse_size(&text).map(Some).map_err(D::Error::custom)
}

/// The parser of an option that takes one of these names. Shells complete them.
pub(crate) fn one_of<T>(names: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: FromStr<Err: Error + Send + Sync + 'static> + Clone + Send + Sync + 'static,
{
    Completed(T::from_str, names)
}

/// A parser with the names that shells offer. Clap's own one would suggest `remote` for `most`.
#[derive(Clone)]
struct Completed<P>(P, &'static [&'static str]);

impl<P: TypedValueParser> TypedValueParser for Completed<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<P::Value, clap::Error> {
        self.0.parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.1.iter().map(PossibleValue::new)))
    }
}

/// Refuses a path at which files would be created where no user expects them.
fn check_place(path: PathBuf) -> Result<PathBuf, &'static str> {
    match path.to_string_lossy() {
        text if text.trim().is_empty() => Err("the path is empty: name a folder, or write \".\""),
        text if text.starts_with('~') => Err(
            "only a shell knows ~ as the home folder: write the full path, or ./~ for a folder with this name",
        ),
        _ => Ok(()),
    }
    .map(|()| path)
}

/// The parser of an option that names where files are created.
pub(crate) fn place_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(check_place)
}

/// Reads such a path in a file.
pub(crate) fn place<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<PathBuf>, D::Error> {
    check_place(PathBuf::deserialize(deserializer)?).map(Some).map_err(D::Error::custom)
}

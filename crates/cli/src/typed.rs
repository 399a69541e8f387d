//! Parsers of options that take a name or a path.

use std::error::Error;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::{PathBufValueParser, PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Arg, Command};
use dynkv_daemon::config::check_place;

/// The parser of an option that takes one of these names. Shells complete them.
pub(crate) fn one_of<T>(names: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: FromStr<Err: Error + Send + Sync + 'static> + Clone + Send + Sync + 'static,
{
    Completed(T::from_str, names)
}

/// The parser of an option whose help lists its values. Each has a name, and its line of help.
pub(crate) fn choice<T: Copy + Send + Sync>(
    all: &'static [(T, &'static str, &'static str)],
) -> impl TypedValueParser<Value = T> {
    let names = all.iter().map(|(_, name, help)| PossibleValue::new(name).help(help));
    let find =
        |typed: String| all.iter().find(|(_, name, _)| *name == typed).expect("a listed name").0;
    PossibleValuesParser::new(names).map(find)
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

/// The parser of an option that names where files are created.
pub(crate) fn place_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(check_place)
}

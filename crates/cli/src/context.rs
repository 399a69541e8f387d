//! Contexts on the command line: text or a file.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::Args;
use dynkv_client::ParseContextError;
use dynkv_client::proto::CONTEXT_BYTES_MAX;

use crate::error::CliError;

/// The context of a write.
#[derive(Debug, Args)]
pub(crate) struct ContextArgument {
    /// Replace or remove only what this context covers; `get --json`, `put --json` and
    /// `map get --json` print it [default: read the key]
    #[arg(long, value_name = "TOKEN")]
    context: Option<String>,
    /// Read the context from this file. That of a large map is too long for a command line
    #[arg(long, value_name = "FILE", conflicts_with = "context")]
    context_file: Option<PathBuf>,
}

impl ContextArgument {
    pub(crate) fn is_given(&self) -> bool {
        self.context.is_some() || self.context_file.is_some()
    }

    pub(crate) fn read<C: FromStr<Err = ParseContextError>>(&self) -> Result<Option<C>, CliError> {
        if let Some(path) = &self.context_file {
            let text = read_file(path).map_err(CliError::file("read", path))?;
            return Ok(Some(text.parse()?));
        }
        if self.context.as_ref().is_some_and(|text| text.starts_with('@')) {
            let message = "--context: no context begins with @: write --context-file FILE to read one from a file";
            return Err(CliError::Usage(message.into()));
        }
        Ok(self.context.as_deref().map(str::parse).transpose()?)
    }
}

fn read_file(path: &Path) -> io::Result<String> {
    // Longer than the text of any context, so the parser refuses a file that is cut off here.
    let limit = 2 * CONTEXT_BYTES_MAX as u64;
    io::read_to_string(File::open(path)?.take(limit))
}

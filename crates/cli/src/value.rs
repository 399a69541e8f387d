//! Values on the command line: text, a file or stdin.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use clap::Args;
use thiserror::Error;

use crate::text::bytes;

/// The value argument of a command.
#[derive(Debug, Args)]
pub(crate) struct ValueArgument {
    /// The value as text, or - for stdin. After --, every value is text, also - and --json
    #[arg(allow_negative_numbers = true, required_unless_present = "file")]
    value: Option<OsString>,
    /// Read the value from this file
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    file: Option<PathBuf>,
    /// Whether the value stands after `--`.
    #[arg(skip)]
    is_escaped: bool,
}

impl ValueArgument {
    /// Looks at the command line `args` for what clap does not report.
    pub(crate) fn check_words(&mut self, args: &[OsString]) -> Result<(), ValueError> {
        let mut parts = args.splitn(2, |word| word == "--");
        let options = parts.next().unwrap_or_default();
        // The value is the last positional argument, so any word after `--` puts it there.
        self.is_escaped = parts.next().is_some_and(|rest| !rest.is_empty());
        // Otherwise the text in `dyn put KEY "$text"` could name a file.
        if options.iter().any(|word| word.as_encoded_bytes().starts_with(b"--file=")) {
            return Err(ValueError::AttachedFile);
        }
        Ok(())
    }

    /// Opens the source. Done first, so that a wrong path is reported before anything happens.
    pub(crate) fn open(&self) -> Result<OpenValue, ValueError> {
        if let Some(path) = &self.file {
            let what = path.display().to_string();
            return match File::open(path) {
                Ok(file) => Ok(OpenValue { what, reader: Box::new(file) }),
                Err(source) => Err(ValueError::Read { what, source }),
            };
        }
        let value = self.value.clone().unwrap_or_default();
        if !self.is_escaped {
            if value == "-" {
                return Ok(OpenValue { what: "stdin".into(), reader: Box::new(io::stdin()) });
            }
            // Its writer may mean `@FILE`, or an escaped `@`.
            if value.as_encoded_bytes().starts_with(b"@") {
                return Err(ValueError::LeadingAt);
            }
        }
        let reader = Box::new(io::Cursor::new(value.into_encoded_bytes()));
        Ok(OpenValue { what: "the value".into(), reader })
    }
}

/// Why a value cannot be used.
#[derive(Debug, Error)]
pub(crate) enum ValueError {
    #[error(
        "a value that begins with @ is ambiguous: write --file FILE for the content of a file, or -- before the value for this text"
    )]
    LeadingAt,
    #[error(
        "--file=FILE is ambiguous: write --file FILE for the content of a file, or -- before the value for this text"
    )]
    AttachedFile,
    #[error("cannot read {what} ({source}): check the path and its permissions")]
    Read { what: String, source: io::Error },
    #[error(
        "{what} is larger than bucket '{bucket}' allows, {} ({limit} bytes): store less, or raise the limit with `dyn bucket set {bucket} value_bytes_max=BYTES`, up to 16 MiB",
        bytes(*.limit)
    )]
    TooLarge { what: String, bucket: String, limit: u64 },
}

/// An open source.
pub(crate) struct OpenValue {
    what: String,
    reader: Box<dyn Read>,
}

impl OpenValue {
    /// Reads the whole value. Keeps at most `limit` bytes in memory, and refuses a longer value.
    pub(crate) fn read(self, bucket: &str, limit: u64) -> Result<Vec<u8>, ValueError> {
        let OpenValue { what, reader } = self;
        let mut value = Vec::new();
        match reader.take(limit.saturating_add(1)).read_to_end(&mut value) {
            Err(source) => Err(ValueError::Read { what, source }),
            Ok(read) if read as u64 > limit => {
                Err(ValueError::TooLarge { what, bucket: bucket.to_owned(), limit })
            }
            Ok(_) => Ok(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> ValueArgument {
        ValueArgument { value: Some(text.into()), file: None, is_escaped: false }
    }

    #[test]
    fn text_is_stored_as_it_is() {
        let long = format!("bob {}", "x".repeat(5000));
        for value in ["2 apples", "", "a@b", &long] {
            assert_eq!(text(value).open().unwrap().read("b", 9999).unwrap(), value.as_bytes());
        }
    }

    #[test]
    fn limit_is_exact() {
        let read = |value: &str, limit| text(value).open().unwrap().read("b", limit);
        assert_eq!(read("abc", 3).unwrap(), b"abc");
        assert_eq!(read("", 0).unwrap(), b"");
        let error = read("abcd", 3).unwrap_err();
        assert!(
            matches!(error, ValueError::TooLarge { limit: 3, .. })
                && error.to_string().contains("bucket set b")
        );
    }

    #[test]
    fn missing_file_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cart.json");
        let argument = ValueArgument { value: None, file: Some(path.clone()), is_escaped: false };
        let open = || argument.open();
        let Err(error) = open() else { panic!("opened a file that is not there") };
        assert!(error.to_string().contains("cart.json"), "{error}");
        std::fs::write(&path, [0xff, 0]).unwrap();
        assert_eq!(open().unwrap().read("b", 2).unwrap(), [0xff, 0]);
    }
}

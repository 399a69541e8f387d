//! Errors of commands, and the exit code of each.

use std::io;
use std::path::PathBuf;

use dynkv_admin::AdminError;
use dynkv_admin::address::AddressError;
use dynkv_client::net::NameError;
use dynkv_client::net::certs::CertsError;
use dynkv_client::proto::{BucketError, FailureCode};
use dynkv_client::{ClusterFileError, ConnectError, Error, ParseContextError};
use dynkv_daemon::DaemonError;
use dynkv_datadir::conversion::ConvertError;
use dynkv_datadir::snapshot::RestoreError;
use dynkv_import::ImportError;
use dynkv_node::StartError;
use thiserror::Error;

use crate::exit::Exit;
use crate::value::ValueError;

/// Why a command failed: what happened, to what, and what to do next.
#[derive(Debug, Error)]
pub(crate) enum CliError {
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error("--context: {0}")]
    Context(#[from] ParseContextError),
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(transparent)]
    Certs(#[from] CertsError),
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{what}: {source}")]
    Request { what: String, source: Error },
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Convert(#[from] ConvertError),
    #[error("cannot write to stdout ({0}): check its destination")]
    Output(io::Error),
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unknown(String),
    #[error("{0}")]
    Unreachable(String),
}

impl From<AdminError> for CliError {
    fn from(error: AdminError) -> CliError {
        match error {
            AdminError::Invalid(text) => CliError::Usage(text),
            AdminError::NotFound(text) => CliError::NotFound(text),
            AdminError::Request(what, source) => CliError::Request { what, source },
            other => CliError::Refused(other.to_string()),
        }
    }
}

impl From<DaemonError> for CliError {
    fn from(error: DaemonError) -> CliError {
        match error {
            DaemonError::Admin(error) => error.into(),
            DaemonError::Connect(error) => error.into(),
            DaemonError::Start(_) | DaemonError::Refused(_) => CliError::Refused(error.to_string()),
            _ => CliError::Usage(error.to_string()),
        }
    }
}

impl From<ImportError> for CliError {
    fn from(error: ImportError) -> CliError {
        match error {
            ImportError::Admin(error) => error.into(),
            ImportError::Incomplete(text) => CliError::Unknown(text),
        }
    }
}

impl CliError {
    /// For `map_err`: names the request that failed.
    pub(crate) fn of(what: impl Into<String>) -> impl FnOnce(Error) -> CliError {
        let what = what.into();
        move |source| CliError::Request { what, source }
    }

    /// For `map_err`: names the file that could not be used.
    pub(crate) fn file(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> CliError {
        move |source| AdminError::file(action, path)(source).into()
    }

    pub(crate) fn exit(&self) -> Exit {
        match self {
            CliError::Address(_)
            | CliError::Context(_)
            | CliError::Bucket(_)
            | CliError::Name(_)
            | CliError::Certs(_)
            | CliError::ClusterFile(_)
            | CliError::Usage(_)
            | CliError::Value(
                ValueError::LeadingAt | ValueError::AttachedFile | ValueError::Read { .. },
            )
            | CliError::Connect(ConnectError::ClusterFile(_) | ConnectError::NoSeeds { .. }) => {
                Exit::Usage
            }
            CliError::Value(ValueError::TooLarge { .. })
            | CliError::Start(_)
            | CliError::Restore(_)
            | CliError::Convert(_)
            | CliError::Output(_)
            | CliError::Refused(_) => Exit::Refused,
            CliError::NotFound(_) => Exit::NotFound,
            CliError::Unknown(_) => Exit::Unknown,
            CliError::Connect(_) | CliError::Unreachable(_) => Exit::Connect,
            CliError::Request { source, .. } => request_exit(source),
        }
    }
}

/// The exit code of a request that failed.
pub(crate) fn request_exit(error: &Error) -> Exit {
    match error {
        Error::Unknown { .. } => Exit::Unknown,
        Error::Connect { .. } | Error::Certificate { .. } | Error::Protocol { .. } => Exit::Connect,
        Error::NotDone { code: FailureCode::Invalid | FailureCode::Context, .. } => Exit::Usage,
        Error::NotDone { code: FailureCode::Condition, .. } => Exit::Condition,
        // Errors that this version does not know are refusals, too.
        _ => Exit::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_have_their_exit_codes() {
        let not_done = |code| Error::NotDone { code, node: None, message: "no".into() };
        let table = [
            (not_done(FailureCode::Invalid), Exit::Usage),
            (not_done(FailureCode::Context), Exit::Usage),
            (not_done(FailureCode::Condition), Exit::Condition),
            (not_done(FailureCode::Quota), Exit::Refused),
            (not_done(FailureCode::TooLarge), Exit::Refused),
            (not_done(FailureCode::SiblingLimit), Exit::Refused),
            (not_done(FailureCode::Forbidden), Exit::Refused),
            (not_done(FailureCode::NotServing), Exit::Refused),
            (not_done(FailureCode::Quorum), Exit::Refused),
            (not_done(FailureCode::Timeout), Exit::Refused),
            (not_done(FailureCode::Other(77)), Exit::Refused),
            (Error::Damaged { nodes: vec![], message: "x".into() }, Exit::Refused),
            (Error::Connect { message: "x".into() }, Exit::Connect),
            (
                // The code does not matter: the outcome is unknown.
                Error::Unknown {
                    code: Some(FailureCode::Invalid),
                    node: None,
                    put_id: None,
                    message: "x".into(),
                },
                Exit::Unknown,
            ),
        ];
        for (error, expected) in table {
            assert_eq!(request_exit(&error), expected, "{error:?}");
        }
    }

    #[test]
    fn bad_input_and_refusals_differ() {
        let exit = |error: CliError| error.exit();
        assert_eq!(exit(ValueError::LeadingAt.into()), Exit::Usage);
        let too_large = ValueError::TooLarge { what: "stdin".into(), bucket: "b".into(), limit: 1 };
        assert_eq!(exit(too_large.into()), Exit::Refused);
        assert_eq!(exit(ConnectError::NoSeeds { cluster: "c".into() }.into()), Exit::Usage);
        let unreachable = ConnectError::Unreachable { cluster: "c".into(), seeds: vec![] };
        assert_eq!(exit(unreachable.into()), Exit::Connect);
        assert_eq!(exit(AddressError::EmptyKey { text: "b/".into() }.into()), Exit::Usage);
    }
}

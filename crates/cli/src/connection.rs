//! Connecting to the cluster: the options that all commands share, and the runtime they use.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use dynkv_client::{Client, ClusterFile, ClusterFileError, ConnectError, Options};
use dynkv_daemon::dev::CLUSTER;

use crate::error::CliError;
use crate::text::parse_duration;

/// Which cluster to use, and how long to wait for it.
#[derive(Clone, Debug, Args)]
pub(crate) struct Connection {
    /// The cluster file, as written by `dyn dev` and `dyn cert client` [default: that of `dyn
    /// dev`]
    #[arg(
        long,
        env = "DYN_CLUSTER",
        hide_env_values = true,
        value_name = "FILE",
        help_heading = "Connection"
    )]
    cluster: Option<PathBuf>,
    /// How long each request may take, for example 500ms [default: 5s; 30s for `import`,
    /// `export`, `bucket empty` and `merkle diff`; 60s for all of `hints drain`]
    #[arg(long, value_name = "TIME", value_parser = parse_duration, help_heading = "Connection")]
    timeout: Option<Duration>,
}

impl Connection {
    /// Reads the cluster file and checks its certificate.
    pub(crate) fn file(&self) -> Result<ClusterFile, CliError> {
        load(&self.path())
    }

    /// The path of the cluster file.
    pub(crate) fn path(&self) -> PathBuf {
        self.cluster.clone().unwrap_or_else(ClusterFile::default_path)
    }

    /// Connects to the cluster of the cluster file.
    pub(crate) async fn client(&self) -> Result<Client, CliError> {
        self.client_of(&self.file()?).await
    }

    /// Connects to the cluster that `file` describes.
    pub(crate) async fn client_of(&self, file: &ClusterFile) -> Result<Client, CliError> {
        let mut options = Options::default();
        if let Some(timeout) = self.timeout {
            options.timeout = timeout;
        }
        Client::with_options(file, options).await.map_err(|error| match error {
            // The nodes share a process, so one reason is enough.
            ConnectError::Unreachable { cluster, seeds } if cluster == CLUSTER => {
                let reason = seeds.first().map_or_else(String::new, ToString::to_string);
                CliError::Unreachable(format!(
                    "no node of cluster '{cluster}' answers ({reason}): run `dyn dev` in another shell, or start its nodes with `dyn dev start`"
                ))
            }
            other => other.into(),
        })
    }

    /// The time limit that `--timeout` sets.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.timeout
    }
}

/// The cluster file that the variable DYN_CLUSTER names.
pub(crate) fn named_file() -> Option<PathBuf> {
    std::env::var_os("DYN_CLUSTER").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Reads the cluster file at `path`. Checks its certificate here, because errors of the client
/// cannot name the file.
fn load(path: &Path) -> Result<ClusterFile, CliError> {
    let file = ClusterFile::load(path)?;
    match file.identity() {
        Ok(_) => Ok(file),
        Err(source @ ClusterFileError::Certificate(_)) => {
            let path = path.display();
            Err(CliError::Usage(format!("the certificate in the cluster file {path}: {source}")))
        }
        Err(other) => Err(CliError::ClusterFile(other)),
    }
}

/// Runs the asynchronous part of a command.
pub(crate) fn block_on<T>(
    future: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    dynkv_daemon::block_on(future)?
}

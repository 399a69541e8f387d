//! Connecting to the cluster: the options that all commands share, and the runtime they use.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

use clap::Args;
use dynkv_client::{Client, ClusterFile, ClusterFileError, ConnectError, Options};
use tokio::runtime;

use crate::dev::CLUSTER;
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
    let file = ClusterFile::load(path).map_err(CliError::ClusterFile)?;
    match file.identity() {
        Ok(_) => Ok(file),
        Err(source @ ClusterFileError::Certificate(_)) => {
            Err(CliError::ClusterCertificate { path: path.to_owned(), source })
        }
        Err(other) => Err(CliError::ClusterFile(other)),
    }
}

/// Runs `future` on a current-thread runtime, the cheapest kind for a command that mostly waits.
pub(crate) fn block_on<T>(
    future: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        CliError::Refused(format!(
            "cannot start ({error}): raise the limits on processes and open files"
        ))
    })?;
    // Boxed, so that the runtime's loop is compiled once and not for each command.
    let future: Pin<Box<dyn Future<Output = Result<T, CliError>>>> = Box::pin(future);
    let outcome = runtime.block_on(future);
    // Without waiting for a name server that does not answer.
    runtime.shutdown_background();
    outcome
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn command_ends_while_a_name_is_looked_up() {
        let (answer, answered) = mpsc::channel();
        let (begin, begun) = oneshot::channel();
        let ended = block_on(async {
            // The runtime looks up names on such threads.
            drop(tokio::task::spawn_blocking(move || {
                begin.send(()).unwrap();
                answered.recv_timeout(Duration::from_secs(20))
            }));
            begun.await.unwrap();
            Ok(())
        });
        assert!(ended.is_ok());
        answer.send(()).expect("the lookup still waits for its answer");
    }
}

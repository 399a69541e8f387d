//! The `dyn dev` that runs in another shell.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use dynkv_daemon::dev::folder::{http_path, shown};
use dynkv_daemon::dev::state::{Action, State};
use http_body_util::BodyExt;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, client::conn::http1};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::error::CliError;

/// A running development cluster, found through its folder.
pub(super) struct Remote {
    folder: PathBuf,
    address: SocketAddr,
}

impl Remote {
    /// Finds the cluster that runs in `folder`, and its state.
    pub(super) async fn find(folder: &Path) -> Result<(Remote, State), CliError> {
        let absent = || {
            CliError::Unreachable(format!(
                "`dyn dev` does not run in {}: start it in another shell, or name its folder with --dir",
                folder.display()
            ))
        };
        let text = fs::read_to_string(http_path(folder)).map_err(|_| absent())?;
        let address = text.trim().parse().map_err(|_| absent())?;
        let remote = Remote { folder: folder.to_owned(), address };
        // The file stays behind if `dyn dev` was killed. Then another one may have its address.
        match remote.request(Method::GET, String::new()).await {
            Ok(state) if state.dir == shown(folder) => Ok((remote, state)),
            _ => Err(absent()),
        }
    }

    /// Does something to the cluster. Returns its state afterwards.
    pub(super) async fn act(&self, action: &Action) -> Result<State, CliError> {
        let body = serde_json::to_string(action).map_err(|error| self.failed(&error))?;
        self.request(Method::POST, body).await
    }

    async fn request(&self, method: Method, body: String) -> Result<State, CliError> {
        let request = Request::builder()
            .method(method)
            .uri("/v1/dev")
            .header(HOST, self.address.to_string())
            .header(CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(|error| self.failed(&error))?;
        let stream = TcpStream::connect(self.address).await.map_err(|error| self.failed(&error))?;
        let opened = http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = opened.map_err(|error| self.failed(&error))?;
        // Ends with the sender.
        tokio::spawn(connection);
        let answer = sender.send_request(request).await.map_err(|error| self.failed(&error))?;
        let is_ok = answer.status().is_success();
        let body = answer.into_body().collect().await.map_err(|error| self.failed(&error))?;
        let body = body.to_bytes();
        if is_ok {
            return serde_json::from_slice(&body).map_err(|error| self.failed(&error));
        }
        let problem: Value = serde_json::from_slice(&body).map_err(|error| self.failed(&error))?;
        Err(CliError::Refused(problem["detail"].as_str().unwrap_or("it refused that").to_owned()))
    }

    fn failed(&self, error: &dyn std::error::Error) -> CliError {
        CliError::Unknown(format!(
            "no answer from `dyn dev` in {} ({error}): look at its shell, or try `dyn dev status`",
            self.folder.display()
        ))
    }
}

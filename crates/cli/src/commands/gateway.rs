//! `dyn gateway`

use std::net::SocketAddr;

use clap::Args;
use dynkv_daemon::config::parse_listen;
use dynkv_daemon::http::{Http, HttpsFiles, Listen, Upstream};
use dynkv_daemon::logging::LogOptions;
use dynkv_daemon::reload::LOG_TARGET;
use dynkv_daemon::signals::{Reload, Stop};
use serde_json::json;

use crate::connection::Connection;
use crate::environment::with_variable;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output;

/// Answer HTTP requests without being a node
///
/// A gateway keeps no data, so any number of them can run. Clients need a token or a
/// certificate, and may do what its role allows. The gateway itself can do no more than the role in
/// its cluster file. It reads its files again when they change, and on SIGHUP.
#[derive(Debug, Args)]
#[command(mut_args = with_variable)]
pub(crate) struct Gateway {
    /// The address to listen on (TCP, with TLS); port 0 takes any free one
    #[arg(long, value_name = "IP:PORT", value_parser = parse_listen)]
    http: SocketAddr,
    #[command(flatten)]
    files: HttpsFiles,
    /// Print events as lines of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub(crate) log: LogOptions,
    #[command(flatten)]
    connection: Connection,
}

impl Gateway {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let Gateway { http, files, json, connection, .. } = self;
        let file = connection.file()?;
        let cluster = file.cluster.clone();
        let (mut stop, mut reload) = (Stop::listen()?, Reload::listen()?);
        let paths = || files.paths().chain([connection.path()]).collect();
        reload.watch(paths());
        let listen = Listen::Https(http, files.clone());
        let mut http = Http::start(listen, Upstream::File(file), vec![]).await?;
        let mut event = json!({"event": "listening", "http": http.address});
        let mut urls = format!("https://{}", http.address);
        if let Some(redis) = http.redis {
            event["redis"] = json!(redis);
            urls += &format!(" and rediss://{redis}");
        }
        // A closed stdout does not stop the gateway.
        let _ = match json {
            true => output::json(&event),
            false => {
                output::line(format_args!("the gateway of cluster {cluster} answers at {urls}"))
            }
        };
        loop {
            tokio::select! {
                signal = stop.recv() => {
                    output::note(format_args!("stopping on {signal}..."));
                    http.stop().await;
                    return Ok(Exit::Ok);
                }
                () = reload.recv() => {}
                () = http.ended() => return Err(CliError::Refused(
                    "the HTTP gateway has stopped unexpectedly: see the log above".into(),
                )),
            }
            reload.watch(paths());
            let renew = |file| Ok(http.reload(&files, &Upstream::File(file))?);
            match connection.file().and_then(renew) {
                Ok(()) => tracing::info!(target: LOG_TARGET, "the files were read again"),
                Err(error) => {
                    tracing::error!(target: LOG_TARGET,
                            "the old certificates stay in use: {error}");
                }
            }
        }
    }
}

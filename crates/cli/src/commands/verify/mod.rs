//! `dyn verify`

mod watch;

use clap::Args;
use dynkv_client::ring::NodeId;
use dynkv_daemon::signals::Stop;

use self::watch::Watch;
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{NodeAnswer, answer_time, ask_each, check_refused, selected_host};
use crate::text::parse_rate;
use crate::{output, text};

/// Read and verify all data that nodes have on disk
///
/// Reads every record and hint and checks its checksums, and compares the digest index with the
/// records. Damaged records are repaired from the other home replicas. This is background work at a
/// limited rate: the node keeps serving. Nodes do the same by themselves all the time, slowly.
/// Ctrl-C stops the verification on the nodes as well. Needs an admin's certificate. The exit code
/// is 3 if damaged data could not be repaired, and 5 if something could not be verified.
#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// The node or host to verify [default: all nodes, at the same time]
    #[arg(value_name = "NODE")]
    node: Option<NodeId>,
    /// The most bytes that each node reads per second, for example 8MiB [default: 32MiB]
    #[arg(long, value_name = "BYTES/s", value_parser = parse_rate)]
    rate: Option<u64>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Verify {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        let nodes = selected_host(&client.view(), self.node)?;
        let mut stop = Stop::listen()?;
        let limit = answer_time(&client);
        let started = ask_each(&client, &nodes, |node| {
            let verify = client.verify(node).timeout(limit);
            match self.rate {
                Some(rate) => verify.rate(rate),
                None => verify,
            }
        });
        let started = check_refused("verify", started.await)?;
        let joined = started
            .iter()
            .filter_map(NodeAnswer::answered)
            .filter(|(_, reply)| !reply.started)
            .map(|(node, _)| node);
        let joined = text::join(joined);
        if !joined.is_empty() {
            output::note(format_args!(
                "a verification was running already at {joined}: this command shows its progress"
            ));
        }
        let mut watch = Watch::new(started);
        let interrupted = tokio::select! {
            signal = stop.recv() => Some(signal),
            () = watch.follow(&client) => None,
        };
        if interrupted.is_some() {
            watch.stop(&client, limit).await;
        }
        if self.json {
            output::json(&watch.as_json())?;
        } else {
            output::line(watch.as_table())?;
        }
        match interrupted {
            Some("Ctrl-C") => {
                output::note("the verification was stopped on the nodes as well");
                Ok(Exit::Interrupted)
            }
            Some(signal) => {
                Err(CliError::Refused(format!("stopped by {signal}, on the nodes as well")))
            }
            None => watch.problem().map_or(Ok(Exit::Ok), Err),
        }
    }
}

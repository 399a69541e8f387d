//! `dyn top`

mod keys;
mod sample;
mod view;

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::Args;
use dynkv_admin::load::KEYS_DEFAULT;
use dynkv_client::LoadSampler;
use tokio::time::sleep;

use self::sample::Sample;
use self::view::LoadView;
use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::text::parse_duration;
use crate::{output, screen};

/// Show the load of each node live: requests, latency, errors, hints and transfers
///
/// REQ/S and ERR/S count the requests that a node has coordinated, and those among them that
/// failed. P50, P99 and P99.9 are the times, in milliseconds, within which so many percent of them
/// were answered. All are about the latest interval. TRANSFERS counts the partitions that a node
/// receives (in) and gives up (out). HISTORY shows REQ/S as bars, the latest on the right.
///
/// With --keys it shows the hottest and the largest keys of the last minute instead, of the buckets
/// that you may read. SHARE is a key's estimated share of the time that the nodes spend on these
/// buckets. SIZE is its largest request, answer or written state.
///
/// Without a terminal it prints once.
#[derive(Debug, Args)]
pub(crate) struct Top {
    /// Show the hottest and the largest keys, and not the nodes
    #[arg(long)]
    keys: bool,
    /// Show only the keys of this bucket
    #[arg(long, value_name = "BUCKET", requires = "keys")]
    bucket: Option<String>,
    /// How many keys each list has, at most 32
    #[arg(long, value_name = "COUNT", requires = "keys", default_value_t = KEYS_DEFAULT)]
    limit: usize,
    /// How often to ask the nodes
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "2s")]
    interval: Duration,
    /// Print the load of one interval, or the keys, as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Top {
    pub(crate) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        if self.keys {
            let buckets = self.bucket.as_slice();
            return keys::run(&client, buckets, self.limit, self.interval, self.json).await;
        }
        let mut sampler = LoadSampler::new(client.clone());
        let first = Sample::take(&client, &mut sampler).await;
        if !self.json && io::stdout().is_terminal() {
            let mut view = LoadView::new(first);
            let ask = async || Sample::take(&client, &mut sampler).await;
            screen::show(&mut view, self.interval, ask).await?;
            return Ok(Exit::Ok);
        }
        // Rates need two samples.
        sleep(self.interval).await;
        let sample = Sample::take(&client, &mut sampler).await;
        match self.json {
            true => output::json(&sample.as_json())?,
            false => {
                output::line(sample.summary())?;
                output::line(sample.as_table())?;
            }
        }
        Ok(Exit::Ok)
    }
}

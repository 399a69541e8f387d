//! The quorum options of commands that read or write.

use clap::Args;
use dynkv_client::{Client, ClusterFile, Get, Quorum};

use crate::connection::Connection;
use crate::error::CliError;
use crate::typed::one_of;

/// A [`Connection`] for reads and writes, with their named quorum and the client's region.
#[derive(Clone, Debug, Args)]
pub(crate) struct DataConnection {
    /// The home replicas that are needed in addition: none, majority, local or remote [default: the
    /// bucket's]
    #[arg(long, value_name = "NAME", help_heading = "Quorum", hide_possible_values = true,
        value_parser = one_of::<Quorum>(&["none", "majority", "local", "remote"]))]
    pub(crate) quorum: Option<Quorum>,
    /// The region in which this command runs [default: that of the cluster file]
    #[arg(
        long,
        env = "DYN_REGION",
        hide_env_values = true,
        value_name = "NAME",
        help_heading = "Connection"
    )]
    region: Option<String>,
    #[command(flatten)]
    pub(crate) plain: Connection,
}

impl DataConnection {
    pub(crate) async fn client(&self) -> Result<Client, CliError> {
        self.client_of(self.plain.file()?).await
    }

    pub(crate) async fn client_of(&self, mut file: ClusterFile) -> Result<Client, CliError> {
        if let Some(name) = self.region.as_ref().filter(|name| !name.is_empty()) {
            file = file.in_region(name).map_err(CliError::Usage)?;
        }
        let client = self.plain.client_of(&file).await?;
        Ok(self.quorum.map(|quorum| client.with_quorum(quorum)).unwrap_or(client))
    }
}

/// Reads the number of nodes of a quorum.
pub(crate) fn parse_count(text: &str) -> Result<u8, &'static str> {
    text.parse().map_err(|_| {
        "write a number of nodes, such as 3 for all of three replicas. For a majority, write --quorum majority"
    })
}

/// How many replicas must answer a read.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ReadQuorum {
    /// How many replicas must answer [default: the bucket's]
    #[arg(short, value_name = "N", value_parser = parse_count, help_heading = "Quorum")]
    r: Option<u8>,
    /// How many of the answering replicas must be home replicas [default: the bucket's]
    #[arg(long, value_name = "N", value_parser = parse_count, help_heading = "Quorum")]
    pr: Option<u8>,
}

impl ReadQuorum {
    pub(crate) fn apply(self, get: Get) -> Get {
        self.set(get, Get::r, Get::pr)
    }

    /// Applies the given options with these methods of a request.
    pub(crate) fn set<T>(self, request: T, r: fn(T, u8) -> T, pr: fn(T, u8) -> T) -> T {
        self.pr.into_iter().fold(self.r.into_iter().fold(request, r), pr)
    }
}

/// How many nodes must acknowledge a write.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WriteQuorum {
    /// How many nodes must acknowledge [default: the bucket's]
    #[arg(short, value_name = "N", value_parser = parse_count, help_heading = "Quorum")]
    pub(crate) w: Option<u8>,
    /// How many of the acknowledging nodes must have the write on disk [default: the bucket's, or
    /// else w]
    #[arg(long, value_name = "N", value_parser = parse_count, help_heading = "Quorum")]
    pub(crate) dw: Option<u8>,
    /// How many of the acknowledging nodes must be home replicas [default: the bucket's]
    #[arg(long, value_name = "N", value_parser = parse_count, help_heading = "Quorum")]
    pub(crate) pw: Option<u8>,
}

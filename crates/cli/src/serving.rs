//! The options that several commands for nodes and gateways share.

use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroU16};
use std::path::PathBuf;

use clap::Args;
use dynkv_daemon::config::{parse_cors_origin, parse_listen};
use dynkv_daemon::http::HttpsFiles;
use dynkv_daemon::logging::LogFormat;

use crate::typed::choice;

const LOG_FORMATS: &[(LogFormat, &str, &str)] = &[
    (LogFormat::Text, "text", "For people"),
    (LogFormat::Json, "json", "Each line is a JSON object"),
];

/// The option of commands that run for long.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct LogOptions {
    /// How log lines are written to stderr
    #[arg(long, value_name = "FORMAT", default_value = "text", value_parser = choice(LOG_FORMATS))]
    pub(crate) log_format: LogFormat,
}

/// The options of a gateway with TLS.
#[derive(Clone, Debug, Args)]
pub(crate) struct HttpsArguments {
    /// A certificate for HTTPS, with its chain [default: the certificate with which this process
    /// connects to the cluster]
    #[arg(long, value_name = "FILE", requires = "http_key")]
    http_certificate: Option<PathBuf>,
    /// The private key of the certificate for HTTPS
    #[arg(long, value_name = "FILE", requires = "http_certificate")]
    http_key: Option<PathBuf>,
    /// Let the pages of this origin, such as https://shop.example.com, call HTTP from a browser
    /// with a token (CORS); may be repeated
    #[arg(long, value_name = "ORIGIN", value_parser = parse_cors_origin)]
    #[allow(rustdoc::bare_urls, reason = "this is the text of --help")]
    cors_origin: Vec<String>,
    /// The threads that answer HTTP requests, 1 to 255 [default: half the number of cores or half
    /// the number of nodes in this process, whichever is greater; at most 16]
    #[arg(long, value_name = "N", value_parser = parse_threads)]
    http_threads: Option<NonZeroU8>,
    /// The HTTP connections that are served at once, 1 to 65535, and at most a quarter of the limit
    /// of open files. At the limit, a new connection replaces the one that is idle for longest
    /// [default: 1024]
    #[arg(long, value_name = "N", value_parser = parse_connections)]
    http_connections_max: Option<NonZeroU16>,
    /// Answer Redis clients at this address, too, for sessions and caches. Needs --http, whose TLS,
    /// tokens, threads and limits it shares
    #[arg(long, value_name = "IP:PORT", value_parser = parse_listen)]
    redis: Option<SocketAddr>,
    /// Let the commands of one Redis connection overlap if they name different keys. Writes to
    /// different keys may then take effect in another order
    #[arg(long)]
    redis_overlap: bool,
}

impl From<HttpsArguments> for HttpsFiles {
    fn from(given: HttpsArguments) -> HttpsFiles {
        HttpsFiles {
            http_certificate: given.http_certificate,
            http_key: given.http_key,
            cors_origin: given.cors_origin,
            http_threads: given.http_threads,
            http_connections_max: given.http_connections_max,
            redis: given.redis,
            redis_overlap: given.redis_overlap,
        }
    }
}

fn parse_connections(text: &str) -> Result<NonZeroU16, &'static str> {
    text.parse().map_err(|_| "write a number from 1 to 65535")
}

fn parse_threads(text: &str) -> Result<NonZeroU8, &'static str> {
    text.parse().map_err(|_| "write a number from 1 to 255")
}

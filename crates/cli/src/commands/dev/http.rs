//! The options of the gateway of `dyn dev`.

use std::net::SocketAddr;

use clap::Args;
use dynkv_daemon::config::parse_cors_origin;
use dynkv_daemon::http::DevHttp;

/// The options of the gateway of `dyn dev`.
#[derive(Clone, Debug, Args)]
pub(super) struct HttpArguments {
    /// The port for HTTP and the console [default: 7480, or the next free one]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// Answer Redis clients at this address of this machine, such as 127.0.0.1:6379, without TLS or
    /// a password
    #[arg(long, value_name = "IP:PORT", value_parser = parse_dev_redis)]
    redis: Option<SocketAddr>,
    /// Let the commands of one Redis connection overlap if they name different keys. Writes to
    /// different keys may then take effect in another order
    #[arg(long)]
    redis_overlap: bool,
    /// The address of a proxy in front of the console, such as http://dev.test:8080; may be
    /// repeated. All its clients and pages may read and change everything
    #[arg(long, value_name = "ORIGIN", value_parser = parse_origin)]
    #[allow(rustdoc::bare_urls, reason = "this is the text of --help")]
    allow_origin: Vec<String>,
    /// Let the pages of this origin, such as http://localhost:3000, call HTTP from a browser
    /// (CORS); may be repeated. They may read and change everything
    #[arg(long, value_name = "ORIGIN", value_parser = parse_cors_origin)]
    #[allow(rustdoc::bare_urls, reason = "this is the text of --help")]
    cors_origin: Vec<String>,
}

impl HttpArguments {
    pub(super) fn options(self, is_private: bool) -> DevHttp {
        let HttpArguments { http_port, redis, redis_overlap, allow_origin, cors_origin } = self;
        DevHttp { http_port, redis, redis_overlap, allow_origin, cors_origin, is_private }
    }
}

fn parse_dev_redis(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse().ok().filter(|it: &SocketAddr| it.ip().is_loopback());
    address
        .ok_or("write 127.0.0.1:PORT. The port needs no password, so it is for this machine only")
}

fn parse_origin(text: &str) -> Result<String, &'static str> {
    let origin = text.trim_end_matches('/');
    match origin.split_once("://") {
        Some(("http" | "https", host)) if !host.contains(['/', '*', ' ']) => Ok(origin.into()),
        _ => Err("write http://HOST[:PORT] or https://HOST[:PORT], without a path"),
    }
}

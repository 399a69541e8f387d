//! `dyn cert token`

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dynkv_admin::members::spec::check_address;
use dynkv_client::net::certs::Validity;
use dynkv_client::net::{PeerName, Role};
use dynkv_daemon::authority::{ca_paths, load_ca};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::cert::{ROLES, note_expiry, parse_days};
use crate::error::CliError;
use crate::files::{self, Access};
use crate::typed::one_of;
use crate::{output, text};

/// The characters that the user of a URL cannot have as they are.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Print a token for an HTTP or Redis client: it proves the client's name and role
///
/// An HTTP client sends it in the header `Authorization: Bearer TOKEN`. It is accepted from
/// anywhere until it expires or `dyn cert revoke` withdraws it: keep it secret.
///
/// With --redis, it prints the URL for a Redis client instead, and names the file that the client
/// must trust. That token is for one bucket and its databases, BUCKET-1 to BUCKET-15.
///
/// For Prometheus, give `--role reader --bucket dynkv.metrics`. That token reads the metrics, and
/// none of your buckets.
#[derive(Debug, Args)]
pub(crate) struct Token {
    /// The client's name: 1 to 32 of a-z, 0-9, '.', '_' and '-'
    name: String,
    /// The role of the client, as for `dyn cert client`
    #[arg(long, value_name = "reader|writer|admin", hide_possible_values = true,
        value_parser = one_of::<Role>(&ROLES))]
    role: Role,
    /// Limit the role to this bucket; may be repeated [default: all buckets]
    #[arg(long, value_name = "BUCKET")]
    bucket: Vec<String>,
    /// The address of the Redis port for the URL, best with one name for all hosts
    #[arg(long, value_name = "HOST:PORT", value_parser = redis_address, requires = "bucket")]
    redis: Option<String>,
    /// The folder of the authority, as `dyn cert ca` wrote it
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// Days until the token expires, or a time such as 12h
    #[arg(long, value_name = "DAYS", default_value = "30",
        value_parser = |text: &str| parse_days(text, Duration::from_secs(1), 3650))]
    days: Duration,
}

fn redis_address(text: &str) -> Result<String, &'static str> {
    check_address(text).map_err(|_| "write HOST:PORT, for example db.example.com:6379")
}

impl Token {
    pub(super) fn run(self) -> Result<(), CliError> {
        let ca = load_ca(&self.ca)?;
        let mut buckets = self.bucket.clone();
        if self.redis.is_some() {
            let [user] = &self.bucket[..] else {
                return Err(CliError::Usage("a URL names one bucket: give --bucket once".into()));
            };
            if self.role == Role::Admin {
                return Err(CliError::Usage(
                    "Redis clients need no admin: give --role writer".into(),
                ));
            }
            buckets.extend(dynkv_redis::buckets_of(user));
        }
        let name = PeerName::client(ca.cluster(), &self.name, self.role)?.limited_to(buckets)?;
        let token = ca.token(&name, Validity::lasting(self.days))?;
        crate::issued::note(&name);
        note_expiry(&token, None);
        let Some(address) = &self.redis else {
            return files::print(format!("{token}\n").as_bytes(), Access::Private);
        };
        let [certificate, _] = ca_paths(&self.ca);
        let certificate = text::quoted(&certificate.to_string_lossy());
        output::note(format_args!("copy {certificate} to the application, which must trust it"));
        let user = utf8_percent_encode(&self.bucket[0], ENCODED);
        files::print(format!("rediss://{user}:{token}@{address}\n").as_bytes(), Access::Private)
    }
}

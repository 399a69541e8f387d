//! `dyn cert`

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use dynkv_client::net::Credential;
use dynkv_client::net::certs::{CertificateAuthority, Validity, cluster_of_ca, hosts_of};
use dynkv_client::ring::NodeId;
use dynkv_client::typed::parse_time;
use dynkv_daemon::authority::{ca_paths, issue_nodes, load_ca, nodes_in, save_ca};
use dynkv_daemon::config::{NodeFile, place_parser};
use dynkv_daemon::cores::{Cores, node_ids, numbered};

use crate::commands::cert_client::Client;
use crate::commands::cert_token::Token;
use crate::commands::revoke::Revoke;
use crate::connection::block_on;
use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access, refuse_existing};
use crate::{output, text};

pub(super) const ROLES: [&str; 3] = ["reader", "writer", "admin"];

/// A hundred years. Certificates cannot express much more.
const DAYS_MAX: u32 = 36_500;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Reads how long a credential is valid: days, or a time with its unit.
pub(super) fn parse_days(text: &str, least: Duration, days_max: u32) -> Result<Duration, String> {
    parse_time(text, DAY).filter(|time| (least..=DAY * days_max).contains(time)).ok_or_else(|| {
        format!("write a number of days up to {days_max}, or a time such as 12h or 90d")
    })
}

/// Create and revoke the certificates of a cluster
///
/// Each node and each client needs a certificate from the cluster's own authority (CA). It holds
/// the name of the node or client, and what it may do.
#[derive(Debug, Subcommand)]
pub(crate) enum Cert {
    Ca(Ca),
    Node(Node),
    Client(Client),
    Token(Token),
    Revoke(Revoke),
}

/// Create a cluster's certificate authority: DIR/ca.pem and DIR/ca.key
///
/// The key ca.key gives full control over the cluster: keep it off the nodes.
#[derive(Debug, Args)]
pub(crate) struct Ca {
    /// The cluster's name: 1 to 32 of a-z, 0-9, '.', '_' and '-'
    #[arg(long, value_name = "NAME")]
    cluster: String,
    /// The folder to write to
    #[arg(long, value_name = "DIR", value_parser = place_parser())]
    dir: PathBuf,
    #[command(flatten)]
    issue: Issue,
}

/// Issue a node's certificate: DIR/ID.pem, DIR/ID.key and a copy of ca.pem
///
/// A node uses one to two processor cores. For a larger host, --cores issues the certificates of
/// several nodes, ID, ID-2 and so on, into the same two files. `dyn node start` then runs them all.
/// With --force, the nodes of the overwritten file keep their ids.
#[derive(Debug, Args)]
pub(crate) struct Node {
    /// The node's id, which can never be used again: 1 to 64 of a-z, 0-9, '.', '_' and '-'
    id: NodeId,
    /// The processor cores of the host: it runs one node for every two [default: one node, or the
    /// nodes of the certificate that is overwritten]
    #[arg(long, value_name = "C", conflicts_with = "nodes")]
    cores: Option<Cores>,
    /// How many nodes the host runs, in place of --cores. The first node of a new host is ID-1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=64))]
    nodes: Option<u8>,
    #[command(flatten)]
    authority: Authority,
    /// The folder to write to
    #[arg(long, value_name = "DIR", value_parser = place_parser())]
    out: PathBuf,
    #[command(flatten)]
    hosts: Hosts,
    #[command(flatten)]
    issue: Issue,
}

/// The names of an HTTPS listener that presents the certificate.
#[derive(Debug, Args)]
pub(super) struct Hosts {
    /// A host name or address at which HTTP clients reach this process; may be repeated
    /// [default: those of the certificate that is overwritten]
    #[arg(long = "host", value_name = "HOST")]
    names: Vec<String>,
    /// A further such name, beside those of the certificate that is overwritten; may be repeated
    #[arg(long, value_name = "HOST", conflicts_with = "names")]
    add_host: Vec<String>,
}

impl Hosts {
    /// The given names, or else those of the `old` certificate, if it can be read, and the added.
    pub(super) fn or_those_of(self, old: Option<String>) -> Result<Vec<String>, CliError> {
        if !self.names.is_empty() {
            return Ok(self.names);
        }
        if old.is_none() && !self.add_host.is_empty() {
            let text = "--add-host finds no certificate: correct the name or --out, or use --host";
            return Err(CliError::Usage(text.into()));
        }
        let mut names = old.and_then(|pem| hosts_of(&pem).ok()).unwrap_or_default();
        if !names.is_empty() {
            output::note(format_args!("the certificate keeps its hosts: {}", names.join(", ")));
        }
        for added in self.add_host {
            if !names.iter().any(|name| name.eq_ignore_ascii_case(&added)) {
                names.push(added);
            }
        }
        Ok(names)
    }
}

#[derive(Debug, Args)]
pub(super) struct Authority {
    /// The folder of the authority, as `dyn cert ca` wrote it
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// The folder of a second authority whose certificates are accepted, too. Use it while you
    /// replace one authority with another
    #[arg(long, value_name = "DIR")]
    also_trust: Option<PathBuf>,
}

impl Authority {
    /// Reads the authority, and the certificates of all authorities to trust.
    pub(super) fn load(&self) -> Result<(CertificateAuthority, String), CliError> {
        let ca = load_ca(&self.ca)?;
        let mut trusted = ca.cert_pem().to_owned();
        if let Some(other) = &self.also_trust {
            let path = other.join("ca.pem");
            let pem = files::read_text(&path)?;
            if cluster_of_ca(&pem)? != ca.cluster() {
                return Err(CliError::Usage(format!(
                    "{} belongs to another cluster: give the authority that replaces, or is replaced",
                    path.display()
                )));
            }
            trusted.push_str(&pem);
        }
        Ok((ca, trusted))
    }
}

#[derive(Debug, Args)]
pub(super) struct Issue {
    /// Days until the certificate expires, or a time such as 12h [default: 730, and 3650 for an
    /// authority]
    #[arg(long, value_name = "DAYS", value_parser = |text: &str| parse_days(text, Duration::ZERO, DAYS_MAX))]
    days: Option<Duration>,
    /// Overwrite existing files; an overwritten key is lost
    #[arg(long)]
    pub(super) force: bool,
}

impl Issue {
    pub(super) fn validity(&self, days_default: u32) -> Validity {
        Validity::lasting(self.days.unwrap_or(DAY * days_default))
    }
}

impl Cert {
    pub(crate) fn run(self) -> Result<Exit, CliError> {
        match self {
            Cert::Ca(ca) => ca.run(),
            Cert::Node(node) => node.run(),
            Cert::Client(client) => client.run(),
            Cert::Token(token) => token.run(),
            Cert::Revoke(revoke) => return block_on(revoke.run()),
        }?;
        Ok(Exit::Ok)
    }
}

impl Ca {
    fn run(self) -> Result<(), CliError> {
        let ca = CertificateAuthority::create_with(&self.cluster, self.issue.validity(10 * 365))?;
        refuse_existing(&ca_paths(&self.dir), self.issue.force)?;
        save_ca(&ca, &self.dir)?;
        output::line(format_args!("{0}/ca.pem\n{0}/ca.key", self.dir.display()))?;
        let end = SystemTime::now() + self.issue.days.unwrap_or(DAY * 10 * 365);
        output::note(format_args!("valid until {}", humantime::format_rfc3339_seconds(end)));
        output::confirm("next, for each node: `dyn cert node ID --ca DIR --out DIR`");
        Ok(())
    }
}

impl Node {
    fn run(self) -> Result<(), CliError> {
        let (ca, trusted) = self.authority.load()?;
        let paths =
            ["pem", "key"].map(|extension| self.out.join(format!("{}.{extension}", self.id)));
        refuse_existing(&paths, self.issue.force)?;
        let [cert, key] = &paths;
        let old = files::read_text(cert).ok();
        let host = NodeFile::load(&self.out.join("node.toml")).ok();
        if host.is_some() {
            check_cluster(cert, old.as_deref().unwrap_or_default(), ca.cluster())?;
        }
        let present = old.as_deref().map(nodes_in).unwrap_or_default();
        let count = self.cores.map(Cores::nodes).or(self.nodes.map(usize::from));
        let first = match present.first() {
            Some(first) if first.as_str().starts_with(self.id.as_str()) => present.clone(),
            _ if self.nodes.is_some() => vec![numbered(self.id, 1)?],
            _ => vec![self.id],
        };
        let ids = node_ids(self.id, &first, count.unwrap_or(first.len()))?;
        let hosts = self.hosts.or_those_of(old.clone())?;
        let [certificates, keys] = issue_nodes(&ca, &ids, &hosts, self.issue.validity(2 * 365))?;
        let ca_copy = self.out.join("ca.pem");
        let trusted_before = ca_copy.exists().then(|| files::read_text(&ca_copy)).transpose()?;
        if trusted_before.as_ref() != Some(&trusted) {
            // Other keys in this folder may need the certificate of the other authority.
            refuse_existing(std::slice::from_ref(&ca_copy), self.issue.force)?;
            files::write(&ca_copy, trusted.as_bytes(), Access::Public)?;
        }
        files::write(key, keys.as_bytes(), Access::Private)?;
        files::write(cert, certificates.as_bytes(), Access::Public)?;
        output::line(format_args!("{}\n{}\n{}", cert.display(), key.display(), ca_copy.display()))?;
        if let Some(before) = old.as_deref().and_then(|pem| hosts_of(pem).ok()) {
            note_change("hosts", &text::join(before), &text::join(&hosts));
        }
        if let Some(before) = trusted_before {
            note_change("trusted authorities", &authorities(&before), &authorities(&trusted));
        }
        note_expiry(&certificates, old.as_deref());
        let dropped = text::join(present.iter().filter(|id| !ids.contains(id)));
        if !dropped.is_empty() {
            output::note(format_args!(
                "the files no longer have {dropped}: let these nodes leave before you install them"
            ));
        }
        let used = host.as_ref().and_then(|host| host.certificate.as_deref()?.file_name());
        if let Some(used) = used.filter(|used| Some(*used) != cert.file_name()) {
            output::note(format_args!(
                "warning: the node.toml in {} uses {}, and not this certificate: if the name or --out is wrong, remove {} and {}",
                self.out.display(),
                used.display(),
                cert.display(),
                key.display()
            ));
        } else if hosts.is_empty() {
            output::note(
                "the certificate has no host, so HTTPS clients will refuse it: if the node \
                 answers HTTPS with it, issue it again with --host HOST --force",
            );
        }
        // The command for a new configuration would overwrite that of the host.
        output::confirm(if host.is_some() || old.is_some() {
            "next, copy the files to the node's host: a running node reads them by itself"
        } else {
            "next, on the node's host: `dyn node config > node.toml`, then `dyn node start --config node.toml`"
        });
        Ok(())
    }
}

/// Refuses to replace the certificates `old` of a host by those of another cluster, with which its
/// nodes would not start.
fn check_cluster(path: &Path, old: &str, cluster: &str) -> Result<(), CliError> {
    let old = Credential::read_all(old).unwrap_or_default();
    match old.first().map(|credential| credential.name().cluster()) {
        Some(own) if own != cluster => Err(CliError::Refused(format!(
            "nothing was written, because {} is for cluster {own}, and --ca is the authority of cluster {cluster}: give that of {own}",
            path.display()
        ))),
        _ => Ok(()),
    }
}

/// Says when a new certificate or token expires, and when the `old` one did.
pub(super) fn note_expiry(new: &str, old: Option<&str>) {
    let expiry = |text: &str| {
        let end = Credential::read_all(text).ok()?.first()?.not_after();
        Some(humantime::format_rfc3339_seconds(end))
    };
    let before = old.and_then(expiry).map(|it| format!(" (before: {it})")).unwrap_or_default();
    expiry(new).into_iter().for_each(|it| output::note(format_args!("valid until {it}{before}")));
}

/// Says how a renewal has changed `what`, if it has.
pub(super) fn note_change(what: &str, before: &str, now: &str) {
    let [before, now] = [before, now].map(|it| if it.is_empty() { "none" } else { it });
    if before != now {
        output::note(text::printable(&format!("changed {what}: {now} (before: {before})")));
    }
}

/// The number of authorities in a PEM text.
pub(super) fn authorities(pem: &str) -> String {
    pem.matches("BEGIN CERTIFICATE").count().to_string()
}

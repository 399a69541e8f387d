//! `dyn cert client`

use std::path::PathBuf;

use clap::Args;
use dynkv_admin::members::spec::check_address;
use dynkv_client::ClusterFile;
use dynkv_client::net::certs::hosts_of;
use dynkv_client::net::{Credential, PeerName, Role};
use dynkv_daemon::config::place_parser;

use super::cert::{Authority, Hosts, Issue, ROLES, authorities, note_change, note_expiry};
use crate::error::CliError;
use crate::files::{self, Access, refuse_existing};
use crate::typed::one_of;
use crate::{output, text};

const USAGE: &str = "\
dyn cert client [OPTIONS] --role <reader|writer|admin> --ca <DIR> --seed <HOST:PORT> --out <FILE.toml> <NAME>
       dyn cert client [OPTIONS] --ca <DIR> --out <FILE.toml> --force <NAME>";

/// Issue a client's certificate as a cluster file, which is all that `dyn --cluster FILE` and the
/// client library need
///
/// With --force and the same name, the command renews the file. It keeps the role, the buckets, the
/// hosts, the seeds and the region unless you give them anew, and prints what has changed.
#[derive(Debug, Args)]
#[command(override_usage = USAGE)]
pub(crate) struct Client {
    /// The client's name: 1 to 32 of a-z, 0-9, '.', '_' and '-'
    name: String,
    /// What the client may do: a reader reads, a writer also writes, an admin also changes the
    /// cluster
    #[arg(long, value_name = "reader|writer|admin", required_unless_present = "force",
        hide_possible_values = true, value_parser = one_of::<Role>(&ROLES))]
    role: Option<Role>,
    /// Limit the role to this bucket; may be repeated [default: all buckets]
    #[arg(long, value_name = "BUCKET")]
    bucket: Vec<String>,
    /// End the limit to some buckets that the renewed file has
    #[arg(long, conflicts_with = "bucket")]
    all_buckets: bool,
    #[command(flatten)]
    authority: Authority,
    #[command(flatten)]
    hosts: Hosts,
    /// The address of a node; may be repeated, and one that answers is enough
    #[arg(long, required_unless_present = "force", value_name = "HOST:PORT", value_parser = check_address)]
    seed: Vec<String>,
    /// The region in which the client runs
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// The cluster file to write, or - for stdout
    #[arg(long, value_name = "FILE.toml", value_parser = place_parser())]
    out: PathBuf,
    #[command(flatten)]
    issue: Issue,
}

impl Client {
    pub(super) fn run(self) -> Result<(), CliError> {
        let (ca, trusted) = self.authority.load()?;
        let is_replaced = !files::is_stdout(&self.out) && self.out.is_file();
        refuse_existing(std::slice::from_ref(&self.out), self.issue.force || !is_replaced)?;
        let unreadable =
            |error: &_| output::note(format_args!("nothing is kept of the former file: {error}"));
        let old = is_replaced
            .then(|| ClusterFile::load(&self.out).inspect_err(unreadable).ok())
            .flatten();
        let of_cluster = old.as_ref().filter(|file| file.cluster == ca.cluster());
        let name = self.holder(ca.cluster(), of_cluster)?;
        let seeds = match of_cluster {
            _ if !self.seed.is_empty() => self.seed,
            Some(file) => file.seeds.clone(),
            None => return Err(self.lacks("--seed HOST:PORT")),
        };
        let hosts = self.hosts.or_those_of(old.as_ref().map(|file| file.certificate.clone()))?;
        let issued = ca.issue_for(&name, &hosts, self.issue.validity(2 * 365))?;
        crate::issued::note(&name);
        // An authority that the former file does not know belongs to a new cluster.
        let is_known =
            |file: &&ClusterFile| file.ca.contains(ca.cert_pem()) || trusted.contains(&file.ca);
        let mut file = ClusterFile {
            founding: of_cluster.filter(is_known).and_then(|file| file.founding),
            cluster: ca.cluster().to_owned(),
            seeds,
            ca: trusted,
            certificate: issued.cert_pem,
            key: issued.key_pem,
        };
        if let Some(name) = self.region.as_deref().or_else(|| old.as_ref()?.region()) {
            file = file.in_region(name).map_err(CliError::Usage)?;
        }
        let toml = toml::to_string_pretty(&file).expect("the settings are texts and lists");
        files::output(&self.out, toml.as_bytes(), Access::Private)?;
        for ((what, before), (_, now)) in old.iter().flat_map(facts).zip(facts(&file)) {
            note_change(what, &before, &now);
        }
        note_expiry(&file.certificate, old.as_ref().map(|file| &*file.certificate));
        if !files::is_stdout(&self.out) && self.out.is_file() {
            output::line(self.out.display())?;
            output::confirm(format_args!("next: dyn status --cluster {}", self.out.display()));
        }
        Ok(())
    }

    /// The client and its rights. Even a mistyped name keeps the buckets of the `old` file.
    fn holder(&self, cluster: &str, old: Option<&ClusterFile>) -> Result<PeerName, CliError> {
        let old = old.and_then(rights);
        let role = self.role.or(old.as_ref().filter(|it| it.0 == self.name).map(|it| it.1));
        let role = role.ok_or_else(|| self.lacks("--role reader, writer or admin"))?;
        // An admin cannot be limited to some buckets.
        let buckets = match old {
            Some((.., kept))
                if self.bucket.is_empty() && !self.all_buckets && role != Role::Admin =>
            {
                kept
            }
            _ => self.bucket.clone(),
        };
        Ok(PeerName::client(cluster, &self.name, role)?.limited_to(buckets)?)
    }

    fn lacks(&self, option: &str) -> CliError {
        let (path, name) = (self.out.display(), &self.name);
        CliError::Usage(format!(
            "{path} is no cluster file of {name} that could be renewed: add {option}"
        ))
    }
}

/// The name, the role and the buckets in a cluster file, also if its certificate has expired.
fn rights(file: &ClusterFile) -> Option<(String, Role, Vec<String>)> {
    let credential = Credential::read_all(&file.certificate).ok()?.into_iter().next()?;
    let PeerName::Client { name, role, buckets, .. } = &**credential.name() else { return None };
    Some((name.clone(), *role, buckets.iter().cloned().collect()))
}

/// All that a renewal can change.
fn facts(file: &ClusterFile) -> [(&'static str, String); 9] {
    let rights = rights(file).map(|(name, role, buckets)| (name, role.to_string(), buckets));
    let (name, role, buckets) = rights.unwrap_or_default();
    [
        ("cluster", file.cluster.clone()),
        ("founding", text::join(file.founding)),
        ("name", name),
        ("role", role),
        ("buckets", if buckets.is_empty() { "all".into() } else { text::join(buckets) }),
        ("hosts", text::join(hosts_of(&file.certificate).unwrap_or_default())),
        ("seeds", text::join(&file.seeds)),
        ("region", text::join(file.region())),
        ("trusted authorities", authorities(&file.ca)),
    ]
}

//! `dyn cluster init`

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use dynkv_admin::members::spec::{MemberSpec, split_address};
use dynkv_client::ClusterFile;
use dynkv_client::net::certs::{CertificateAuthority, Validity};
use dynkv_client::net::{PeerName, Role};
use toml::Value;

use crate::authority::{ca_paths, load_ca, save_ca};
use crate::daemon::config::{NodeFile, TEMPLATE};
use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access};
use crate::output;
use crate::text::printable;
use crate::typed::place_parser;

/// The admin's cluster file. It is written last, so hosts that come after it are added ones.
const CLUSTER_FILE: &str = "ops.toml";
const CA_FOLDER: &str = "ca";

/// Write all files for a cluster on several hosts, and print the remaining steps
///
/// DIR/ID has the certificate and the configuration of a host, DIR/ops.toml is an admin's cluster
/// file, and DIR/ca the certificate authority: keep that off the hosts. No host is contacted.
///
/// It is safe to repeat the command, because it overwrites nothing. Repeat it with another host to
/// get the folder of a node that joins the cluster.
#[derive(Debug, Args)]
pub(super) struct Init {
    /// The cluster's name: 1 to 32 of a-z, 0-9, '.', '_' and '-'
    name: String,
    /// The name or IP address of each host. ID is that of its node [default: the name up to its
    /// first dot; n1, n2 and so on for addresses]
    #[arg(required = true, value_name = "[ID=]HOST[,zone=Z][,weight=W]")]
    hosts: Vec<String>,
    /// The folder to write to [default: the cluster's name]
    #[arg(long, value_name = "DIR", value_parser = place_parser())]
    out: Option<PathBuf>,
    /// A further name at which HTTPS clients reach the hosts, such as that of a load balancer; may
    /// be repeated
    #[arg(long, value_name = "HOST")]
    alias: Vec<String>,
    /// The port (UDP) for nodes and `dyn`
    #[arg(long, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// The port (TCP) for HTTPS
    #[arg(long, value_name = "PORT", default_value_t = 7480, value_parser = clap::value_parser!(u16).range(1..))]
    http_port: u16,
    /// The folder for the data on each host
    #[arg(long, value_name = "DIR", default_value = "/var/lib/dynkv", value_parser = place_parser())]
    data_dir: PathBuf,
}

/// A file to write.
type Planned = (PathBuf, String, Access);

/// Whether a cluster's name has a dot, or differs from all hosts only by its number.
fn is_like_a_host(name: &str, hosts: &[MemberSpec]) -> bool {
    fn stem(name: &str) -> Option<&str> {
        Some(name.trim_end_matches(|c: char| c.is_ascii_digit())).filter(|stem| *stem != name)
    }
    name.contains('.')
        || stem(name).is_some() && hosts.iter().all(|host| stem(name_of(host)) == stem(name))
}

impl Init {
    pub(super) fn run(self) -> Result<Exit, CliError> {
        let hosts = parse_hosts(&self.hosts, self.port)?;
        let out = self.out.clone().unwrap_or_else(|| self.name.clone().into());
        let (ca_folder, cluster_file) = (out.join(CA_FOLDER), out.join(CLUSTER_FILE));
        let earlier = cluster_file.exists().then(|| ClusterFile::load(&cluster_file));
        let earlier = earlier.transpose().map_err(CliError::ClusterFile)?;
        let joins = earlier.is_some();
        // Certificates of a new authority would not fit those that exist.
        let has_ca = joins
            || ca_paths(&ca_folder)[0].exists()
            || hosts.iter().any(|host| out.join(host.member.id.as_str()).exists());
        if !has_ca && is_like_a_host(&self.name, &hosts) {
            return Err(CliError::Usage(format!(
                "nothing was written, because {} looks like a host: put the cluster's name \
                 first, as in `dyn cluster init shop HOST...`. If it is the name, run `dyn cert \
                 ca --cluster NAME --dir {}` first",
                printable(&self.name),
                ca_folder.display()
            )));
        }
        let ca = match has_ca {
            true => load_ca(&ca_folder)?,
            false => CertificateAuthority::create_with(&self.name, Validity::days(10 * 365))?,
        };
        if ca.cluster() != self.name {
            return Err(CliError::Refused(format!(
                "nothing was written, because {} belongs to cluster {}: choose another --out",
                out.display(),
                ca.cluster()
            )));
        }
        let (seeds, trusted) = match earlier {
            Some(file) => (file.seeds, file.ca),
            None => (hosts.iter().map(|host| host.address.clone()).collect(), ca.cert_pem().into()),
        };

        // Nothing is written until all hosts are accepted.
        let (mut planned, mut joining, mut founding) = (Vec::new(), Vec::new(), Vec::new());
        for host in &hosts {
            let folder = out.join(host.member.id.as_str());
            let configuration = folder.join("node.toml");
            let is_added = if configuration.exists() {
                check_unchanged(&configuration, host)?
            } else {
                planned.extend(self.certificates(&ca, host, &folder)?);
                planned.push((folder.join("ca.pem"), trusted.clone(), Access::Public));
                let text = self.configuration(host, &seeds, joins);
                planned.push((configuration, text, Access::Public));
                joins
            };
            if is_added { &mut joining } else { &mut founding }.push(host);
        }
        if !has_ca {
            save_ca(&ca, &ca_folder)?;
        }
        for (path, text, access) in &planned {
            files::write(path, text.as_bytes(), *access)?;
        }
        if !joins {
            let name = PeerName::client(ca.cluster(), "ops", Role::Admin)?;
            let issued = ca.issue(&name, Validity::days(2 * 365))?;
            let file = ClusterFile {
                founding: None,
                cluster: self.name.clone(),
                seeds,
                ca: trusted,
                certificate: issued.cert_pem,
                key: issued.key_pem,
            };
            file.save(&cluster_file).map_err(CliError::ClusterFile)?;
        }
        if planned.is_empty() {
            output::note(format_args!("{} has all of these hosts already", out.display()));
        }
        output::line(self.steps(&out, &founding, &joining))?;
        Ok(Exit::Ok)
    }

    fn certificates(
        &self,
        ca: &CertificateAuthority,
        host: &MemberSpec,
        folder: &Path,
    ) -> Result<[Planned; 2], CliError> {
        let id = host.member.id;
        let [certificate, key] = ["pem", "key"].map(|end| folder.join(format!("{id}.{end}")));
        // A key alone is left from an interrupted run, and of no use.
        if certificate.exists() {
            return Err(CliError::Refused(format!(
                "nothing was written, because {} exists without node.toml: move the folder away, or give the host another id",
                certificate.display()
            )));
        }
        let names = [&[name_of(host).to_owned()], &self.alias[..]].concat();
        let name = PeerName::node(ca.cluster(), id)?;
        let issued = ca.issue_for(&name, &names, Validity::days(2 * 365))?;
        Ok([(key, issued.key_pem, Access::Private), (certificate, issued.cert_pem, Access::Public)])
    }

    /// The commented configuration file, with the settings of `host`.
    fn configuration(&self, host: &MemberSpec, seeds: &[String], joins: bool) -> String {
        let MemberSpec { member, address } = host;
        let any: IpAddr = match address.starts_with('[') {
            true => Ipv6Addr::UNSPECIFIED.into(),
            false => Ipv4Addr::UNSPECIFIED.into(),
        };
        let listen = |port| SocketAddr::new(any, port).to_string().into();
        let given = |text: &str| (!text.is_empty()).then(|| text.into());
        let setting = |name: &str| -> Option<Value> {
            match name {
                "data_dir" => Some(self.data_dir.to_string_lossy().as_ref().into()),
                "listen" => Some(listen(self.port)),
                "advertise" => given(address),
                "seeds" => Some(seeds.to_vec().into()),
                "certificate" => Some(format!("{}.pem", member.id).into()),
                "key" => Some(format!("{}.key", member.id).into()),
                "http" => Some(listen(self.http_port)),
                "join" => joins.then_some(true.into()),
                "zone" => given(&member.zone),
                "host" => given(&member.host),
                "weight" => (member.weight != 1).then(|| member.weight.into()),
                _ => None,
            }
        };
        let line = |line: &str| {
            let name = line.trim_start_matches('#').split(" = ").next().unwrap_or_default();
            setting(name).map_or_else(|| format!("{line}\n"), |value| format!("{name} = {value}\n"))
        };
        TEMPLATE.lines().map(line).collect()
    }

    /// What remains to be done.
    fn steps(&self, out: &Path, founding: &[&MemberSpec], joining: &[&MemberSpec]) -> String {
        let path = |name: &str| quoted(&out.join(name).to_string_lossy());
        let mut text = format!(
            "Keep {} off the hosts: its key gives full control over the cluster.\n\n\
             1. Install dynkv on each host, and open the ports {} (UDP) and {} (TCP).\n\
             2. Copy the folders to their hosts:\n",
            path(CA_FOLDER),
            self.port,
            self.http_port
        );
        for host in founding.iter().chain(joining) {
            let _ = writeln!(text, "     {} to {}", path(host.member.id.as_str()), name_of(host));
        }
        let _ = write!(
            text,
            "3. On each host, in its folder:\n     \
             sudo install -m 640 -g dynkv * /etc/dynkv/ && sudo systemctl enable --now dynkv\n   \
             Without the package: dyn node start --config node.toml\n\
             4. Here:\n     export DYN_CLUSTER={}\n",
            path(CLUSTER_FILE)
        );
        if !joining.is_empty() {
            return text + "     dyn transfers    # added nodes join by themselves";
        }
        text += "     dyn cluster create";
        for MemberSpec { member, address } in founding {
            let mut spec = format!("{}={address}", member.id);
            let weight = if member.weight == 1 { String::new() } else { member.weight.to_string() };
            for (name, value) in
                [("zone", &*member.zone), ("host", &member.host), ("weight", &weight)]
            {
                if !value.is_empty() {
                    let _ = write!(spec, ",{name}={value}");
                }
            }
            let _ = write!(text, " \\\n       --member {}", quoted(&spec));
        }
        text
    }
}

/// Checks that the configuration at `path` is that of `host`. Returns whether its node joins.
fn check_unchanged(
    path: &Path,
    MemberSpec { member, address }: &MemberSpec,
) -> Result<bool, CliError> {
    let file = NodeFile::load(path)?;
    let (zone, weight) = (file.zone.unwrap_or_default(), file.weight.unwrap_or(1));
    if file.advertise.as_ref() == Some(address) && *zone == *member.zone && weight == member.weight
    {
        return Ok(file.join);
    }
    Err(CliError::Refused(format!(
        "nothing was written, because {} has another address, zone or weight for node {}: give a new host an unused id (ID=HOST), or begin a new cluster with another --out",
        path.display(),
        member.id
    )))
}

fn parse_hosts(texts: &[String], port: u16) -> Result<Vec<MemberSpec>, CliError> {
    let mut hosts: Vec<MemberSpec> = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        let wrong = |why: &str| CliError::Usage(format!("the host '{}' {why}", printable(text)));
        let (head, options) = text.split_at(text.find(',').unwrap_or(text.len()));
        let (id, name) = head.split_once('=').map_or((None, head), |(id, name)| (Some(id), name));
        let name = name.to_ascii_lowercase();
        let is_label = |label: &str| {
            !label.is_empty()
                && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        };
        let (default_id, address) = match name.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() => {
                (format!("n{}", index + 1), SocketAddr::new(ip, port).to_string())
            }
            Err(_) if name.split('.').all(is_label) => {
                (name.split('.').next().unwrap_or_default().into(), format!("{name}:{port}"))
            }
            _ => return Err(wrong("is no name or IP address of a host: give a port with --port")),
        };
        let host: MemberSpec =
            format!("{}={address}{options}", id.unwrap_or(&default_id)).parse()?;
        let id = host.member.id;
        if [CA_FOLDER, CLUSTER_FILE].contains(&id.as_str()) || id.as_str().starts_with('.') {
            return Err(wrong(&format!("cannot have the folder {id}: give it an id with ID=HOST")));
        }
        if hosts.iter().any(|other| other.address == host.address) {
            return Err(wrong("is named twice: name each host once"));
        }
        if hosts.iter().any(|other| other.member.id == id) {
            return Err(wrong(&format!("has the id {id} of another: give it one with ID=HOST")));
        }
        hosts.push(host);
    }
    Ok(hosts)
}

/// The name or IP address of a host, as certificates have it.
fn name_of(host: &MemberSpec) -> &str {
    split_address(&host.address).0.trim_matches(['[', ']'])
}

/// `word` for a shell.
fn quoted(word: &str) -> String {
    match word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=,".contains(c)) {
        true => word.into(),
        false => format!("'{}'", printable(word).replace('\'', r"'\''")),
    }
}

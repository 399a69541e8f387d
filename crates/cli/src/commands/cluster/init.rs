//! `dyn cluster init`

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Display, Write as _};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use dynkv_admin::members::spec::{MemberSpec, split_address};
use dynkv_client::ClusterFile;
use dynkv_client::net::certs::{CertificateAuthority, Validity, hosts_of};
use dynkv_client::net::{Identity, PeerName, Role};
use dynkv_client::ring::Member;
use dynkv_daemon::authority::{ca_paths, issue_nodes, load_ca, nodes_in, save_ca};
use dynkv_daemon::config::{NodeFile, TEMPLATE, place_parser};
use dynkv_daemon::cores::{Cores, HostSpec, node_ids, partitions_for};
use toml::Value;

use crate::connection::named_file;
use crate::error::CliError;
use crate::exit::Exit;
use crate::files::{self, Access};
use crate::output;
use crate::text::{join, printable, quoted};

/// The admin's cluster file. It is written last, so hosts that come after it are added ones.
const CLUSTER_FILE: &str = "ops.toml";
const CA_FOLDER: &str = "ca";

/// Write all files for a cluster on several hosts, and print the remaining steps
///
/// DIR/ID has the certificate and the configuration of a host, DIR/ops.toml is an admin's cluster
/// file, and DIR/ca the certificate authority: keep that off the hosts. No host is contacted.
///
/// It is safe to repeat the command. Repeat it with another host to get the folder of a host that
/// joins the cluster, or with more cores to add nodes to the folder of a host. An existing host
/// keeps its other settings, and stderr names those that differ from the options.
#[derive(Debug, Args)]
pub(crate) struct Init {
    /// The cluster's name: 1 to 32 of a-z, 0-9, '.', '_' and '-'
    name: String,
    /// The name or IP address of each host. ID is that of its node [default: the name up to its
    /// first dot; n1, n2 and so on for addresses]
    #[arg(required = true, value_name = "[ID=]HOST[,zone=Z][,weight=W][,cores=C]")]
    hosts: Vec<String>,
    /// The processor cores of each host without cores=C. A host runs one node for every two cores,
    /// all in one process [default: one node]
    #[arg(long, value_name = "C")]
    cores: Option<Cores>,
    /// The folder to write to [default: the cluster's name]
    #[arg(long, value_name = "DIR", value_parser = place_parser())]
    out: Option<PathBuf>,
    /// A further name at which HTTPS and Redis clients reach the hosts, such as one name for all of
    /// them; may be repeated. Hosts that DIR has already do not get it: stderr says how to add it.
    /// A new host also gets the further names that all hosts in DIR have
    #[arg(long, value_name = "HOST")]
    alias: Vec<String>,
    /// The port (UDP) for nodes and `dyn`. Further nodes of a host take the following ports
    #[arg(long, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// The port (TCP) for HTTPS
    #[arg(long, value_name = "PORT", default_value_t = 7480, value_parser = clap::value_parser!(u16).range(1..))]
    http_port: u16,
    /// The port (TCP) for Redis clients, usually 6379 [default: none]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    redis_port: Option<u16>,
    /// The folder for the data on each host
    #[arg(long, value_name = "DIR", default_value = "/var/lib/dynkv", value_parser = place_parser())]
    data_dir: PathBuf,
}

/// A file to write.
type Planned = (PathBuf, String, Access);

/// The hosts, by the steps that remain for them.
#[derive(Default)]
struct Groups<'a> {
    founding: Vec<&'a HostSpec>,
    joining: Vec<&'a HostSpec>,
    /// Hosts that get more nodes.
    growing: Vec<&'a HostSpec>,
}

/// Whether a cluster's name has a dot, or differs from all hosts only by its number.
fn is_like_a_host(name: &str, hosts: &[HostSpec]) -> bool {
    fn stem(name: &str) -> Option<&str> {
        Some(name.trim_end_matches(|c: char| c.is_ascii_digit())).filter(|stem| *stem != name)
    }
    name.contains('.')
        || stem(name).is_some() && hosts.iter().all(|host| stem(name_of(host)) == stem(name))
}

impl Init {
    pub(super) fn run(self) -> Result<Exit, CliError> {
        if self.redis_port == Some(self.http_port) {
            return Err(CliError::Usage("HTTPS has that port: choose another --redis-port".into()));
        }
        let out = self.out.clone().unwrap_or_else(|| self.name.clone().into());
        let mut hosts = parse_hosts(&self.hosts, self.port, self.cores, &out)?;
        let (ca_folder, cluster_file) = (out.join(CA_FOLDER), out.join(CLUSTER_FILE));
        let earlier = cluster_file.exists().then(|| ClusterFile::load(&cluster_file));
        let earlier = earlier.transpose()?;
        let joins = earlier.is_some();
        let folders =
            Vec::from_iter(hosts.iter().map(|host| out.join(host.first.member.id.as_str())));
        // Certificates of a new authority would not fit those that exist.
        let has_ca = joins
            || ca_paths(&ca_folder)[0].exists()
            || folders.iter().any(|folder| is_occupied(folder));
        if !has_ca && is_like_a_host(&self.name, &hosts) {
            return Err(CliError::Usage(format!(
                "nothing was written, because {} looks like a host: put the cluster's name \
                 first, as in `dyn cluster init shop HOST...`. If it is the name, run `dyn cert \
                 ca --cluster NAME --dir {}` first",
                printable(&self.name),
                ca_folder.display()
            )));
        }
        if !has_ca && self.out.is_none() {
            self.check_no_namesake()?;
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
            None => (
                hosts.iter().map(|host| host.first.address.clone()).collect(),
                ca.cert_pem().into(),
            ),
        };

        // Nothing is written until all hosts are accepted.
        check_ids(&out, &hosts)?;
        let (mut planned, mut groups) = (Vec::new(), Groups::default());
        let mut warnings = Vec::new();
        let written = written_hosts(&out);
        let aliases = self.aliases(&out, &written);
        for host in &mut hosts {
            let folder = out.join(host.first.member.id.as_str());
            let configuration = folder.join("node.toml");
            let group = if configuration.exists() {
                let file = check_unchanged(&configuration, &host.first)?;
                warnings.extend(self.kept_settings(&configuration, &file, host));
                let added = grow(&ca, host, &folder)?;
                host.cores = host.cores.or(file.cores);
                let has_grown = !added.is_empty();
                planned.extend(added);
                match (has_grown, file.join) {
                    (true, _) => &mut groups.growing,
                    (false, true) => &mut groups.joining,
                    (false, false) => &mut groups.founding,
                }
            } else {
                warnings.extend(self.unlike_others(&out, &written, host));
                planned.extend(certificates(&ca, host, &aliases, &folder)?);
                planned.push((folder.join("ca.pem"), trusted.clone(), Access::Public));
                let text = self.configuration(host, &seeds, joins);
                planned.push((configuration, text, Access::Public));
                if joins { &mut groups.joining } else { &mut groups.founding }
            };
            group.push(host);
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
            crate::issued::note(&name);
            let file = ClusterFile {
                founding: None,
                cluster: self.name.clone(),
                seeds,
                ca: trusted,
                certificate: issued.cert_pem,
                key: issued.key_pem,
            };
            file.save(&cluster_file)?;
        }
        if !has_ca {
            let out = printable(&out.to_string_lossy());
            output::note(format_args!("{} is a new cluster, with a new CA in {out}", self.name));
        }
        if planned.is_empty() {
            output::note(format_args!(
                "{} has all of these hosts already. A host that has left the cluster does not start from its old folder, and can return only with a new id: name it as NEW_ID=HOST",
                out.display()
            ));
        }
        if folders.iter().all(|folder| is_mount_point(folder)) {
            output::line("the volume of each host has its files")?;
        } else {
            output::line(self.steps(&out, &groups))?;
        }
        warnings.into_iter().chain(self.missing_aliases(&out)).for_each(output::note);
        Ok(Exit::Ok)
    }

    /// Refuses a second cluster with the name of one that is in use here. The operator has probably
    /// wanted to add a host, and is in the wrong folder.
    fn check_no_namesake(&self) -> Result<(), CliError> {
        let near = [CLUSTER_FILE.into(), Path::new("..").join(CLUSTER_FILE)];
        let has_name =
            |path: &PathBuf| ClusterFile::load(path).is_ok_and(|it| it.cluster == self.name);
        let Some(file) = named_file().into_iter().chain(near).find(has_name) else { return Ok(()) };
        let folder = file.parent().map(|it| Path::new(".").join(it)).unwrap_or_default();
        let out = match fs::canonicalize(folder) {
            Ok(folder) if folder.join(CA_FOLDER).exists() => quoted(&folder.to_string_lossy()),
            _ => "with the folder of its files".into(),
        };
        Err(CliError::Refused(format!(
            "nothing was written, because the cluster {0} of {1} is not in the folder ./{0}: to add a host to it, add --out {out}. For a second cluster with this name and a new CA, add --out with a new folder",
            self.name,
            file.display()
        )))
    }

    /// A warning if the configuration `file` at `path` differs from the options.
    fn kept_settings(&self, path: &Path, file: &NodeFile, host: &HostSpec) -> Option<String> {
        // Loading resolves a relative path against the folder of the file.
        let data_dir = path.with_file_name("").join(&self.data_dir);
        let settings = [
            ("data_dir", file.data_dir == Some(data_dir)),
            ("http", file.http.map(|it| it.port()) == Some(self.http_port)),
            (
                "redis",
                self.redis_port.is_none_or(|port| file.redis.map(|it| it.port()) == Some(port)),
            ),
            ("host", file.host.as_deref().unwrap_or_default() == host.first.member.host),
        ];
        let kept = join(settings.iter().filter(|(_, is_same)| !is_same).map(|it| it.0));
        let path = quoted(&path.to_string_lossy());
        (!kept.is_empty()).then(|| {
            format!("warning: {path} keeps its own {kept}: only new hosts get these options. To change them, edit that file. Before you change data_dir, stop the host and move its data")
        })
    }

    /// Warnings if a new `host` looks like a slip beside the hosts that are `written` already.
    fn unlike_others(
        &self,
        out: &Path,
        written: &BTreeMap<String, NodeFile>,
        host: &HostSpec,
    ) -> Vec<String> {
        let MemberSpec { member, address } = &host.first;
        let id = member.id;
        let mut warnings = Vec::new();
        let has_address = |(_, file): &(_, &NodeFile)| file.advertise.as_ref() == Some(address);
        if let Some((other, _)) = written.iter().find(has_address) {
            warnings.push(format!("the new host {id} has the address of {other}"));
        }
        let zone = |zone: &str| if zone.is_empty() { "default".into() } else { printable(zone) };
        let zones = written.values().map(|file| zone(file.zone.as_deref().unwrap_or_default()));
        let zones = BTreeSet::from_iter(zones);
        let own = zone(&member.zone);
        if !zones.is_empty() && !zones.contains(&own) {
            warnings.push(format!("{id} begins the new zone {own}, beside {}", join(zones)));
        }
        let port = |address: Option<SocketAddr>| address.map(|it| it.port());
        let is_shared =
            |has_it: &dyn Fn(&NodeFile) -> bool| written.is_empty() || written.values().any(has_it);
        let options = [
            ("--port", is_shared(&|it| port(it.listen) == Some(self.port))),
            ("--http-port", is_shared(&|it| port(it.http) == Some(self.http_port))),
            ("--redis-port", is_shared(&|it| port(it.redis) == self.redis_port)),
            // Loading puts the folder of the host before a relative path.
            (
                "--data-dir",
                is_shared(&|it| it.data_dir.iter().any(|it| it.ends_with(&self.data_dir))),
            ),
        ];
        let unlike = join(options.iter().filter(|(_, is_shared)| !is_shared).map(|it| it.0));
        if !unlike.is_empty() {
            warnings.push(format!("{id} differs from all other hosts in {unlike}"));
        }
        let folder = quoted(&out.join(id.as_str()).to_string_lossy());
        let advice =
            format!("if that is a slip, remove the folder {folder}, and run the corrected command");
        warnings.into_iter().map(|warning| format!("warning: {warning}: {advice}")).collect()
    }

    /// The further names of a new host: the given ones, and those that all `written` hosts have
    /// beside their own. A client that reaches a host by a name that it lacks would refuse it.
    fn aliases(&self, out: &Path, written: &BTreeMap<String, NodeFile>) -> Vec<String> {
        let further = |(id, file): (&String, &NodeFile)| {
            let own = split_address(file.advertise.as_ref()?).0.trim_matches(['[', ']']);
            let mut names = names_in_certificate(out, id)?;
            names.retain(|name| !name.eq_ignore_ascii_case(own));
            Some(names)
        };
        let shared = written.iter().filter_map(further).reduce(|mut shared, names| {
            shared.retain(|name| has_name(&names, name));
            shared
        });
        let mut aliases = shared.unwrap_or_default();
        aliases.retain(|name| !has_name(&self.alias, name));
        aliases.extend_from_slice(&self.alias);
        aliases
    }

    /// A warning if hosts in `out` lack an alias, with a command for each of them.
    fn missing_aliases(&self, out: &Path) -> Option<String> {
        let path = |name: &str| quoted(&out.join(name).to_string_lossy());
        let command = |id: String| {
            let mut names = names_in_certificate(out, &id)?;
            let count = names.len();
            for alias in &self.alias {
                let alias = alias.parse().map_or(alias.clone(), |ip: IpAddr| ip.to_string());
                if !has_name(&names, &alias) {
                    names.push(alias);
                }
            }
            let hosts = String::from_iter(names.iter().map(|it| format!(" --host {}", quoted(it))));
            (names.len() > count).then(|| {
                format!(
                    "\n  dyn cert node {} --ca {} --out {} --force{hosts}",
                    quoted(&id),
                    path(CA_FOLDER),
                    path(&id)
                )
            })
        };
        let commands = String::from_iter(written_hosts(out).into_keys().filter_map(command));
        (!commands.is_empty()).then(|| {
            format!(
                "warning: existing hosts do not get --alias. Issue their certificates again, and \
                 copy their folders to them:{commands}"
            )
        })
    }

    /// The commented configuration file, with the settings of `host`.
    fn configuration(&self, host: &HostSpec, seeds: &[String], joins: bool) -> String {
        let MemberSpec { member, address } = &host.first;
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
                "cores" => host.cores.map(|cores| i64::from(cores.0.get()).into()),
                "http" => Some(listen(self.http_port)),
                "redis" => self.redis_port.map(listen),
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
    fn steps(&self, out: &Path, Groups { founding, joining, growing }: &Groups) -> String {
        let path = |name: &str| quoted(&out.join(name).to_string_lossy());
        let all = || founding.iter().chain(joining).chain(growing);
        let ports = match all().map(|host| host.nodes()).max().unwrap_or(1) {
            1 => self.port.to_string(),
            most => format!("{} to {}", self.port, usize::from(self.port) + most - 1),
        };
        let tcp = join([self.http_port].into_iter().chain(self.redis_port));
        let mut text = format!(
            "Keep {} off the hosts: its key gives full control over the cluster.\n\n\
             1. Install dynkv on each host, and open the ports {ports} (UDP) and {tcp} (TCP).\n\
             2. Copy the folders to their hosts:\n",
            path(CA_FOLDER)
        );
        for host in all() {
            let (folder, name) = (path(host.first.member.id.as_str()), name_of(host));
            let _ = match host.nodes() {
                1 => writeln!(text, "     {folder} to {name}"),
                nodes => writeln!(text, "     {folder} to {name} ({nodes} nodes)"),
            };
        }
        text += "3. On each host, in its folder:\n     \
                 sudo install -m 640 -g dynkv * /etc/dynkv/ && sudo systemctl enable --now dynkv\n   \
                 Without the package: dyn node start --config node.toml\n";
        if !growing.is_empty() {
            text += "   A process that runs already notices the files, and starts its new nodes.\n";
        }
        // Absolute, so that it holds in other folders.
        let here = if out.is_absolute() { "" } else { "\"$PWD\"/" };
        let _ = writeln!(text, "4. Here:\n     export DYN_CLUSTER={here}{}", path(CLUSTER_FILE));
        if !joining.is_empty() || !growing.is_empty() {
            return text + "     dyn transfers    # added nodes join by themselves";
        }
        text += "     dyn cluster create";
        let nodes = founding.iter().map(|host| host.nodes()).sum();
        if nodes > founding.len() {
            let _ = write!(text, " --partitions {}", partitions_for(nodes));
        }
        for HostSpec { first: MemberSpec { member, address }, cores } in founding {
            let mut spec = format!("{}={address}", member.id);
            let weight = if member.weight == 1 { String::new() } else { member.weight.to_string() };
            let cores = cores.map(|cores| cores.0.to_string()).unwrap_or_default();
            for (name, value) in [
                ("zone", &member.zone),
                ("host", &member.host),
                ("weight", &weight),
                ("cores", &cores),
            ] {
                if !value.is_empty() {
                    let _ = write!(spec, ",{name}={value}");
                }
            }
            let _ = write!(text, " \\\n       --member {}", quoted(&spec));
        }
        text
    }
}

fn certificates(
    ca: &CertificateAuthority,
    host: &HostSpec,
    aliases: &[String],
    folder: &Path,
) -> Result<[Planned; 2], CliError> {
    let id = host.first.member.id;
    let [certificate, key] = ["pem", "key"].map(|end| folder.join(format!("{id}.{end}")));
    // A key alone is left from an interrupted run, and of no use.
    if certificate.exists() {
        return Err(CliError::Refused(format!(
            "nothing was written, because {} exists without node.toml: move the folder away, or give the host another id",
            certificate.display()
        )));
    }
    let names = [&[name_of(host).to_owned()], aliases].concat();
    let ids = node_ids(id, &[], host.nodes())?;
    let [certificates, keys] = issue_nodes(ca, &ids, &names, Validity::days(2 * 365))?;
    Ok([(key, keys, Access::Private), (certificate, certificates, Access::Public)])
}

fn names_in_certificate(out: &Path, id: &str) -> Option<Vec<String>> {
    hosts_of(&fs::read_to_string(out.join(id).join(format!("{id}.pem"))).ok()?).ok()
}

fn has_name(names: &[String], wanted: &str) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(wanted))
}

/// Whether `folder` exists, and is not known to be empty, as a new volume is.
fn is_occupied(folder: &Path) -> bool {
    match fs::read_dir(folder) {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => folder.exists(),
    }
}

/// Whether a volume is mounted at `folder`. The Compose file shares such a volume with the
/// container of a host, so there is nothing to copy or to install.
fn is_mount_point(folder: &Path) -> bool {
    let Ok(folder) = fs::canonicalize(folder) else { return false };
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    points.any(|point| Path::new(point) == folder)
}

/// The changed files of a host that gets more nodes; none if it has them all. The nodes that it has
/// keep their certificates.
fn grow(
    ca: &CertificateAuthority,
    host: &HostSpec,
    folder: &Path,
) -> Result<Vec<Planned>, CliError> {
    let Some(cores) = host.cores else { return Ok(Vec::new()) };
    let id = host.first.member.id;
    let [certificate, key] = ["pem", "key"].map(|end| folder.join(format!("{id}.{end}")));
    let mut certificates = files::read_text(&certificate)?;
    let present = nodes_in(&certificates);
    if present.len() > cores.nodes() {
        return Err(CliError::Refused(format!(
            "nothing was written, because host {id} has {} nodes already: give it at least {} cores",
            present.len(),
            2 * present.len()
        )));
    }
    let ids = node_ids(id, &present, cores.nodes())?;
    let new = &ids[present.len()..];
    let configuration = folder.join("node.toml");
    // An interrupted run may have written the certificates, but not the configuration.
    let configured = NodeFile::load(&configuration)?.cores;
    if new.is_empty() && configured.map_or(1, Cores::nodes) == cores.nodes() {
        return Ok(Vec::new());
    }
    let added = issue_nodes(ca, new, &hosts_of(&certificates)?, Validity::days(2 * 365))?;
    certificates += &added[0];
    let keys = files::read_text(&key)? + &added[1];
    let trusted = files::read_text(&folder.join("ca.pem"))?;
    Identity::all_from_pem(&trusted, &certificates, &keys).map_err(|error| {
        CliError::Refused(format!(
            "nothing was written, because the certificates in {} cannot be extended ({error}): first issue them again with `dyn cert node {id} --ca CA --out DIR --force`",
            folder.display()
        ))
    })?;
    let text = with_setting(&files::read_text(&configuration)?, "cores", cores.0);
    Ok(vec![
        (key, keys, Access::Private),
        (certificate, certificates, Access::Public),
        (configuration, with_setting(&text, "join", true), Access::Public),
    ])
}

/// The configuration `text` with this setting, in the place of its line or of its comment.
fn with_setting(text: &str, name: &str, value: impl Display) -> String {
    let mut lines: Vec<&str> = text.lines().collect();
    let find = |name: &str| {
        lines.iter().position(|line| line.split_once('=').is_some_and(|it| it.0.trim() == name))
    };
    let setting = format!("{name} = {value}");
    match find(name).or_else(|| find(&format!("#{name}"))) {
        Some(at) => lines[at] = &setting,
        None => lines.push(&setting),
    }
    lines.join("\n") + "\n"
}

/// Checks that no node of `hosts` has the id of a node of another host, also of one in `out`.
fn check_ids(out: &Path, hosts: &[HostSpec]) -> Result<(), CliError> {
    let mut owners = BTreeMap::new();
    for entry in fs::read_dir(out).into_iter().flatten().flatten() {
        let host = entry.file_name().to_string_lossy().into_owned();
        let file = fs::read_to_string(entry.path().join(format!("{host}.pem")));
        owners.extend(nodes_in(&file.unwrap_or_default()).into_iter().map(|id| (id, host.clone())));
    }
    for host in hosts {
        let name = host.first.member.id.to_string();
        for MemberSpec { member: Member { id, .. }, .. } in host.members()? {
            if let Some(other) = owners.insert(id, name.clone()).filter(|other| *other != name) {
                return Err(CliError::Usage(format!(
                    "nothing was written, because the hosts {other} and {name} would both have a node {id}: give the new host another id with ID=HOST"
                )));
            }
        }
    }
    Ok(())
}

/// Checks that the configuration at `path` is that of `host`. Returns its settings.
fn check_unchanged(
    path: &Path,
    MemberSpec { member, address }: &MemberSpec,
) -> Result<NodeFile, CliError> {
    let file = NodeFile::load(path)?;
    let (zone, weight) = (file.zone.clone().unwrap_or_default(), file.weight.unwrap_or(1));
    if file.advertise.as_ref() == Some(address) && *zone == *member.zone && weight == member.weight
    {
        return Ok(file);
    }
    Err(CliError::Refused(format!(
        "nothing was written, because {} has another address, zone or weight for node {}: repeat those of an existing host, give a new host an unused id (ID=HOST), or begin a new cluster with another --out",
        path.display(),
        member.id
    )))
}

/// The folders in `out` that have a host's configuration, each with its settings.
fn written_hosts(out: &Path) -> BTreeMap<String, NodeFile> {
    let host = |entry: fs::DirEntry| {
        let file = NodeFile::load(&entry.path().join("node.toml")).ok()?;
        Some((entry.file_name().into_string().ok()?, file))
    };
    fs::read_dir(out).into_iter().flatten().flatten().filter_map(host).collect()
}

fn parse_hosts(
    texts: &[String],
    port: u16,
    cores: Option<Cores>,
    out: &Path,
) -> Result<Vec<HostSpec>, CliError> {
    let written = written_hosts(out);
    // New numbers follow the highest one, because a gap may be the id of a departed node.
    let numbers = written.keys().filter_map(|id| id.strip_prefix('n')?.parse::<u32>().ok());
    let mut number = numbers.max().unwrap_or(0) as usize;
    let mut hosts: Vec<HostSpec> = Vec::new();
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
                let address = SocketAddr::new(ip, port).to_string();
                let is_here = |other: &str| split_address(other).0 == split_address(&address).0;
                match written.iter().find(|(_, it)| it.advertise.as_deref().is_some_and(is_here)) {
                    Some((id, _)) => (id.clone(), address),
                    None => {
                        number = number.max(index) + 1;
                        (format!("n{number}"), address)
                    }
                }
            }
            Err(_) if name.split('.').all(is_label) => {
                (name.split('.').next().unwrap_or_default().into(), format!("{name}:{port}"))
            }
            _ => return Err(wrong("is no name or IP address of a host: give a port with --port")),
        };
        let host = format!("{}={address}{options}", id.unwrap_or(&default_id));
        let mut host: HostSpec = host.parse().map_err(CliError::Usage)?;
        host.cores = host.cores.or(cores);
        let id = host.first.member.id;
        if [CA_FOLDER, CLUSTER_FILE].contains(&id.as_str()) || id.as_str().starts_with('.') {
            return Err(wrong(&format!("cannot have the folder {id}: give it an id with ID=HOST")));
        }
        if hosts.iter().any(|other| other.first.address == host.first.address) {
            return Err(wrong("is named twice: name each host once"));
        }
        if hosts.iter().any(|other| other.first.member.id == id) {
            return Err(wrong(&format!("has the id {id} of another: give it one with ID=HOST")));
        }
        hosts.push(host);
    }
    Ok(hosts)
}

/// The name or IP address of a host, as certificates have it.
fn name_of(host: &HostSpec) -> &str {
    split_address(&host.first.address).0.trim_matches(['[', ']'])
}

//! `dyn cert revoke`

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{ArgGroup, Args};
use dynkv_admin::hosts::{is_named_after, nodes_ever_of};
use dynkv_client::net::{Credential, PeerName, Role};
use dynkv_client::proto::{FailureCode, Revocation, Revocations};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, ClusterFile, ClusterView, Error};
use serde_json::json;
use tokio::time::sleep;

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{ANSWER_WITHIN, ask_status, check_founded, wait_until_known};
use crate::revoked::Record;
use crate::{files, issued, output};

/// Withdraw certificates and tokens: all nodes and gateways refuse them, and end their connections
///
/// This cannot be undone. Credentials that are issued afterwards work, also with the same name. A
/// node that is down learns the revocation when it starts. Needs an admin's certificate.
///
/// The command also records the cluster's revocations in $XDG_DATA_HOME/dynkv/revoked. Keep that
/// file: a restore of the whole cluster needs it.
///
/// The cluster has no list of clients. So if your user has issued no credential for NAME on this
/// machine, NAME may be misspelled: the command revokes it, but ends with exit code 5. So it does
/// for a node that has never been a member.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("what").required(true)))]
pub(crate) struct Revoke {
    /// A client: all certificates and tokens that were issued for this name so far
    #[arg(group = "what")]
    name: Option<String>,
    /// A node, or a host with all its nodes: all certificates that were issued for it so far
    #[arg(long, value_name = "ID", group = "what")]
    node: Option<NodeId>,
    /// Only the credential in this cluster file, certificate file or file with a token; - is
    /// standard input
    #[arg(long, value_name = "FILE", group = "what")]
    file: Option<PathBuf>,
    /// Only the credential with this serial number, as in the log of a node
    #[arg(long, value_name = "HEX", group = "what", value_parser = parse_serial)]
    serial: Option<String>,
    /// Go on even if this command or a running node uses the credential, or if NAME is also a node
    /// or a file. Do not check the spelling of NAME or ID
    #[arg(long)]
    force: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Reads a serial number, also as `openssl x509` prints it.
fn parse_serial(text: &str) -> Result<String, &'static str> {
    let digits = text.trim().trim_start_matches("serial=").replace(':', "").to_lowercase();
    let digits = digits.trim_start_matches('0');
    match (1..=40).contains(&digits.len()) && digits.bytes().all(|it| it.is_ascii_hexdigit()) {
        true => Ok(digits.into()),
        false => Err("write up to 40 hexadecimal digits; for a token, use --file"),
    }
}

impl Revoke {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        check_founded(&client)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let revocations = self.revocations(&client, now.as_secs())?;
        if !self.force {
            refuse_those_in_use(&client, &revocations).await?;
        }
        let mut known = Revocations::default();
        known.learn(client.view().history());
        for revocation in revocations.iter().filter(|it| known.insert((*it).clone())) {
            let proposed = client.propose(revocation.to_change(), Vec::new()).await;
            proposed.map_err(|error| match error {
                Error::NotDone { code: FailureCode::Invalid, message, .. } => {
                    CliError::Refused(message)
                }
                other => CliError::of("cert revoke")(other),
            })?;
        }
        record(&client, &revocations);
        wait_until_known(&client, output::note).await;
        if self.name.is_some() || self.node.is_some() {
            // Certificates have whole seconds, and the next command may issue the replacement.
            let next = UNIX_EPOCH + Duration::from_secs(now.as_secs() + 1);
            sleep(next.duration_since(SystemTime::now()).unwrap_or_default()).await;
        }
        let is_member = self.node.is_none_or(|name| note_omissions(&client.view(), name));
        if self.json {
            output::json(&json!({"cluster": client.cluster(), "revoked": revocations}))?;
        } else {
            for revocation in &revocations {
                output::line(format_args!("revoked: {revocation}"))?;
            }
        }
        if let Some(name) = &self.name
            && !self.force
            && !issued::contains(client.cluster(), name)
        {
            output::note(format_args!(
                "{name} may be misspelled, because your user has issued no credential with this name on this machine: if so, repeat the command with the right name. Otherwise the revocation holds, and --force skips this check"
            ));
            return Ok(Exit::Unknown);
        }
        Ok(if is_member || self.force { Exit::Ok } else { Exit::Unknown })
    }

    fn revocations(&self, client: &Client, until_s: u64) -> Result<Vec<Revocation>, CliError> {
        if let Some(path) = &self.file {
            let serial = |credential: Credential| Revocation::Serial(credential.serial().into());
            return Ok(read(path, client.cluster())?.into_iter().map(serial).collect());
        }
        let of_serial = self.serial.clone().map(Revocation::Serial);
        // The keys of a host's nodes are in one file, so they leak together.
        let nodes = self.node.iter().flat_map(|name| nodes_ever_of(&client.view(), *name));
        let of_node = nodes.map(|id| Revocation::Node { id, until_s });
        let Some(name) = &self.name else {
            return Ok(of_serial.into_iter().chain(of_node).collect());
        };
        // No list of clients exists, so a wrong name would succeed and withdraw nothing.
        let is_node = name.parse().is_ok_and(|id| client.view().node(&id).is_some());
        let mistaken = [(is_node, "node"), (Path::new(name).is_file(), "file")];
        if let Some((_, kind)) = mistaken.into_iter().find(|(is, _)| *is && !self.force) {
            return Err(CliError::Usage(format!(
                "{name} is a {kind}: write --{kind} {name}, or add --force if a client has this name"
            )));
        }
        // The error must not repeat the text, which may be a token.
        PeerName::client(client.cluster(), name, Role::Reader).map_err(|_| {
            CliError::Usage(
                "a client's name has 1 to 32 of a-z, 0-9, '.', '_' and '-': correct it, or pass a token or certificate with --file".into(),
            )
        })?;
        Ok(vec![Revocation::Client { name: name.clone(), until_s }])
    }
}

/// Keeps the revocations for a restore. They hold already, so a failure is only a warning.
fn record(client: &Client, revocations: &[Revocation]) {
    let Some(mut record) = Record::of(client, revocations) else { return };
    match record.save() {
        Ok(path) => output::note(format_args!(
            "keep {}: a restore of the whole cluster needs it",
            path.display()
        )),
        Err(error) => output::note(format_args!(
            "warning: the revocation holds, but is not recorded for a restore ({error}). Keep the next line in a file, and give that to a restore with --revoked\n{}",
            record.line()
        )),
    }
}

/// Points out if `--node name` may have missed certificates that the operator meant. Returns
/// whether it names a present or former member.
fn note_omissions(view: &ClusterView, name: NodeId) -> bool {
    let (membership, revoked) = (view.membership(), nodes_ever_of(view, name));
    let is_member = revoked
        .iter()
        .any(|id| membership.member(id).is_some() || membership.departure(id).is_some());
    if !is_member {
        output::note(format_args!(
            "{name} is no member of the cluster: if you meant a member, see `dyn status` for its id"
        ));
    }
    let named = view.nodes().map(|info| info.id).filter(|id| is_named_after(*id, name));
    for id in named.filter(|id| !revoked.contains(id)) {
        output::note(format_args!(
            "warning: the certificates of {id} stay valid: if it runs on {name}, repeat this with --node {id}"
        ));
    }
    is_member
}

/// The credentials in a file, which must belong to `cluster`.
fn read(path: &Path, cluster: &str) -> Result<Vec<Credential>, CliError> {
    let text = files::read_input(path)?;
    let text = text.parse::<ClusterFile>().map_or(text, |file| file.certificate);
    let all = Credential::read_all(&text).map_err(|_| {
        CliError::Usage(format!(
            "{} has no credential of a client or node: give a cluster file, a certificate such as n1.pem, or a token",
            path.display()
        ))
    })?;
    match all.iter().find(|credential| credential.name().cluster() != cluster) {
        Some(other) => Err(CliError::Usage(format!(
            "the {other} does not belong to cluster {cluster}: name its cluster with --cluster"
        ))),
        None => Ok(all),
    }
}

/// Refuses to cut off this command's own cluster file, or a running node.
async fn refuse_those_in_use(client: &Client, all: &[Revocation]) -> Result<(), CliError> {
    let mut revocations = Revocations::default();
    for revocation in all {
        revocations.insert(revocation.clone());
    }
    if client.credential().is_revoked_by(&revocations) {
        return Err(CliError::Refused(
            "nothing was revoked, because this command uses that certificate: issue another one with `dyn cert client NAME --role admin --ca CA --seed HOST:PORT --out FILE` and use it, or add --force".into(),
        ));
    }
    for row in ask_status(client, ANSWER_WITHIN).await {
        let id = row.info.id;
        if client.credential_of(id).is_some_and(|used| used.is_revoked_by(&revocations)) {
            return Err(CliError::Refused(format!(
                "nothing was revoked, because node {id} runs with that certificate: renew it first and revoke the old file, or add --force to cut the node off until then"
            )));
        }
    }
    Ok(())
}

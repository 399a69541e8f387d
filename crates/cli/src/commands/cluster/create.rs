//! `dyn cluster create`

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use dynkv_admin::members::spec::{MemberSpec, shared_host};
use dynkv_admin::problems::PARTITIONS_OF_NODE_MIN;
use dynkv_client::proto::{self, FirstMember, StatusReply};
use dynkv_client::ring::{Founding, FoundingId, Member, PartitionCount};
use dynkv_client::{Client, Error};
use dynkv_daemon::cores::{HostSpec, partitions_for};
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::about;
use crate::text::parse_duration;
use crate::{output, text};

/// How often the members are asked whether they serve.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Create a cluster from its first members, which must be running
///
/// A cluster is founded at most once. All members must answer, and so must all seeds of the members
/// and of the cluster file, because each of them may belong to a cluster already. Nodes that are
/// down can join later, with `dyn node start --join`. Members at the same address are nodes of one
/// host, and never store the same key if there are enough other hosts. It is safe to repeat the
/// command. It waits until all members serve. Needs an admin's cluster file (`dyn cert client NAME
/// --role admin`).
#[derive(Debug, Args)]
pub(crate) struct Create {
    /// One of the first members; may be repeated. With cores=C, it is a host with all the nodes of
    /// `dyn cert node ID --cores C`
    #[arg(
        long = "member",
        required = true,
        value_name = "ID=HOST:PORT[,zone=Z][,host=H][,weight=W][,cores=C]"
    )]
    hosts: Vec<HostSpec>,
    /// The nodes of `hosts`.
    #[arg(skip)]
    member: Vec<MemberSpec>,
    /// The number of partitions, a power of two, which can never be changed. With more than six
    /// nodes, the default rises to at least 40 for each node [default: 256]
    #[arg(long, value_name = "Q")]
    partitions: Option<PartitionCount>,
    /// How many nodes store each key
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=16))]
    replicas: u8,
    /// How long to wait until all members serve
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    wait: Duration,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Checks that all ids and all addresses differ.
fn check_distinct(members: &[MemberSpec]) -> Result<(), CliError> {
    let (mut ids, mut addresses) = (BTreeSet::new(), BTreeSet::new());
    for MemberSpec { member, address } in members {
        if !ids.insert(member.id) {
            return Err(CliError::Usage(format!(
                "member {} is named twice: name each once",
                member.id
            )));
        }
        if !addresses.insert(address) {
            return Err(CliError::Usage(format!(
                "two members have the address {address}: each needs its own"
            )));
        }
    }
    Ok(())
}

/// Marks members at one address as nodes of one host, unless their hosts are given.
fn mark_hosts(members: &mut [MemberSpec]) {
    let hosts: Vec<String> =
        members.iter().map(|spec| shared_host(&spec.address).to_owned()).collect();
    for (spec, host) in members.iter_mut().zip(&hosts) {
        if spec.member.host.is_empty() && hosts.iter().filter(|other| *other == host).count() > 1 {
            spec.member.host.clone_from(host);
        }
    }
}

impl Create {
    pub(super) async fn run(mut self) -> Result<Exit, CliError> {
        for host in &self.hosts {
            self.member.extend(host.members()?);
        }
        let (nodes, partitions) = (self.member.len(), self.partitions().get() as usize);
        if nodes > self.hosts.len() && partitions < nodes * PARTITIONS_OF_NODE_MIN {
            return Err(CliError::Usage(format!(
                "{partitions} partitions are too few for {nodes} nodes, and their number can never be changed: give --partitions {}",
                partitions_for(nodes)
            )));
        }
        check_distinct(&self.member)?;
        mark_hosts(&mut self.member);
        let mut file = self.connection.file()?;
        let seeds = file.seeds.clone();
        // Before the founding the nodes do not know each other, so the client needs all addresses.
        for MemberSpec { address, .. } in &self.member {
            if !file.seeds.contains(address) {
                file.seeds.push(address.clone());
            }
        }
        let client = self.connection.client_of(&file).await?;
        let (founding, partitions) = self.create_cluster(&client, seeds).await?;
        let late = self.wait_serving(&client).await;
        let members = text::count(self.member.len() as u64, "member");
        let refreshed = client.refresh().await;
        if self.json {
            let created = json!({
                "cluster": client.cluster(),
                "founding": founding.to_string(),
                "members": self.member.iter().map(|spec| spec.member.id.to_string()).collect::<Vec<_>>(),
                "partitions": partitions.get(),
                "replicas": self.replicas,
                "serving": late.is_empty(),
            });
            output::json(&created)?;
        }
        if !late.is_empty() {
            return Err(CliError::Unknown(format!(
                "cluster {} is founded with {members}, but after {} some do not serve yet ({}): see `dyn status`",
                client.cluster(),
                text::duration(self.wait.as_millis() as u64),
                late.join("; ")
            )));
        }
        let view = refreshed.map_err(CliError::of("cluster create"))?;
        if usize::from(self.replicas) > self.member.len() {
            output::note(format_args!(
                "there are fewer members than {} replicas ({members}): all of them store each key",
                self.replicas
            ));
        }
        let hosts = view.ring().member_spread().hosts;
        if hosts < usize::from(self.replicas).min(self.member.len()) {
            output::note(format_args!(
                "{} replicas on {} share a disk, so one lost disk can lose acknowledged writes: add hosts with `dyn cluster init`",
                self.replicas,
                text::count(hosts as u64, "host")
            ));
        }
        if !self.json {
            output::line(format_args!(
                "cluster {} is founded with {members} and serves (founding {founding})",
                client.cluster()
            ))?;
        }
        Ok(Exit::Ok)
    }

    fn partitions(&self) -> PartitionCount {
        self.partitions.unwrap_or_else(|| partitions_for(self.member.len()))
    }

    /// Founds the cluster through the first member that can be reached. That node asks the others.
    async fn create_cluster(
        &self,
        client: &Client,
        seeds: Vec<String>,
    ) -> Result<(FoundingId, PartitionCount), CliError> {
        let member = |MemberSpec { member, address }: &MemberSpec| FirstMember {
            member: member.clone(),
            address: address.clone(),
        };
        let request = proto::Create {
            partitions: self.partitions(),
            replicas: self.replicas,
            members: self.member.iter().map(member).collect(),
            seeds,
        };
        let mut unreachable = Vec::new();
        for spec in &self.member {
            let created = client.create_cluster(&spec.address, request.clone());
            match created.timeout(self.wait).await {
                Ok(reply) => return Ok((reply.founding, request.partitions)),
                Err(Error::Connect { message }) => unreachable.push(about(spec.member.id, message)),
                Err(Error::Unknown { message, .. }) => {
                    return Err(CliError::Unknown(format!(
                        "it is not known whether cluster {} was founded ({message}): repeat the command, which completes the founding or says that the cluster is founded",
                        client.cluster()
                    )));
                }
                Err(error) => {
                    // An earlier run of this command may have founded the cluster, but ended before
                    // the answer arrived.
                    let view = client.refresh().await.unwrap_or_else(|_| client.view());
                    return match view.membership().founding() {
                        Some(founding) if self.is_result(founding) => {
                            Ok((founding.id, founding.partitions))
                        }
                        _ => Err(CliError::Refused(error.to_string())),
                    };
                }
            }
        }
        Err(CliError::Unreachable(format!(
            "nothing was founded, because no member can be reached ({}): start them, then repeat",
            unreachable.join("; ")
        )))
    }

    /// Whether `founding` has the members and settings of this command.
    fn is_result(&self, founding: &Founding) -> bool {
        let sorted = |members: &mut dyn Iterator<Item = &Member>| -> Vec<Member> {
            let mut members: Vec<Member> = members.cloned().collect();
            members.sort_by_key(|member| member.id);
            members
        };
        // The default depends on the `dyn` that has founded the cluster.
        self.partitions.is_none_or(|given| given == founding.partitions)
            && founding.replicas == self.replicas
            && sorted(&mut founding.members.iter())
                == sorted(&mut self.member.iter().map(|spec| &spec.member))
    }

    /// Waits until all members serve. Returns the reasons of those that do not in time.
    async fn wait_serving(&self, client: &Client) -> Vec<String> {
        let deadline = Instant::now() + self.wait;
        let mut late: Vec<&MemberSpec> = self.member.iter().collect();
        loop {
            let mut reasons = Vec::new();
            let mut waiting = Vec::new();
            for (spec, answer) in late.iter().zip(ask(client, &late).await) {
                let reason = match answer {
                    Ok(status) if status.serving => continue,
                    Ok(status) => status.reason,
                    Err(error) => error.to_string(),
                };
                reasons.push(about(spec.member.id, reason));
                waiting.push(*spec);
            }
            if waiting.is_empty() || Instant::now() >= deadline {
                return reasons;
            }
            late = waiting;
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Asks all of `members` for their status at the same time. Returns the answers in their order.
async fn ask(client: &Client, members: &[&MemberSpec]) -> Vec<Result<StatusReply, Error>> {
    let status = |spec: &&MemberSpec| client.status_at(&spec.address).into_future();
    join_all(members.iter().map(status).collect::<Vec<_>>()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(texts: &[&str]) -> Vec<MemberSpec> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn members_at_one_address_share_a_host() {
        let mut members = members(&[
            "big-1=10.0.0.1:7401",
            "big-2=10.0.0.1:7402",
            "big-3=10.0.0.1:7403,host=other",
            "n1=10.0.0.2:7401",
            "n2=127.0.0.1:7401",
            "n3=127.0.0.1:7402",
        ]);
        mark_hosts(&mut members);
        let hosts: Vec<&str> = members.iter().map(|spec| &*spec.member.host).collect();
        assert_eq!(hosts, ["10.0.0.1", "10.0.0.1", "other", "", "", ""]);
    }

    #[test]
    fn members_must_be_distinct() {
        assert!(check_distinct(&members(&["n1=h:1", "n2=h:2"])).is_ok());
        for twice in [["n1=h:1", "n1=h:2"], ["n1=h:1", "n2=h:1"]] {
            assert_eq!(check_distinct(&members(&twice)).unwrap_err().exit(), Exit::Usage);
        }
    }
}

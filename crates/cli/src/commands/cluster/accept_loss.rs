//! `dyn cluster accept-loss`

use std::collections::BTreeSet;

use clap::Args;
use dynkv_admin::Survey;
use dynkv_client::proto::Holder;
use dynkv_client::ring::NodeId;

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{NodeAnswer, check_founded, wait_until_known};
use crate::output;

/// Give up lost disks, and all writes that only they hold
///
/// A partition waits if most of its replicas were started on other disks. If the former disks still
/// exist, start the nodes on them instead. For a removed node, the command only ends the warning of
/// stranded writes. Needs an admin's certificate.
#[derive(Debug, Args)]
pub(crate) struct AcceptLoss {
    /// The nodes whose former disks are gone for good, as `dyn diag` names them
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<NodeId>,
    #[command(flatten)]
    connection: Connection,
}

impl AcceptLoss {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        check_founded(&client)?;
        let survey = Survey::take(&client).await;
        let answers = survey.redundancy.iter().filter_map(NodeAnswer::answered);
        let mut awaited: Vec<_> = answers.flat_map(|(_, reply)| reply.awaited.clone()).collect();
        awaited.extend_from_slice(survey.holdings.missed_disks());
        awaited.sort_by_key(|disk| (disk.node, disk.disk));
        awaited.dedup();
        let mut others: BTreeSet<NodeId> = awaited.iter().map(|disk| disk.node).collect();
        let is_awaited = self.nodes.iter().any(|node| others.contains(node));
        let mut stranded = BTreeSet::from_iter(survey.stranded());
        awaited.extend(stranded.iter().map(|&node| Holder { node, disk: Holder::FIRST_DISK }));
        let is_unknown = |node: &&NodeId| awaited.iter().all(|disk| disk.node != **node);
        if let Some(node) = self.nodes.iter().find(is_unknown) {
            return Err(CliError::Refused(format!(
                "nothing waits for a disk of {node}, so nothing was changed; the missing disks are those of: {}",
                names(&others)
            )));
        }
        others.retain(|node| !self.nodes.contains(node));
        stranded.retain(|node| !self.nodes.contains(node));
        awaited.retain(|disk| self.nodes.contains(&disk.node));
        client.accept_loss(awaited).await.map_err(CliError::of("cluster accept-loss"))?;
        wait_until_known(&client, output::note).await;
        output::line(match others.is_empty() {
            _ if !is_awaited => format!("the loss is accepted; `dyn diag` now warns of stranded writes on {}", names(&stranded)),
            false => format!("the loss is accepted; the disks of {} are still missing", names(&others)),
            true => "the loss is accepted: the partitions continue with what is left, and `dyn import` of an export restores missing keys".into(),
        })?;
        Ok(Exit::Ok)
    }
}

fn names(nodes: &BTreeSet<NodeId>) -> String {
    if nodes.is_empty() { "no node".into() } else { crate::text::join(nodes) }
}

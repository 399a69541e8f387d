//! The stopped nodes are removed, and start again with the writes that they have acknowledged.

use dynkv_admin::problems;
use dynkv_proto::Holder;
use dynkv_ring::{Change, NodeId};
use tokio::time::sleep;

use super::{
    Findings, Layout,
    stage::{SETTLE, Stage, TIMEOUT},
};
use crate::regions::{commit, until_placed};

impl Stage<'_> {
    /// Asks about the removed disks before and after the operator has given them up.
    pub(super) async fn check_removal(&mut self, findings: &mut Findings) {
        let removed = self.stopped();
        commit(&self.operator, removed.iter().copied().map(Change::Remove)).await;
        sleep(2 * SETTLE).await;
        until_placed(&self.world).await;
        self.case.stopped.iter().for_each(|node| self.world.start(*node));
        sleep(SETTLE).await;

        let problems = Box::pin(problems::report(&self.operator)).await.problems;
        let warning = problems.into_iter().find(|it| it.code == "stranded").map(|it| it.text);
        for node in &removed {
            let is_stranded =
                |write: &_| !self.is_on_a_running_disk(write) && self.has(*node, write);
            let stranded = self.writes.iter().find(|write| is_stranded(write));
            let flaw =
                stranded.map(|it| format!("no member has {}/{} of {node}", it.bucket, it.key));
            let warning = warning.clone().filter(|text| text.contains(node.as_str()));
            // The members cannot see whether a removed node has written anything.
            findings.compare("diag of a removed node", warning.clone(), flaw.clone(), true);
            let objection = self.obstacle(*node).await;
            findings.compare("removable after a removal", objection, flaw.or(warning), false);
        }
        // Stranded writes must not hold up the work on other hosts.
        let objection = self.obstacle(self.up()[0]).await;
        let lacks_hosts = self.case.layout == Layout::Shared;
        findings.compare("removable beside a removal", objection, None, lacks_hosts);

        let disks = removed.iter().map(|&node| Holder { node, disk: Holder::FIRST_DISK });
        self.operator.accept_loss(disks.collect()).await.expect("all members are up");
        sleep(TIMEOUT).await;
        for node in removed {
            let objection = self.obstacle(node).await;
            findings.compare("removable after an accepted loss", objection, None, false);
        }
    }

    pub(super) async fn obstacle(&self, node: NodeId) -> Option<String> {
        Box::pin(self.operator.removal_obstacles(&[node], TIMEOUT)).await.into_iter().next()
    }
}

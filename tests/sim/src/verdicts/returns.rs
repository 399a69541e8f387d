//! The stopped nodes start again, on disks that lack what they have acknowledged.

use std::time::Duration;

use dynkv_node::storage::Space;
use tokio::time::sleep;

use super::{
    Findings, Layout,
    stage::{SETTLE, Stage},
};
use crate::{disk::Snapshot, regions::until_placed};

/// The disk on which a stopped node returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Return {
    /// Its volume is not mounted.
    Empty,
    /// It was restored from a snapshot.
    Restored,
    /// It is the disk that the node had before its present one.
    Old,
}

impl Stage<'_> {
    /// Copies the disks that will return. A node whose old disk will return gets another one.
    pub(super) async fn keep_former_disks(&mut self) -> Vec<Snapshot> {
        let mut former = Vec::new();
        for node in self.case.stopped.clone() {
            let disk = self.world.hosts[node].disk.clone();
            let snapshot = disk.snapshot();
            match self.case.returns {
                Some(Return::Restored) => former.push(disk.as_new_disk(snapshot)),
                Some(Return::Old) => {
                    former.push(snapshot);
                    self.world.kill(node);
                    disk.wipe();
                    self.world.start(node);
                    sleep(2 * SETTLE).await;
                    until_placed(&self.world).await;
                }
                Some(Return::Empty) | None => {}
            }
        }
        former
    }

    /// Asks for the verdicts while the nodes are cut off, around their admission, and afterwards.
    pub(super) async fn check_return(&mut self, former: Vec<Snapshot>, findings: &mut Findings) {
        let members = self.up();
        let mut former = former.into_iter();
        self.cut_stopped_nodes();
        if self.case.layout == Layout::Split {
            self.cut_from_own_side();
        }
        for node in self.case.stopped.clone() {
            let disk = &self.world.hosts[node].disk;
            match former.next() {
                Some(snapshot) => disk.restore(&snapshot),
                None => disk.wipe(),
            }
            self.world.start(node);
        }
        sleep(SETTLE).await;
        self.check_copies("apart", findings).await;
        self.world.network.clear();
        sleep(Duration::from_millis(self.case.cut_at_ms % 2_500)).await;
        self.check_copies("at the admission", findings).await;
        sleep(2 * SETTLE).await;
        self.check_copies("after the admission", findings).await;
        for (id, node) in self.world.running().filter(|(id, _)| members.contains(id)) {
            if let Some(reason) = node.not_serving().filter(|_| self.case.layout.is_settled()) {
                findings.wrong.push(format!("a returned node has ended {id}: {reason}"));
            }
        }
    }

    /// Compares the verdicts that say whether data is complete.
    async fn check_copies(&self, moment: &str, findings: &mut Findings) {
        let is_apart = moment == "apart";
        let mut pairs = vec![
            ("backup", Box::pin(self.backup()).await),
            ("bucket list", Box::pin(self.bucket_list()).await),
        ];
        // After their admission, the new disks answer an export in place of the lost ones.
        if is_apart {
            pairs.push(("export", self.export().await));
        }
        // With the end of a refill, the writes that only the former disk had are given up. But
        // only an operator gives up those that a node has acknowledged by outgrown quorums.
        let are_awaited = matches!(self.case.layout, Layout::Spreading | Layout::Doubling)
            || self.case.stopped.iter().all(|node| self.is_unfilled(*node));
        let has_hidden = self.writes.iter().any(|write| write.is_hidden);
        let is_inconclusive = !is_apart || has_hidden || !self.case.layout.is_settled();
        for (verdict, (objection, flaw)) in pairs {
            let flaw = flaw.filter(|_| are_awaited);
            findings.compare(&format!("{verdict} {moment}"), objection, flaw, is_inconclusive);
        }
    }

    /// Whether the disk of a node is not admitted, is out of date, or is being refilled.
    fn is_unfilled(&self, node: usize) -> bool {
        let host = &self.world.hosts[node];
        let has = |key: &[u8]| !host.disk.content(Space::Meta, key).is_empty();
        let membership = self.operator.view().membership().clone();
        let disk = membership.member(&host.id).and_then(|state| state.disk);
        let admitted = host.disk.content(Space::Meta, b"admitted").pop();
        has(b"refilling")
            || admitted.is_none_or(|(_, id)| disk.is_none_or(|it| id != it.to_be_bytes()[..]))
    }
}

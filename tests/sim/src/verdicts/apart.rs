//! The history changes on both sides of a cut, and the operator reaches both.

use dynkv_client::Client;
use dynkv_proto::{BucketChange, BucketTtl};
use dynkv_ring::{Change, NodeId};
use tokio::time::sleep;

use super::{
    Findings,
    stage::{SETTLE, Stage, TIMEOUT},
};

/// The bucket whose quorum rises.
const RAISED: &str = "raised";

/// How the histories of the two sides come to differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Each side sets up a bucket. That changes no verdict.
    Tenants,
    /// The side that is cut off misses a rise of `w`, and goes on acknowledging writes alone.
    Quorum,
    /// The side that is cut off accepts the leave of a member.
    Members,
}

fn set_w(w: &str) -> Change {
    let mut change = BucketChange::new(RAISED);
    change.set("w", w).expect("a good property");
    change.to_change()
}

fn tenant(bucket: &str) -> Change {
    BucketTtl { bucket: bucket.into(), ttl_ms: Some(3_600_000) }.to_change()
}

impl Stage<'_> {
    /// Runs before the cut.
    pub(super) async fn prepare_difference(&self) {
        if self.case.difference == Some(Difference::Quorum) {
            self.operator.propose(set_w("1"), Vec::new()).await.expect("no faults yet");
            sleep(TIMEOUT).await;
        }
    }

    /// Changes the histories, and asks for the verdicts while all nodes run. The client `apart`
    /// reaches only the nodes that are cut off.
    pub(super) async fn check_difference(&self, apart: &Client, findings: &mut Findings) {
        let Some(difference) = self.case.difference else { return };
        let stopped = self.stopped();
        let others = Vec::from_iter(self.up().into_iter().filter(|it| !stopped.contains(it)));
        let (of_stopped, of_others) = match difference {
            Difference::Tenants => (tenant("apart"), tenant("beside")),
            Difference::Quorum => (tenant("apart"), set_w("2")),
            Difference::Members => (Change::Leave(others[0]), tenant("beside")),
        };
        let is_settled = self.case.layout.is_settled();
        for (client, node, change) in
            [(apart, stopped[0], of_stopped), (&self.operator, others[0], of_others)]
        {
            // During a move, the node may not serve.
            let proposed = client.propose(change, Vec::new()).to(node).await;
            assert!(proposed.is_ok() || !is_settled, "{proposed:?}");
        }
        self.let_operator_reach_all();
        sleep(SETTLE).await;
        let (objection, mut flaw) = Box::pin(self.backup()).await;
        if difference == Difference::Members {
            flaw = Some("the sides have different members".into());
        }
        findings.compare("backup of both sides", objection, flaw, !is_settled);
        match difference {
            Difference::Tenants => {
                // The list need not have a bucket whose keys are all in hints.
                let (objection, flaw) =
                    Box::pin(self.bucket_list_of(|it| self.is_a_record(it))).await;
                findings.compare("bucket list of both sides", objection, flaw, !is_settled);
            }
            Difference::Quorum => self.check_raised_quorum(apart, others, findings).await,
            Difference::Members => {}
        }
    }

    async fn check_raised_quorum(
        &self,
        apart: &Client,
        others: Vec<NodeId>,
        findings: &mut Findings,
    ) {
        apart.put(RAISED, "k", "v").await.expect("one node is enough");
        let holdings = self.operator.holdings(&self.up(), TIMEOUT).await;
        let objection = holdings.has_all_writes(&[RAISED], &others.into_iter().collect());
        let flaw = Some(format!("it lacks {RAISED}/k"));
        findings.compare("backup of one side", objection.objection(), flaw, false);
    }
}

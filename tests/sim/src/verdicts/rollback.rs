//! A node starts on an old copy of its disk, and is asked about before it has noticed that.

use std::time::Duration;

use dynkv_proto::BucketChange;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{
    Findings,
    stage::{BUCKET, SETTLE, Stage, TIMEOUT, key_in, partitions},
};
use crate::regions::until_placed;

/// So many scripts keep asking for this long after the start.
const SCRIPTS: u32 = 4;
const FIRST_MOMENTS: Duration = Duration::from_millis(1500);

const PAUSE: Duration = Duration::from_millis(4);

impl Stage<'_> {
    /// Rolls a disk back beyond a round of garbage collection. In the end, the node is refilled.
    pub(super) async fn check_rollback(&mut self, findings: &mut Findings) {
        let node = self.case.stopped[0];
        let copy = self.world.hosts[node].disk.snapshot();
        self.collect_garbage().await;
        self.world.kill(node);
        self.world.hosts[node].disk.restore(&copy);
        self.world.start(node);

        let old = self.world.hosts[node].id;
        let operator = &self.operator;
        let members = self.up();
        let other = *members.iter().find(|it| **it != old).expect("several members");
        let until = Instant::now() + FIRST_MOMENTS;
        let script = async |number: u32| {
            let mut is_removable = false;
            let mut is_counted = false;
            sleep(PAUSE * number / SCRIPTS).await;
            while Instant::now() < until {
                is_removable |= operator.removal_obstacles(&[other], TIMEOUT).await.is_empty();
                is_counted |= operator.holdings(&members, TIMEOUT).await.has_report_of(&old);
                sleep(PAUSE).await;
            }
            [is_removable, is_counted]
        };
        let answers = join_all((0..SCRIPTS).map(script)).await;
        for (at, verdict) in ["removable", "holder"].into_iter().enumerate() {
            let objection = answers.iter().all(|it| !it[at]).then(|| "it was never said".into());
            let flaw = Some(format!("{old} runs on an old copy of its disk"));
            findings.compare(&format!("{verdict} after a rollback"), objection, flaw, false);
        }

        sleep(SETTLE).await;
        assert!(self.world.set_aside().contains(&old), "the copy has missed no round");
        self.world.restart_old_disks(self.world.hosts.len());
        sleep(2 * SETTLE).await;
        until_placed(&self.world).await;
        sleep(SETTLE).await;
    }

    /// Has a round decided in each partition.
    async fn collect_garbage(&self) {
        let client = &self.operator;
        let mut change = BucketChange::new(BUCKET);
        change.set("grace_ms", "0").expect("a good property");
        client.propose(change.to_change(), Vec::new()).await.expect("no faults yet");
        for key in partitions().map(|partition| key_in(client, BUCKET, "deleted", partition)) {
            let written = client.put(BUCKET, key.clone(), "v").await.expect("no faults yet");
            client.delete(BUCKET, key).context(&written.context).await.expect("no faults yet");
        }
        sleep(SETTLE).await;
    }
}

//! Disks are replaced in turn. Then a host starts on a disk that knows nothing of that.

use std::time::Duration;

use dynkv_admin::problems;
use dynkv_client::metric_samples;
use dynkv_ring::PartitionId;
use tokio::time::{Instant, sleep};

use super::{
    Findings, Layout, Return,
    stage::{SETTLE, Stage, TIMEOUT},
};

/// The reports are read for this long after the start.
const FIRST_MOMENTS: Duration = Duration::from_secs(2);

const PAUSE: Duration = Duration::from_millis(20);

/// Delays the host's datagrams, so that its configurations arrive well after its history.
const DELAY: Duration = Duration::from_millis(30);

const REFILLED_WITHIN: Duration = Duration::from_secs(120);

impl Stage<'_> {
    /// No write is ever lost here, so each report of a loss is wrong. In the end, all disks are
    /// refilled.
    pub(super) async fn check_replacements(&mut self, disk: Return, findings: &mut Findings) {
        let homes = self.copies.holders(PartitionId(0));
        let index = |home| self.world.hosts.iter().position(|it| it.id == home).expect("a host");
        let homes = Vec::from_iter(homes.into_iter().map(index));
        let mut starting = vec![homes[2]];
        // The two nodes of a host can learn nothing from each other.
        starting.extend((self.case.layout == Layout::Shared).then_some((homes[2] + 3) % 6));
        let snapshots =
            Vec::from_iter(starting.iter().map(|it| self.world.hosts[*it].disk.snapshot()));
        for &node in &homes[..2] {
            self.world.kill(node);
            self.world.hosts[node].disk.wipe();
            self.world.start(node);
            self.until_refilled().await;
        }
        for (&node, snapshot) in starting.iter().zip(snapshots) {
            self.world.kill(node);
            let host = &self.world.hosts[node];
            if disk == Return::Restored {
                host.disk.restore(&host.disk.as_new_disk(snapshot));
            } else {
                host.disk.wipe();
            }
            self.world.network.slow_down(host.address.ip(), DELAY);
            self.world.start(node);
        }
        self.check_reports(&starting, findings).await;
        self.world.network.clear();
        self.until_refilled().await;
    }

    async fn check_reports(&mut self, starting: &[usize], findings: &mut Findings) {
        // The operator's client would first have to notice that its connections have ended.
        let client = self.world.client(TIMEOUT).await;
        let until = Instant::now() + FIRST_MOMENTS;
        let world = &self.world;
        let alert = first_report(until, async || {
            let alerts = |node: &&usize| {
                let metrics = world.node(**node).expect("it runs").metrics();
                metric_samples(&metrics, "dynkv_partitions_waiting").any(|(_, count)| count > 0.0)
            };
            let node = world.hosts[*starting.iter().find(alerts)?].id;
            Some(format!("{node} counts waiting partitions"))
        });
        // A backup is refused for this reply, and `accept-loss` gives up its disks.
        let reply = first_report(until, async || {
            let reply = client.redundancy(world.hosts[starting[0]].id, TIMEOUT).await.ok()?;
            (reply.waiting > 0 || !reply.awaited.is_empty()).then(|| format!("{reply:?}"))
        });
        let diag = first_report(until, async || {
            let problems = Box::pin(problems::report(&client)).await.problems;
            problems.into_iter().find(|it| it.code == "data_lost").map(|it| it.text)
        });
        let (alert, reply, diag) = tokio::join!(alert, Box::pin(reply), Box::pin(diag));
        for (verdict, report) in [("metric", alert), ("reply", reply), ("diag", diag)] {
            findings.compare(&format!("{verdict} after replacements"), report, None, false);
        }
        client.close().await;
    }

    async fn until_refilled(&self) {
        let until = Instant::now() + REFILLED_WITHIN;
        sleep(SETTLE).await;
        while let Some(obstacle) = self.obstacle(self.up()[0]).await {
            assert!(Instant::now() < until, "the refill does not end: {obstacle}");
            sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn first_report(until: Instant, ask: impl AsyncFn() -> Option<String>) -> Option<String> {
    while Instant::now() < until {
        if let Some(report) = ask().await {
            return Some(report);
        }
        sleep(PAUSE).await;
    }
    None
}

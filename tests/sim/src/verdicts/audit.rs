//! Asks at random moments of a random plan whether some nodes have all writes, and reads their
//! disks.

use std::{collections::BTreeSet, time::Duration};

use dynkv_client::Client;
use dynkv_proto::Answer;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

use crate::{
    checker::Violation,
    copies::Copies,
    history::{PutOutcome, SharedHistory},
    plan::{FaultKind, Plan},
};

/// From this seed on, plans are audited. Lower seeds keep the runs in which they have found bugs.
const FIRST_SEED: u64 = 9_000_000;

const TIMEOUT: Duration = Duration::from_millis(300);

/// Whether the disks of this plan show who has a write. Garbage collection forgets dots, and no
/// node can know of silent damage, of an old copy of its disk, or of a removed node's writes.
pub(crate) fn applies_to(plan: &Plan) -> bool {
    let mut faults = plan.faults.iter().map(|planned| &planned.fault);
    plan.seed >= FIRST_SEED
        && !plan.may_collect_garbage()
        && faults.all(|fault| !fault.loses_disk() || fault.kind() == FaultKind::Wipe)
}

/// Returns how many writes were checked at moments when a yes was possible without some member.
pub(crate) async fn run(
    plan: Plan,
    client: Client,
    (copies, history): (Copies, SharedHistory),
    until: Instant,
) -> Result<u64, Violation> {
    let (mut random, mut found) = (StdRng::seed_from_u64(plan.seed), 0);
    let loses_memory =
        plan.loses_power() || plan.faults.iter().any(|it| it.fault.kind() == FaultKind::DiskErrors);
    while Instant::now() < until {
        sleep(Duration::from_millis(random.random_range(0..2_000))).await;
        let members = Vec::from_iter(client.view().membership().members().map(|it| it.member.id));
        let before = client.holdings(&members, TIMEOUT).await;
        let mut puts = Vec::new();
        for put in history.lock().puts.iter().rev().take(50) {
            if let PutOutcome::Done { dot, .. } = &put.outcome
                && (put.key.bucket.is_durable() || !loses_memory)
            {
                puts.push((put.key.clone(), *dot, copies.nodes_with(&put.key, dot)));
            }
        }
        let after = client.holdings(&members, TIMEOUT).await;
        for (key, dot, nodes) in puts.into_iter().filter(|_| after.follows(&before)) {
            // The hardest question leaves out exactly the nodes that have the write.
            let without =
                BTreeSet::from_iter(members.iter().copied().filter(|it| !nodes.contains(it)));
            let says_yes = |asked: &BTreeSet<_>| {
                let buckets = [key.bucket.name()];
                [&before, &after].iter().all(|it| it.has_all_writes(&buckets, asked) == Answer::Yes)
            };
            if without.len() < members.len() && says_yes(&without) {
                let what = format!("{without:?} are called enough, but only {nodes:?} have {dot}");
                return Err(Violation { promise: "verdicts are true", key: Some(key), what });
            }
            found += u64::from(says_yes(&members.iter().skip(1).copied().collect()));
        }
    }
    Ok(found)
}

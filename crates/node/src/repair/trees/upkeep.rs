//! Builds missing trees, and repeats the scrub: slowly, or as fast as an operator has requested.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_merkle::Tree;
use dynkv_replica::{Replica, hints::check::Checked, trees::build::Progress};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    background::Work,
    core::Core,
    repair::trees::{
        bookmark::Bookmark,
        scrub::{Observer, RETRY_PAUSE, Step, Walk},
        service::TreeUpkeep,
        verify::Verifier,
    },
};

/// Entries in one page of a tree being built, and the pause after each page: reading takes at most
/// a fifth of the time.
const PAGE: usize = 256;
const PAGE_PAUSE: Duration = Duration::from_millis(1);

/// Records that the scrub checks in each period: a million in nine hours, because each is checked
/// twice.
const CHECKED: usize = 64;
/// Partitions that the scrub begins in each period, if they hold few records.
const PIECES_CHECKED: usize = 16;
const CHECK_PERIOD: Duration = Duration::from_secs(1);

impl TreeUpkeep {
    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        let trees = &core.replica.trees;
        let mut changes = core.partitions.subscribe();
        let (mut bookmark, mut walk) = Bookmark::load(&*core.replica.storage);
        let mut ordered: Option<Verifier> = None;
        let mut check_at = Instant::now() + CHECK_PERIOD;
        loop {
            trees.follow(&core.partitions, &core.cluster.view().membership);
            build_missing(core).await;
            let mut next = check_at;
            if let Some(number) = self.verification.running() {
                // A requested verification replaces the slow scrub: both together would read the
                // pages of a partition in turns.
                let verifier = match &mut ordered {
                    Some(verifier) if verifier.number == number => verifier,
                    other => other.insert(Verifier::new(core, number)),
                };
                next = verifier.advance(&self, Instant::now() + CHECK_PERIOD).await;
            } else if Instant::now() >= check_at {
                check_some(core, &mut walk, &mut bookmark).await;
                check_at = Instant::now() + CHECK_PERIOD;
                next = check_at;
            }
            tokio::select! {
                biased;
                () = changes.changed() => {}
                _ = timeout(next.saturating_duration_since(Instant::now()), trees.wake.notified()) => {}
            }
        }
    }
}

/// Continues the scrub by as much as one period allows.
async fn check_some(core: &Core, walk: &mut Walk, bookmark: &mut Bookmark) {
    let storage = &*core.replica.storage;
    let mut budget = CHECKED;
    for _ in 0..PIECES_CHECKED {
        let seen = match walk.advance(core, budget, &mut LogObserver).await {
            Step::Advanced(seen) => seen,
            Step::Blocked => return,
            Step::Finished => return bookmark.rewind(storage).await,
        };
        bookmark.advance(storage, walk, seen).await;
        if seen >= budget {
            return;
        }
        budget -= seen;
    }
}

async fn build_missing(core: &Core) {
    let trees = &core.replica.trees;
    if trees.next_to_build(0, 0).is_none() {
        return;
    }
    // An estimate: a tree with a wrong depth is built again.
    let records = trees.storage.stats().records as usize;
    let depth = Tree::depth_for(records / trees.roots().len().max(1));
    let mut from = 0;
    while let Some(partition) = trees.next_to_build(depth, from) {
        // There may be 65,536 partitions, so the search does not start again each time. A tree that
        // is dropped in the meantime is found by the next call.
        from = partition;
        let permit = core.background.permit(Work::TreeUpkeep).await;
        let build = move |replica: &Arc<Replica>| replica.trees.build_page(partition, PAGE);
        let progress = core.read_apart(Work::TreeUpkeep, build).await.flatten();
        drop(permit);
        match progress {
            Ok((Progress::More | Progress::Done, _)) => sleep(PAGE_PAUSE).await,
            Ok((Progress::Disturbed, _)) => sleep(RETRY_PAUSE).await,
            Err(error) => {
                tracing::warn!(partition, %error, "the digest index cannot be read");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// The observer of the slow scrub. Its findings go to the metrics and the log.
struct LogObserver;

impl Observer for LogObserver {
    fn record(&mut self, _: &Bytes, _: u64, _: bool) {}

    fn listed(&mut self, _: u64, _: u64) {}

    fn hints(&mut self, checked: &Checked) {
        for reason in &checked.damaged {
            tracing::error!(%reason, "a hint is damaged; it will be removed when its target is back, and anti-entropy will repair the target");
        }
    }

    fn error(&mut self, _: String) {}
}

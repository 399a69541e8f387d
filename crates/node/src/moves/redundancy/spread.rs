//! Gives a majority of the replicas the writes from before level 12, which raises the default `w`.
//!
//! Invariant: until that is done, no other member lets this one [pass](super::laggards). A write
//! can be on only two replicas if its other copies and their hints were lost.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use dynkv_proto::{Configuration, majority};
use dynkv_store::{Space, write_durably};
use tokio::time::sleep;

use super::PERIOD;
use crate::{
    cluster::{View, notes},
    core::Core,
    placement::is_up,
    repair::anti_entropy::AntiEntropy,
};

const SPREAD: Bytes = Bytes::from_static(b"spread");

pub(crate) struct Spread {
    core: Arc<Core>,
    anti_entropy: Arc<AntiEntropy>,
    is_done: AtomicBool,
}

impl Spread {
    pub(crate) fn load(core: Arc<Core>, anti_entropy: Arc<AntiEntropy>) -> Spread {
        let is_done = AtomicBool::new(notes::load(&*core.replica.storage, &SPREAD));
        Spread { core, anti_entropy, is_done }
    }

    pub(crate) fn is_due(&self, view: &View) -> bool {
        let default_w = view.buckets.get("").w.into();
        view.former_quorums.has_had_minority(0, default_w) && !self.is_done.load(Ordering::SeqCst)
    }

    /// Spreads the writes once that is due, and then waits until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        let mut changes = core.cluster.subscribe();
        let mut done = BTreeSet::new();
        loop {
            changes.mark_unchanged();
            let view = core.cluster.view();
            if !self.is_due(&view) || core.cluster.serving(&view).is_err() {
                changes.changed().await;
            } else if self.push_partitions(&view, &mut done).await {
                self.note_end().await;
            } else {
                sleep(PERIOD).await;
            }
        }
    }

    /// Returns whether all partitions of this node are `done` now.
    async fn push_partitions(&self, view: &View, done: &mut BTreeSet<u32>) -> bool {
        let me = self.core.cluster.me.id;
        let report = self.core.partitions.report(0..view.membership.partitions().get());
        let is_own = |it: &Configuration| it.members.iter().any(|holder| holder.node == me);
        let own = Vec::from_iter(report.configurations().filter(is_own));
        for configuration in &own {
            if !done.contains(&configuration.partition) && self.push(configuration).await {
                done.insert(configuration.partition);
            }
        }
        own.iter().all(|it| done.contains(&it.partition))
    }

    /// Returns whether a majority has all that this node holds of the partition.
    async fn push(&self, Configuration { partition, members, .. }: &Configuration) -> bool {
        let me = self.core.cluster.me.id;
        let others = members.iter().map(|holder| holder.node).filter(|node| *node != me);
        let mut missing = majority(members.len()) - 1;
        for node in others.filter(|node| is_up(&self.core, node)) {
            if missing > 0 && self.anti_entropy.push_all(node, *partition).await.unwrap_or(false) {
                missing -= 1;
            }
        }
        missing == 0
    }

    async fn note_end(&self) {
        self.is_done.store(true, Ordering::SeqCst);
        let note = vec![(Space::Meta, SPREAD, Some(notes::encode(&true)))];
        if let Err(error) = write_durably(&*self.core.replica.storage, note).await {
            tracing::warn!(%error, "the next start spreads the earlier writes again");
        }
    }
}

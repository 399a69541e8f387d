//! Pools the small batches of many nodes at one member, while all members keep all partitions.
//!
//! A batch costs every member the same messages, however few keys it has. If each node ran its own,
//! the cost of a pass would grow with the square of the cluster. Any member may issue any round, so
//! this changes nothing about safety. A lost offer is repeated by the next pass.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Frame, GcOffer, GcOfferReply};

use crate::{
    background::Work,
    cluster::View,
    gc::{
        answer::{Refusal, check_size},
        batch::{Batch, Limits, permit},
        issue::missing,
        rounds::collect,
        service::GarbageCollector,
    },
};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

impl GarbageCollector {
    /// Offers a small batch to the first member. Returns whether that member has taken it.
    pub(super) async fn offer(&self, view: &View, batch: &Batch) -> bool {
        let core = &self.core;
        // Every round needs all members, so the first one needs no substitute.
        let Some(first) = view.membership.members().map(|state| state.member.id).min() else {
            return false;
        };
        if first == core.cluster.me.id || !Limits::of(core, view).is_worth_pooling(batch) {
            return false;
        }
        let frame = Frame::new(&GcOffer::new(batch.rounds.clone()), Bytes::new());
        let taken =
            core.peers.request::<GcOfferReply>(first, Class::Background, frame, CALL_TIMEOUT);
        taken.await.is_ok()
    }

    /// Adds an offer to the pool. If it does not fit, the former content of the pool is run first.
    pub(crate) async fn take_offer(&self, offer: GcOffer) -> Result<GcOfferReply, Refusal> {
        let core = &self.core;
        let offered = Batch { rounds: offer.rounds, is_backlog: false };
        check_size(offered.rounds.len(), offered.keys())?;
        let full = {
            let mut pool = self.pool.lock();
            let fits = Limits::of(core, &core.cluster.view()).may_join(&pool, &offered);
            let full = if fits { Batch::default() } else { std::mem::take(&mut *pool) };
            pool.rounds.extend(offered.rounds);
            full
        };
        core.background.measure(Work::GarbageCollection, self.run_pooled(full)).await;
        Ok(GcOfferReply::default())
    }

    /// Runs the offers that wait in the pool.
    pub(super) async fn drain_pool(&self) {
        let pooled = std::mem::take(&mut *self.pool.lock());
        self.run_pooled(pooled).await;
    }

    async fn run_pooled(&self, batch: Batch) {
        let core = &self.core;
        if let Some(&(first, _)) = batch.rounds.first()
            && let Some(_permit) = permit(core, false).await
            && missing(core, &core.cluster.view(), &[first]).is_none()
        {
            self.delays.note_outcome(collect(core, &core.cluster.view(), batch.rounds).await);
        }
    }
}

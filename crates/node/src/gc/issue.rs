//! The issuer's part in garbage collection rounds. The first home replica of a partition issues its
//! rounds, one at a time. This only avoids duplicate work: rounds of several issuers are safe.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    FailureCode, Feature, Frame, GcClock, GcDecide, GcDrop, GcDropBefore, GcKey, GcMarks,
    GcPrepare, GcPrepareReply, Message, Request, Round,
};
use dynkv_ring::NodeId;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    background::{Permit, Work},
    cluster::View,
    core::Core,
    gc::{
        answer::{self, KEYS_MAX, Refusal},
        candidates::{Walk, expected_cutoff_ms, is_due},
        service::GarbageCollector,
    },
    metrics::{Abandoned, AbandonedLabel},
    peers::PeerError,
    placement::losses::disk_that_may_return,
    planted::{self, Bug},
    record::{Key, parse_record_key},
    replica::{
        garbage::{CUTOFF_MARGIN_MS, Garbage},
        trees::index::RecordSummary,
    },
    storage::StorageError,
};

/// Limits for the time between two passes over all partitions. Between them, it is a sixteenth of
/// the shortest grace period.
const PERIOD_MIN: Duration = Duration::from_secs(1);
const PERIOD_MAX: Duration = Duration::from_secs(600);

/// The pause after a page of the index: this many times as long as reading it took, and at least
/// the minimum.
const PAGE_PAUSE_MIN: Duration = Duration::from_millis(2);
const PAGE_PAUSE_FACTOR: u32 = 20;

/// The pause before the rounds for crowded maps. It lets the change that asked for them reach all
/// replicas, and limits their rate.
const CROWDED_PAUSE: Duration = Duration::from_millis(500);

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

impl GarbageCollector {
    /// Collects garbage until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let core = &self.core;
        loop {
            let mut changes = core.cluster.subscribe();
            let period = self.pass().await;
            let begun = Instant::now();
            let mut next = begun + period;
            // A shorter grace period takes effect at once.
            while timeout_at(next, changes.changed()).await.is_ok() {
                next = next.min(begun + period_of(&core.cluster.view()));
            }
        }
    }

    /// Collects the old changes of maps that cannot wait for the next pass, until the node stops.
    pub(crate) async fn run_for_crowded_maps(self: Arc<Self>) {
        let core = &self.core;
        loop {
            core.replica.crowded.wake.notified().await;
            sleep(CROWDED_PAUSE).await;
            for record in core.replica.crowded.take() {
                let view = core.cluster.view();
                let Some((bucket, key)) = parse_record_key(&record) else { continue };
                let key = Key::new(bucket, key, view.membership.partitions());
                if let Err(error) = self.collect_key(&view, &key, |_| true).await {
                    tracing::debug!(%error, "the old changes of a map were not collected");
                }
            }
        }
    }

    /// Collects the garbage of all partitions that this node issues rounds for. Returns the time
    /// until the next pass.
    async fn pass(&self) -> Duration {
        let core = &self.core;
        let view = core.cluster.view();
        if core.cluster.serving(&view).is_err() {
            return PERIOD_MIN;
        }
        let (mut paused, mut reason) = (0, String::new());
        for partition in view.membership.partitions().ids() {
            if core.configurations.members(partition).homes.first() != Some(&core.cluster.me.id) {
                continue;
            }
            if let Some(why) = walk(core, &view, partition.0).await {
                paused += 1;
                reason = why;
            }
        }
        core.metrics.gc_paused.set(paused);
        self.paused.set(reason);
        period_of(&view)
    }

    /// Why no round can succeed now.
    pub(super) fn missing(&self) -> Option<String> {
        missing(&self.core, &self.core.cluster.view())
    }

    /// Collects `key` if this node has a damaged record of it that consists of garbage only, and
    /// the grace period is over. The other replicas may have removed theirs, so the first home
    /// replica would not start a round.
    pub(crate) async fn collect_damaged(
        &self,
        view: &Arc<View>,
        key: &Key,
    ) -> Result<(), StorageError> {
        let core = &self.core;
        let is_time = |garbage: Garbage| match garbage.leaves_nothing {
            true => is_due(view, &key.bucket, garbage, core.now()),
            false => garbage.leaves_nothing_at(expected_cutoff_ms(core)),
        };
        self.collect_key(view, key, is_time).await
    }

    /// Runs a round for one record of this node.
    async fn collect_key(
        &self,
        view: &Arc<View>,
        key: &Key,
        is_time: impl Fn(Garbage) -> bool,
    ) -> Result<(), StorageError> {
        let core = &self.core;
        let Some(RecordSummary { digest, garbage }) =
            core.replica.trees.committed_summary(&key.at())?
        else {
            return Ok(());
        };
        if is_time(garbage) && core.cluster.serving(view).is_ok() && missing(core, view).is_none() {
            let asked = GcKey { bucket: key.bucket.clone(), key: key.key.clone().into(), digest };
            collect(core, view, key.partition.0, vec![asked]).await;
        }
        Ok(())
    }
}

fn period_of(view: &View) -> Duration {
    let graces = view.buckets.iter().map(|(_, properties)| properties.grace_ms);
    let grace_ms = graces.chain([view.buckets.get("").grace_ms]).min().unwrap_or(u64::MAX);
    // Expired values wait for a pass at most as long as they have lived, or as the margin.
    let ttls_ms = view.buckets.ttls_ms().map(|(_, ttl_ms)| ttl_ms.max(CUTOFF_MARGIN_MS));
    Duration::from_millis(ttls_ms.fold(grace_ms / 16, u64::min)).clamp(PERIOD_MIN, PERIOD_MAX)
}

/// Collects the garbage of one partition. Returns the reason if nothing can be collected.
async fn walk(core: &Arc<Core>, view: &Arc<View>, partition: u32) -> Option<String> {
    let mut walk = Walk::new(view, partition)?;
    loop {
        let _permit = permit(core, &walk).await?;
        let began = Instant::now();
        let (keys, more) = match walk.page(core, view).await {
            Ok(page) => page,
            Err(error) => {
                tracing::warn!(partition, %error, "the digest index cannot be read: no garbage is collected in this partition");
                return Some(error.to_string());
            }
        };
        let took = began.elapsed();
        // All members look up the keys of a round in one transaction.
        for keys in keys.chunks(core.background.piece(KEYS_MAX)) {
            let _permit = permit(core, &walk).await?;
            if let Some(reason) = missing(core, view) {
                return Some(reason);
            }
            collect(core, view, walk.partition(), keys.to_vec()).await;
        }
        if !more {
            return None;
        }
        if !walk.is_backlog() {
            sleep((took * PAGE_PAUSE_FACTOR).max(PAGE_PAUSE_MIN)).await;
        }
    }
}

/// A backlog does not wait: expired values must go at the rate at which clients write them.
async fn permit<'a>(core: &'a Core, walk: &Walk) -> Option<Permit<'a>> {
    match walk.is_backlog() {
        true => Some(core.background.permit_now(Work::GarbageCollection)),
        false => core.background.permit(Work::GarbageCollection).await,
    }
}

/// Why no round can succeed now: a missing disk, or a member that cannot be reached.
fn missing(core: &Core, view: &View) -> Option<String> {
    if let Some(node) = disk_that_may_return(core, view) {
        return Some(format!(
            "{node} has a new disk: tombstones and old context entries stay until it is refilled"
        ));
    }
    let members = view.membership.members().map(|state| state.member.id);
    let down: Vec<NodeId> =
        members.filter(|id| *id != core.cluster.me.id && !core.peers.is_reachable(*id)).collect();
    let first = down
        .first()
        .filter(|_| !planted::is(Bug::GcReachableOnly) && !planted::is(Bug::TombstoneByTime))?;
    Some(format!(
        "{} of the members cannot be reached, {first} for one: tombstones and old context entries stay until it is back or removed",
        down.len()
    ))
}

async fn collect(core: &Arc<Core>, view: &Arc<View>, partition: u32, keys: Vec<GcKey>) {
    core.metrics.gc_rounds.inc();
    let counter = core.replica.marks.promised(partition).0.saturating_add(1);
    let members = members_to_ask(core, view, partition);
    let mut attempt = Attempt {
        core,
        view,
        partition,
        round: Round(counter, core.env.random()),
        cutoff_ms: 0,
        members,
        behind: None,
    };
    match attempt.run(keys).await {
        Ok(()) => {
            core.metrics.gc_decided.inc();
        }
        Err(reason) => {
            core.metrics.gc_abandoned.get_or_create(&AbandonedLabel { reason }).inc();
            attempt.give_up().await;
        }
    }
}

/// The members that a round asks besides this node: all, not only home replicas.
fn members_to_ask(core: &Core, view: &View, partition: u32) -> Vec<NodeId> {
    let homes = &core.configurations.members(dynkv_ring::PartitionId(partition)).homes;
    let is_asked = |id: &NodeId| {
        let left_out = planted::is(Bug::GcHomesOnly) && !homes.contains(id)
            || planted::is(Bug::GcSomeHomes) && !homes.iter().take(2).any(|home| home == id)
            || planted::is(Bug::GcReachableOnly) && !core.peers.is_reachable(*id);
        *id != core.cluster.me.id && !left_out
    };
    view.membership.members().map(|state| state.member.id).filter(is_asked).collect()
}

/// One garbage collection round.
struct Attempt<'a> {
    core: &'a Arc<Core>,
    view: &'a Arc<View>,
    partition: u32,
    round: Round,
    /// A time that has passed on the clocks of all members; 0 if they were not asked.
    cutoff_ms: u64,
    members: Vec<NodeId>,
    /// A later round that another member has promised.
    behind: Option<Round>,
}

impl Attempt<'_> {
    async fn run(&mut self, keys: Vec<GcKey>) -> Result<(), Abandoned> {
        if !must_agree() {
            return self.drop_everywhere(keys).await;
        }
        let decided = self.ask_for_marks().await?;
        let (partition, round, view) = (self.partition, self.round, self.view.digest);
        let prepare = GcPrepare { partition, round, view, decided, keys: keys.clone() };
        // Ask all members at once. Until the last member has promised, the others refuse its
        // states.
        let own = answer::prepare(self.core, prepare.clone());
        let (own, others) = tokio::join!(own, self.ask_all(&prepare));
        let mut answers = vec![own.map_err(|refusal| self.refused(&refusal))?];
        for answer in others {
            answers.push(self.taken(answer)?);
        }
        let keys = agreed(keys, &answers);
        if keys.is_empty() {
            return Err(Abandoned::Differs);
        }
        if must_decide() {
            let decide = GcDecide { partition, round, view };
            let own = answer::decide(self.core, decide.clone());
            let (own, others) = tokio::join!(own, self.ask_all(&decide));
            own.map_err(|refusal| self.refused(&refusal))?;
            for answer in others {
                self.taken(answer)?;
            }
        }
        self.drop_everywhere(keys).await
    }

    /// Returns the last decided round, and sets the cutoff.
    ///
    /// The marks of all members are compared before any of them agrees. This reveals old disks,
    /// also that of this node.
    async fn ask_for_marks(&mut self) -> Result<Round, Abandoned> {
        let partition = self.partition;
        let mut decided = self.core.replica.marks.announced(partition).decided;
        if !self.view.features.is_enabled(Feature::Data) {
            for answer in self.ask_all(&GcMarks { partition }).await {
                decided = decided.max(self.taken(answer)?.marks.decided);
            }
            return Ok(decided);
        }
        let mut slowest_ms = self.core.env.wall_ms();
        for answer in self.ask_all(&GcClock { partition }).await {
            let answer = self.taken(answer)?;
            decided = decided.max(answer.marks.decided);
            if !planted::is(Bug::CutoffOfOneClock) {
                slowest_ms = slowest_ms.min(answer.wall_ms);
            }
        }
        self.cutoff_ms = slowest_ms.saturating_sub(CUTOFF_MARGIN_MS);
        self.round.0 = self.round.0.max(Round::counter_at(self.cutoff_ms));
        Ok(decided)
    }

    /// Has all members remove the garbage. A member that misses this keeps it and gives it back to
    /// the others, and a later round collects it again.
    async fn drop_everywhere(&self, keys: Vec<GcKey>) -> Result<(), Abandoned> {
        let drop = GcDrop { partition: self.partition, round: self.round, keys };
        let own = answer::drop_garbage(self.core, drop.clone(), self.cutoff_ms);
        let (own, others) = tokio::join!(own, async {
            match self.cutoff_ms {
                0 => self.ask_all(&drop).await,
                cutoff_ms => self.ask_all(&GcDropBefore { drop, cutoff_ms }).await,
            }
        });
        if let Err(error) = own {
            tracing::debug!(%error, "garbage was not removed");
        }
        for error in others.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "another node did not remove garbage");
        }
        Ok(())
    }

    /// Tells the other members that the round is over.
    async fn give_up(&self) {
        if let Some(promise) = self.behind {
            // The next round must have a higher number.
            drop(self.core.replica.marks.submit_promise(self.partition, promise, |_| {}));
        }
        let _ = self.drop_everywhere(Vec::new()).await;
    }

    async fn ask_all<R: Request + Clone>(&self, request: &R) -> Vec<Result<R::Reply, PeerError>>
    where
        R::Reply: Message,
    {
        let asked = self.members.iter().map(|member| async move {
            let frame = Frame::new(request, Bytes::new());
            let answer = self
                .core
                .peers
                .request::<R::Reply>(*member, Class::Background, frame, CALL_TIMEOUT)
                .await;
            answer.map(|(reply, _)| reply)
        });
        join_all(asked).await
    }

    fn taken<R>(&mut self, answer: Result<R, PeerError>) -> Result<R, Abandoned> {
        answer.map_err(|error| match error {
            PeerError::Refused(failure) => {
                if failure.code == FailureCode::Behind {
                    self.behind = self.behind.max(Some(failure.marks.promise));
                }
                tracing::debug!(%failure, "a garbage collection round was refused");
                Abandoned::Refused
            }
            error => {
                tracing::debug!(%error, "a garbage collection round had no answer");
                Abandoned::Unreachable
            }
        })
    }

    fn refused(&mut self, refusal: &Refusal) -> Abandoned {
        tracing::debug!(%refusal, "this node refused its own garbage collection round");
        Abandoned::Refused
    }
}

/// The keys to which all members have agreed.
fn agreed(keys: Vec<GcKey>, answers: &[GcPrepareReply]) -> Vec<GcKey> {
    let no: std::collections::BTreeSet<u32> =
        answers.iter().flat_map(|answer| answer.differing.iter().copied()).collect();
    let yes = |(at, key): (u32, GcKey)| (!no.contains(&at)).then_some(key);
    (0..).zip(keys).filter_map(yes).collect()
}

/// All members agree before anything is dropped, however old a tombstone is.
fn must_agree() -> bool {
    !planted::is(Bug::TombstoneByTime)
}

/// A round has a phase between agreement and dropping, in which all members record the decision.
fn must_decide() -> bool {
    !planted::is(Bug::GcTwoPhases)
}

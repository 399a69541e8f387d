//! Follows the logs of all members, and decides when a watch must reset.
//!
//! Invariant: unless a reset is due, the watch has missed no entry of a log since it began to
//! follow that log, or since the latest reset if that came later.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use dynkv_proto::{CursorToken, Digest, FailureCode, majority, most_replicas};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::calls::attempts::AttemptError;
use crate::error::Error;
use crate::watch::keys::Keys;
use crate::watch::source::{
    Answered, FAILURE_PAUSE, FAILURES_MAX, Offer, Place, Polled, RELIED_ON, Scope, Source, name_of,
};

/// How long a start waits for the last members, if a majority of each partition has answered.
const START_PATIENCE: Duration = Duration::from_millis(250);

/// How often a starting watch checks for new members while some partition lacks a majority.
const VIEW_PERIOD: Duration = Duration::from_millis(25);

/// The least time between two resets.
const RESET_PAUSE: Duration = Duration::from_secs(1);

/// A postponed reset begins when no log has ended for `STEADY`, or after `POSTPONED_MAX` at most.
const STEADY: Duration = Duration::from_secs(10);
const POSTPONED_MAX: Duration = Duration::from_secs(600);

/// A reset keeps the position in a log if it is at most this many entries behind the end. The keys
/// of those entries then arrive without waiting for the listing.
const BEHIND_MAX: u64 = 1024;

/// The sources of one partition.
#[derive(Clone, Copy, Default)]
pub(super) struct Count {
    /// All replicas. While n changes, their number differs from that in the ring.
    pub(super) replicas: usize,
    /// Followed since the latest reset, although they may be down now.
    unbroken: usize,
    /// Not down.
    pub(super) up: usize,
    /// Likely to report a write at once.
    pub(super) prompt: usize,
    /// Whether each write reaches a source that is up, even if these are no majority.
    is_outside_of_loss: bool,
}

impl Count {
    pub(super) fn majority(&self) -> usize {
        majority(self.replicas)
    }
}

/// The sources of all partitions.
#[derive(Default)]
pub(super) struct Coverage {
    counts: Vec<Count>,
    /// The members that do not answer, or say that they miss writes.
    pub(super) sick: Vec<NodeId>,
}

impl Coverage {
    pub(super) fn of(&self, partition: PartitionId) -> Count {
        self.counts.get(partition.0 as usize).copied().unwrap_or_default()
    }

    /// Whether each partition has a log that was followed since the latest reset.
    pub(super) fn is_unbroken(&self) -> bool {
        self.counts.iter().all(|count| count.unbroken > 0)
    }

    /// The number of partitions whose changes the sources that are up may miss.
    fn short(&self) -> usize {
        self.counts.iter().filter(|it| it.up < it.majority() && !it.is_outside_of_loss).count()
    }

    /// Whether a partition has too few unbroken logs, and a reset would give it more.
    fn gains_by_reset(&self) -> bool {
        self.counts.iter().any(|count| count.unbroken < count.up.min(count.majority()))
    }
}

/// The outcome of [`Sources::next`].
pub(super) enum Step {
    Polled(Polled),
    /// The log of this node has ended, so its reports may never be corrected.
    Broken(NodeId),
    /// The caller must [begin the reset](Sources::begin_reset).
    ResetIsDue,
    /// The sources have their new log positions, and the caller must begin a listing.
    Reset,
    Other,
}

/// All members, as the sources of one watch.
pub(super) struct Sources {
    scope: Arc<Scope>,
    all: BTreeMap<NodeId, Source>,
    /// The view from which the members and the coverage were last computed.
    view: Digest,
    coverage: Coverage,
    /// The members to ask for an offer at `search_at`.
    wanted: Vec<NodeId>,
    search_at: Instant,
    started_at: Instant,
    /// The time of the reset that is due, and the limit to which it may be postponed.
    reset: Option<(Instant, Instant)>,
    /// The sources that will replace these ones at the reset.
    successor: Option<BoxFuture<'static, Result<Sources, Error>>>,
    /// Rotates the source whose answer is checked first, so that no source starves the others.
    turn: usize,
    problem: Option<String>,
}

impl Sources {
    /// Takes the offers of the members. Also returns whether the watch continues from `cursor`.
    pub(super) async fn start(
        scope: Arc<Scope>,
        cursor: Option<&CursorToken>,
    ) -> Result<(Sources, bool), Error> {
        let places = cursor.iter().flat_map(|cursor| {
            cursor.logs.iter().zip(0..).map(|(&(node, name, position), index)| {
                let (is_unbroken, is_relied_on) =
                    (index < cursor.assignment, name & RELIED_ON != 0);
                (node, Place { name: name & !RELIED_ON, position, is_unbroken, is_relied_on })
            })
        });
        let places: Vec<_> = places.collect();
        let has_places = !places.is_empty();
        let mut sources = Sources::offered(scope, places).await?;
        let is_resumed = has_places && sources.reset.is_none();
        if !is_resumed {
            sources.begin_anew();
        }
        Ok((sources, is_resumed))
    }

    /// Asks all members for their offers. A member listed in `places` continues from its place.
    async fn offered(scope: Arc<Scope>, places: Vec<(NodeId, Place)>) -> Result<Sources, Error> {
        let known = places.into_iter().map(|(node, place)| {
            let mut source = Source::new(node);
            source.place = Some(place);
            (node, source)
        });
        let now = Instant::now();
        let mut sources = Sources {
            scope,
            all: known.collect(),
            view: Digest::default(),
            coverage: Coverage::default(),
            wanted: Vec::new(),
            search_at: now,
            started_at: now,
            reset: None,
            successor: None,
            turn: 0,
            problem: None,
        };
        sources.review();
        sources.search();
        let mut failed = None;
        while sources.all.values().any(|source| source.is_awaited) {
            let is_enough = sources.coverage.short() == 0;
            let (node, answer) = tokio::select! {
                biased;
                answered = next_answer(&mut sources.all, 0) => answered,
                () = sleep_until(now + START_PATIENCE), if is_enough => break,
                // The missing replicas may be on a node that has just joined.
                () = sleep(VIEW_PERIOD), if !is_enough => {
                    let is_new = sources.scope.inner.view().digest() != sources.view;
                    if is_new || sources.search_at <= Instant::now() {
                        sources.follow_view();
                        sources.search();
                    }
                    continue;
                }
            };
            match answer {
                Answered::Offer(Ok(offer)) => drop(sources.take_offer(node, offer)),
                Answered::Offer(Err(error)) if is_forbidden(&error) => return Err(error),
                Answered::Offer(Err(error)) => {
                    sources.note_down(node);
                    failed = failed.or(Some(error));
                }
                Answered::Poll(_) => {}
            }
            sources.count();
        }
        if sources.all.values().all(|source| source.partitions().is_none()) {
            let message = "no node that answers has copied a partition yet: see `dyn status`";
            let is_silent = sources.all.values().all(|source| source.offer.is_none());
            let failed = failed.filter(|_| is_silent);
            return Err(failed.unwrap_or_else(|| Error::refused(FailureCode::Quorum, message)));
        }
        sources.review();
        Ok(sources)
    }

    /// Sends each node a first poll, because a node logs the expiries under a prefix only after a
    /// poll has named it. The replies are dropped, so the next polls return the same keys.
    pub(super) async fn announce(&mut self) {
        let polls = self.all.values().filter_map(|it| it.poll(&self.scope, Duration::ZERO, 0));
        let answers = join_all(polls);
        // A timeout is harmless: a slow node still receives the poll.
        drop(timeout(START_PATIENCE, answers).await);
    }

    /// Counts the offered logs as unbroken, and forgets the others. A listing must follow.
    fn begin_anew(&mut self) {
        for source in self.all.values_mut() {
            source.place = source.place.zip(source.offer.as_ref()).map(|(place, offer)| {
                let is_near = offer.position.wrapping_sub(place.position) <= BEHIND_MAX;
                let position = if is_near { place.position } else { offer.position };
                Place { name: place.name, position, is_unbroken: true, is_relied_on: false }
            });
        }
        self.reset = None;
        self.review();
    }

    pub(super) fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// Why some changes may not arrive.
    pub(super) fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// The nodes whose logs the watch follows.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.places().map(|(node, _)| node).collect()
    }

    fn places(&self) -> impl Iterator<Item = (NodeId, Place)> {
        self.all.values().filter_map(|source| Some((source.node, source.place?)))
    }

    /// For each log, the place up to which all keys are delivered. `oldest` gives the position of a
    /// node's oldest undecided report.
    fn delivered(&self, oldest: impl Fn(NodeId) -> Option<u64>) -> Vec<(NodeId, Place)> {
        let before = |(node, place): (NodeId, Place)| {
            (node, Place { position: oldest(node).unwrap_or(place.position), ..place })
        };
        self.places().map(before).collect()
    }

    /// Takes new offers. The present sources deliver changes meanwhile.
    pub(super) fn begin_reset(&mut self, oldest: impl Fn(NodeId) -> Option<u64>) {
        let offered = Sources::offered(self.scope.clone(), self.delivered(oldest));
        self.successor = Some(Box::pin(offered));
    }

    /// Adds the delivered places to `cursor`, unless a reset is due.
    pub(super) fn add_to(&self, cursor: &mut CursorToken, keys: &Keys) {
        let oldest = |node| keys.oldest_position(node);
        let mut places = if self.reset.is_none() { self.delivered(oldest) } else { Vec::new() };
        places.sort_by_key(|(_, place)| !place.is_unbroken);
        for (node, place) in places {
            cursor.assignment += u64::from(place.is_unbroken);
            let mark = if place.is_relied_on || keys.relies_on(node) { RELIED_ON } else { 0 };
            cursor.logs.push((node, place.name | mark, place.position));
        }
    }

    /// Schedules a reset if a node that the watch [relies on](Keys::relies_on) is down.
    pub(super) fn check_relied_on(&mut self, keys: &Keys) {
        let is_missed = |source: &Source| {
            source.failures >= FAILURES_MAX
                && (source.place.is_some_and(|it| it.is_relied_on) || keys.relies_on(source.node))
        };
        if self.all.values().any(is_missed) {
            self.reset_soon();
        }
    }

    /// Polls each source that has no poll, if the watch has room for its keys.
    pub(super) fn begin_polls(&mut self, reads_done: u64, has_room: impl Fn(NodeId) -> bool) {
        for source in self.all.values_mut().filter(|source| has_room(source.node)) {
            source.begin_poll(&self.scope, reads_done);
        }
    }

    /// Schedules a reset for the earliest time that [`RESET_PAUSE`] allows.
    pub(super) fn reset_soon(&mut self) {
        let at = self.started_at + RESET_PAUSE;
        self.reset = Some((at, at));
    }

    /// Schedules a postponed reset, so that a node that keeps restarting does not cause one each
    /// time.
    fn reset_later(&mut self) {
        let now = Instant::now();
        let limit = self.reset.map_or(now + POSTPONED_MAX, |(_, limit)| limit);
        self.reset = Some((limit.min(now + STEADY), limit));
    }

    /// Waits for the next answer or timer. You can drop the future.
    ///
    /// # Errors
    /// The nodes refuse this client.
    pub(super) async fn next(&mut self) -> Result<Step, Error> {
        if self.scope.inner.view().digest() != self.view {
            self.review();
        }
        self.turn = self.turn.wrapping_add(1);
        let reset_at = self.reset.map(|(at, _)| at).filter(|_| self.successor.is_none());
        tokio::select! {
            biased;
            Some(successor) = async { Some(self.successor.as_mut()?.await) } => {
                self.successor = None;
                // Drop the error: the present sources meet the same failure, and report it.
                let Ok(successor) = successor else {
                    self.started_at = Instant::now();
                    self.reset_soon();
                    return Ok(Step::Other);
                };
                *self = successor;
                self.begin_anew();
                return Ok(Step::Reset);
            }
            () = sleep_until(reset_at.unwrap_or(self.search_at)), if reset_at.is_some() => {
                return Ok(Step::ResetIsDue);
            }
            () = sleep_until(self.search_at), if !self.wanted.is_empty() => self.search(),
            (node, answer) = next_answer(&mut self.all, self.turn) => return match answer {
                Answered::Offer(offer) => self.offer_ended(node, offer),
                Answered::Poll(polled) => Ok(self.poll_ended(node, polled)),
            },
        }
        Ok(Step::Other)
    }

    fn search(&mut self) {
        self.search_at = Instant::now() + FAILURE_PAUSE;
        for node in std::mem::take(&mut self.wanted) {
            self.all.entry(node).and_modify(|source| source.begin_offer(&self.scope));
        }
    }

    fn offer_ended(&mut self, node: NodeId, offer: Result<Offer, Error>) -> Result<Step, Error> {
        let step = offer.map(|offer| self.take_offer(node, offer));
        let Err(error) = step else {
            self.review();
            return step;
        };
        self.note_down(node);
        self.review();
        let is_alone = self.all.values().all(|source| source.failures >= FAILURES_MAX);
        match self.scope.inner.pool.lapse().filter(|_| is_alone) {
            _ if is_forbidden(&error) => Err(error),
            Some((node, problem)) => Err(Error::Certificate { node, problem: Box::new(problem) }),
            None => Ok(Step::Other),
        }
    }

    fn note_down(&mut self, node: NodeId) {
        let Some(source) = self.all.get_mut(&node) else { return };
        (source.failures, source.is_awaited, source.needs_offer) = (FAILURES_MAX, false, true);
    }

    /// Continues the log of a source if the offer names the same one, or else begins the new one.
    fn take_offer(&mut self, node: NodeId, (offer, replicas): Offer) -> Step {
        let Some(source) = self.all.get_mut(&node) else { return Step::Other };
        source.replicas = replicas;
        let name = name_of(&offer);
        let is_broken = source.place.is_some_and(|place| place.name != name) && source.leave_log();
        if source.place.is_none() {
            let place =
                Place { name, position: offer.position, is_unbroken: false, is_relied_on: false };
            source.place = offer.partitions.iter().next().map(|_| place);
        }
        if source.offer.is_none() {
            source.failures = 0;
        }
        (source.offer, source.is_awaited, source.needs_offer) = (Some(offer), false, false);
        if !is_broken {
            return Step::Other;
        }
        self.reset_later();
        Step::Broken(node)
    }

    fn poll_ended(&mut self, node: NodeId, polled: Result<Polled, AttemptError>) -> Step {
        let Some(source) = self.all.get_mut(&node) else { return Step::Other };
        let step = match (polled, &mut source.offer, &mut source.place) {
            (Ok(polled), Some(offer), Some(place)) if !polled.reply.has_gap => {
                let is_same = source.failures == 0 && offer.is_isolated == polled.reply.is_isolated;
                (place.position, source.failures) = (polled.reply.position, 0);
                offer.is_isolated = polled.reply.is_isolated;
                if is_same {
                    return Step::Polled(polled);
                }
                Step::Polled(polled)
            }
            (Ok(_), ..) => {
                source.leave_log();
                (source.is_awaited, source.needs_offer) = (true, true);
                self.reset_later();
                Step::Broken(node)
            }
            (Err(error), ..) => {
                tracing::debug!(%node, %error, "a poll of a watch failed");
                (source.failures, source.needs_offer) = (source.failures.saturating_add(1), true);
                Step::Other
            }
        };
        self.review();
        step
    }

    /// Updates the sources from the view, schedules a reset if one helps, and updates `problem`.
    fn review(&mut self) {
        self.follow_view();
        if self.coverage.gains_by_reset() {
            self.reset_soon();
        }
        match self.coverage.short() {
            0 => self.problem = None,
            _ if self.all.values().any(|source| source.is_awaited) => {}
            short => self.problem = Some(self.describe(short)),
        }
    }

    /// Keeps one source for each member, and collects in `wanted` those to ask for an offer.
    fn follow_view(&mut self) {
        let view = self.scope.inner.view();
        self.view = view.digest();
        let is_member = |node: &NodeId| view.membership().member(node).is_some();
        if self.places().any(|(node, _)| !is_member(&node)) {
            self.reset_later();
        }
        self.all.retain(|node, _| is_member(node));
        for node in view.membership().members().map(|state| state.member.id) {
            self.all.entry(node).or_insert_with(|| Source::new(node));
        }
        self.count();
        let needy = self.all.values().filter(|source| source.needs_offer);
        self.wanted = needy.map(|source| source.node).collect();
        // Poll replies do not report newly copied partitions, so ask a home replica for a new offer
        // while its latest offer lacks one of its partitions, or the partition has its former n.
        for partition in view.ring().partitions().ids() {
            let homes = view.ring().homes(partition);
            let n = view.has_n_changed().then_some(homes.len());
            for home in homes {
                let has_n = self.all.get(home).and_then(|it| it.replicas_of(partition.0)) == n;
                let partitions = self.all.get(home).and_then(Source::partitions);
                let has_it = partitions.is_some_and(|all| all.contains(partition.0));
                if !(has_it && has_n || self.wanted.contains(home)) {
                    self.wanted.push(*home);
                }
            }
        }
    }

    fn describe(&self, short: usize) -> String {
        let down = self.all.values().filter(|source| source.failures >= FAILURES_MAX);
        let down: Vec<String> = down.map(|source| source.node.to_string()).collect();
        let why = match down.is_empty() {
            true => "are still being copied".into(),
            false => format!("do not answer ({})", down.join(", ")),
        };
        format!("too many replicas of {short} partitions {why}: see `dyn status`")
    }

    fn count(&mut self) {
        let view = self.scope.inner.view();
        let mut counts = vec![Count::default(); view.ring().partitions().ids().count()];
        let regions = view.membership().regions();
        let is_up = |source: &Source| source.offer.is_some() && source.failures < FAILURES_MAX;
        let silent = self.all.values().filter(|source| !is_up(source));
        let quorum = view.buckets().quorum(&self.scope.bucket);
        let outlasts = quorum.outlasts(regions, silent.map(|source| source.node));
        for source in self.all.values() {
            let (Some(offer), Some(place)) = (&source.offer, source.place) else { continue };
            let survives = outlasts(&source.node);
            for partition in offer.partitions.iter() {
                let Some(count) = counts.get_mut(partition as usize) else { break };
                count.replicas = count.replicas.max(source.replicas_of(partition).unwrap_or(0));
                count.is_outside_of_loss |= survives;
                count.unbroken += usize::from(place.is_unbroken);
                count.up += usize::from(source.failures < FAILURES_MAX);
                count.prompt += usize::from(source.failures == 0 && !offer.is_isolated);
            }
        }
        for count in counts.iter_mut().filter(|count| count.replicas == 0) {
            count.replicas = most_replicas(view.membership());
        }
        let is_sick =
            |it: &&Source| it.failures > 0 || it.offer.as_ref().is_none_or(|it| it.is_isolated);
        let sick = self.all.values().filter(is_sick).map(|source| source.node).collect();
        self.coverage = Coverage { counts, sick };
    }
}

/// Waits until a request to a source ends. `turn` decides which source is looked at first.
async fn next_answer(all: &mut BTreeMap<NodeId, Source>, turn: usize) -> (NodeId, Answered) {
    let first = turn % all.len().max(1);
    poll_fn(|context| {
        let mut answered = |source: &mut Source| Some((source.node, source.answered(context)?));
        let later = all.values_mut().skip(first).find_map(&mut answered);
        let found = later.or_else(|| all.values_mut().take(first).find_map(answered));
        found.map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

fn is_forbidden(error: &Error) -> bool {
    error.code() == Some(FailureCode::Forbidden)
}

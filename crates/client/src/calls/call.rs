//! Sends one request to one node after the other, until one answers.

use std::time::Duration;

use dynkv_net::{Connection, SilenceWatch};
use dynkv_proto::{FailureCode, Frame};
use dynkv_ring::NodeId;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::calls::attempts::{ATTEMPT_LIMIT_MIN, AttemptError, Attempts, NextStep, RetryPolicy};
use crate::calls::health::Time;
use crate::calls::open_attempts::{Ended, OpenAttempts};
use crate::calls::reaction::reacts;
use crate::calls::request::{Answer, Routing, Target, Tier};
use crate::inner::Inner;
use crate::view::ClusterView;
use crate::{Error, Trace};

/// The pause after all nodes have failed. It doubles each time, up to the maximum.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A node gets one tenth less time than the client waits, so that its answer arrives in time.
const ANSWER_SHARE: u32 = 10;

/// A request may take this much longer for each of its bytes.
const TIME_PER_BYTE: Duration = Duration::from_nanos(500);

/// An answer of at most this age shows that its node is alive.
const JUST: Duration = Duration::from_millis(40);

/// A conditional write waits this long from its beginning for the answer of a silent node, before
/// its outcome is unknown.
const EARLIER_WAIT_MAX: Duration = Duration::from_millis(250);

/// A leader that has received a conditional write is probed at this interval. Its silence must be
/// noticed early, because the next leader waits for it, too.
const LEADER_PROBE_INTERVAL: Duration = Duration::from_millis(40);

/// The end of a call that a node has answered.
struct Answered {
    /// Whether another node got the request later, and may still act on it.
    is_overtaken: bool,
}

type ReadFrame<'a> = dyn FnMut(&Frame) -> Result<Answer<()>, AttemptError> + Send + 'a;

/// One request on its way.
///
/// It is not generic, so that it is compiled once and not for each kind of request.
struct Call<'a> {
    inner: &'a Inner,
    routing: &'a Routing,
    /// Creates the frame. Takes the time limit of the node in milliseconds, and the attempts so
    /// far.
    request: &'a mut (dyn FnMut(u32, &Attempts) -> Frame + Send),
    /// Decodes a frame that is not a failure, and keeps its value for the caller.
    read: &'a mut ReadFrame<'a>,
    attempts: Attempts,
    open: OpenAttempts<'a>,
    began_at: Instant,
    /// Whether the node of the latest attempt has enough time.
    time: Time,
    /// Watches the node that the request last left because of its silence.
    left: Option<SilenceWatch>,
}

impl Inner {
    /// Sends a request to one node after the other until one answers, no further attempt can help,
    /// or the deadline has passed.
    ///
    /// `request` creates the frame. It takes the time limit of the node in milliseconds, and the
    /// attempts so far. `read` decodes a frame that is not a failure.
    pub(crate) async fn call<T: Send>(
        &self,
        routing: Routing,
        request: impl FnMut(u32, &Attempts) -> Frame + Send,
        read: impl Fn(&Frame) -> Result<Answer<T>, AttemptError> + Send,
    ) -> Result<T, Error> {
        self.call_overtaking(routing, request, read).await.map(|(value, _)| value)
    }

    /// Like [`call`](Inner::call). Also returns whether another node got the request later, and may
    /// still act on it.
    pub(crate) async fn call_overtaking<T: Send>(
        &self,
        routing: Routing,
        mut request: impl FnMut(u32, &Attempts) -> Frame + Send,
        read: impl Fn(&Frame) -> Result<Answer<T>, AttemptError> + Send,
    ) -> Result<(T, bool), Error> {
        let mut kept = None;
        let slot = &mut kept;
        let call = Call {
            inner: self,
            routing: &routing,
            request: &mut request,
            read: &mut move |frame| {
                let Answer { value, view, coordinator, trace, is_partial } = read(frame)?;
                *slot = Some(value);
                Ok(Answer { value: (), view, coordinator, trace, is_partial })
            },
            attempts: Attempts::new(routing.retry),
            open: OpenAttempts::default(),
            began_at: Instant::now(),
            time: Time::Enough,
            left: None,
        };
        let Answered { is_overtaken } = call.run().await?;
        Ok((kept.expect("a call is answered only after `read` has succeeded"), is_overtaken))
    }
}

impl Call<'_> {
    async fn run(mut self) -> Result<Answered, Error> {
        let mut pause = PAUSE_FIRST;
        loop {
            match self.ask_all().await {
                Ok(answered) => return Ok(answered),
                Err(NextStep::GiveUp) => break,
                Err(NextStep::RefreshView) => continue,
                Err(NextStep::SameNode | NextStep::NextNode) => {}
            }
            let left = self.time_left();
            let starts_over = left > pause && self.attempts.may_start_over();
            let until = Instant::now() + if starts_over { pause } else { left };
            // Slow nodes may still answer during the pause.
            while starts_over || !self.open.is_empty() {
                tokio::select! {
                    biased;
                    Some(ended) = self.open.next() => match self.judge(ended) {
                        Ok(answered) => return Ok(answered),
                        Err(NextStep::GiveUp) => return Err(self.attempts.into_error()),
                        Err(_) => {}
                    },
                    () = sleep_until(until) => break,
                }
            }
            if !starts_over {
                break;
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
        if let Some(answered) = self.await_earlier().await {
            return Ok(answered);
        }
        // So short a wait for a connection, a queue or replicas says nothing about the nodes. But
        // reports hurry a question on purpose if they know that its node is down.
        let was_hurried = matches!(self.routing.target, Target::Partition(_) | Target::Leader(_))
            && self.routing.deadline < self.began_at + ATTEMPT_LIMIT_MIN
            && self.time_left().is_zero();
        let error = match self.attempts.into_error() {
            Error::Connect { .. }
            | Error::NotDone { code: FailureCode::Overloaded | FailureCode::Quorum, .. }
                if was_hurried =>
            {
                let message = "the time was up before a node could answer: allow a longer timeout";
                Error::refused(FailureCode::Timeout, message)
            }
            error => error,
        };
        let is_silence = matches!(
            error,
            Error::Connect { .. } | Error::NotDone { code: FailureCode::Timeout, .. }
        );
        // Nodes that are down must not hide why the others refuse this client.
        Err(match self.inner.pool.lapse().filter(|_| is_silence) {
            Some((node, problem)) => Error::Connect { message: format!("node {node}: {problem}") },
            None => error,
        })
    }

    fn time_left(&self) -> Duration {
        self.routing.deadline.saturating_duration_since(Instant::now())
    }

    /// Asks all nodes that can answer, one after the other. Returns `RefreshView` if the client has
    /// received another view, in which other nodes may be better.
    async fn ask_all(&mut self) -> Result<Answered, NextStep> {
        let view = self.inner.view();
        for tier in [Tier::Direct, Tier::Forwarding] {
            for (node, _) in self.inner.candidates(&view, self.routing, tier) {
                if self.open.contains(node) {
                    continue;
                }
                match self.ask_node(&view, node).await {
                    Err(NextStep::SameNode | NextStep::NextNode) => {}
                    Err(NextStep::RefreshView) => {
                        // If the refresh fails, the next node is asked all the same.
                        let _ = self.inner.refresh(Some(node), self.routing.deadline).await;
                        if self.inner.view().digest() != view.digest() {
                            return Err(NextStep::RefreshView);
                        }
                    }
                    ended => return ended,
                }
            }
        }
        Err(NextStep::NextNode)
    }

    /// Asks one node, and once more if that can help.
    async fn ask_node(&mut self, view: &ClusterView, node: NodeId) -> Result<Answered, NextStep> {
        loop {
            match self.attempt(view, node).await {
                Err(NextStep::SameNode) => {}
                ended => return ended,
            }
        }
    }

    async fn attempt(&mut self, view: &ClusterView, node: NodeId) -> Result<Answered, NextStep> {
        let (inner, routing) = (self.inner, self.routing);
        if let Some(moment) = routing.repeat_after.filter(|_| self.attempts.is_retry())
            && let Some(ended) = self.pause(moment).await
        {
            return ended;
        }
        let left = self.time_left();
        if left.is_zero() || left < ATTEMPT_LIMIT_MIN && self.attempts.count() > 0 {
            return Err(NextStep::GiveUp);
        }
        let farthest = inner.pool.farthest();
        let limit = self.attempts.limit(left, farthest);
        self.attempts.note_limit(limit, farthest);
        self.time = Time::of(limit, farthest);
        let connection = match self.connect(view, node, limit).await {
            Ok(connection) => connection,
            Err(error) => {
                self.attempts.begin();
                return Err(self.failed(node, error));
            }
        };
        let for_answer = (limit / ANSWER_SHARE + inner.pool.distance(node)).min(limit / 2);
        let frame = (self.request)(millis(limit - for_answer), &self.attempts);
        let frame = inner.scoped(view, frame);
        self.attempts.begin();
        self.trace(|trace| {
            trace.asked(node, routing.retry.only_reads(), &inner.reason(view, node, routing));
        });
        let asked = Asked::new(node, &connection, &frame);
        self.time = Time::of(limit, farthest + asked.transfer);
        self.open.push(node, inner.ask(connection, node, routing, limit, frame));
        self.wait(asked).await
    }

    /// Waits until `moment`, unless an open attempt ends the call before.
    async fn pause(&mut self, moment: Instant) -> Option<Result<Answered, NextStep>> {
        loop {
            tokio::select! {
                biased;
                Some(ended) = self.open.next() => {
                    if let outcome @ (Ok(_) | Err(NextStep::GiveUp)) = self.judge(ended) {
                        return Some(outcome);
                    }
                }
                () = sleep_until(moment) => return None,
            }
        }
    }

    /// Connects to a node. If silence would leave the request unknown, it goes only to a node that
    /// has just reacted, because the node may have failed since its latest answer.
    async fn connect(
        &mut self,
        view: &ClusterView,
        node: NodeId,
        limit: Duration,
    ) -> Result<Connection, AttemptError> {
        let (inner, routing) = (self.inner, self.routing);
        let connection = inner.connect(view, node, routing, limit).await?;
        let is_doubtful = self.attempts.needs_live_node(node)
            && !matches!(routing.target, Target::Node(_))
            && !self.has_answered_within(node, JUST);
        match is_doubtful && !reacts(&connection).await {
            true => Err(AttemptError::NotSent("it does not react".into())),
            false => Ok(connection),
        }
    }

    fn has_answered_within(&self, node: NodeId, time: Duration) -> bool {
        self.inner.health.lock().answered_at(node).is_some_and(|at| at.elapsed() < time)
    }

    /// Waits until an attempt succeeds, or it is time for the next step: the latest attempt has
    /// failed, or its node takes too long.
    async fn wait(&mut self, mut asked: Asked) -> Result<Answered, NextStep> {
        let may_overtake =
            self.attempts.may_overtake() && !matches!(self.routing.target, Target::Node(_));
        let silence_max = self.attempts.silence_max();
        let mut probe_at = Instant::now() + LEADER_PROBE_INTERVAL + asked.transfer;
        let needs_probe = self.routing.retry == RetryPolicy::Promised;
        loop {
            tokio::select! {
                biased;
                Some(ended) = self.open.next() => {
                    let is_overtaken = ended.is_overtaken;
                    match self.judge(ended) {
                        // The latest attempt may still succeed.
                        Err(step) if is_overtaken && step != NextStep::GiveUp => {}
                        outcome => return outcome,
                    }
                }
                // In a block, so that other requests make no timer.
                () = async { sleep_until(probe_at).await }, if needs_probe => {
                    probe_at = Instant::now() + LEADER_PROBE_INTERVAL;
                    if !asked.watch.is_silent() {
                        asked.watch.probe();
                    }
                }
                is_silent = asked.watch.check(), if may_overtake || silence_max.is_some() => {
                    let waited = asked.watch.elapsed();
                    if let Some(silence_max) = silence_max {
                        // A probe waits long at a busy node, which still answers other requests.
                        if !is_silent || self.has_answered_within(asked.node, silence_max) {
                            asked.watch.probe();
                        } else if waited >= silence_max + asked.transfer {
                            let silence = format!("no answer for {} ms", waited.as_millis());
                            self.left = Some(asked.watch);
                            return Err(self.failed(asked.node, AttemptError::NoAnswer(silence)));
                        }
                        continue;
                    }
                    let may_overtake = || {
                        let extra = asked.transfer + self.inner.pool.farthest();
                        self.inner.health.lock().may_overtake(asked.node, waited, extra)
                    };
                    if is_silent || may_overtake() {
                        tracing::debug!(node = %asked.node, ?waited, "another node is asked as well");
                        self.inner.note_problem(asked.node, Time::Enough);
                        self.trace(|trace| trace.overtaken(asked.node, waited));
                        self.attempts.overtake(asked.node, waited);
                        return Err(NextStep::NextNode);
                    }
                }
            }
        }
    }

    /// Waits for earlier attempts of a conditional write, if only they keep its outcome unknown.
    /// Their node may have been slow. One that is still silent gets little time.
    async fn await_earlier(&mut self) -> Option<Answered> {
        let mut until = self.began_at + EARLIER_WAIT_MAX;
        while self.attempts.depends_on_earlier() {
            match timeout_at(until.min(self.routing.deadline), self.open.next()).await {
                Ok(ended) => {
                    if let Ok(answered) = self.judge(ended?) {
                        return Some(answered);
                    }
                }
                Err(_) if self.left.take()?.is_silent() => break,
                Err(_) => until = self.routing.deadline,
            }
        }
        None
    }

    /// Decodes and records the answer or the error of an attempt.
    fn judge(&mut self, Ended { node, is_overtaken, result }: Ended) -> Result<Answered, NextStep> {
        match result.and_then(|frame| (self.read)(&frame)) {
            Ok(answer) => {
                self.inner.note_answer(node, self.routing, &answer, self.time);
                self.trace(|trace| trace.answered(node, answer.trace));
                Ok(Answered { is_overtaken })
            }
            // The node has not asked about the later attempts, so its answer is not final.
            Err(error) if is_overtaken && self.routing.retry == RetryPolicy::Promised => {
                self.trace(|trace| trace.failed(node, &error));
                self.attempts.record_earlier(&error);
                Err(NextStep::NextNode)
            }
            Err(error) => {
                tracing::debug!(%node, ?error, "attempt failed");
                Err(self.failed(node, error))
            }
        }
    }

    fn failed(&mut self, node: NodeId, error: AttemptError) -> NextStep {
        self.inner.note_error(node, &error, self.time);
        self.trace(|trace| trace.failed(node, &error));
        self.attempts.record(node, error)
    }

    fn trace(&self, note: impl FnOnce(&Trace)) {
        self.routing.trace.as_ref().map(note);
    }
}

/// The latest attempt of a request.
struct Asked {
    node: NodeId,
    watch: SilenceWatch,
    /// The extra time for the length of the request.
    transfer: Duration,
}

impl Asked {
    /// To be called before the request is sent.
    fn new(node: NodeId, connection: &Connection, frame: &Frame) -> Asked {
        let bytes = u32::try_from(frame.wire_len()).unwrap_or(u32::MAX);
        Asked { node, watch: SilenceWatch::new(connection), transfer: TIME_PER_BYTE * bytes }
    }
}

/// A duration in milliseconds for the wire. At least 1, because 0 would leave the node no time.
fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX).max(1)
}

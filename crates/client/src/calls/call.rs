//! Sends one request to one node after the other, until one answers.

use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::time::Duration;

use dynkv_net::{Connection, Liveness, LivenessWatch};
use dynkv_proto::{FailureCode, Frame, Level};
use dynkv_ring::NodeId;
use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::calls::attempts::{ATTEMPT_LIMIT_MIN, AttemptError, Attempts, NextStep, RetryPolicy};
use crate::calls::open_attempts::{Ended, OpenAttempts};
use crate::calls::request::{Answer, Routing, Target, Tier};
use crate::calls::waiting::{
    Cause, Choice, EARLIER_WAIT_MAX, HEARD_WITHIN, Step, Time, Waiting, compared,
};
use crate::inner::Inner;
use crate::view::ClusterView;
use crate::{Error, Trace};

/// The pause after all nodes have failed. It doubles each time, up to the maximum.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A node gets one tenth less time than the client waits, so that its answer arrives in time.
const ANSWER_SHARE: u32 = 10;

/// A conditional write that has missed its majority is repeated only while an eighth of the time
/// that it has used is left.
const LAST_ATTEMPT_SHARE: u32 = 8;

/// The end of a call that a node has answered.
pub(crate) struct Answered {
    pub(crate) node: NodeId,
    /// Whether the node has answered an attempt that was not sent as a retry.
    is_first: bool,
    /// Whether another node got the request later, and may still act on it.
    pub(crate) is_overtaken: bool,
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
    /// Whether the request is a put whose retry stores a mark, if its bucket and level have marks.
    needs_mark: bool,
    /// Whether the node of the latest attempt has enough time.
    time: Time,
    /// Watches the node that the request last left because of its silence.
    left: Option<LivenessWatch>,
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
        self.call_overtaking(routing, Instant::now(), false, request, read)
            .await
            .map(|(value, _)| value)
    }

    /// Like [`call`](Inner::call). Also returns how the call has ended. A request that
    /// `needs_mark` accepts only the answer to a retry, once it has sent one. Its caller has been
    /// waiting since `began_at`.
    pub(crate) async fn call_overtaking<T: Send>(
        &self,
        routing: Routing,
        began_at: Instant,
        needs_mark: bool,
        mut request: impl FnMut(u32, &Attempts) -> Frame + Send,
        read: impl Fn(&Frame) -> Result<Answer<T>, AttemptError> + Send,
    ) -> Result<(T, Answered), Error> {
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
            began_at,
            needs_mark,
            time: Time::Enough,
            left: None,
        };
        let answered = call.run().await?;
        Ok((kept.expect("a call is answered only after `read` has succeeded"), answered))
    }
}

impl Call<'_> {
    async fn run(mut self) -> Result<Answered, Error> {
        let Some(answered) = self.until_answered().await else { return Err(self.into_error()) };
        let lacks_mark = self.needs_mark && answered.is_first && answered.is_overtaken;
        if lacks_mark && Box::pin(self.repeat_at(answered.node)).await.is_none() {
            return Err(self.into_error());
        }
        Ok(answered)
    }

    /// Asks the node that has carried out the first attempt of a put again. Its answer has no mark,
    /// so a write with that context would leave the copy that a retry may store.
    async fn repeat_at(&mut self, node: NodeId) -> Option<Answered> {
        match self.ask_node(&self.inner.view(), node).await {
            Ok(answered) => Some(answered),
            Err(NextStep::GiveUp) => None,
            Err(_) => self.until_answered().await,
        }
    }

    /// `None` if no further attempt can help, or the deadline has passed.
    async fn until_answered(&mut self) -> Option<Answered> {
        let mut pause = PAUSE_FIRST;
        loop {
            match self.ask_all().await {
                Ok(answered) => return Some(answered),
                Err(NextStep::GiveUp) => break,
                Err(NextStep::RefreshView) => continue,
                // Its caller may have other commands that need fewer replicas.
                Err(_) if self.routing.retry == RetryPolicy::Turn => break,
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
                        Ok(answered) => return Some(answered),
                        Err(NextStep::GiveUp) => return None,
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
        Box::pin(self.await_earlier()).await
    }

    fn into_error(self) -> Error {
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
        match self.inner.pool.lapse().filter(|_| is_silence) {
            Some((node, problem)) => Error::Connect { message: format!("node {node}: {problem}") },
            None => error,
        }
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
            && let Break(ended) = self.meanwhile(sleep_until(moment)).await
        {
            return ended;
        }
        // No other node has the turn. Only the repetition of a blind write can do without it.
        if routing.turn_at().is_some() && self.attempts.count() > 0 && !self.attempts.is_retry() {
            return Err(NextStep::GiveUp);
        }
        let left = self.time_left();
        if left.is_zero() || left < ATTEMPT_LIMIT_MIN && self.attempts.count() > 0 {
            return Err(NextStep::GiveUp);
        }
        // A short last attempt may end without an answer, and make a certain refusal unknown.
        if routing.retry == RetryPolicy::Promised
            && self.attempts.has_missed_quorum()
            && left < self.began_at.elapsed() / LAST_ATTEMPT_SHARE
        {
            return Err(NextStep::GiveUp);
        }
        let farthest = inner.pool.farthest();
        let limit = self.attempts.limit(left, farthest);
        self.attempts.note_limit(limit, farthest);
        self.time = Time::of(limit, farthest);
        let is_named = matches!(routing.target, Target::Node(_));
        let needs_live_node = !is_named && self.attempts.needs_live_node(node);
        let connect = || connect(inner, view, node, routing, limit, needs_live_node);
        // A quiet node may answer long before another one is connected.
        let connected = if routing.retry.only_reads() && !self.open.is_empty() {
            match Box::pin(self.meanwhile(connect())).await {
                Break(ended) => return ended,
                Continue(connected) => connected,
            }
        } else {
            connect().await
        };
        let connection = match connected {
            Ok(connection) => connection,
            Err(error) => {
                self.attempts.begin();
                return Err(self.failed(node, error));
            }
        };
        let for_answer = (limit / ANSWER_SHARE + inner.pool.distance(node)).min(limit / 2);
        let frame = (self.request)(millis(limit - for_answer), &self.attempts);
        let frame = inner.scoped(view, frame);
        let is_first = !self.attempts.is_retry();
        self.attempts.begin();
        self.trace(|trace| {
            trace.asked(node, routing.retry.only_reads(), &inner.reason(view, node, routing));
        });
        // A request for one node has no other to go to.
        let watch = (!is_named).then(|| connection.watch());
        let may_leave_soon = routing.retry == RetryPolicy::Read
            || self.needs_mark && view.features().level() >= Level::SAFETY;
        let mut attempt = Waiting {
            node,
            policy: routing.retry,
            choice: match routing.target {
                Target::Partition(_) if self.attempts.count() == 1 && may_leave_soon => {
                    Choice::Fastest
                }
                Target::Leader(_) => Choice::Leader,
                _ => Choice::Other,
            },
            began_at: self.began_at,
            sent_at: Instant::now(),
            bytes: frame.wire_len(),
            farthest,
            liveness_before: connection.liveness(),
            planned: None,
        };
        self.time = Time::of(limit, attempt.extra());
        self.open.push(node, is_first, inner.ask(connection, node, routing, limit, frame));
        match watch {
            Some(watch) => self.wait(&mut attempt, watch).await,
            None => self.end_of(&attempt).await,
        }
    }

    /// Waits for `work`, unless an open attempt ends the call before.
    async fn meanwhile<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> ControlFlow<Result<Answered, NextStep>, T> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                Some(ended) = self.open.next() => {
                    if let outcome @ (Ok(_) | Err(NextStep::GiveUp)) = self.judge(ended) {
                        return Break(outcome);
                    }
                }
                done = &mut work => return Continue(done),
            }
        }
    }

    /// Waits until an attempt succeeds, or it is time for the next step: the latest attempt has
    /// failed, or its node takes too long.
    async fn wait(
        &mut self,
        attempt: &mut Waiting,
        watch: LivenessWatch,
    ) -> Result<Answered, NextStep> {
        let inner = self.inner;
        let node = attempt.node;
        let mut now = attempt.sent_at;
        let mut liveness = attempt.liveness_before;
        let step = loop {
            let compared = compared(liveness, || inner.pool.has_steady_node());
            let step = inner.health.lock().decide(attempt, compared, now);
            let Step::Wait(until) = step else { break step };
            liveness = tokio::select! {
                biased;
                outcome = self.end_of(attempt) => return outcome,
                Some(()) = OptionFuture::from(until.map(sleep_until)) => watch.liveness(),
                changed = watch.until(|it| it != liveness) => changed,
            };
            now = Instant::now();
        };
        let waited = now - attempt.sent_at;
        if step != Step::Hedge(Cause::Quiet) {
            inner.redirects.lock().failed(node);
        }
        if matches!(step, Step::Abandon | Step::Hedge(Cause::Failed)) {
            self.leave_turn(node);
        }
        if step == Step::Abandon {
            self.left = Some(watch);
            let error = AttemptError::NoAnswer(format!("no answer for {} ms", waited.as_millis()));
            self.trace(|trace| trace.failed(node, &error));
            return Err(self.attempts.record(node, error));
        }
        tracing::debug!(%node, ?waited, ?step, "another node is asked as well");
        self.trace(|trace| trace.overtaken(node, waited));
        self.attempts.overtake(node, waited);
        Err(NextStep::NextNode)
    }

    /// Waits until the latest attempt ends, or an earlier one ends the call.
    async fn end_of(&mut self, latest: &Waiting) -> Result<Answered, NextStep> {
        while let Some(ended) = self.open.next().await {
            if !ended.is_overtaken {
                if ended.result.as_ref().is_err_and(AttemptError::is_timeout) {
                    self.inner.health.lock().doubts.timed_out(latest, Instant::now());
                }
                return self.judge(ended);
            }
            if let outcome @ (Ok(_) | Err(NextStep::GiveUp)) = self.judge(ended) {
                return outcome;
            }
        }
        Err(NextStep::NextNode)
    }

    /// Waits for earlier attempts of a conditional write, if only they keep its outcome unknown.
    /// Their node may have been slow. One that is still silent gets little time.
    async fn await_earlier(&mut self) -> Option<Answered> {
        let left = self.left.take();
        let least = self.began_at + EARLIER_WAIT_MAX;
        let mut given_up = pin!(timeout_at(self.routing.deadline, async {
            sleep_until(least).await;
            if let Some(left) = left {
                left.until(|liveness| liveness >= Liveness::Faltering).await;
            }
        }));
        while self.attempts.depends_on_earlier() {
            let ended = tokio::select! {
                biased;
                ended = self.open.next() => ended?,
                _ = &mut given_up => break,
            };
            if let Ok(answered) = self.judge(ended) {
                return Some(answered);
            }
        }
        None
    }

    /// Decodes and records the answer or the error of an attempt.
    fn judge(&mut self, ended: Ended) -> Result<Answered, NextStep> {
        let Ended { node, is_overtaken, is_first, result } = ended;
        match result.and_then(|frame| (self.read)(&frame)) {
            Ok(answer) => {
                self.inner.note_answer(node, self.routing, &answer, self.time);
                self.trace(|trace| trace.answered(node, answer.trace));
                Ok(Answered { node, is_first, is_overtaken })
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
        if matches!(error, AttemptError::NotSent(_)) && self.time == Time::Enough {
            self.leave_turn(node);
        }
        self.inner.note_error(node, &error, self.time);
        self.trace(|trace| trace.failed(node, &error));
        self.attempts.record(node, error)
    }

    /// Sends the next turns to another leader, if this request belongs to a turn.
    fn leave_turn(&mut self, node: NodeId) {
        if self.routing.retry == RetryPolicy::Turn {
            // The ballot of the next leader would overtake a turn that this one still gives.
            self.open = OpenAttempts::default();
        } else if self.routing.turn_at().is_none() {
            return;
        }
        self.inner.health.lock().ban(node, Instant::now());
    }

    fn trace(&self, note: impl FnOnce(&Trace)) {
        self.routing.trace.as_ref().map(note);
    }
}

/// Connects to a node. A request that `needs_live_node` would be unknown after a silence, so it
/// goes only to a node that has just reacted, and waits while that node is quiet.
async fn connect(
    inner: &Inner,
    view: &ClusterView,
    node: NodeId,
    routing: &Routing,
    limit: Duration,
    needs_live_node: bool,
) -> Result<Connection, AttemptError> {
    let connection = inner.connect(view, node, routing, limit).await?;
    // Boxed, so that the future of a get or a put stays small.
    if needs_live_node && !Box::pin(is_live(inner, node, &connection, routing.deadline)).await {
        return Err(AttemptError::NotSent("it does not react".into()));
    }
    Ok(connection)
}

async fn is_live(inner: &Inner, node: NodeId, connection: &Connection, deadline: Instant) -> bool {
    let watch = connection.watch();
    let compared = |liveness| compared(liveness, || inner.pool.has_steady_node());
    let answered_at = inner.health.lock().answered_at(node);
    if compared(watch.liveness()) != Liveness::Quiet
        && answered_at.is_none_or(|at| at.elapsed() >= HEARD_WITHIN)
        && !connection.reacts().await
    {
        return false;
    }
    let settled = timeout_at(deadline, watch.until(|it| compared(it) != Liveness::Quiet)).await;
    settled.is_ok_and(|liveness| compared(liveness) == Liveness::Steady)
}

/// A duration in milliseconds for the wire. At least 1, because 0 would leave the node no time.
fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX).max(1)
}

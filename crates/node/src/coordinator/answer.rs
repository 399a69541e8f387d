//! The answer to a client.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_net::Responder;
use dynkv_proto::{Failure, FailureCode, Frame, Message, Outcome};
use dynkv_replica::promises::KeyLock;
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use crate::{
    coordinator::trace::Trace,
    core::Core,
    metrics::{Metrics, Operation, RequestOutcome, Usage},
};

/// Sends the answer to a client's request, once, and records its outcome and latency.
///
/// It holds the request's permit, which is released with it.
pub(crate) struct Answer {
    responder: Responder,
    operation: Operation,
    pub(super) arrived: Instant,
    core: Arc<Core>,
    trace: Trace,
    usage: Option<Usage>,
    _in_flight: InFlight,
    lock: Option<KeyLock>,
    /// Counts an ordered change among those of the [queues](super::queue::Queues::ordered).
    pub(super) ordered: Option<Arc<()>>,
}

/// Counts a request as in progress until it is dropped.
struct InFlight {
    metrics: Arc<Metrics>,
    _permit: OwnedSemaphorePermit,
}

impl Answer {
    /// For a request that has arrived now.
    pub(super) fn new(
        core: &Arc<Core>,
        operation: Operation,
        permit: OwnedSemaphorePermit,
        responder: Responder,
        trace: Trace,
        usage: Option<Usage>,
    ) -> Answer {
        core.metrics.requests_in_flight.inc();
        let in_flight = InFlight { metrics: core.metrics.clone(), _permit: permit };
        Answer {
            responder,
            operation,
            arrived: Instant::now(),
            core: core.clone(),
            trace,
            usage,
            _in_flight: in_flight,
            lock: None,
            ordered: None,
        }
    }

    /// Keeps `lock` until the answer is sent, and notes in it when a quorum is missed.
    pub(super) fn hold(&mut self, lock: KeyLock) {
        self.lock = Some(lock);
    }

    /// Takes the lock back, so that it outlasts the answer.
    pub(super) fn take_lock(&mut self) -> Option<KeyLock> {
        self.lock.take()
    }

    /// Notes the size of the state that the request has written.
    pub(super) fn note_state(&mut self, state: &[u8]) {
        if let Some(usage) = &mut self.usage {
            usage.note_state(state.len());
        }
    }

    pub(super) fn done<M: Message>(self, message: &M, body: Bytes) {
        self.end(RequestOutcome::Done, Frame::new(message, body));
    }

    pub(super) fn failed(mut self, failure: &Failure) {
        if let Some(lock) = self.lock.as_mut().filter(|_| failure.code == FailureCode::Quorum) {
            **lock = Some(Instant::now());
        }
        let outcome = match failure.outcome {
            Outcome::NotDone => RequestOutcome::NotDone,
            Outcome::Unknown => RequestOutcome::Unknown,
        };
        let frame = match self.trace.is_on() && failure.trace.is_empty() {
            true => {
                let failure = Failure { trace: self.trace.steps(), ..failure.clone() };
                Frame::new(&failure, Bytes::new())
            }
            false => Frame::new(failure, Bytes::new()),
        };
        self.end(outcome, frame);
    }

    pub(super) fn end(mut self, outcome: RequestOutcome, frame: Frame) {
        if let (Some(usage), RequestOutcome::Done | RequestOutcome::Forwarded) =
            (&mut self.usage, outcome)
        {
            usage.note_answer(&frame);
        }
        let took = self.arrived.elapsed();
        tracing::debug!(?outcome, ?took, "the request is answered");
        self.core.metrics.request_ended(self.operation, outcome, took);
        self.core.background.note_request();
        self.responder.send(frame);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.metrics.requests_in_flight.dec();
    }
}

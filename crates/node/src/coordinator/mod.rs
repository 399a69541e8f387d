//! Coordinates the requests of clients, each in its own task.
//!
//! Home replicas of the key coordinate. Other nodes [forward](forward) the request to one, and
//! coordinate it only if none is reachable. [`Quorum`](quorum::Quorum) counts the answers and
//! decides when they are enough. The folders [`read`], [`write`](mod@write) and [`list`] have the
//! three kinds of requests.

mod answer;
mod forward;
mod list;
mod messages;
mod queue;
mod quorum;
mod read;
mod request;
mod scope;
mod trace;
mod write;

pub(crate) use self::request::Coordinated;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Responder;
use dynkv_proto::{ClockReply, Failure, FailureCode, Frame, ReadPurpose, Scope, check_bucket_name};
use dynkv_replica::put_ids::RETRY_WINDOW;
use tokio::{sync::Semaphore, time::Instant};
use tracing::Instrument;

use crate::{
    coordinator::{
        answer::Answer,
        queue::Queues,
        request::{Context, Envelope, Target, failure},
        scope::Demand,
        trace::Trace,
        write::{condition, map},
    },
    core::Core,
    metrics::Usage,
    tasks,
};

/// Client requests in progress; more are refused at once.
pub(crate) const REQUESTS_MAX: usize = 4096;

/// Coordinates the requests of clients.
pub(crate) struct Coordinator {
    core: Arc<Core>,
    /// One permit per request in progress.
    requests: Arc<Semaphore>,
    queues: Arc<Queues>,
}

impl Coordinator {
    pub(crate) fn new(core: Arc<Core>) -> Coordinator {
        let queues = Arc::new(Queues::new(core.peers.request_bytes().max));
        Coordinator { core, requests: Arc::new(Semaphore::new(REQUESTS_MAX)), queues }
    }

    /// Waits until no request is in progress. After that, new ones are refused.
    pub(crate) async fn drain(&self) {
        if let Ok(all) = self.requests.acquire_many(REQUESTS_MAX as u32).await {
            all.forget();
        }
    }

    /// A time that the id of a change in `partition` may have.
    pub(crate) fn clock(&self, partition: u32) -> ClockReply {
        map::clock(&self.core, partition)
    }

    /// The circumstances of a request, if it passes the checks that all requests share.
    #[inline]
    fn context(
        &self,
        envelope: &Envelope<'_>,
        scope: Option<Arc<Scope>>,
        arrived: Instant,
        trace: Trace,
    ) -> Result<Context, Failure> {
        let (core, view) = (&self.core, self.core.cluster.view());
        if let Err(reason) = core.cluster.serving(&view) {
            return Err(failure(&view, FailureCode::NotServing, reason.to_string()));
        }
        if let Err(error) = check_bucket_name(envelope.bucket) {
            return Err(failure(&view, FailureCode::Invalid, error.to_string()));
        }
        let timeout = Duration::from_millis(u64::from(*envelope.timeout_ms)).min(RETRY_WINDOW);
        let position = envelope.position();
        let partition = envelope.partition(&view, position);
        let members = partition.map(|it| core.partitions.members(it));
        let mut context = Context {
            deadline: arrived + timeout,
            properties: view.buckets.get(envelope.bucket).clone(),
            demand: Demand::new(&view, core.cluster.me.id, envelope, scope)?,
            view,
            position,
            partition,
            members: members.unwrap_or_default(),
            forwarded: envelope.hops.0 > 0,
            is_once: false,
            has_one_life: false,
            sealed: Vec::new(),
            homes_read: 0,
            overtaken_at: None,
            bases: Vec::new(),
            queues: self.queues.clone(),
            trace,
        };
        context.apply_defaults(envelope.bucket);
        Ok(context)
    }

    /// Checks a client's request, then coordinates or forwards it in a new task.
    pub(crate) fn accept<R: Coordinated + Send + 'static>(
        &self,
        mut request: R,
        scope: Option<Arc<Scope>>,
        body: Bytes,
        responder: Responder,
        usage: Option<Usage>,
    ) {
        let core = &self.core;
        let Ok(permit) = self.requests.clone().try_acquire_owned() else {
            core.metrics.requests_refused_overload.inc();
            let failure = Failure::not_done(
                FailureCode::Overloaded,
                format!(
                    "node {1} already handles {0} requests: try again after a pause",
                    REQUESTS_MAX, core.cluster.me.id
                ),
            );
            responder.send(Frame::new(&failure, Bytes::new()));
            return;
        };
        let (span, envelope) = (request.span(), request.envelope());
        let trace = Trace::new(envelope.trace);
        let answer = Answer::new(core, envelope.operation, permit, responder, trace.clone(), usage);
        let mut context = match self.context(&envelope, scope, answer.arrived, trace) {
            Ok(context) => context,
            Err(failure) => return answer.failed(&failure),
        };
        if let Some(purpose) = ReadPurpose::of(R::KIND, &body) {
            context.read_for(purpose, envelope.bucket);
        }
        let forwarded = context.forwarded;
        let core = core.clone();
        let is_home = matches!(envelope.target, Target::Bucket)
            || context.members.homes.contains(&core.cluster.me.id);
        let leads = |(_, attempt)| condition::leads(&core, &context, attempt);
        let turn_leader = condition::turn_leader(&core, &context, &envelope);
        let yields =
            !forwarded && (turn_leader.is_some() || !envelope.conditional.is_none_or(leads));
        // A turn stays with the node that has given it, even with a fallback.
        let has_turn = turn_leader == Some(core.cluster.me.id);
        if has_turn || is_home && !yields && context.is_kept(&core) {
            // Boxed, because the task has several kilobytes, and Tokio would copy it several times.
            tasks::spawn(Box::pin(request.run(core, context, body, answer)).instrument(span));
        } else if !forwarded {
            tasks::spawn(forward::forward(core, context, request, body, answer).instrument(span));
        } else if is_home {
            let message = format!("node {} is no keeper of this key yet", core.cluster.me.id);
            answer.failed(&failure(&context.view, FailureCode::NotServing, message));
        } else {
            let message = format!(
                "node {} is not a home replica of this key in its view",
                core.cluster.me.id
            );
            answer.failed(&failure(&context.view, FailureCode::NotHome, message));
        }
    }
}

//! Carries out many gets, puts and deletes.
//!
//! Operations on different keys run at the same time. Those on one key run one after the other, so
//! that each sees the effect of those before it. They end with the batch: an attempt after the
//! caller has left could replace what that caller writes next.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use axum::http::StatusCode;
use dynkv_client::Fetched;
use dynkv_client::net::Right;
use dynkv_client::proto::AttemptTimes;
use futures_util::stream::{self, BoxStream, FuturesOrdered, Stream};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{AbortHandle, JoinError};

use crate::access::Caller;
use crate::address::Address;
use crate::gateway::Inner;
use crate::kv::read::{ReadOptions, read};
use crate::kv::write::{Write, Written};
use crate::limits::Part;
use crate::problem::Problem;

/// The operations of a batch that run at the same time.
const RUNNING_MAX: usize = 16;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Get(Address, ReadOptions),
    Write(Box<Write>),
}

/// The result of an [`Operation`].
#[derive(Debug)]
pub(crate) enum Ended {
    /// A get, with the memory for its answer in any format.
    Fetched(Address, Fetched, OwnedSemaphorePermit),
    Written(Address, Written),
    /// Without an address if the operation could not be read.
    Failed(Option<Address>, Problem),
}

impl Operation {
    pub(crate) fn address(&self) -> &Address {
        match self {
            Operation::Get(address, _) => address,
            Operation::Write(write) => &write.address,
        }
    }

    /// `memory` is that of the whole batch, if it was reserved at once.
    async fn run(self, gateway: Arc<Inner>, caller: Caller, memory: Option<Part>) -> Ended {
        let address = self.address().clone();
        let ended = async {
            match self {
                Operation::Get(address, options) => {
                    caller.check(options.right(&address.bucket))?;
                    let fetched = read(&gateway.client, &address, options).await?;
                    let part = gateway.budget.reserve_json(&fetched).await?;
                    Ok(Ended::Fetched(address, fetched, part))
                }
                Operation::Write(write) => {
                    caller.check(Right::Write(&write.address.bucket))?;
                    // The value is in memory already, but must not pile up.
                    let bytes = write.value.as_ref().map_or(0, |value| value.bytes.len());
                    let bytes = if memory.is_some() { 0 } else { bytes };
                    let _part = gateway.budget.reserve_used(bytes).await?;
                    let address = write.address.clone();
                    Ok(Ended::Written(address, write.run(&gateway.client).await?))
                }
            }
        };
        ended.await.unwrap_or_else(|problem| Ended::Failed(Some(address), problem))
    }
}

/// Runs an operation in a task, which ends when the returned future is dropped.
fn spawn(run: impl Future<Output = Ended> + Send + 'static) -> impl Future<Output = Ended> {
    struct AbortOnDrop(AbortHandle);

    impl Drop for AbortOnDrop {
        fn drop(&mut self) {
            self.0.abort();
        }
    }

    let task = tokio::spawn(run);
    let abort = AbortOnDrop(task.abort_handle());
    async move {
        let _abort = abort;
        task.await.unwrap_or_else(crashed)
    }
}

fn crashed(error: JoinError) -> Ended {
    tracing::error!(%error, "an operation of a batch has crashed");
    let (status, detail) = (StatusCode::INTERNAL_SERVER_ERROR, "a bug has ended the operation");
    let problem = Problem::new(status, "bug", detail, "Report the log of the gateway.");
    Ended::Failed(None, problem.after_unknown())
}

/// A batch that is being carried out.
struct Batch {
    gateway: Arc<Inner>,
    caller: Caller,
    operations: BoxStream<'static, Result<Operation, Problem>>,
    memory: Option<Part>,
    is_read: bool,
    /// The next operation, if it cannot start yet.
    next: Option<Operation>,
    running: FuturesOrdered<Pin<Box<dyn Future<Output = Ended> + Send>>>,
    /// The keys of the running operations. `None` stands for one that cannot be read.
    keys: VecDeque<Option<Address>>,
}

impl Batch {
    /// The next result.
    async fn next(&mut self) -> Option<Ended> {
        loop {
            if let Some(next) = self.next.take() {
                let is_busy = |key: &Option<Address>| key.as_ref() == Some(next.address());
                if self.running.len() >= RUNNING_MAX || self.keys.iter().any(is_busy) {
                    self.next = Some(next);
                } else {
                    self.keys.push_back(Some(next.address().clone()));
                    // In a task, because this stream rests while the client does not read.
                    let run =
                        next.run(self.gateway.clone(), self.caller.clone(), self.memory.clone());
                    self.running.push_back(spawn(run).boxed());
                }
            }
            let may_read = self.next.is_none() && !self.is_read && self.running.len() < RUNNING_MAX;
            tokio::select! {
                biased;
                Some(ended) = self.running.next(), if !self.running.is_empty() => {
                    self.keys.pop_front();
                    return Some(ended);
                }
                operation = self.operations.next(), if may_read => match operation {
                    None => self.is_read = true,
                    Some(Ok(operation)) => self.next = Some(operation),
                    Some(Err(problem)) => {
                        self.keys.push_back(None);
                        let failed = std::future::ready(Ended::Failed(None, problem));
                        self.running.push_back(failed.boxed());
                    }
                },
                else => return None,
            }
        }
    }
}

/// Carries out `operations`, and returns their results in the same order.
///
/// It reads no further operation while the results wait to be taken. `memory` is that of all
/// operations; without it, each operation reserves its own. `times` hold for all writes.
pub(crate) fn run(
    gateway: Arc<Inner>,
    caller: Caller,
    operations: BoxStream<'static, Result<Operation, Problem>>,
    times: Option<AttemptTimes>,
    memory: Option<Part>,
) -> impl Stream<Item = Ended> + Send + 'static {
    let with_times = move |mut operation| {
        match &mut operation {
            Ok(Operation::Write(write)) => write.options.times = times,
            Ok(Operation::Get(_, options)) => options.times = times,
            Err(_) => {}
        }
        operation
    };
    let operations = operations.map(with_times).boxed();
    let (running, keys) = (FuturesOrdered::new(), VecDeque::new());
    let (is_read, next) = (false, None);
    let batch = Batch { gateway, caller, operations, memory, is_read, next, running, keys };
    stream::unfold(batch, |mut batch| async { Some((batch.next().await?, batch)) })
}

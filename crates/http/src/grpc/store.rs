//! The methods of the service `dynkv.v1.Store`.

use std::pin::Pin;
use std::sync::Arc;

use dynkv_admin::empty::{Emptied, Emptying};
use dynkv_client::net::Right;
use dynkv_client::{Fetched, Stored};
use futures_util::StreamExt;
use futures_util::stream::{self, Stream};
use prost::Message;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use super::convert;
use super::generated::batch_reply::Result as Reply;
use super::generated::store_server;
use super::generated::{
    BatchReply, BatchRequest, ChangeMapReply, ChangeMapRequest, DeleteRequest, GetReply,
    GetRequest, ListEnd, ListReply, ListRequest, MapReply, PutRequest, WatchBucketRequest,
    WatchEvent, WriteReply,
};
use super::generated::{ChangeCounterReply, ChangeCounterRequest, CounterReply, TouchRequest};
use super::generated::{EmptyBucketEnd, EmptyBucketReply, EmptyBucketRequest};
use super::watch::watch_bucket;
use super::{deadline, timeout, until};
use crate::access::Caller;
use crate::address::Address;
use crate::gateway::Inner;
use crate::headers::etag;
use crate::kv::batch::{self, Ended, Operation};
use crate::kv::empty::{self, Step};
use crate::kv::list::{End, Piece, pieces};
use crate::kv::map::{Change, read_map};
use crate::kv::quorum;
use crate::kv::read::{CHANGE_INTERVAL, ReadOptions, read};
use crate::kv::write::{Write, WriteOptions};
use crate::late;
use crate::limits::Part;
use crate::problem::Problem;

pub(super) struct Store {
    pub(super) gateway: Arc<Inner>,
}

/// The messages of an answer.
type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send + 'static>>;

/// The sender of a request.
fn caller<T>(request: &Request<T>) -> Caller {
    request.extensions().get().cloned().unwrap_or(Caller::Unknown)
}

impl Store {
    async fn write<T>(&self, request: Request<T>) -> Result<Response<WriteReply>, Status>
    where
        Write: TryFrom<T, Error = Problem>,
    {
        let (caller, timeout) = (caller(&request), timeout(request.metadata().as_ref()));
        let times = late::times(request.metadata().as_ref())?;
        let write = Write::try_from(request.into_inner())?;
        caller.check(Right::Write(&write.address.bucket))?;
        let bytes = write.value.as_ref().map_or(0, |value| value.bytes.len());
        let begun = Instant::now();
        let _part = self.gateway.budget.reserve_used(bytes).await?;
        let timeout = timeout.map(|limit| limit.saturating_sub(begun.elapsed()));
        let options = WriteOptions { timeout, times, ..write.options };
        let written = Write { options, ..write }.run(&self.gateway.client).await?;
        Ok(Response::new(written.into()))
    }

    async fn fetch<T>(&self, request: Request<T>) -> Result<Fetched, Problem>
    where
        (Address, ReadOptions): TryFrom<T, Error = Problem>,
    {
        let (caller, timeout) = (caller(&request), timeout(request.metadata().as_ref()));
        let (metadata, _, message) = request.into_parts();
        let (address, options) = <(Address, ReadOptions)>::try_from(message)?;
        let options = options.with_times(metadata.as_ref())?;
        caller.check(options.right(&address.bucket))?;
        read(&self.gateway.client, &address, ReadOptions { timeout, ..options }).await
    }

    async fn values(&self, fetched: Fetched) -> Result<Response<GetReply>, Status> {
        let part = self.gateway.budget.reserve_values(&fetched).await?;
        let mut response = Response::new(fetched.into());
        response.extensions_mut().insert(Part::from(part));
        Ok(response)
    }

    /// An answer that counts against the budget until it is sent.
    async fn held<T: Message>(&self, reply: T) -> Result<Response<T>, Status> {
        let part = self.gateway.budget.reserve_used(reply.encoded_len()).await?;
        let mut response = Response::new(reply);
        response.extensions_mut().insert(Part::from(part));
        Ok(response)
    }

    async fn change<T: Message>(&self, request: Request<T>) -> Result<Stored, Problem>
    where
        Change: TryFrom<T, Error = Problem>,
    {
        let (caller, timeout) = (caller(&request), timeout(request.metadata().as_ref()));
        let (begun, bytes) = (Instant::now(), request.get_ref().encoded_len());
        let times = late::times(request.metadata().as_ref())?;
        let mut change = Change::try_from(request.into_inner())?;
        change.options.times = times;
        caller.check(Right::Write(&change.address.bucket))?;
        let _part = self.gateway.budget.reserve_used(bytes).await?;
        change.options.timeout = timeout.map(|limit| limit.saturating_sub(begun.elapsed()));
        change.run(&self.gateway.client).await
    }
}

#[tonic::async_trait]
impl store_server::Store for Store {
    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetReply>, Status> {
        self.values(self.fetch(request).await?).await
    }

    async fn touch(&self, request: Request<TouchRequest>) -> Result<Response<GetReply>, Status> {
        self.values(self.fetch(request).await?).await
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<WriteReply>, Status> {
        self.write(request).await
    }

    async fn delete(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<WriteReply>, Status> {
        self.write(request).await
    }

    async fn get_map(&self, request: Request<GetRequest>) -> Result<Response<MapReply>, Status> {
        let (caller, timeout) = (caller(&request), timeout(request.metadata().as_ref()));
        let (address, options) = <(Address, ReadOptions)>::try_from(request.into_inner())?;
        caller.check(Right::Read(&address.bucket))?;
        let options = ReadOptions { timeout, ..options };
        let (map, fetched, next_id) = read_map(&self.gateway.client, &address, options).await?;
        self.held(convert::map_reply(map, &fetched, next_id)).await
    }

    async fn change_map(
        &self,
        request: Request<ChangeMapRequest>,
    ) -> Result<Response<ChangeMapReply>, Status> {
        Ok(Response::new(self.change(request).await?.into()))
    }

    async fn get_counter(
        &self,
        request: Request<GetRequest>,
    ) -> Result<Response<CounterReply>, Status> {
        let reply = convert::counter_reply(&self.fetch(request).await?)?;
        self.held(reply).await
    }

    async fn change_counter(
        &self,
        request: Request<ChangeCounterRequest>,
    ) -> Result<Response<ChangeCounterReply>, Status> {
        Ok(Response::new(self.change(request).await?.into()))
    }

    type EmptyBucketStream = Messages<EmptyBucketReply>;

    async fn empty_bucket(
        &self,
        request: Request<EmptyBucketRequest>,
    ) -> Result<Response<Self::EmptyBucketStream>, Status> {
        let (caller, deadline) = (caller(&request), deadline(request.metadata().as_ref()));
        let times = late::times(request.metadata().as_ref())?;
        let EmptyBucketRequest { bucket, confirm, prefix, drop } = request.into_inner();
        let mut emptying = Emptying::new(bucket);
        emptying.times = times;
        emptying.prefix = empty::prefix(prefix.as_deref())?;
        emptying.drops = drop;
        let steps = empty::steps(&self.gateway, &caller, emptying, confirm.as_bytes()).await?;
        let message = |step| {
            let (progress, end) = match step {
                Step::Running(progress) => (progress, None),
                Step::Ended(Ok(Emptied { complete, progress, dropped, reason, .. })) => {
                    let reason = reason.unwrap_or_default();
                    (progress, Some(EmptyBucketEnd { complete, dropped, reason }))
                }
                Step::Ended(Err(error)) => return Err(Status::from(empty::problem(error))),
            };
            Ok(EmptyBucketReply { deleted: progress.deleted, failed: progress.failed, end })
        };
        Ok(Response::new(Box::pin(until(deadline, steps.map(message)))))
    }

    type ListStream = Messages<ListReply>;

    async fn list(
        &self,
        request: Request<ListRequest>,
    ) -> Result<Response<Self::ListStream>, Status> {
        let caller = caller(&request);
        let ListRequest { bucket, prefix, after, limit, ordered, from, before, quorum } =
            request.into_inner();
        let bucket = convert::bucket(bucket)?;
        caller.check(Right::Read(&bucket))?;
        let client = quorum::client(&self.gateway.client, convert::named_quorum(&quorum)?);
        let mut list = client.list(bucket).prefix(prefix);
        if !after.is_empty() {
            list = list.after(after);
        }
        let ordered = ordered || !from.is_empty() || !before.is_empty();
        if ordered {
            list = list.ordered().from(from).before(before);
        }
        let pieces = pieces(list, (limit > 0).then_some(limit)).await?;
        let message = move |Piece { keys, through, end }| {
            let end = end.map(|End { is_complete, keys, has_more, error }| ListEnd {
                complete: is_complete,
                keys,
                more: has_more,
                ordered,
                error: error.map(Into::into),
            });
            Ok(ListReply { keys, end, through: through.unwrap_or_default() })
        };
        Ok(Response::new(Box::pin(pieces.map(message))))
    }

    type BatchStream = Messages<BatchReply>;

    async fn batch(
        &self,
        request: Request<BatchRequest>,
    ) -> Result<Response<Self::BatchStream>, Status> {
        let (caller, deadline) = (caller(&request), deadline(request.metadata().as_ref()));
        let times = late::times(request.metadata().as_ref())?;
        let request = request.into_inner();
        let bytes = request.encoded_len() + size_of_val(request.operations.as_slice());
        let memory = self.gateway.budget.reserve_used(bytes).await?;
        let operations = request.operations.into_iter().map(Operation::try_from);
        let operations = stream::iter(operations).boxed();
        let results =
            batch::run(self.gateway.clone(), caller, operations, times, Some(memory.into()));
        // The memory of a result is in use until the client has room for the next one.
        let messages = stream::unfold((results.boxed(), None), |(mut results, _part)| async {
            let (message, part) = match results.next().await? {
                Ended::Fetched(_, fetched, part) => (Reply::Get(fetched.into()), Some(part)),
                Ended::Written(_, written) => (Reply::Write(written.into()), None),
                Ended::Failed(_, problem) => (Reply::Error(problem.into()), None),
            };
            Some((Ok(BatchReply { result: Some(message) }), (results, part)))
        });
        Ok(Response::new(Box::pin(until(deadline, messages))))
    }

    type WatchBucketStream = Messages<WatchEvent>;

    async fn watch_bucket(
        &self,
        request: Request<WatchBucketRequest>,
    ) -> Result<Response<Self::WatchBucketStream>, Status> {
        let events = watch_bucket(&self.gateway, caller(&request), request.into_inner()).await?;
        Ok(Response::new(Box::pin(events)))
    }

    type WatchStream = Messages<GetReply>;

    async fn watch(
        &self,
        request: Request<GetRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let caller = caller(&request);
        let (address, options) = <(Address, ReadOptions)>::try_from(request.into_inner())?;
        caller.check(Right::Read(&address.bucket))?;
        let too_many = |_| Problem::overloaded("too many requests wait for changes");
        let waits = self.gateway.waiting.clone().try_acquire_owned().map_err(too_many)?;
        let gateway = self.gateway.clone();
        let mut key = Watched { gateway, address, options, known: None, part: None, _waits: waits };
        // The first read shows whether the request is right.
        let first = key.next().await?;
        let changes = stream::try_unfold(key, |mut key| async {
            let changed = key.next().await?;
            Ok(Some((changed.into(), key)))
        });
        Ok(Response::new(Box::pin(stream::iter([Ok(first.into())]).chain(changes))))
    }
}

/// A key whose changes a client wants to see.
struct Watched {
    gateway: Arc<Inner>,
    address: Address,
    options: ReadOptions,
    /// The entity tag of the latest values.
    known: Option<String>,
    /// The memory of the latest values.
    part: Option<OwnedSemaphorePermit>,
    _waits: OwnedSemaphorePermit,
}

impl Watched {
    /// Reads the key until it has other values than before.
    async fn next(&mut self) -> Result<Fetched, Problem> {
        // The client has room for the next values, so it has received the latest ones.
        self.part = None;
        loop {
            if self.known.is_some() {
                sleep(CHANGE_INTERVAL).await;
            }
            let fetched = read(&self.gateway.client, &self.address, self.options).await?;
            let state = etag(&fetched);
            if self.known.as_ref() != Some(&state) {
                self.part = Some(self.gateway.budget.reserve_values(&fetched).await?);
                self.known = Some(state);
                return Ok(fetched);
            }
        }
    }
}

//! Requests that take snapshots and stores off a node.
//!
//! All but [`Client::stores_aside`] need an admin's certificate.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    BeginFetch, BeginFetchReply, CreateSnapshotReply, DeleteSnapshot, DeleteSnapshotReply, Digest,
    EndFetch, FetchPiece, FetchPieceReply, Frame, NoteBackup, NotedReply, Request, StoresAside,
    StoresAsideReply, TakeSnapshot,
};
use dynkv_ring::NodeId;
use futures_util::future::BoxFuture;

use crate::{
    calls::attempts::RetryPolicy,
    calls::request::{Answer, Routing, Target, read_reply},
    client::Client,
    error::Error,
    inner::deadline,
    operators::admin::Recipient,
    operators::maintenance::ask_node,
};

type Asked<T> = BoxFuture<'static, Result<T, Error>>;

impl Client {
    /// Takes a snapshot of a node, as one file of a set.
    ///
    /// The answer comes at once. [`snapshots`](Client::snapshots) shows when the file is complete.
    pub fn take_snapshot(
        &self,
        node: NodeId,
        request: TakeSnapshot,
        timeout: Duration,
    ) -> Asked<CreateSnapshotReply> {
        self.ask_about_files(node, request, RetryPolicy::Once, timeout)
    }

    /// Asks a node for the stores that it has set aside, and for the time of the latest backup.
    pub fn stores_aside(&self, node: NodeId, timeout: Duration) -> Asked<StoresAsideReply> {
        self.ask_about_files(node, StoresAside::default(), RetryPolicy::Read, timeout)
    }

    /// Opens a snapshot or a store on a node, for [`fetch_piece`](Client::fetch_piece).
    pub fn begin_fetch(
        &self,
        node: NodeId,
        name: &str,
        timeout: Duration,
    ) -> Asked<BeginFetchReply> {
        self.ask_about_files(node, BeginFetch::new(name.into()), RetryPolicy::Once, timeout)
    }

    /// Fetches a piece of a file. Other requests of this client have precedence. Unlike the other
    /// requests about files, it is repeated until `timeout` if the node is overloaded.
    pub fn fetch_piece(
        &self,
        node: NodeId,
        request: &FetchPiece,
        timeout: Duration,
    ) -> Asked<(FetchPieceReply, Bytes)> {
        let (inner, frame) = (self.inner.clone(), Frame::new(request, Bytes::new()));
        Box::pin(async move {
            let routing = Routing {
                target: Target::Node(node),
                preferred: None,
                retry: RetryPolicy::Read,
                class: Class::Background,
                deadline: deadline(&inner, Some(timeout)),
                repeat_after: None,
                trace: None,
            };
            let read = |frame: &Frame| {
                let reply = read_reply::<FetchPieceReply>(frame)?;
                Ok(Answer::new((reply, frame.body.clone()), Digest::default()))
            };
            inner.call(routing, |_, _| frame.clone(), read).await
        })
    }

    /// Tells a node that all pieces of a fetch are on a disk and are verified. From then on the
    /// node may delete the store.
    pub fn end_fetch(&self, node: NodeId, ticket: u64, timeout: Duration) -> Asked<NotedReply> {
        self.ask_about_files(node, EndFetch::new(ticket), RetryPolicy::Once, timeout)
    }

    /// Tells a node that the snapshot which was taken at `time_ms` has completely left the cluster.
    pub fn note_backup(&self, node: NodeId, time_ms: u64, timeout: Duration) -> Asked<NotedReply> {
        self.ask_about_files(node, NoteBackup::new(time_ms), RetryPolicy::Once, timeout)
    }

    /// Deletes a snapshot, or a store that was set aside, on a node.
    pub fn delete_snapshot(
        &self,
        node: NodeId,
        request: DeleteSnapshot,
        timeout: Duration,
    ) -> Asked<DeleteSnapshotReply> {
        self.ask_about_files(node, request, RetryPolicy::Once, timeout)
    }

    fn ask_about_files<R: Request<Reply: Send> + Send + Sync + 'static>(
        &self,
        node: NodeId,
        request: R,
        retry: RetryPolicy,
        timeout: Duration,
    ) -> Asked<R::Reply> {
        let inner = self.inner.clone();
        Box::pin(async move {
            let until = deadline(&inner, Some(timeout));
            ask_node(&inner, &Recipient::Node(node), until, retry, &request).await
        })
    }
}

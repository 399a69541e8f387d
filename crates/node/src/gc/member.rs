//! Sends the phases of a batch of rounds to one member.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    Frame, GcAskBatch, GcAskBatchReply, GcAskKeeper, GcAskKeeperReply, GcDecide, GcDecideBatch,
    GcDrop, GcDropBatch, GcKey, GcPrepare, GcPrepareBatch, Message, Request,
};
use dynkv_ring::NodeId;

use crate::{
    cluster::View,
    core::Core,
    gc::answer::{self, Refusal},
    metrics::Abandoned,
    peers::PeerError,
};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// See [`dynkv_proto::GcVotesReply`].
pub(super) type Votes = Vec<Option<Vec<u32>>>;

/// A member, which may be this node, during one batch.
pub(super) struct Member<'a> {
    core: &'a Arc<Core>,
    view: &'a View,
    pub(super) id: NodeId,
    /// The partitions of which it has reported neither records nor hints.
    empty: BTreeSet<u32>,
}

impl<'a> Member<'a> {
    pub(super) fn new(core: &'a Arc<Core>, view: &'a View, id: NodeId) -> Member<'a> {
        Member { core, view, id, empty: BTreeSet::new() }
    }

    pub(super) fn is_me(&self) -> bool {
        self.id == self.core.cluster.me.id
    }

    /// Whether the member gets the keys of a partition.
    pub(super) fn needs_keys(&self, partition: u32) -> bool {
        !self.empty.contains(&partition)
    }

    /// The part of `keys` that the member gets.
    pub(super) fn keys(&self, partition: u32, keys: &[GcKey]) -> Vec<GcKey> {
        if self.needs_keys(partition) { keys.to_vec() } else { Vec::new() }
    }

    /// Its marks and its clock, before the rounds of these partitions and epochs.
    pub(super) async fn ask(
        &mut self,
        rounds: Vec<(u32, u64)>,
    ) -> Result<GcAskKeeperReply, Abandoned> {
        let partitions: Vec<u32> = rounds.iter().map(|(partition, _)| *partition).collect();
        let request = GcAskKeeper { view: self.view.digest, rounds };
        let reply = match self.view.are_keepers_limited {
            true if self.is_me() => answer::marks_of_keeper(self.core, request).map_err(refused)?,
            true => self.call(&request).await?,
            false => {
                GcAskKeeperReply { batch: self.ask_any(&partitions).await?, refused: Vec::new() }
            }
        };
        self.empty = reply.batch.empty.iter().copied().collect();
        (reply.batch.marks.len() == partitions.len()).then_some(reply).ok_or(Abandoned::Refused)
    }

    /// The question while all members are keepers.
    async fn ask_any(&self, partitions: &[u32]) -> Result<GcAskBatchReply, Abandoned> {
        if self.is_me() {
            return answer::marks(self.core, partitions).map_err(refused);
        }
        self.call(&GcAskBatch::new(partitions.to_vec())).await
    }

    pub(super) async fn prepare(
        &self,
        rounds: Vec<GcPrepare>,
        epochs: Vec<u64>,
    ) -> Result<Votes, Abandoned> {
        Ok(match &rounds[..] {
            [] => Vec::new(),
            _ if self.is_me() => {
                answer::prepare(self.core, rounds, epochs).await.map_err(refused)?.votes
            }
            _ => {
                let epochs = epochs.into_iter().filter(|_| self.view.are_keepers_limited);
                let body = epochs.flat_map(u64::to_be_bytes).collect();
                self.call_with(&GcPrepareBatch::new(rounds), body).await?.votes
            }
        })
    }

    pub(super) async fn decide(&self, rounds: Vec<GcDecide>) -> Result<Votes, Abandoned> {
        Ok(match &rounds[..] {
            [] => Vec::new(),
            _ if self.is_me() => answer::decide(self.core, rounds).await.map_err(refused)?.votes,
            _ => self.call(&GcDecideBatch::new(rounds)).await?.votes,
        })
    }

    /// A member that misses this keeps its garbage and gives it back to the others, and a later
    /// round collects it again. So a failure is only logged.
    pub(super) async fn drop_garbage(&self, rounds: Vec<GcDrop>, cutoff_ms: u64) {
        let _logged = match &rounds[..] {
            [] => return,
            _ if self.is_me() => {
                answer::drop_all(self.core, rounds, cutoff_ms).await.map_err(refused)
            }
            _ => self.call(&GcDropBatch::new(rounds, cutoff_ms)).await,
        };
    }

    async fn call<R: Request<Reply: Message>>(&self, request: &R) -> Result<R::Reply, Abandoned> {
        self.call_with(request, Bytes::new()).await
    }

    async fn call_with<R: Request<Reply: Message>>(
        &self,
        request: &R,
        body: Bytes,
    ) -> Result<R::Reply, Abandoned> {
        let frame = Frame::new(request, body);
        let answer = self.core.peers.request(self.id, Class::Background, frame, CALL_TIMEOUT).await;
        answer.map(|(reply, _)| reply).map_err(|error| {
            tracing::debug!(peer = %self.id, %error, "a step of garbage collection has failed");
            match error {
                PeerError::Refused(_) => Abandoned::Refused,
                _ => Abandoned::Unreachable,
            }
        })
    }
}

fn refused(refusal: Refusal) -> Abandoned {
    tracing::debug!(%refusal, "this node refused a step of its own garbage collection");
    Abandoned::Refused
}

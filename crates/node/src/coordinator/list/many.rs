//! Coordinates one page of a listing of many partitions, with one request to each node.
//!
//! The page ends where the shortest page of a replica ends, so all replicas cover all of it. A
//! replica counts for a partition only if it has read it at the epoch that this node knows.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    Blob, Digest, Failure, FailureCode, Frame, ListMany, ListManyReply, ListedKey, ReplicaListMany,
    ReplicaListManyReply,
};
use dynkv_replica::{ListPlace, PAGE_BYTES, earlier};
use dynkv_ring::{NodeId, PartitionId, Position};
use futures_util::{
    FutureExt, StreamExt,
    future::join_all,
    stream::{self, FuturesUnordered},
};
use tokio::time::sleep;
use tracing::{Span, debug_span};

use crate::{
    coordinator::{
        answer::Answer,
        list::{Ask, READS_AT_ONCE, Wanted, is_live, verdict},
        quorum::Need,
        request::{Context, Coordinated, Envelope, Target, failure, wait_for_next_members},
    },
    core::Core,
    peers::Patience,
};

/// How often a page starts over for the partitions that are getting other replicas.
const RESTARTS_MAX: usize = 2;

impl Coordinated for ListMany {
    fn envelope(&mut self) -> Envelope<'_> {
        Envelope { target: Target::Bucket, ..self.list.envelope() }
    }
    fn span(&self) -> Span {
        debug_span!("list", bucket = self.list.bucket, ordered = self.ordered)
    }
    async fn run(self, core: Arc<Core>, context: Context, _: Bytes, answer: Answer) {
        match page(&core, &context, &self).await {
            Ok(reply) => answer.done(&reply, Bytes::new()),
            Err(failure) => answer.failed(&failure),
        }
    }
}

/// The replicas of one partition, and their answers.
struct Part {
    wanted: Wanted,
    /// The home replicas not asked yet, the best one last.
    unasked: Vec<NodeId>,
    /// The replicas whose answers are awaited, and those whose answers count.
    awaited: Vec<NodeId>,
    counted: Vec<NodeId>,
    /// The replicas that have answered, but do not serve the partition at its epoch.
    sealed: Vec<NodeId>,
    /// For each key, the digest of its state on each replica that has it, and whether it is live.
    held: BTreeMap<Blob, Vec<(Digest, bool)>>,
}

impl Part {
    fn has_its_answers(&self) -> bool {
        self.awaited.is_empty() && self.wanted.is_met(&self.counted)
    }
}

/// One page in progress.
struct Listing<'a> {
    core: &'a Core,
    context: &'a Context,
    request: &'a ListMany,
    limit: usize,
    parts: BTreeMap<u32, Part>,
    through: Option<ListPlace>,
}

async fn page(
    core: &Core,
    context: &Context,
    request: &ListMany,
) -> Result<ListManyReply, Failure> {
    let (first, end) = (request.list.partition, request.end);
    let count = context.view.membership.partitions().get();
    if first >= end || end > count {
        let message = format!("cannot list the partitions {first}..{end}: there are 0..{count}");
        return Err(failure(&context.view, FailureCode::Invalid, message));
    }
    let limit = request.list.limit.clamp(1, ListMany::LIMIT_MAX) as usize;
    let mut listing =
        Listing { core, context, request, limit, parts: BTreeMap::new(), through: None };
    listing.gather((first..end).collect()).await?;
    for _ in 0..RESTARTS_MAX {
        let moving = listing.await_next_members().await;
        if moving.is_empty() {
            break;
        }
        listing.gather(moving).await?;
    }
    Ok(listing.merge().await)
}

impl Listing<'_> {
    /// Asks enough replicas of these partitions, and others in place of those that fail.
    ///
    /// A replica that takes half of the time left is overdue, and another one is asked as well. Its
    /// answer still counts: if all disks are slow, the next replica would not be done in time.
    async fn gather(&mut self, partitions: Vec<u32>) -> Result<(), Failure> {
        let (core, context) = (self.core, self.context);
        let ask = if self.request.all_replicas { Ask::All } else { Ask::Enough };
        let ranks = self.ranks();
        for &partition in &partitions {
            let members = core.partitions.members(PartitionId(partition));
            let context = Context { members, ..context.clone() };
            let (wanted, mut unasked) = Wanted::of(&context, ask)?;
            unasked.sort_by_key(|home| ranks.get(home));
            let (awaited, counted, sealed, held) = Default::default();
            let part = Part { wanted, unasked, awaited, counted, sealed, held };
            self.parts.insert(partition, part);
        }
        let (mut answers, mut unplanned) = (FuturesUnordered::new(), partitions);
        let mut overdue = FuturesUnordered::new();
        loop {
            for (node, partitions) in self.plan(&unplanned) {
                let (question, patience) = self.question(&partitions);
                let asked = (node, partitions.clone());
                overdue.push(sleep(context.time_left() / 2).map(|()| asked));
                answers.push(async move {
                    (node, partitions, replica_page(core, context, node, question, patience).await)
                });
            }
            if answers.is_empty() || self.parts.values().all(Part::has_its_answers) {
                return Ok(());
            }
            let (node, partitions, answer) = tokio::select! {
                biased;
                Some(answered) = answers.next() => answered,
                Some((node, partitions)) = overdue.next() => {
                    self.count(node, &partitions, None);
                    unplanned = partitions;
                    continue;
                }
            };
            let answer = answer.inspect_err(|error| tracing::debug!(%node, error, "cannot list"));
            self.count(node, &partitions, answer.ok());
            unplanned = partitions;
        }
    }

    /// A number for each member, which is higher for those to ask first.
    fn ranks(&self) -> BTreeMap<NodeId, usize> {
        let me = self.core.cluster.me.id;
        let members = self.context.view.membership.members().map(|state| state.member.id);
        let mut others: Vec<NodeId> = members.filter(|id| *id != me).collect();
        self.core.peers.sort_by_latency(&mut others);
        others.into_iter().rev().chain([me]).zip(0..).collect()
    }

    /// The nodes to ask so that these partitions get enough answers, each with its partitions.
    fn plan(&mut self, partitions: &[u32]) -> BTreeMap<NodeId, Vec<u32>> {
        let mut plan = BTreeMap::<NodeId, Vec<u32>>::new();
        for partition in partitions {
            let Some(part) = self.parts.get_mut(partition) else { continue };
            let asked = [&part.counted[..], &part.awaited].concat();
            for home in part.wanted.further(&asked, || part.unasked.pop()) {
                part.awaited.push(home);
                plan.entry(home).or_default().push(*partition);
            }
        }
        plan
    }

    fn question(&self, partitions: &[u32]) -> (ReplicaListMany, Patience) {
        // Twice the node's share of the page, because it is cut to the shortest answer.
        let share = 2 * self.limit * partitions.len() / self.parts.len() + 8;
        let mut page = self.request.clone();
        page.list.limit = share.min(self.limit) as u32;
        let parts = partitions.iter().filter_map(|partition| self.parts.get(partition));
        let mut spares = parts.flat_map(|part| &part.unasked);
        let patience = match spares.any(|spare| self.core.peers.is_reachable(*spare)) {
            true => Patience::WhileHeard,
            false => Patience::Full,
        };
        (ReplicaListMany::new(page, partitions.iter().copied().collect()), patience)
    }

    /// Takes the answer of `node` about these partitions, which are in ascending order.
    fn count(&mut self, node: NodeId, partitions: &[u32], answer: Option<ReplicaListManyReply>) {
        let mut counted = Vec::new();
        for (at, partition) in partitions.iter().enumerate() {
            let Some(part) = self.parts.get_mut(partition) else { continue };
            part.awaited.retain(|other| *other != node);
            match answer.as_ref().and_then(|answer| answer.epochs.get(at)) {
                Some(epoch) if *epoch == part.wanted.context.members.epoch => {
                    part.counted.push(node);
                    counted.push(*partition);
                }
                Some(_) => part.sealed.push(node),
                None => {}
            }
        }
        let Some(answer) = answer else { return };
        self.through = earlier(self.through.take(), answer.through);
        for ListedKey { key, digest, live } in answer.keys {
            let partitions = self.context.view.membership.partitions();
            let partition = Position::of(self.bucket(), &key).partition(partitions).0;
            if counted.binary_search(&partition).is_ok()
                && let Some(part) = self.parts.get_mut(&partition)
            {
                part.held.entry(key).or_default().push((digest, live));
            }
        }
    }

    /// Waits for the next members of the partitions that lack answers because replicas are sealed.
    /// Returns those for which there is time to start over.
    async fn await_next_members(&self) -> Vec<u32> {
        let moving = self.lacking().filter(|(_, part)| !part.sealed.is_empty());
        let waits = moving.map(|(partition, part)| async move {
            let (mut context, sealed) = (part.wanted.context.clone(), part.sealed.clone());
            let wait =
                wait_for_next_members(self.core, &mut context, PartitionId(partition), sealed);
            wait.await.then_some(partition)
        });
        join_all(waits.collect::<Vec<_>>()).await.into_iter().flatten().collect()
    }

    /// The partitions within the page for which too few replicas have answered.
    fn lacking(&self) -> impl Iterator<Item = (u32, &Part)> {
        let last = self.through.as_ref().map_or(u32::MAX, |(group, _)| *group);
        let parts = self.parts.iter().map(|(partition, part)| (*partition, part));
        parts.filter(move |(it, part)| {
            !part.wanted.is_met(&part.counted) && self.request.group(*it) <= last
        })
    }

    /// Cuts the keys to one page, and keeps the live ones.
    async fn merge(mut self) -> ListManyReply {
        let mut found = Vec::new();
        for (partition, part) in &mut self.parts {
            for (key, held) in std::mem::take(&mut part.held) {
                let place = (self.request.group(*partition), key);
                if self.through.as_ref().is_none_or(|through| place <= *through) {
                    found.push((place, *partition, verdict(&held, part.counted.len())));
                }
            }
        }
        found.sort_unstable();
        let mut bytes = 0;
        let fitting = found.iter().take(self.limit).take_while(|((_, key), ..)| {
            bytes += key.len();
            bytes <= PAGE_BYTES
        });
        let fitting = fitting.count();
        if fitting < found.len() {
            found.truncate(fitting);
            self.through = found.last().map(|(place, ..)| place.clone());
        }
        let mut incomplete: Vec<u32> = self.lacking().map(|(partition, _)| partition).collect();
        let this = &self;
        let mut decided = stream::iter(found)
            .map(|((_, key), partition, live)| this.decide(partition, key, live))
            .buffered(READS_AT_ONCE);
        let mut keys = Vec::new();
        while let Some(key) = decided.next().await {
            match key {
                Ok(key) => keys.extend(key),
                Err(partition) => incomplete.push(partition),
            }
        }
        let incomplete = incomplete.into_iter().collect();
        ListManyReply::new(keys, self.through.clone(), incomplete, self.context.view.digest)
    }

    /// Returns the key if it is live, and its partition if that cannot be found out.
    async fn decide(
        &self,
        partition: u32,
        key: Blob,
        live: Option<bool>,
    ) -> Result<Option<Blob>, u32> {
        // A client that asks all replicas reads each key anyway.
        if let Some(live) = live.or(self.request.all_replicas.then_some(true)) {
            return Ok(live.then_some(key));
        }
        let part = self.parts.get(&partition).ok_or(partition)?;
        // Only home replicas count: this node may be none, and then it has nothing to add.
        let homes = part.counted.len() as u8;
        let need = Need { replicas: homes, durable: 0, homes };
        let context = part.wanted.context_of_reads(&part.counted);
        // Boxed, because it is large and rarely needed.
        let read = Box::pin(is_live(self.core, &context, self.bucket(), need, key, None));
        read.await.map_err(|_| partition)
    }

    fn bucket(&self) -> &str {
        &self.request.list.bucket
    }
}

async fn replica_page(
    core: &Core,
    context: &Context,
    node: NodeId,
    question: ReplicaListMany,
    patience: Patience,
) -> Result<ReplicaListManyReply, String> {
    if node == core.cluster.me.id {
        let page = core.replica.list_many(question, core.passed_ms()).await;
        return page.map_err(|error| error.to_string());
    }
    let frame = Frame::new(&question, Bytes::new());
    // The rest is for reading the keys on which the replicas differ.
    let timeout = context.time_left() * 7 / 8;
    let answer = core.peers.call_with(node, Class::Foreground, frame, timeout, patience).await;
    answer.and_then(|frame| Ok(frame.message()?)).map_err(|error| error.to_string())
}

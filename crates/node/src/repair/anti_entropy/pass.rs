//! One comparison with a peer, from the roots of the trees down to keys.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use dynkv_merkle::{Comparison, Difference, HandleError, Reply, RootsReply};
use dynkv_proto::{Message, TreeCompare, TreeRoots};
use dynkv_replica::{Replica, trees::index::Index};
use dynkv_ring::NodeId;
use dynkv_store::StorageError;

use crate::{
    background::{Work, turn},
    repair::anti_entropy::{
        error::CompareError,
        service::{AntiEntropy, ask, comparable, permit},
    },
};

/// The direction in which an exact comparison moves states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exchange {
    /// From the peer to this node, while clients wait.
    Pull,
    /// From this node to the peer, as background work.
    Push,
}

/// Selects the partitions to compare.
pub(super) type Only<'a> = dyn Fn(u32) -> bool + Sync + 'a;

pub(super) const ALL: fn(u32) -> bool = |_| true;

/// A comparison with one peer.
pub(super) struct Pass<'a> {
    pub(super) anti_entropy: &'a AntiEntropy,
    pub(super) peer: NodeId,
    /// Compares only this partition, including writes in progress.
    pub(super) exact: Option<(u32, Exchange)>,
    /// The differences found, until the caller takes them.
    pub(super) found: Vec<Difference>,
}

/// The result of comparing roots.
pub(super) struct RootsFound {
    /// The partitions that differ, in random order, with the depths of the peer's trees.
    pub(super) differing: Vec<(u32, u8)>,
    /// The partitions with equal roots.
    pub(super) equal: Vec<u32>,
    /// The partitions of which one of the two nodes has no tree yet.
    pub(super) skipped: Vec<u32>,
}

/// The comparison of one partition.
pub(super) struct Descent {
    partition: u32,
    comparison: Option<Comparison>,
    /// Whether this node has no tree of the partition any more.
    pub(super) broken_off: bool,
}

impl<'a> Pass<'a> {
    /// A comparison of all partitions shared with `peer`.
    pub(super) fn new(anti_entropy: &'a AntiEntropy, peer: NodeId) -> Pass<'a> {
        Pass { anti_entropy, peer, exact: None, found: Vec::new() }
    }

    /// An exact comparison of one partition.
    pub(super) fn exact(
        anti_entropy: &'a AntiEntropy,
        peer: NodeId,
        partition: u32,
        direction: Exchange,
    ) -> Pass<'a> {
        Pass { exact: Some((partition, direction)), ..Pass::new(anti_entropy, peer) }
    }

    /// Compares the roots of all shared partitions, and returns the result for those in `only`.
    pub(super) async fn roots(&self, only: &Only<'_>) -> Result<RootsFound, CompareError> {
        let Pass { anti_entropy, peer, exact, .. } = self;
        let core = &anti_entropy.core;
        core.metrics.comparisons.inc();
        let view = core.cluster.view();
        let shares = anti_entropy.shares(&view);
        let shared = match exact {
            Some((partition, _)) => std::slice::from_ref(partition),
            None => shares.get(peer).map(Vec::as_slice).unwrap_or_default(),
        };
        let trees = &core.replica.trees;
        let mut without = trees.without_tree(shared);
        let roots = || match exact {
            Some(_) => trees.roots_of(shared),
            None => trees.roots_of(&comparable(core, shared)),
        };
        let unusable = |error: dynkv_merkle::RootsError| CompareError::answer(*peer, error);
        let asked = roots().map_err(unusable)?.request(core.env.random());
        let request = TreeRoots { view: view.digest, exact: exact.map(|(partition, _)| partition) };
        let body = self.call(&request, asked.to_bytes()).await?;
        let reply =
            RootsReply::from_bytes(&body).map_err(|error| CompareError::answer(*peer, error))?;
        // Read this node's roots again: writes may have arrived meanwhile.
        let found = roots().and_then(|roots| roots.compare(&asked, &reply)).map_err(unusable)?;
        let mut differing: Vec<_> =
            found.differing.into_iter().map(|(span, depth)| (span.index(), depth)).collect();
        if differing.is_empty() && found.only_here.is_empty() && found.only_there.is_empty() {
            core.metrics.comparisons_equal.inc();
        }
        // Shuffle, so that several nodes that repair one peer begin with different partitions.
        for at in (1..differing.len()).rev() {
            differing.swap(at, core.env.random_below(at + 1));
        }
        let wanted = |partition: &u32| only(*partition);
        differing.retain(|(partition, _)| wanted(partition));
        without.extend(found.only_here.iter().chain(&found.only_there).map(|span| span.index()));
        let differs: BTreeSet<u32> = differing.iter().map(|(partition, _)| *partition).collect();
        let alike = shared
            .iter()
            .copied()
            .filter(|partition| wanted(partition) && !differs.contains(partition));
        let (skipped, equal) = alike.partition(|partition| without.contains(partition));
        Ok(RootsFound { differing, equal, skipped })
    }

    /// Sends a request, as background work unless clients wait. Returns the body of the reply.
    async fn call<R: dynkv_proto::Request>(
        &self,
        request: &R,
        body: Vec<u8>,
    ) -> Result<Bytes, CompareError>
    where
        R::Reply: Message,
    {
        let _permit = match self.exact {
            Some((_, Exchange::Pull)) => None,
            Some((_, Exchange::Push)) | None => {
                Some(permit(&self.anti_entropy.core, Work::AntiEntropy).await?)
            }
        };
        turn().await;
        ask(&self.anti_entropy.core, self.peer, request, body.into()).await.map(|(_, body)| body)
    }

    pub(super) fn descend(&self, partition: u32, peer_depth: u8) -> Descent {
        let core = &self.anti_entropy.core;
        let comparison = core
            .replica
            .trees
            .ready(partition)
            .map(|tree| Comparison::new(&tree).peer_depth(peer_depth).salt(core.env.random()));
        Descent { partition, broken_off: comparison.is_none(), comparison }
    }
}

impl Descent {
    /// Sends one request and handles its answer. Returns whether there may be more differences.
    pub(super) async fn step(&mut self, pass: &mut Pass<'_>) -> Result<bool, CompareError> {
        let Pass { anti_entropy, peer, exact, .. } = *pass;
        let core = &anti_entropy.core;
        let trees = &core.replica.trees;
        let Some(mut comparison) = self.comparison.take() else { return Ok(false) };
        let Some(tree) = trees.ready(self.partition) else {
            self.broken_off = true;
            return Ok(false);
        };
        let request = comparison.next_request(&tree);
        // Writes would have to copy the tree during the call.
        drop(tree);
        let Ok(Some(request)) = request else { return Ok(false) };
        let body = pass.call(&TreeCompare { exact: exact.is_some() }, request.to_bytes()).await?;
        let reply = Reply::from_bytes(&body).map_err(|error| CompareError::answer(peer, error))?;
        let partition = self.partition;
        let handle = move |replica: &Arc<Replica>| {
            let tree = replica.trees.ready(partition)?;
            let mut found = Vec::new();
            let handled = comparison.handle(&tree, &Index(&*replica.storage), &reply, &mut found);
            Some(handled.map(|()| (comparison, found)))
        };
        let work = Work::AntiEntropy;
        let Some(handled) = core.read_apart(work, handle).await? else {
            self.broken_off = true;
            return Ok(false);
        };
        let (comparison, mut found) = handled.map_err(|error| match error {
            HandleError::Reply(error) => CompareError::answer(peer, error),
            HandleError::Read(error) => StorageError::Failed { reason: error.to_string() }.into(),
        })?;
        self.comparison = Some(comparison);
        core.metrics.entries_differing.inc_by(found.len() as u64);
        pass.found.append(&mut found);
        Ok(true)
    }
}

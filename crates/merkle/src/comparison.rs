//! The initiator's side of a comparison: a descent to the leaves that differ.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use crate::content::Compared;
use crate::leaves::Leaves;
use crate::message::{
    Answer, ENTRIES_MAX, LEAVES_MAX, LeavesQuery, NodesAnswer, NodesQuery, Query, Reply, Request,
    SUMS_MAX, step,
};
use crate::sketch::Density;
use crate::{Entries, HandleError, ReplyError, Span, Tree, Unanswered};

/// A position at which two replicas differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Difference {
    /// The position.
    pub position: u128,
    /// This side's digest; `None` if it has no entry. Never equal to `there`.
    pub here: Option<u128>,
    /// The peer's digest; `None` if it has no entry.
    pub there: Option<u128>,
}

/// The comparison of a span with a peer, at the side that initiates it.
///
/// This side sends requests, the peer [answers](Tree::answer) them, and this side learns all
/// differences in both directions. Repairing them is up to the caller.
///
/// Send each [`next_request`](Comparison::next_request) to the peer, with as many in flight as you
/// want, and pass the replies to [`handle`](Comparison::handle) in any order, until the comparison
/// [is done](Comparison::is_done). A lost request may be sent again. The comparison may be dropped
/// at any time; the differences reported so far are right.
///
/// # Changes during a comparison
///
/// Both trees may change during the comparison, and may be rebuilt with another depth. A position
/// that does not change on either side is reported, as it is, if and only if the sides differ
/// there. A position that changes may be reported with its state at some time during the
/// comparison, or not at all.
///
/// # Memory and hostile peers
///
/// A comparison takes at most 48 KiB for each request in flight, and 16 KiB for each level of the
/// descent, since the deepest nodes are compared first. Differences take no memory: they are
/// returned as they are found. A hostile peer can invent as many differences as it cares to send,
/// so limit how many you accept. It cannot keep this side busy for long without sending as much
/// itself.
///
/// # Examples
///
/// See the [crate's page](crate).
#[derive(Debug)]
pub struct Comparison {
    span: Span,
    salt: u64,
    /// The depth of the peer's tree, as far as known.
    peer_depth: u8,
    next_id: u32,
    /// Nodes that differ and wait for a request, by depth.
    nodes: BTreeMap<u8, VecDeque<u32>>,
    /// Leaves that were compared in part, or with a sketch that was too small.
    leaves: Vec<LeavesQuery>,
    /// Requests without a reply, by id.
    in_flight: BTreeMap<u32, Query>,
    /// How many entries differed, and in how many leaves.
    found: (usize, usize),
}

impl Comparison {
    /// Begins the comparison of `tree` with the tree of the same span on a peer.
    #[must_use]
    pub fn new(tree: &Tree) -> Self {
        Self {
            span: tree.span(),
            salt: tree.root() as u64,
            peer_depth: tree.depth(),
            next_id: 0,
            nodes: BTreeMap::from([(0, VecDeque::from([0]))]),
            leaves: Vec::new(),
            in_flight: BTreeMap::new(),
            // Until more is known: one difference in each leaf, of which a third counts twice.
            found: (4, 3),
        }
    }

    /// Sets a random number that goes into all hashes.
    ///
    /// Two different things with the same hash hide a difference, once in 2^48. With another salt
    /// in the next comparison, their hashes differ. An attacker cannot prepare collisions for a
    /// salt that was not drawn yet. Without this, the salt follows from the tree's root.
    #[must_use]
    pub fn salt(self, salt: u64) -> Self {
        Self { salt, ..self }
    }

    /// Sets the depth of the peer's tree, which [`Roots`](crate::Roots) finds out. Without this, a
    /// shallower tree costs another round trip.
    #[must_use]
    pub fn peer_depth(self, depth: u8) -> Self {
        Self { peer_depth: depth, ..self }
    }

    /// Whether there is no request left to send, and none in flight.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.in_flight.is_empty() && self.nodes.is_empty() && self.leaves.is_empty()
    }

    /// The number of requests without a reply.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// The next request for the peer; `None` only when the comparison [is done](Self::is_done).
    /// `tree` is this side's.
    ///
    /// Each request is returned once, so keep it until its reply arrives.
    ///
    /// # Errors
    ///
    /// When a reply must arrive first. Nothing has changed then: wait for the reply, or send its
    /// request again. To have several requests in flight, call this until it returns no request.
    ///
    /// # Panics
    ///
    /// If `tree` has another span than the one given to [`Comparison::new`].
    pub fn next_request(&mut self, tree: &Tree) -> Result<Option<Request>, Unanswered> {
        assert_eq!(tree.span(), self.span, "a comparison needs the tree of its span");
        let deepest = tree.depth().min(self.peer_depth);
        let query = match (self.leaves.pop(), self.nodes.last_key_value()) {
            (Some(query), _) => Query::Leaves(query),
            (None, Some((&depth, _))) if depth < deepest => {
                Query::Nodes(self.query_nodes(tree, depth, deepest))
            }
            (None, Some((&depth, _))) => Query::Leaves(self.query_leaves(tree, depth)),
            (None, None) if self.in_flight.is_empty() => return Ok(None),
            (None, None) => return Err(Unanswered),
        };
        let id = self.next_id;
        self.next_id = self.next_id.wrapping_add(1);
        self.in_flight.insert(id, query.clone());
        Ok(Some(Request { id, span: self.span, salt: self.salt, query }))
    }

    /// Processes the reply to a request, and appends the differences that it reports: at most
    /// 3,072, in no particular order. `tree` and `store` are this side's.
    ///
    /// # Errors
    ///
    /// When no request in flight has this id, or [`Tree::answer`] would not give this reply: the
    /// peer does not follow the protocol, so drop the comparison. Or when the store cannot be read:
    /// pass the reply again later. In both cases nothing has changed.
    ///
    /// # Panics
    ///
    /// If `tree` has another span than the one given to [`Comparison::new`].
    pub fn handle<S: Entries>(
        &mut self,
        tree: &Tree,
        store: &S,
        reply: &Reply,
        differences: &mut Vec<Difference>,
    ) -> Result<(), HandleError<S::Error>> {
        assert_eq!(tree.span(), self.span, "a comparison needs the tree of its span");
        let query =
            self.in_flight.remove(&reply.id).ok_or(ReplyError::UnknownId { id: reply.id })?;
        let outcome = self.apply(tree, store, &query, &reply.answer, differences);
        if outcome.is_err() {
            // The request still needs a reply.
            self.in_flight.insert(reply.id, query);
        }
        outcome
    }

    fn apply<S: Entries>(
        &mut self,
        tree: &Tree,
        store: &S,
        query: &Query,
        answer: &Answer,
        differences: &mut Vec<Difference>,
    ) -> Result<(), HandleError<S::Error>> {
        match (query, answer) {
            (Query::Nodes(query), Answer::Shallow(there)) => {
                if *there >= query.depth + query.step {
                    return Err(ReplyError::TooDeep.into());
                }
                // Several replies may report this. Each one makes the next requests less deep, so
                // the comparison ends.
                self.peer_depth = self.peer_depth.min(*there);
                self.add_nodes(query.depth, &query.parents);
                Ok(())
            }
            (Query::Nodes(query), Answer::Nodes(answer)) => {
                if answer.step > query.deepest - query.depth - query.step {
                    return Err(ReplyError::TooDeep.into());
                }
                let nodes = nodes_at(query, &answer.differing)?;
                self.compare_nodes(tree, query.depth + query.step, nodes, answer);
                Ok(())
            }
            (Query::Nodes(query), Answer::Leaves(differing, content)) => {
                let (depth, mut list) = (query.depth + query.step, nodes_at(query, differing)?);
                let others = list.split_off(list.len().min(LEAVES_MAX));
                let leaves = Leaves { depth, from: None, list };
                let compared =
                    content.compare(self.span, self.salt, store, leaves, Density::UNKNOWN)?;
                self.record(depth, compared, differences);
                self.add_nodes(depth, &others);
                Ok(())
            }
            (Query::Leaves(LeavesQuery { leaves, density }), Answer::Entries(content)) => {
                let compared =
                    content.compare(self.span, self.salt, store, leaves.clone(), *density)?;
                self.record(leaves.depth, compared, differences);
                Ok(())
            }
            _ => Err(ReplyError::Kind.into()),
        }
    }

    /// Records the nodes that differ according to a reply. `nodes` are those whose sums in the
    /// request differ.
    fn compare_nodes(&mut self, tree: &Tree, depth: u8, nodes: Vec<u32>, answer: &NodesAnswer) {
        let deeper = depth + answer.step;
        if answer.step == 0 || deeper > tree.depth() {
            // The reply has no sums, or this side's tree has become shallower since the request.
            return self.add_nodes(depth, &nodes);
        }
        let mut differing = Vec::new();
        for (node, sums) in nodes.iter().zip(answer.sums.chunks_exact(1 << answer.step)) {
            for (low, sum) in (0..).zip(sums) {
                let node = node << answer.step | low;
                if tree.sum_at(deeper, node, self.salt) != *sum {
                    differing.push(node);
                }
            }
        }
        self.add_nodes(deeper, &differing);
    }

    /// Records the result of comparing leaves of this depth.
    fn record(&mut self, depth: u8, compared: Compared, differences: &mut Vec<Difference>) {
        let Compared { found, leaves, again, others } = compared;
        let entries = |found: &Difference| {
            usize::from(found.here.is_some()) + usize::from(found.there.is_some())
        };
        self.found.0 += found.iter().map(entries).sum::<usize>();
        self.found.1 += leaves;
        self.leaves.extend(again);
        self.add_nodes(depth, &others);
        differences.extend(found);
    }

    /// Records nodes that differ.
    fn add_nodes(&mut self, depth: u8, nodes: &[u32]) {
        if !nodes.is_empty() {
            self.nodes.entry(depth).or_default().extend(nodes);
        }
    }

    /// Removes the first nodes of a depth: at most `max`, in ascending order.
    fn take_nodes(&mut self, depth: u8, max: usize) -> Vec<u32> {
        let Some(queue) = self.nodes.get_mut(&depth) else { return Vec::new() };
        // The queue has several ascending runs if replies came out of order.
        let pairs = queue.iter().zip(queue.iter().skip(1));
        let count = 1 + pairs.take(max - 1).take_while(|(one, next)| one < next).count();
        let taken = queue.drain(..count).collect();
        if queue.is_empty() {
            self.nodes.remove(&depth);
        }
        taken
    }

    fn query_nodes(&mut self, tree: &Tree, depth: u8, deepest: u8) -> NodesQuery {
        let step = step(deepest - depth, 1);
        let parents = self.take_nodes(depth, SUMS_MAX >> step);
        let nodes =
            parents.iter().flat_map(|parent| (0..1 << step).map(move |low| parent << step | low));
        let sums = nodes.map(|node| tree.sum_at(depth + step, node, self.salt)).collect();
        NodesQuery { depth, step, deepest, parents, sums }
    }

    fn query_leaves(&mut self, tree: &Tree, depth: u8) -> LeavesQuery {
        // As many leaves as the peer can read for one reply, if it has as many entries.
        let leaf_entries = (tree.len() >> depth) as usize;
        let max = (ENTRIES_MAX / (leaf_entries + 1)).clamp(1, LEAVES_MAX);
        let list = self.take_nodes(depth, max);
        let density = match tree.is_empty() {
            true => Density::LIST,
            false => Density::new(self.found.0, self.found.1),
        };
        LeavesQuery { leaves: Leaves { depth, from: None, list }, density }
    }
}

/// The nodes whose sums in a request have these indices.
fn nodes_at(query: &NodesQuery, differing: &[u32]) -> Result<Vec<u32>, ReplyError> {
    match differing.last() {
        Some(last) if *last as usize >= query.sums.len() => Err(ReplyError::Index),
        _ => Ok(differing.iter().map(|at| query.node(*at)).collect()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The nodes that wait for a request are limited by the requests in flight, not by the size of
    /// the tree.
    #[test]
    fn waiting_nodes_are_bounded() {
        const IN_FLIGHT: usize = 2;
        let depth = 17;
        let store =
            |digest| (0..1u128 << depth).map(|leaf| (leaf << (128 - depth), digest)).collect();
        let (mine, yours): (BTreeMap<u128, u128>, BTreeMap<u128, u128>) = (store(1), store(2));
        let tree = |store: &BTreeMap<u128, u128>| {
            let entries =
                store.iter().map(|(&position, &digest)| crate::Entry { position, digest });
            Tree::from_entries(Span::ALL, depth as u8, entries).unwrap()
        };
        let (here, there) = (tree(&mine), tree(&yours));
        let mut comparison = Comparison::new(&here);
        let (mut found, mut count, mut requests) = (Vec::new(), 0, VecDeque::new());
        while !comparison.is_done() {
            while requests.len() < IN_FLIGHT {
                let Ok(Some(request)) = comparison.next_request(&here) else { break };
                requests.push_back(request);
            }
            let reply = there.answer(&requests.pop_front().unwrap(), &yours).unwrap();
            comparison.handle(&here, &mine, &reply, &mut found).unwrap();
            count += found.len();
            found.clear();
            let waiting = comparison.nodes.values().map(VecDeque::len).sum::<usize>();
            assert!(comparison.nodes.values().all(|queue| queue.len() <= IN_FLIGHT * SUMS_MAX));
            assert!(waiting <= 3 * IN_FLIGHT * SUMS_MAX, "{waiting}");
            assert!(comparison.leaves.len() <= IN_FLIGHT);
        }
        assert_eq!(count, 1 << depth);
    }
}

//! The responder's side of a comparison. It keeps no state between requests.

use alloc::vec::Vec;
use core::{error, fmt, ops::ControlFlow};

use crate::content::Content;
use crate::leaves::{LeafReader, Leaves};
use crate::message::{
    Answer, ENTRIES_MAX, LEAVES_MAX, NodesAnswer, NodesQuery, Query, Reply, Request, SUMS_MAX, step,
};
use crate::sketch::Density;
use crate::{Entries, ReadError, Span, Tree, hash};

/// Why a request cannot be answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AnswerError<E> {
    /// The request is about another span.
    Span {
        /// The span of the request.
        asked: Span,
        /// The span of the tree.
        own: Span,
    },
    /// The store could not be read.
    Read(ReadError<E>),
}

impl<E: fmt::Display> fmt::Display for AnswerError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Span { asked, own } => write!(
                f,
                "the request is about span {asked}, the tree covers {own}; answer with the tree of \
                 that span"
            ),
            Self::Read(error) => error.fmt(f),
        }
    }
}

impl<E: fmt::Debug + fmt::Display> error::Error for AnswerError<E> {}

impl<E> From<ReadError<E>> for AnswerError<E> {
    fn from(error: ReadError<E>) -> Self {
        Self::Read(error)
    }
}

impl Tree {
    /// Answers a request of a peer's [`Comparison`](crate::Comparison). `store` has this tree's
    /// entries.
    ///
    /// Whatever the request, this computes at most 8,192 sums, reads at most 1,024 entries in 128
    /// reads, and keeps nothing. A request may be answered twice, late, or out of order.
    ///
    /// # Errors
    ///
    /// When the request is about another span, or the store cannot be read.
    pub fn answer<S: Entries>(
        &self,
        request: &Request,
        store: &S,
    ) -> Result<Reply, AnswerError<S::Error>> {
        self.begin_answer(request).finish(store)
    }

    /// Begins an answer that reads only a few entries at a time.
    ///
    /// The reply is that of [`Tree::answer`]. Use this on a thread with other work to do. The tree
    /// is not needed any more once this returns.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::collections::BTreeMap;
    /// use std::ops::ControlFlow;
    /// use dynkv_merkle::{Comparison, Reply, Request, Span, Tree};
    ///
    /// fn answer(tree: &Tree, request: &Request, store: &BTreeMap<u128, u128>) -> Reply {
    ///     let mut answering = tree.begin_answer(request);
    ///     loop {
    ///         match answering.step(store, 32).expect("the request is about this tree") {
    ///             ControlFlow::Break(reply) => return reply,
    ///             ControlFlow::Continue(rest) => answering = rest,
    ///         }
    ///         std::thread::yield_now();
    ///     }
    /// }
    ///
    /// let (here, there) = (Tree::new(Span::ALL), Tree::new(Span::ALL));
    /// let nothing = BTreeMap::new();
    /// let mut comparison = Comparison::new(&here);
    /// if let Some(request) = comparison.next_request(&here)? {
    ///     assert_eq!(answer(&there, &request, &nothing), there.answer(&request, &nothing)?);
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn begin_answer(&self, request: &Request) -> PendingAnswer {
        let Request { id, span, salt, ref query } = *request;
        let state = match query {
            _ if span != self.span() => AnswerState::WrongSpan(self.span()),
            Query::Nodes(query) if query.depth + query.step > self.depth() => {
                AnswerState::Ready(Answer::Shallow(self.depth()))
            }
            Query::Nodes(query) => self.answer_nodes(query, salt),
            Query::Leaves(query) => AnswerState::Reading {
                differing: None,
                density: query.density,
                reader: LeafReader::new(query.leaves.clone(), ENTRIES_MAX),
            },
        };
        PendingAnswer { id, span, salt, state }
    }

    /// The 48 bits that stand for a node's sum in messages.
    pub(crate) fn sum_at(&self, depth: u8, index: u32, salt: u64) -> u64 {
        let sum = self.node(depth, index).expect("callers stay within the tree's depth");
        hash::of_sum(sum, salt) >> 16
    }

    fn answer_nodes(&self, query: &NodesQuery, salt: u64) -> AnswerState {
        let depth = query.depth + query.step;
        let (mut differing, mut nodes) = (Vec::new(), Vec::new());
        for (at, sum) in (0..).zip(&query.sums) {
            let node = query.node(at);
            if self.sum_at(depth, node, salt) != *sum {
                differing.push(at);
                nodes.push(node);
            }
        }
        let levels_left = self.depth().min(query.deepest) - depth;
        if levels_left == 0 && !nodes.is_empty() {
            let density = Density::of_leaves(nodes.len(), query.sums.len());
            nodes.truncate(LEAVES_MAX);
            let leaves = Leaves { depth, from: None, list: nodes };
            let reader = LeafReader::new(leaves, ENTRIES_MAX);
            return AnswerState::Reading { differing: Some(differing), density, reader };
        }
        let room = SUMS_MAX.checked_div(nodes.len()).map_or(0, |room| room.ilog2() as u8);
        let step = step(levels_left, 2).min(room);
        let below = nodes.iter().flat_map(|node| (0..1 << step).map(move |low| node << step | low));
        let sums = match step {
            0 => Vec::new(),
            _ => below.map(|node| self.sum_at(depth + step, node, salt)).collect(),
        };
        AnswerState::Ready(Answer::Nodes(NodesAnswer { step, differing, sums }))
    }
}

/// An unfinished answer; see [`Tree::begin_answer`].
///
/// The store may change between two steps. Each step reports the entries as it has read them.
#[derive(Debug)]
#[must_use = "call `step` until it returns the reply"]
pub struct PendingAnswer {
    id: u32,
    span: Span,
    salt: u64,
    state: AnswerState,
}

#[derive(Debug)]
enum AnswerState {
    /// The request is about another span than that of the tree, which is given here.
    WrongSpan(Span),
    /// The answer, which needs no entries from the store.
    Ready(Answer),
    /// The entries are being read from the store.
    Reading {
        /// The indices of the sums that differ, if the request had sums.
        differing: Option<Vec<u32>>,
        density: Density,
        reader: LeafReader,
    },
}

impl PendingAnswer {
    /// Reads all remaining entries, and returns the reply.
    ///
    /// # Errors
    ///
    /// As [`Tree::answer`].
    pub fn finish<S: Entries>(mut self, store: &S) -> Result<Reply, AnswerError<S::Error>> {
        loop {
            match self.step(store, usize::MAX)? {
                ControlFlow::Break(reply) => return Ok(reply),
                ControlFlow::Continue(rest) => self = rest,
            }
        }
    }

    /// Reads about `entries_max` entries, at least one. A read that finds no entry counts as one
    /// entry. Returns the reply, or the unfinished answer.
    ///
    /// # Errors
    ///
    /// As [`Tree::answer`].
    pub fn step<S: Entries>(
        self,
        store: &S,
        entries_max: usize,
    ) -> Result<ControlFlow<Reply, Self>, AnswerError<S::Error>> {
        let Self { id, span, salt, state } = self;
        let answer = match state {
            AnswerState::WrongSpan(own) => return Err(AnswerError::Span { asked: span, own }),
            AnswerState::Ready(answer) => answer,
            AnswerState::Reading { differing, density, mut reader } => {
                if !reader.step(span, store, entries_max)? {
                    let state = AnswerState::Reading { differing, density, reader };
                    return Ok(ControlFlow::Continue(Self { id, span, salt, state }));
                }
                let content = Content::new(reader, density, salt);
                match differing {
                    Some(differing) => Answer::Leaves(differing, content),
                    None => Answer::Entries(content),
                }
            }
        };
        Ok(ControlFlow::Break(Reply { id, answer }))
    }
}

//! The merged state of the answers to a read, without outdated ones.

use dynkv_proto::{Conflict, Digest, Marks, State};
use dynkv_ring::NodeId;

use crate::coordinator::quorum::Contact;

/// One replica's answer to a read.
pub(super) struct ReplicaState {
    pub(super) contact: Contact,
    /// The marks under which the state was read.
    pub(super) marks: Marks,
    /// `None`: the replica holds nothing.
    pub(super) digest: Option<Digest>,
    /// The state, if it differs from this node's.
    pub(super) state: Option<State>,
}

/// The answers of replicas, and their merged state.
pub(crate) struct MergedRead {
    conflict: Conflict,
    /// The digest of this node's state. A replica that holds the same state sends no copy.
    pub(crate) own: Option<Digest>,
    pub(crate) state: State,
    /// This node's state, kept once other states were merged into `state`.
    own_state: Option<State>,
    answers: Vec<ReplicaState>,
}

impl MergedRead {
    pub(super) fn new(conflict: Conflict) -> MergedRead {
        MergedRead {
            conflict,
            own: None,
            state: State::default(),
            own_state: None,
            // The usual two answers. The first push would make room for four, over a kilobyte.
            answers: Vec::with_capacity(2),
        }
    }

    /// Sets this node's state, with which the merge begins.
    pub(super) fn set_own(&mut self, digest: Digest, state: State) {
        debug_assert!(self.answers.is_empty(), "it would replace merged answers");
        self.own = Some(digest);
        self.state = state;
    }

    /// Counts this node's own state as an answer.
    pub(super) fn add_own(&mut self, contact: Contact, marks: Marks) {
        self.answers.push(ReplicaState { contact, marks, digest: self.own, state: None });
    }

    /// Merges an answer. Returns the contacts whose answers turned out to be outdated.
    pub(super) fn add(&mut self, answer: ReplicaState) -> Vec<Contact> {
        match (&answer.state, &self.own_state) {
            (Some(state), _) => {
                self.own_state.get_or_insert_with(|| self.state.clone());
                self.state.merge(state.clone(), self.conflict);
            }
            // The replica holds the same state as this node. If this node's answer was outdated and
            // removed, the state counts again through this one.
            (None, Some(own)) if answer.digest.is_some() => {
                self.state.merge(own.clone(), self.conflict);
            }
            (None, _) => {}
        }
        self.answers.push(answer);
        self.remove_outdated()
    }

    /// Removes answers that were read before a decided round of garbage collection.
    ///
    /// They may contain versions that the round has removed: the replica has an old disk, or its
    /// answer was delayed.
    fn remove_outdated(&mut self) -> Vec<Contact> {
        let decided =
            self.answers.iter().map(|answer| answer.marks.decided).max().unwrap_or_default();
        if self.answers.iter().all(|answer| answer.marks.agreed >= decided) {
            return Vec::new();
        }
        let own = self.own_state.take().unwrap_or_else(|| self.state.clone());
        let (current, outdated): (Vec<_>, Vec<_>) = std::mem::take(&mut self.answers)
            .into_iter()
            .partition(|answer| answer.marks.agreed >= decided);
        self.state = State::default();
        for answer in &current {
            let state = match (&answer.state, answer.digest) {
                (Some(state), _) => state,
                (None, Some(_)) => &own,
                (None, None) => continue,
            };
            self.state.merge(state.clone(), self.conflict);
        }
        self.own_state = Some(own);
        self.answers = current;
        outdated.into_iter().map(|answer| answer.contact).collect()
    }

    /// The marks of the merged state; `None` if it must not be written to any replica.
    pub(crate) fn marks(&self) -> Option<Marks> {
        let marks = self.answers.iter().map(|answer| Some(answer.marks));
        marks.reduce(|a, b| a?.merged(b?)).flatten()
    }

    /// Whether the other replicas have added nothing to this node's state.
    pub(crate) fn is_own(&self) -> bool {
        self.answers.iter().all(|answer| answer.state.is_none())
            || self.own_state.as_ref() == Some(&self.state)
    }

    /// The home replicas that have answered, each with the digest of its state, if it has one.
    pub(super) fn held(&self) -> impl Iterator<Item = (NodeId, Option<Digest>)> {
        let homes = self.answers.iter().filter(|it| it.contact.node == it.contact.slot);
        homes.map(|answer| (answer.contact.node, answer.digest))
    }

    /// The home replicas that have the whole merged state. None if this node lacks a part.
    pub(crate) fn holders(&self) -> impl Iterator<Item = NodeId> {
        let is_own = self.is_own();
        self.held().filter(move |(_, held)| is_own && *held == self.own).map(|(home, _)| home)
    }

    /// The nodes whose state differs from this node's.
    pub(super) fn different(&self) -> Vec<NodeId> {
        let different = self.answers.iter().filter(|answer| answer.state.is_some());
        different.map(|answer| answer.contact.node).collect()
    }
}

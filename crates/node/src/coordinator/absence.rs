//! Decides when a read has enough answers, above all to say that a key does not exist.
//!
//! A fallback seldom has the key, and a replica with a new disk lacks it until it has copied the
//! partition. What they have is merged as usual. But their empty answers meet the default quorum,
//! although a slow replica has the key.
//!
//! Invariant: "does not exist" needs *witnesses*, which are home replicas that have answered with
//! their data, unless the other home replicas are down. See `docs/internals/protocols/verdicts.md`.

use std::collections::BTreeSet;

use dynkv_ring::NodeId;
use tokio::time::Instant;

use crate::{
    coordinator::{
        quorum::{Contact, Verdict, is_same_epoch},
        read::Read,
    },
    core::placement::losses,
    partitions::Standing,
};

impl Read<'_> {
    /// Counts the answer of `contact`, which has this standing.
    pub(super) fn answered(&mut self, contact: Contact, standing: Standing) {
        if standing == Standing::LacksData && contact.node == contact.slot {
            self.without_data.insert(contact.node);
        }
        match is_same_epoch(standing, self.context.members.epoch) {
            true => self.quorum.answered(contact),
            false => self.quorum.answered_uncounted(contact),
        }
    }

    /// Whether the answers so far suffice.
    pub(super) fn verdict(&self) -> Verdict {
        if self.context.demand.all_writes.is_some() {
            return self.verdict_of_all_writes();
        }
        let verdict = self.quorum.verdict();
        if verdict != Verdict::Met {
            return verdict;
        }
        let gives_up_proof =
            || self.context.demand.proof_until.is_some_and(|at| Instant::now() >= at);
        if let Some(verdict) = self.verdict_of_slow_homes().filter(|_| !gives_up_proof()) {
            return verdict;
        }
        if self.has_found_value() {
            return Verdict::Met;
        }
        let waits = losses::waits(&self.context.view, &self.context.members);
        if self.is_proven_absent(waits) {
            return Verdict::Met;
        }
        let may_learn = self.quorum.outstanding().next().is_some() && self.unasked.is_empty();
        // A put goes on without the proof, unless its write could get lost with the new disks.
        let is_hopeless =
            self.context.demand.proof_until.is_some() && !may_learn && self.unasked.is_empty();
        match (gives_up_proof() || is_hopeless) && !waits {
            true => Verdict::Met,
            false if may_learn => Verdict::Waiting,
            false => Verdict::Missed,
        }
    }

    fn verdict_of_all_writes(&self) -> Verdict {
        let counts =
            |it: &NodeId| self.held.contains_key(it) && self.quorum.uncounted().all(|at| at != *it);
        let is_awaited = |it: &NodeId| self.quorum.outstanding().any(|asked| asked.node == *it);
        if self.context.sees_all_writes(counts) {
            Verdict::Met
        } else if self.context.sees_all_writes(|it| counts(it) || is_awaited(it)) {
            Verdict::Waiting
        } else {
            Verdict::Missed
        }
    }

    /// An expired value does not count, because a replica that has not answered may have a touch.
    pub(super) fn has_found_value(&self) -> bool {
        let state = &self.merged.state;
        // The usual case needs no clock.
        let is_witnessed = self.witnesses() >= self.need.replicas.into();
        let now_ms = if is_witnessed { 0 } else { self.core.passed_ms() };
        state.visible_at(now_ms).next().is_some()
    }

    /// `waits`: whether the partition waits for lost disks.
    fn is_proven_absent(&self, waits: bool) -> bool {
        let (homes, witnesses) = (&self.context.members.homes, self.witnesses());
        let r = usize::from(self.need.replicas);
        if waits || !self.without_data.is_empty() {
            return witnesses >= r || !waits && witnesses > 0 && self.held.len() == homes.len();
        }
        // One sick host must not delay the answer.
        if witnesses >= r.min(homes.len().saturating_sub(1)).max(1) {
            return true;
        }
        let has_had_its_say = |home: &NodeId| self.held.contains_key(home) || self.is_down(home);
        homes.iter().all(has_had_its_say) && (witnesses > 0 || !self.needs_witness())
    }

    pub(super) fn is_down(&self, home: &NodeId) -> bool {
        let (peers, context) = (&self.core.peers, self.context);
        // Another node coordinates only if the single replica has not answered. The failure of one
        // node must not delay a put any further, and a put loses nothing by a wrong "absent".
        let is_single = context.members.homes.len() == 1 && context.demand.proof_until.is_some();
        self.out_of_service.contains(home)
            || context.view.membership.departure(home).is_some()
            || *home != self.core.cluster.me.id && (is_single || peers.is_down(*home))
    }

    /// Whether even the death of all home replicas is no reason to take the key for absent. While
    /// they span fewer hosts than planned, fewer faults kill them than the operator expects.
    fn needs_witness(&self) -> bool {
        let membership = &self.context.view.membership;
        let hosts = |nodes: &[NodeId]| {
            let members = nodes.iter().filter_map(|node| membership.member(node));
            BTreeSet::from_iter(members.map(|state| state.member.host_id())).len()
        };
        let planned = membership.ring().homes(self.key.partition);
        self.context.demand.needs_witness || hosts(&self.context.members.homes) < hosts(planned)
    }

    /// The number of home replicas in the answer. A sealed one does not count for a quorum, but it
    /// can confirm that a key is absent.
    pub(super) fn homes_to_report(&self) -> u8 {
        match self.quorum.got().homes {
            0 if self.merged.state.visible_at(self.core.passed_ms()).next().is_none() => {
                self.witnesses() as u8
            }
            counted => counted,
        }
    }

    /// Whether `home` has answered, and has copied the partition.
    pub(super) fn has_copy_of(&self, home: &NodeId) -> bool {
        self.held.contains_key(home) && !self.without_data.contains(home)
    }

    /// The number of home replicas that have answered and have copied the partition.
    pub(super) fn witnesses(&self) -> usize {
        self.held.keys().filter(|home| !self.without_data.contains(home)).count()
    }
}

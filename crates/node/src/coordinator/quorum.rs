//! Counts the answers of replicas (paper, sections 4.5 and 4.6), without I/O.
//!
//! A partition has one *slot* for each home replica. A home replica fills its own slot. A fallback
//! fills the slot of the home replica that it replaces, with a hint or with its answer to a read.
//!
//! No host and no slot counts twice: the result is the size of the greatest matching of [`Hosts`]
//! and slots among the answers. So a hint and its target's own copy are one acknowledgement, and so
//! are two hints on one host. Only home replicas always count one by one: they share a host only
//! until their partition has moved, or if there are too few hosts.

use std::collections::BTreeSet;

use dynkv_ring::NodeId;

use crate::{
    cluster::Hosts,
    planted::{self, Bug},
};

/// How many acknowledgements, and of which kind, a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    /// Acknowledgements in all (`r` or `w`).
    pub(crate) replicas: u8,
    /// How many of them must be on disk (`dw`; 0 for reads).
    pub(crate) durable: u8,
    /// How many of them must come from home replicas (`pr` or `pw`).
    pub(crate) homes: u8,
}

/// A node that was asked to fill a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contact {
    pub(crate) node: NodeId,
    /// The home replica whose slot it is; the node itself, if it is one.
    pub(crate) slot: NodeId,
    /// Whether it must write to disk before it answers.
    pub(crate) durable: bool,
}

impl Contact {
    fn is_home(&self) -> bool {
        self.node == self.slot
    }
}

/// Whether the answers meet the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Not yet, but outstanding answers may still meet it.
    Waiting,
    /// They do.
    Met,
    /// They do not, and the outstanding answers are too few.
    Missed,
}

/// The answers to one request, received and outstanding.
#[derive(Clone, Debug)]
pub(crate) struct Quorum<'a> {
    need: Need,
    homes: &'a [NodeId],
    hosts: &'a Hosts,
    answered: Vec<Contact>,
    /// Home replicas that have answered, but do not count as home replicas.
    uncounted: Vec<NodeId>,
    outstanding: Vec<Contact>,
    /// The count of `answered`, which is needed more often than it changes.
    got: Need,
}

impl Need {
    fn covers(&self, need: Need) -> bool {
        self.replicas >= need.replicas && self.durable >= need.durable && self.homes >= need.homes
    }
}

impl<'a> Quorum<'a> {
    pub(crate) fn new(need: Need, homes: &'a [NodeId], hosts: &'a Hosts) -> Quorum<'a> {
        let got = Need { replicas: 0, durable: 0, homes: 0 };
        Quorum {
            need,
            homes,
            hosts,
            answered: Vec::new(),
            uncounted: Vec::new(),
            outstanding: Vec::new(),
            got,
        }
    }

    pub(crate) fn need(&self) -> Need {
        self.need
    }

    /// A request was sent to `contact`.
    pub(crate) fn asked(&mut self, contact: Contact) {
        if self.counts(&contact) {
            self.outstanding.push(contact);
        }
    }

    /// The host of a home replica can fill only the slot of that replica. If it filled another one,
    /// a hint for its own could complete the quorum, and be delivered to the same disk.
    fn counts(&self, contact: &Contact) -> bool {
        contact.is_home()
            || self.hosts.home_beside(contact.node, self.homes).is_none_or(|it| it == contact.slot)
            || planted::is(Bug::NodeCountsTwice)
    }

    /// `contact` has filled its slot.
    pub(crate) fn answered(&mut self, contact: Contact) {
        self.failed(contact);
        if self.counts(&contact) {
            self.answered.push(contact);
            self.recount();
        }
    }

    /// `contact` has filled its slot, but serves no request at this epoch: it does not count as a
    /// home replica.
    pub(crate) fn answered_uncounted(&mut self, contact: Contact) {
        if contact.is_home() {
            self.uncounted.push(contact.node);
        }
        self.answered(contact);
    }

    /// The answers so far.
    pub(crate) fn answers(&self) -> impl Iterator<Item = &Contact> + Clone {
        self.answered.iter()
    }

    /// Those that were asked and have not answered yet.
    pub(crate) fn outstanding(&self) -> impl Iterator<Item = &Contact> {
        self.outstanding.iter()
    }

    /// The reasons for a missed quorum: `errors`, and the nodes that have not answered.
    pub(crate) fn why_missed(&self, errors: impl Iterator<Item = String>) -> String {
        let silent = self.outstanding.iter().map(|it| format!("{}: no answer in time", it.node));
        let reasons: Vec<String> = errors.chain(silent).collect();
        match reasons.is_empty() {
            true => "the other nodes did not answer in time".into(),
            false => reasons.join("; "),
        }
    }

    /// Home replicas that have answered, but serve no request at this epoch.
    pub(crate) fn uncounted(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.uncounted.iter().copied()
    }

    /// `contact` has not filled its slot, and will not.
    pub(crate) fn failed(&mut self, contact: Contact) {
        if let Some(at) = self.outstanding.iter().position(|other| *other == contact) {
            self.outstanding.swap_remove(at);
        }
    }

    /// Removes the answer of `contact`.
    pub(crate) fn withdraw(&mut self, contact: Contact) {
        self.answered.retain(|other| *other != contact);
        self.recount();
    }

    fn recount(&mut self) {
        let answers = self.answered.iter();
        self.got = Need {
            replicas: self.count(answers.clone()),
            durable: self.count(answers.clone().filter(|it| it.durable)),
            homes: self.count_homes(answers),
        };
    }

    /// The count of the answers so far.
    pub(crate) fn got(&self) -> Need {
        self.got
    }

    /// Whether the slot of a home replica is filled.
    pub(crate) fn is_filled(&self, slot: &NodeId) -> bool {
        self.answered.iter().any(|contact| contact.slot == *slot)
    }

    /// The node asked last that has filled the slot of a home replica, or may still do so; `None`
    /// if all have failed.
    pub(crate) fn candidate_for(&self, slot: &NodeId) -> Option<NodeId> {
        let all = self.outstanding.iter().rev().chain(self.answered.iter().rev());
        all.filter(|contact| contact.slot == *slot).map(|contact| contact.node).next()
    }

    pub(crate) fn verdict(&self) -> Verdict {
        if self.got().covers(self.need) {
            Verdict::Met
        } else if self.may_be_met() {
            Verdict::Waiting
        } else {
            Verdict::Missed
        }
    }

    /// Whether the quorum is met if all outstanding answers arrive.
    fn may_be_met(&self) -> bool {
        let all = self.answered.iter().chain(&self.outstanding);
        let (need, got) = (self.need, self.got);
        // Further answers never lower a count.
        (got.replicas >= need.replicas || self.count(all.clone()) >= need.replicas)
            && (got.durable >= need.durable
                || self.count(all.clone().filter(|it| it.durable)) >= need.durable)
            && (got.homes >= need.homes || self.count_homes(all) >= need.homes)
    }

    /// Counts the answers of home replicas, except those that serve no request at this epoch.
    fn count_homes<'c>(&self, answers: impl Iterator<Item = &'c Contact> + Clone) -> u8 {
        self.count(answers.filter(|it| it.is_home() && !self.uncounted.contains(&it.node)))
    }

    /// The number of slots that distinct hosts fill with these answers.
    fn count<'c>(&self, answers: impl Iterator<Item = &'c Contact> + Clone) -> u8 {
        // The usual case: each home replica fills its own slot. It may answer again after a sync.
        if answers.clone().all(Contact::is_home) {
            let is_first = |(at, contact): &(usize, &Contact)| {
                answers.clone().take(*at).all(|earlier| earlier.node != contact.node)
            };
            return answers.clone().enumerate().filter(is_first).count() as u8;
        }
        let of_host = |contact: &Contact| {
            let home = self.hosts.home_beside(contact.node, self.homes);
            Contact { node: home.unwrap_or_else(|| self.hosts.of(contact.node)), ..*contact }
        };
        matching(&answers.map(of_host).collect::<Vec<_>>())
    }
}

/// A home replica counts only if it has answered at the epoch of the request.
pub(super) fn is_same_epoch(answered: u64, epoch: u64) -> bool {
    answered == epoch || planted::is(Bug::EpochUnchecked)
}

/// The size of the greatest matching of nodes and slots among `answers`, by augmenting paths.
fn matching(answers: &[Contact]) -> u8 {
    let mut nodes: Vec<NodeId> = answers.iter().map(|contact| contact.node).collect();
    nodes.sort_unstable();
    nodes.dedup();
    if planted::is(Bug::SlotCountsTwice) {
        return nodes.len() as u8;
    }
    if planted::is(Bug::NodeCountsTwice) {
        return answers.iter().map(|contact| contact.slot).collect::<BTreeSet<_>>().len() as u8;
    }
    // Pairs of a filled slot and its node.
    let mut taken: Vec<(NodeId, NodeId)> = Vec::new();
    nodes.iter().filter(|node| augment(answers, node, &mut taken, &mut Vec::new())).count() as u8
}

/// Finds a slot for `node`, moving other nodes to different slots if that makes room.
fn augment(
    answers: &[Contact],
    node: &NodeId,
    taken: &mut Vec<(NodeId, NodeId)>,
    tried: &mut Vec<NodeId>,
) -> bool {
    for contact in answers.iter().filter(|contact| contact.node == *node) {
        if tried.contains(&contact.slot) {
            continue;
        }
        tried.push(contact.slot);
        let Some(at) = taken.iter().position(|(slot, _)| *slot == contact.slot) else {
            taken.push((contact.slot, *node));
            return true;
        };
        let holder = taken[at].1;
        if augment(answers, &holder, taken, tried) {
            // The holder has moved to another slot: `node` takes over its old entry.
            if let Some(at) =
                taken.iter().position(|(slot, by)| *slot == contact.slot && *by == holder)
            {
                taken[at].1 = *node;
            }
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use dynkv_ring::Member;
    use proptest::prelude::*;

    use super::*;

    fn id(name: &str) -> NodeId {
        name.parse().expect("a good id")
    }

    /// `"a"`: home replica a, in memory; `"a!"`: on disk; `"d/b!"`: d with a hint for b.
    fn asked(text: &str) -> Contact {
        let (name, durable) = (text.trim_end_matches('!'), text.ends_with('!'));
        let (node, slot) = name.split_once('/').unwrap_or((name, name));
        Contact { node: id(node), slot: id(slot), durable }
    }

    /// Asks `contacts`, which then answer (`+`) or fail (`-`) in order. Compares the verdicts
    /// before and after each answer. The home replicas are a, b and c, and the first letter of a
    /// node names its host.
    fn check(need: (u8, u8, u8), contacts: &str, answers: &str, verdicts: &str) {
        let contacts: Vec<Contact> = contacts.split_whitespace().map(asked).collect();
        let homes = ["a", "b", "c"].map(id);
        let nodes = contacts.iter().map(|contact| contact.node).chain(homes);
        let members: Vec<_> =
            nodes.map(|id| Member::new(id).with_host(&id.as_str()[..1])).collect();
        let hosts = Hosts::new(members.iter());
        let need = Need { replicas: need.0, durable: need.1, homes: need.2 };
        let mut quorum = Quorum::new(need, &homes, &hosts);
        contacts.iter().for_each(|&contact| quorum.asked(contact));
        let letter = |quorum: &Quorum<'_>| match quorum.verdict() {
            Verdict::Waiting => '.',
            Verdict::Met => 'M',
            Verdict::Missed => 'X',
        };
        let mut seen = String::from(letter(&quorum));
        for (&contact, answer) in contacts.iter().zip(answers.chars()) {
            if answer == '+' {
                quorum.answered(contact);
            } else {
                quorum.failed(contact);
            }
            seen.push(letter(&quorum));
        }
        assert_eq!(seen, verdicts, "{need:?} {contacts:?} {answers}");
    }

    #[test]
    fn verdicts() {
        // (w, dw, pw); the nodes asked; their answers; the verdicts before and after each answer
        check((2, 1, 0), "a! b c", "+++", "..MM");
        check((2, 1, 0), "a b c!", "+++", "...M");
        check((2, 1, 0), "a! b c", "-", ".X");
        check((2, 1, 0), "a! b c", "+--", "...X");
        check((2, 2, 0), "a! b! c!", "-++", "...M");
        check((3, 0, 0), "a b c", "++-", "...X");
        check((1, 0, 0), "", "", "X");
        check((0, 0, 0), "", "", "M");
        // Hints do not count as home replicas.
        check((2, 2, 2), "a! b! d/b!", "+-+", "..XX");
        check((2, 2, 1), "a! b! d/b!", "+-+", "...M");
        check((2, 2, 0), "d/a! e/b!", "++", "..M");
    }

    #[test]
    fn nodes_and_slots_count_once() {
        // A replica that is asked again, to sync.
        check((2, 1, 0), "b b!", "++", "XXX");
        check((2, 1, 0), "b c b!", "+++", "...M");
        // A hint and its target's own copy.
        check((2, 0, 0), "b d/b", "++", "XXX");
        // Two hints on one node; a hint beside the coordinator's own copy.
        check((2, 0, 0), "d/a d/b", "++", "XXX");
        check((2, 0, 0), "a a/b", "++", "XXX");
        check((3, 0, 0), "a a/b c d/b", "++++", "....M");
        // A node with two hints counts for the slot that makes the total greater.
        check((3, 0, 0), "d/a d/b e/a c", "++++", "....M");
        check((2, 2, 0), "d/a! d/b e/b!", "+++", "...M");
        check((2, 2, 0), "d/a! e/a! d/b", "+++", "XXXX");
    }

    #[test]
    fn hosts_count_once() {
        // A fallback beside a home replica, whichever slot it fills.
        check((2, 2, 0), "a! a2/b!", "++", "XXX");
        check((2, 2, 0), "a! a2/a!", "++", "XXX");
        // Two fallbacks of one host.
        check((2, 0, 0), "d1/a d2/b", "++", "XXX");
        check((2, 0, 0), "d1/a d2/b e/c", "+++", "...M");
        // The hint for a would be delivered to the host that has the other copy.
        check((2, 2, 0), "a2/b! d/a!", "++", "XXX");
        check((2, 2, 0), "a/b! d/a!", "++", "XXX");
        check((2, 2, 0), "a2/a! d/b!", "++", "..M");
        // Home replicas that still share a host.
        check((2, 2, 2), "a! a2!", "++", "..M");
    }

    proptest! {
        #[test]
        fn matching_is_the_greatest(edges in prop::collection::vec((0usize..5, 0usize..4), 0..9)) {
            const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
            let answers: Vec<Contact> = edges
                .iter()
                .map(|&(node, slot)| Contact { node: id(NODES[node]), slot: id(NODES[slot]), durable: false })
                .collect();
            // By trying every subset.
            let greatest = (0u32..1 << edges.len())
                .filter_map(|subset| {
                    let chosen: Vec<_> =
                        edges.iter().enumerate().filter(|(i, _)| subset >> i & 1 == 1).map(|(_, edge)| edge).collect();
                    let clash = chosen
                        .iter()
                        .enumerate()
                        .any(|(i, a)| chosen[..i].iter().any(|b| a.0 == b.0 || a.1 == b.1));
                    (!clash).then_some(chosen.len())
                })
                .max();
            prop_assert_eq!(Some(usize::from(matching(&answers))), greatest);
        }
    }
}

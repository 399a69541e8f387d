#![doc = include_str!("../README.md")]
//!
//! ## How it works
//!
//! A partition has one *slot* for each home replica. A home replica fills its own slot. A fallback
//! fills the slot of the home replica that it replaces, with a hint or with its answer to a read.
//!
//! The result is the size of the greatest matching of [`Hosts`] and slots among the answers. So a
//! hint and its target's own copy are one acknowledgement, and so are two hints on one host.
//! Sections 4.5 and 4.6 of the Dynamo paper describe quorums and hints.

#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod checked;
mod groups;

pub use checked::QuorumError;
pub use groups::{Groups, majority};

use alloc::{collections::BTreeMap, format, string::String, vec::Vec};
use core::fmt::Display;

/// How many acknowledgements, and of which kind, a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    /// Acknowledgements in all (`r` or `w`).
    pub replicas: u8,
    /// How many of them must be on disk (`dw`; 0 for reads).
    pub durable: u8,
    /// How many of them must come from home replicas (`pr` or `pw`).
    pub homes: u8,
}

/// A node that was asked to fill a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact<Id> {
    /// A home replica or a fallback.
    pub node: Id,
    /// The home replica that owns the slot. Equal to `node`, unless that is a fallback.
    pub slot: Id,
    /// Whether it must write to disk before it answers.
    pub durable: bool,
}

impl<Id: Eq> Contact<Id> {
    fn is_home(&self) -> bool {
        self.node == self.slot
    }
}

/// Whether the answers meet the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Not yet, but outstanding answers may still meet it.
    Waiting,
    /// The quorum is met.
    Met,
    /// The quorum cannot be met, even if all outstanding answers arrive.
    Missed,
}

/// The answers to one request, received and outstanding.
#[derive(Clone, Debug)]
pub struct Quorum<'a, Id, C = Hosts<Id>> {
    need: Need,
    groups: Groups<Id>,
    homes: &'a [Id],
    hosts: &'a C,
    answered: Vec<Contact<Id>>,
    /// Home replicas that have answered, but do not count as home replicas.
    uncounted: Vec<Id>,
    outstanding: Vec<Contact<Id>>,
    /// The count of `answered`, which is needed more often than it changes.
    got: Need,
}

impl Need {
    #[inline]
    fn covers(&self, need: Need) -> bool {
        self.replicas >= need.replicas && self.durable >= need.durable && self.homes >= need.homes
    }
}

impl<'a, Id: Copy + Ord, C: Counting<Id>> Quorum<'a, Id, C> {
    /// Begins to count a request to the home replicas `homes`, of which there are at most 255.
    ///
    /// Home replicas that share a host count separately. [`Quorum::try_new`] refuses them.
    pub fn new(need: Need, homes: &'a [Id], hosts: &'a C) -> Self {
        let got = Need { replicas: 0, durable: 0, homes: 0 };
        Quorum {
            need,
            groups: Groups::default(),
            homes,
            hosts,
            answered: Vec::new(),
            uncounted: Vec::new(),
            outstanding: Vec::new(),
            got,
        }
    }

    /// Also needs these groups of home replicas. The [need](Quorum::need) rises accordingly.
    #[must_use]
    pub fn with_groups(mut self, groups: Groups<Id>) -> Self {
        self.need.homes = self.need.homes.max(groups.greatest() as u8);
        self.need.replicas = self.need.replicas.max(self.need.homes);
        Quorum { groups, ..self }
    }

    /// The first group with too few answers so far: see [`Groups::unmet`].
    pub fn unmet_group(&self) -> Option<(usize, &[Id])> {
        self.groups.unmet(|home| self.has_home(&self.answered, home))
    }

    fn has_home(&self, contacts: &[Contact<Id>], home: &Id) -> bool {
        contacts.iter().any(|it| it.node == *home && it.is_home()) && !self.uncounted.contains(home)
    }

    /// The acknowledgements that the request needs.
    pub fn need(&self) -> Need {
        self.need
    }

    /// A request was sent to `contact`. [`Quorum::try_asked`] also checks its slot.
    pub fn asked(&mut self, contact: Contact<Id>) {
        if self.counts(&contact) {
            self.outstanding.push(contact);
        }
    }

    fn counts(&self, contact: &Contact<Id>) -> bool {
        contact.is_home() || self.hosts.may_fill(contact, self.homes)
    }

    /// `contact` has filled its slot. [`Quorum::try_answered`] also checks that the slot exists.
    pub fn answered(&mut self, contact: Contact<Id>) {
        self.failed(contact);
        if self.counts(&contact) {
            self.answered.push(contact);
            self.recount();
        }
    }

    /// `contact` has filled its slot, but does not count for [`Need::homes`]. An example is a home
    /// replica that does not serve the partition yet.
    pub fn answered_uncounted(&mut self, contact: Contact<Id>) {
        if contact.is_home() {
            self.uncounted.push(contact.node);
        }
        self.answered(contact);
    }

    /// The answers so far.
    pub fn answers(&self) -> impl Iterator<Item = &Contact<Id>> + Clone {
        self.answered.iter()
    }

    /// The contacts that were asked and have not answered yet.
    pub fn outstanding(&self) -> impl Iterator<Item = &Contact<Id>> {
        self.outstanding.iter()
    }

    /// The reasons for a missed quorum: `errors`, and the nodes that have not answered.
    pub fn why_missed(&self, errors: impl Iterator<Item = String>) -> String
    where
        Id: Display,
    {
        let silent = self.outstanding.iter().map(|it| format!("{}: no answer in time", it.node));
        let reasons: Vec<String> = errors.chain(silent).collect();
        match reasons.is_empty() {
            true => "the other nodes did not answer in time".into(),
            false => reasons.join("; "),
        }
    }

    /// Home replicas that have answered, but do not count for [`Need::homes`].
    pub fn uncounted(&self) -> impl Iterator<Item = Id> + '_ {
        self.uncounted.iter().copied()
    }

    /// `contact` has not filled its slot, and will not.
    pub fn failed(&mut self, contact: Contact<Id>) {
        if let Some(at) = self.outstanding.iter().position(|other| *other == contact) {
            self.outstanding.swap_remove(at);
        }
    }

    /// Removes the answer of `contact`.
    pub fn withdraw(&mut self, contact: Contact<Id>) {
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
    pub fn got(&self) -> Need {
        self.got
    }

    /// Whether the slot of a home replica is filled.
    pub fn is_filled(&self, slot: &Id) -> bool {
        self.answered.iter().any(|contact| contact.slot == *slot)
    }

    /// A node that may still fill `slot`, or else the last node that has filled it. `None` if all
    /// nodes that were asked for this slot have failed.
    pub fn candidate_for(&self, slot: &Id) -> Option<Id> {
        let all = self.outstanding.iter().rev().chain(self.answered.iter().rev());
        all.filter(|contact| contact.slot == *slot).map(|contact| contact.node).next()
    }

    /// Whether the quorum is met. Asking a further node can undo [`Verdict::Missed`].
    pub fn verdict(&self) -> Verdict {
        if self.got().covers(self.need) && self.unmet_group().is_none() {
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
            && self.groups.are_met(|home| {
                self.has_home(&self.answered, home) || self.has_home(&self.outstanding, home)
            })
    }

    /// Counts the answers of home replicas, except the uncounted ones.
    fn count_homes<'c>(&self, answers: impl Iterator<Item = &'c Contact<Id>> + Clone) -> u8
    where
        Id: 'c,
    {
        self.count(answers.filter(|it| it.is_home() && !self.uncounted.contains(&it.node)))
    }

    /// The number of slots that distinct hosts fill with these answers.
    fn count<'c>(&self, answers: impl Iterator<Item = &'c Contact<Id>> + Clone) -> u8
    where
        Id: 'c,
    {
        // The usual case: each home replica fills its own slot. It may answer again after a sync.
        if answers.clone().all(Contact::is_home) {
            let is_first = |(at, contact): &(usize, &Contact<Id>)| {
                answers.clone().take(*at).all(|earlier| earlier.node != contact.node)
            };
            return answers.clone().enumerate().filter(is_first).count() as u8;
        }
        self.hosts.count(answers.copied().collect(), self.homes)
    }
}

/// The rules by which answers count when fallbacks take part. [`Hosts`] has the usual rules.
pub trait Counting<Id> {
    /// Whether the answer of this fallback can count at all.
    fn may_fill(&self, fallback: &Contact<Id>, homes: &[Id]) -> bool;

    /// How many acknowledgements these answers are. A further answer must never lower the count.
    fn count(&self, answers: Vec<Contact<Id>>, homes: &[Id]) -> u8;
}

/// Which nodes count as one, because they share a host. By default, each node counts by itself.
#[derive(Clone, Debug)]
pub struct Hosts<Id>(BTreeMap<Id, Id>);

impl<Id> Default for Hosts<Id> {
    fn default() -> Self {
        Hosts(BTreeMap::new())
    }
}

impl<Id: Copy + Ord> Hosts<Id> {
    /// Takes pairs of a node and its host. The first node of each host stands for that host.
    pub fn new<Host: Ord>(nodes: impl IntoIterator<Item = (Id, Host)>) -> Self {
        let mut firsts = BTreeMap::new();
        let with_first = |(node, host)| (node, *firsts.entry(host).or_insert(node));
        Hosts(nodes.into_iter().map(with_first).collect())
    }

    /// The node that stands for the host of `node`.
    pub fn of(&self, node: Id) -> Id {
        self.0.get(&node).copied().unwrap_or(node)
    }

    /// The home replica on the host of `node`; the node itself, if it is one.
    pub fn home_beside(&self, node: Id, homes: &[Id]) -> Option<Id> {
        match homes.contains(&node) {
            true => Some(node),
            false => homes.iter().copied().find(|home| self.of(*home) == self.of(node)),
        }
    }
}

impl<Id: Copy + Ord> Counting<Id> for Hosts<Id> {
    /// The host of a home replica can fill only the slot of that replica. If it filled another one,
    /// a hint for its own could complete the quorum, and be delivered to the same disk.
    fn may_fill(&self, fallback: &Contact<Id>, homes: &[Id]) -> bool {
        self.home_beside(fallback.node, homes).is_none_or(|home| home == fallback.slot)
    }

    fn count(&self, mut answers: Vec<Contact<Id>>, homes: &[Id]) -> u8 {
        for Contact { node, .. } in &mut answers {
            *node = self.home_beside(*node, homes).unwrap_or_else(|| self.of(*node));
        }
        matching(&answers)
    }
}

/// The size of the greatest matching of nodes and slots among `answers`, by augmenting paths.
fn matching<Id: Copy + Ord>(answers: &[Contact<Id>]) -> u8 {
    let mut nodes: Vec<Id> = answers.iter().map(|contact| contact.node).collect();
    nodes.sort_unstable();
    nodes.dedup();
    // Pairs of a filled slot and its node.
    let mut taken: Vec<(Id, Id)> = Vec::new();
    nodes.iter().filter(|node| augment(answers, node, &mut taken, &mut Vec::new())).count() as u8
}

/// Finds a slot for `node`, moving other nodes to different slots if that makes room.
fn augment<Id: Copy + Eq>(
    answers: &[Contact<Id>],
    node: &Id,
    taken: &mut Vec<(Id, Id)>,
    tried: &mut Vec<Id>,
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
    use proptest::prelude::*;

    use super::*;

    type Id = &'static str;

    /// `"a"`: home replica a, in memory; `"a!"`: on disk; `"d/b!"`: d with a hint for b.
    fn asked(text: &'static str) -> Contact<Id> {
        let (name, durable) = (text.trim_end_matches('!'), text.ends_with('!'));
        let (node, slot) = name.split_once('/').unwrap_or((name, name));
        Contact { node, slot, durable }
    }

    /// Asks `contacts`, which then answer (`+`) or fail (`-`) in order. Compares the verdicts
    /// before and after each answer. The home replicas are a, b and c, and the first letter of a
    /// node names its host.
    fn check(need: (u8, u8, u8), contacts: &'static str, answers: &str, verdicts: &str) {
        let contacts: Vec<Contact<Id>> = contacts.split_whitespace().map(asked).collect();
        let homes = ["a", "b", "c"];
        let nodes = contacts.iter().map(|contact| contact.node).chain(homes);
        let hosts = Hosts::new(nodes.map(|id| (id, &id[..1])));
        let need = Need { replicas: need.0, durable: need.1, homes: need.2 };
        let mut quorum = Quorum::new(need, &homes, &hosts);
        contacts.iter().for_each(|&contact| quorum.asked(contact));
        let letter = |quorum: &Quorum<'_, Id>| match quorum.verdict() {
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

    #[test]
    fn groups_count_only_their_serving_homes() {
        let (homes, hosts) = (["a", "b", "c", "x", "y"], Hosts::default());
        let mut quorum = Quorum::new(Need { replicas: 1, durable: 0, homes: 0 }, &homes, &hosts)
            .with_groups(Groups::default().majority_of(&homes[..3]));
        ["a", "a!", "x", "y", "d/b"].map(asked).into_iter().for_each(|it| quorum.answered(it));
        quorum.answered_uncounted(asked("b"));
        assert_eq!(quorum.verdict(), Verdict::Missed);
        assert_eq!(quorum.unmet_group(), Some((2, &homes[..3])));
        quorum.asked(asked("c"));
        assert_eq!(quorum.verdict(), Verdict::Waiting);
        quorum.answered(asked("c"));
        assert_eq!(quorum.verdict(), Verdict::Met);
    }

    proptest! {
        #[test]
        fn matching_is_the_greatest(edges in prop::collection::vec((0usize..5, 0usize..4), 0..9)) {
            const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
            let answers: Vec<Contact<Id>> = edges
                .iter()
                .map(|&(node, slot)| Contact { node: NODES[node], slot: NODES[slot], durable: false })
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

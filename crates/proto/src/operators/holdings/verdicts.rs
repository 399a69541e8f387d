//! The questions that [`Holdings`] answers.

use std::collections::BTreeSet;

use dynkv_quorum::Groups;
use dynkv_ring::{NodeId, PartitionId};

use super::{ByHost, Holdings, Placement, QuorumRule, former::Counting};
use crate::{
    DEFAULT_QUORUM_MIN, Fate, Holder, Quorum, are_keepers_limited, majority, most_replicas,
    waits_for_disks,
};

/// The answer to a question about copies. Only a yes may count as complete, or delete anything.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Answer {
    /// The disks bear it out.
    Yes,
    /// The latest known replicas contradict it, for this reason.
    No(String),
    /// The nodes that have answered cannot tell, for this reason.
    Unknown(String),
}

impl Answer {
    /// The reason, unless the answer is yes.
    pub fn objection(self) -> Option<String> {
        match self {
            Answer::Yes => None,
            Answer::No(why) | Answer::Unknown(why) => Some(why),
        }
    }
}

impl Holdings {
    /// Whether the records and hints of the `asked` nodes have every acknowledged write of these
    /// [buckets](Holdings::buckets) that any member has.
    ///
    /// They do if the other disks cannot form a write quorum. Those include fallbacks, lost disks,
    /// and the disks of asked nodes that do not serve or are being refilled.
    pub fn has_all_writes(&self, buckets: &[&str], asked: &BTreeSet<NodeId>) -> Answer {
        if let Some(why) = self.why_disks_are_missed() {
            return Answer::Unknown(why);
        }
        let members = self.membership.members().map(|state| state.member.id);
        let (present, absent): (Vec<_>, Vec<_>) = members.partition(|it| asked.contains(it));
        let doubtful = Vec::from_iter(present.into_iter().filter(|it| self.doubt(it).is_some()));
        if absent.is_empty() && doubtful.is_empty() {
            // No other disk exists, wherever the partitions are.
            return Answer::Yes;
        }
        let rules = self.rules(buckets);
        let hosts = self.by_host(&absent);
        let by_absent = self.judge(|partition, placement| {
            let replicas = self.replicas_counted(placement);
            let out = homes_where(placement, |home| !asked.contains(home));
            let count = self.count(&placement.homes(), &out, &hosts);
            let rule = self.met_rule(&rules, placement, &out, (count, replicas))?;
            let quorum = match rule.named {
                Quorum::None => format!("w={}", rule.w.min(replicas)),
                named => format!("the quorum {named}"),
            };
            let moving = if placement.is_planned { "" } else { ", which is moving," };
            Some(format!(
                "a write with {quorum} to {rule} in partition {partition}{moving} may be only on the absent nodes"
            ))
        });
        if matches!(by_absent, Answer::No(_)) {
            return by_absent;
        }
        let others = [&absent[..], &doubtful].concat();
        let hosts = self.by_host(&others);
        let unproven = self.iter().find(|(_, placement)| {
            let counts = |it: &NodeId| placement.confirmed.contains(it) && !others.contains(it);
            let out = homes_where(placement, |home| !counts(home));
            let count = self.count(&placement.homes(), &out, &hosts);
            let replicas = self.replicas_counted(placement);
            self.met_rule(&rules, placement, &out, (count, replicas)).is_some()
        });
        if let Some((partition, _)) = unproven {
            let doubt = doubtful.iter().find_map(|node| self.doubt(node));
            return Answer::Unknown(doubt.unwrap_or_else(|| uncertain(partition)));
        }
        if let Some(why) = self.why_a_region_was_alone(&rules, &others) {
            return Answer::Unknown(why);
        }
        match by_absent {
            Answer::Yes => self.rules_out_former_quorums(buckets, &others),
            unknown => unknown,
        }
    }

    /// A partition does not wait for the only replica of a region, so it may have moved on without
    /// that replica's writes. Until the refill ends, the present holders therefore do not tell
    /// whether the lost disk and a second one of the `others` have acknowledged a write.
    fn why_a_region_was_alone(&self, rules: &[QuorumRule], others: &[NodeId]) -> Option<String> {
        let lost = others.iter().find(|node| self.may_be_refilling(node))?;
        let regions = self.membership.regions().split(others).len();
        let is_met = |named| named == Quorum::Local || named == Quorum::Remote && regions > 1;
        let rule = rules.iter().find(|rule| is_met(rule.named))?;
        (self.count_hosts(others) > 1).then(|| {
            format!(
                "{lost} has had a new disk, whose refill may not have ended, and a write to {rule} may be only on its former disk and the absent nodes"
            )
        })
    }

    /// A member that does not answer cannot tell whether the refill of its new disk has ended.
    fn may_be_refilling(&self, node: &NodeId) -> bool {
        match self.reply(node) {
            Some(reply) => reply.is_refilling,
            None => self.membership.member(node).is_some_and(|it| it.disk != it.first_disk),
        }
    }

    /// Whether the `absent` members can have acknowledged no write of these buckets by a
    /// [former quorum](crate::FormerQuorums), which they may not have outgrown.
    pub fn rules_out_former_quorums(&self, buckets: &[&str], absent: &[NodeId]) -> Answer {
        if let Some(why) = self.why_disks_are_missed() {
            return Answer::Unknown(why);
        }
        let lagging = absent.iter().filter_map(|node| Some((*node, self.former_counting(node)?)));
        let lagging = Vec::from_iter(lagging);
        let countings = lagging.iter().map(|(_, former)| *former);
        let Some(Counting { replicas, default_w, .. }) = countings.reduce(Counting::most_lenient)
        else {
            return Answer::Yes;
        };
        let singly = lagging.iter().filter(|(_, former)| former.counts_nodes).map(|(node, _)| node);
        let further: usize = self.by_host(singly).values().map(|nodes| nodes.len() - 1).sum();
        let mut rules = self.rules(buckets);
        // A rule does not tell whether its `w` is chosen.
        for rule in rules.iter_mut().filter(|rule| rule.w == self.default_w()) {
            rule.w = rule.w.min(default_w);
        }
        let hosts = self.by_host(absent);
        let rule = self.iter().find_map(|(_, placement)| {
            let out = homes_where(placement, |home| absent.contains(home));
            let count = self.count(&placement.homes(), &out, &hosts) + further;
            self.met_rule(&rules, placement, &out, (count.min(absent.len()), replicas))
        });
        let untold = self.membership.partitions().ids().find(|id| self.of(*id).is_none());
        let otherwise = untold.map_or(Answer::Yes, |id| Answer::Unknown(uncertain(id)));
        rule.map_or(otherwise, |rule| {
            let nodes = names(lagging.iter().map(|(node, _)| node));
            let them = if lagging.len() == 1 { "it" } else { "them" };
            Answer::Unknown(format!(
                "{nodes} may have acknowledged a write to {rule} alone: the cluster once had smaller quorums, and no member has seen {them} catch up since"
            ))
        })
    }

    pub(super) fn default_w(&self) -> usize {
        self.buckets.get("").w.into()
    }

    fn why_disks_are_missed(&self) -> Option<String> {
        let nodes = names(self.missed_disks.iter().map(|disk| &disk.node));
        (!nodes.is_empty()).then(|| {
            format!("the former disks of {nodes} may have writes from before the cluster grew (see `dyn diag`)")
        })
    }

    /// Whether a backup without these members would be incomplete only until another member has
    /// seen them catch up. That needs their own answers, and that of the other member.
    pub fn awaits_voucher(&self, nodes: &[NodeId]) -> bool {
        let vouches = |node: &NodeId| self.reply(node).is_some_and(|it| it.laggards.is_some());
        // A later backup will lack the replies of these members, so they do not count.
        let mut rest = self.clone();
        rest.replies.retain(|node, _| !nodes.contains(node));
        let may_keep_lone_writes = nodes.iter().any(|node| rest.may_keep_lone_writes(node));
        // A neighbour must catch up, too, and does not vouch for itself.
        let hosts = self.by_host(nodes);
        let is_apart = |other: &NodeId| !hosts.contains_key(&self.hosts.of(*other));
        nodes.iter().all(vouches)
            && self.missed_disks.is_empty()
            && rest.replies.iter().any(|(other, reply)| {
                let sees_catch_up = reply.caught_up.is_some() && is_apart(other);
                vouches(other) && (sees_catch_up || !may_keep_lone_writes)
            })
            && rest.rules_out_former_quorums(&self.buckets(), nodes) != Answer::Yes
    }

    /// The most lenient counting that a member may still use, if it is not the present one.
    fn former_counting(&self, node: &NodeId) -> Option<Counting> {
        // A node acknowledges nothing before the history names its disk.
        self.membership.member(node)?.disk?;
        let singly = Counting {
            replicas: most_replicas(&self.membership),
            counts_nodes: true,
            default_w: DEFAULT_QUORUM_MIN.into(),
        };
        let singly = self.may_keep_lone_writes(node).then_some(singly);
        self.former
            .after(self.passed(node))
            .into_iter()
            .chain(singly)
            .reduce(Counting::most_lenient)
    }

    /// Whether the host of a member may keep a write that its nodes have acknowledged singly. One
    /// node is enough: it may have the hint, and a neighbour that has caught up the record.
    fn may_keep_lone_writes(&self, node: &NodeId) -> bool {
        let members = self.membership.members().map(|state| state.member.id);
        let mut neighbours = members.filter(|other| self.hosts.of(*other) == self.hosts.of(*node));
        let has_caught_up = |it: &NodeId| self.replies.values().any(|by| by.has_seen_catch_up(it));
        self.former.has_counted_singly(node)
            && neighbours.any(|it| self.former.has_counted_singly(&it) && !has_caught_up(&it))
    }

    /// The number at which coordinators cap `w`. While a partition gains replicas, an absent node
    /// may still use their former number.
    fn replicas_counted(&self, Placement { holders, is_planned, .. }: &Placement) -> usize {
        let is_growing = !is_planned && holders.len() < most_replicas(&self.membership);
        self.former.replicas_up_to(holders.len()).filter(|_| is_growing).unwrap_or(holders.len())
    }

    /// A rule that `count` acknowledgements meet, among them those of the home replicas `out`, if
    /// `w` is capped at `replicas`. `pw` does not help, because former replicas count as fallbacks.
    fn met_rule<'a>(
        &self,
        rules: &'a [QuorumRule],
        placement: &Placement,
        out: &[NodeId],
        (count, replicas): (usize, usize),
    ) -> Option<&'a QuorumRule> {
        let homes = placement.homes();
        rules.iter().find(|rule| {
            count >= rule.w.min(replicas).max(1)
                && rule.named.may_write(self.membership.regions(), &homes, out)
        })
    }

    /// Whether all members have their data, and no partition moves. Each acknowledged write is then
    /// on a home replica, or in a hint.
    pub fn is_at_rest(&self) -> Answer {
        let members = || self.membership.members().map(|state| &state.member.id);
        let has_answered = |it: &NodeId| {
            self.has_report_of(it) || self.unusable.contains(it) || self.disagreeing.contains(it)
        };
        let is_silent = |it: &&NodeId| !has_answered(it);
        let silent = names(members().filter(is_silent));
        if !silent.is_empty() {
            return Answer::Unknown(format!("{silent} did not answer"));
        }
        if self.replies.values().any(|reply| !reply.is_placed) {
            return Answer::No("partitions are moving (see `dyn transfers`)".into());
        }
        let doubt = members().find_map(|node| self.doubt(node));
        doubt.or_else(|| self.why_disks_are_missed()).map_or(Answer::Yes, Answer::No)
    }

    /// Whether a member has all its data, knows the same members, and knows of no move. It can then
    /// have missed only changes of buckets and credentials.
    pub fn is_settled(&self, node: &NodeId) -> bool {
        self.reply(node).is_some_and(|reply| reply.is_placed && !reply.is_refilling)
    }

    /// Why the disk of a member may lack writes that this member has acknowledged.
    fn doubt(&self, node: &NodeId) -> Option<String> {
        match self.reply(node) {
            None if self.disagreeing.contains(node) => {
                Some(format!("a change of the cluster has not reached {node}"))
            }
            None => Some(format!("{node} does not serve, or has just started")),
            Some(reply) => {
                reply.is_refilling.then(|| format!("the disk of {node} is being refilled"))
            }
        }
    }

    /// Whether the nodes that are `up` meet all quorums of these [buckets](Holdings::buckets) for
    /// the clients of `region`, and include a home replica of each partition.
    pub fn serves(&self, buckets: &[&str], region: Option<&str>, up: &BTreeSet<NodeId>) -> Answer {
        let (rules, all_hosts) = (self.rules(buckets), self.by_host(up));
        let is_limited = are_keepers_limited(&self.membership);
        self.judge(|partition, placement| {
            let (left, n) = (self.left(placement, |it| up.contains(it)), placement.holders.len());
            if left.len() == n {
                return None;
            }
            let limited = is_limited.then(|| {
                let planned = self.membership.ring().homes(partition);
                let keepers = [planned, &self.membership.fallbacks(partition)].concat();
                self.by_host(keepers.iter().filter(|it| up.contains(it)))
            });
            // A coordinator asks no fallback on the host of a home replica.
            let (hosts, homes) = (limited.as_ref().unwrap_or(&all_hosts), placement.homes());
            let taken = self.by_host(&homes).keys().filter(|it| hosts.contains_key(it)).count();
            let count = homes.iter().filter(|it| up.contains(it)).count() + hosts.len() - taken;
            rules.iter().find_map(|rule| {
                let (replicas, homes) = (rule.replicas.min(n), rule.homes.min(n));
                if count < replicas {
                    Some(format!(
                        "{rule} needs {replicas} for r or w, and partition {partition} is left with {count}"
                    ))
                } else if left.is_empty() {
                    Some(format!("partition {partition} is left without a home replica"))
                } else if left.len() < homes {
                    Some(format!(
                        "{rule} needs {homes} for pr or pw, and partition {partition} is left with {}",
                        left.len()
                    ))
                } else {
                    self.unmet(rule, (partition, placement), region, &left)
                }
            })
        })
    }

    /// Whether the nodes that are `up` can decide conditional writes in all partitions.
    pub fn decides(&self, up: &BTreeSet<NodeId>) -> Answer {
        self.judge(|partition, placement| {
            let left = self.left(placement, |it| up.contains(it)).len();
            let needed = majority(placement.holders.len());
            (left < needed).then(|| {
                format!(
                    "they need {needed} home replicas, and partition {partition} is left with {left}"
                )
            })
        })
    }

    /// Whether the nodes that are `up` take a write from `region` with this named quorum and the
    /// default `w`, in each partition whose replicas are known.
    pub fn can_write(&self, named: Quorum, region: Option<&str>, up: &BTreeSet<NodeId>) -> bool {
        let rule = QuorumRule { named, ..QuorumRule::of(&self.buckets, "") };
        let hosts = self.by_host(up).len();
        self.iter().all(|(partition, placement)| {
            let left = self.left(placement, |it| up.contains(it));
            hosts.max(left.len()) >= rule.w.min(placement.holders.len())
                && self.unmet(&rule, (partition, placement), region, &left).is_none()
        })
    }

    /// Whether the cluster goes on by itself after these nodes have lost their disks: no partition
    /// waits for an operator, and the other replicas meet the named quorums of all buckets.
    pub fn survives(&self, lost: &BTreeSet<NodeId>) -> Answer {
        let (rules, regions) = (self.rules(&self.buckets()), self.membership.regions());
        self.judge(|partition, placement| {
            let is_lost = |holder: &Holder| lost.contains(&holder.node);
            let fate = |it: &Holder| if is_lost(it) { Fate::Missing } else { self.fate(it) };
            placement.holders.iter().filter(|it| is_lost(it)).find_map(|holder| {
                let region = regions.of(&holder.node);
                if waits_for_disks(regions, &placement.holders, fate) {
                    let rule = region.map_or("", |_| " (each region must keep half of its disks)");
                    return Some(format!(
                        "partition {partition} has too few replicas elsewhere{rule}"
                    ));
                }
                let left = self.left(placement, |it| !lost.contains(it));
                rules.iter().find_map(|it| self.unmet(it, (partition, placement), region, &left))
            })
        })
    }

    /// Whether each partition that these nodes hold is also on the disk of another member.
    pub fn keeps_a_copy(&self, lost: &BTreeSet<NodeId>) -> Answer {
        let (mut answer, mut count, mut last) = (Answer::Yes, 0, BTreeSet::new());
        for partition in self.membership.partitions().ids() {
            let Some(Placement { holders, confirmed, is_current, .. }) = self.of(partition) else {
                answer = Answer::Unknown(uncertain(partition));
                continue;
            };
            let disks = holders.iter().filter(|it| self.fate(it) != Fate::GivenUp);
            let (going, staying): (Vec<_>, Vec<_>) = disks.partition(|it| lost.contains(&it.node));
            if !going.is_empty() && staying.iter().all(|it| self.fate(it) == Fate::Missing) {
                count += 1;
                last.extend(going.iter().map(|holder| holder.node));
            }
            let is_empty = |it: &&Holder| self.unusable.contains(&it.node);
            let is_gone = |it: &&Holder| is_empty(it) || self.fate(it) == Fate::Missing;
            if let Some(Holder { node, .. }) = staying.iter().copied().find(is_empty)
                && !going.is_empty()
                && staying.iter().all(is_gone)
            {
                answer = Answer::Unknown(format!(
                    "{node} does not serve, and may lack its copy of partition {partition}"
                ));
            }
            let may_go = !going.is_empty()
                || self.membership.ring().homes(partition).iter().any(|it| lost.contains(it));
            if may_go && !is_current && confirmed.iter().all(|node| lost.contains(node)) {
                answer = Answer::Unknown(uncertain(partition));
            }
        }
        if count == 0 {
            return answer;
        }
        let (all, nodes) = (self.placements.len(), names(&last));
        Answer::No(format!("the data of {count} of {all} partitions has no copy except on {nodes}"))
    }

    /// No if a partition has an `objection`, and yes only if the replicas of all are certain.
    fn judge(&self, objection: impl Fn(PartitionId, &Placement) -> Option<String>) -> Answer {
        if let Some(why) = self.iter().find_map(|(id, placement)| objection(id, placement)) {
            return Answer::No(why);
        }
        let is_uncertain = |id: &PartitionId| self.of(*id).is_none_or(|it| !it.is_current);
        let first = self.membership.partitions().ids().find(is_uncertain);
        first.map_or(Answer::Yes, |partition| Answer::Unknown(uncertain(partition)))
    }

    /// One rule for each distinct combination of quorums. A node with other quorums may apply any
    /// of its own to these buckets.
    fn rules(&self, buckets: &[&str]) -> Vec<QuorumRule> {
        let own = buckets.iter().map(|bucket| QuorumRule::of(&self.buckets, bucket));
        let others = if buckets.is_empty() { &[][..] } else { &self.other_rules };
        QuorumRule::distinct(own.chain(others.iter().cloned()))
    }

    /// The acknowledgements that these nodes can give: the `chosen` ones among the `homes`, and a
    /// fallback on each host. A fallback beside home replicas can only stand in for the first.
    fn count(&self, homes: &[NodeId], chosen: &[NodeId], nodes: &ByHost) -> usize {
        let adds_nothing = |host: &&NodeId| {
            let first = homes.iter().find(|home| self.hosts.of(**home) == **host);
            nodes.get(host).is_some_and(|here| {
                first.is_some_and(|first| chosen.contains(first))
                    || here.iter().all(|node| chosen.contains(node))
            })
        };
        chosen.len() + nodes.len() - self.by_host(chosen).keys().filter(adds_nothing).count()
    }

    /// The replicas that are up, and have their disks.
    fn left(&self, placement: &Placement, is_up: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
        let present = placement.holders.iter().filter(|it| self.fate(it) == Fate::Present);
        present.map(|holder| holder.node).filter(is_up).collect()
    }

    /// Why the replicas that are `left` miss the named quorum of a write from `region`.
    fn unmet(
        &self,
        rule: &QuorumRule,
        (partition, placement): (PartitionId, &Placement),
        region: Option<&str>,
        left: &[NodeId],
    ) -> Option<String> {
        let (regions, homes) = (self.membership.regions(), placement.homes());
        let near = Vec::from_iter(homes.iter().copied().filter(|it| regions.of(it) == region));
        let near = if near.is_empty() { &homes } else { &near };
        let groups = rule.named.add_to(Groups::default(), regions, (&homes, near), true);
        let (count, group) = groups.unmet(|home| left.contains(home))?;
        Some(format!(
            "the quorum {} of {rule} needs {count} of {} for partition {partition}",
            rule.named,
            names(group)
        ))
    }
}

fn homes_where(placement: &Placement, is_out: impl Fn(&NodeId) -> bool) -> Vec<NodeId> {
    placement.homes().into_iter().filter(is_out).collect()
}

fn uncertain(partition: PartitionId) -> String {
    format!("the nodes that answer cannot tell which disks hold partition {partition} now")
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    Vec::from_iter(nodes.into_iter().map(NodeId::as_str)).join(", ")
}

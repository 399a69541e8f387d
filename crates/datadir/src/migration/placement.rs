//! Where dynkv 0.1.0 placed the partitions of a new cluster.
//!
//! Each partition has an owner. Its replicas are the owners of the next partitions, in as many
//! zones and on as many hosts as possible. Every tie-break here is part of the stored format.

use std::{cmp::Reverse, collections::BTreeMap};

use dynkv_ring::{Founding, NodeId};

/// A founding member. Zones and hosts are numbered in the order of the founding.
struct Node {
    id: NodeId,
    zone: usize,
    host: usize,
    weight: u64,
}

/// The home replicas of each partition at epoch 0.
pub(super) fn homes(founding: &Founding) -> Vec<Vec<NodeId>> {
    let (mut zones, mut hosts, mut nodes) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for member in &founding.members {
        let zone = number(&mut zones, member.zone_name());
        let host = number(&mut hosts, (&member.host, member.host.is_empty().then_some(member.id)));
        nodes.push(Node { id: member.id, zone, host, weight: member.weight.into() });
    }
    nodes.sort_by_key(|node| node.id);
    let replicas = usize::from(founding.replicas);
    let mut owners = deal(&nodes, founding.partitions.get().into(), founding.replicas.into());
    let reach = [nodes.len(), hosts.len(), zones.len()].map(|n| n.min(replicas).min(owners.len()));
    untangle(&nodes, &mut owners, reach.map(|places| places - 1));
    choose(&nodes, &owners, replicas.min(nodes.len()))
}

fn number<K: Ord>(numbers: &mut BTreeMap<K, usize>, key: K) -> usize {
    let next = numbers.len();
    *numbers.entry(key).or_insert(next)
}

/// The owner of each partition. Zones take turns by weight, within them hosts, within them nodes.
fn deal(nodes: &[Node], partitions: u64, apart: u64) -> Vec<usize> {
    let total: u64 = nodes.iter().map(|node| node.weight).sum();
    let mut dues: Vec<u64> = nodes.iter().map(|node| partitions * node.weight / total).collect();
    let mut by_remainder: Vec<usize> = (0..nodes.len()).collect();
    by_remainder.sort_by_key(|&index| Reverse(partitions * nodes[index].weight % total));
    by_remainder.truncate((partitions - dues.iter().sum::<u64>()) as usize);
    by_remainder.into_iter().for_each(|index| dues[index] += 1);

    let mut zones: BTreeMap<usize, BTreeMap<usize, Turns<usize>>> = BTreeMap::new();
    for (index, node) in nodes.iter().enumerate() {
        let host = zones.entry(node.zone).or_default().entry(node.host);
        host.or_insert_with(|| Turns::new(node.host)).add(dues[index], index);
    }
    let mut circle = Turns::new(0);
    for (zone, hosts) in zones {
        let mut zone = Turns::new(zone);
        hosts.into_values().for_each(|host| zone.add(host.total, host));
        circle.add(zone.total, zone);
    }
    (0..partitions).map(|_| *circle.next(apart).next(apart).next(apart)).collect()
}

/// A weighted round robin, earliest deadline first.
struct Turns<T> {
    seats: Vec<Seat<T>>,
    total: u64,
    turn: u64,
    salt: u64,
}

struct Seat<T> {
    due: u64,
    had: u64,
    rested_at: u64,
    holder: T,
}

impl<T> Turns<T> {
    fn new(salt: usize) -> Self {
        Turns { seats: Vec::new(), total: 0, turn: 0, salt: salt as u64 }
    }

    fn add(&mut self, due: u64, holder: T) {
        if due > 0 {
            self.seats.push(Seat { due, had: 0, rested_at: 0, holder });
            self.total += due;
        }
    }

    fn next(&mut self, apart: u64) -> &mut T {
        let Turns { total, turn, salt, .. } = *self;
        let rest = apart.max(self.seats.len() as u64 / 2);
        let seats = (0..).zip(&mut self.seats).filter(|(_, s)| s.had * total <= turn * s.due);
        let first = seats.min_by_key(|(index, seat)| {
            let deadline = ((seat.had + 1) * total).div_ceil(seat.due);
            let order = shuffle(salt, seat.had << 32 | index);
            (deadline, seat.rested_at.saturating_sub(turn), Reverse(seat.due), order)
        });
        let (_, seat) = first.expect("until the last turn, a seat has had less than its due");
        seat.had += 1;
        seat.rested_at = turn + rest.min(total / seat.due);
        self.turn += 1;
        &mut seat.holder
    }
}

/// The finishing mix of MurmurHash3.
fn shuffle(salt: u64, value: u64) -> u64 {
    let mut hash = value.wrapping_add((salt + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

/// Swaps owners whose node, host or zone occurs again within so many partitions.
fn untangle(nodes: &[Node], owners: &mut [usize], [reach, host_reach, zone_reach]: [usize; 3]) {
    let len = owners.len();
    let around = |at: usize| {
        (1..=reach).flat_map(move |step| [at + step, at + len - step].map(|to| (step, to % len)))
    };
    let conflicts = |owners: &[usize], at: usize| -> usize {
        let with = |(step, other): (usize, usize)| {
            let (one, other) = (&nodes[owners[at]], &nodes[owners[other]]);
            4 * usize::from(one.id == other.id)
                + 2 * usize::from(step <= host_reach && one.host == other.host)
                + usize::from(step <= zone_reach && one.zone == other.zone)
        };
        around(at).map(with).sum()
    };
    for at in 0..len {
        for partner in (1..len.min(64)).map(|step| (at + step) % len) {
            let is_tangled = match at < reach || at + reach >= len {
                true => conflicts(owners, at) > 0,
                false => around(at).any(|(_, other)| owners[other] == owners[at]),
            };
            if !is_tangled {
                break;
            }
            let before = conflicts(owners, at) + conflicts(owners, partner);
            owners.swap(at, partner);
            if conflicts(owners, at) + conflicts(owners, partner) >= before {
                owners.swap(at, partner);
            }
        }
    }
}

/// Chooses the replicas of each partition. Nodes that own no partition come last.
fn choose(nodes: &[Node], owners: &[usize], replicas: usize) -> Vec<Vec<NodeId>> {
    // Backwards around the circle, this keeps `walk` in the order in which the owners follow.
    let step_back = |walk: &mut Vec<usize>, owner: usize| {
        walk.retain(|other| *other != owner);
        walk.insert(0, owner);
    };
    let mut walk = Vec::new();
    owners.iter().rev().for_each(|owner| step_back(&mut walk, *owner));
    let spare: Vec<usize> = (0..nodes.len()).filter(|node| !walk.contains(node)).collect();
    let mut homes = vec![Vec::new(); owners.len()];
    for (partition, owner) in owners.iter().enumerate().rev() {
        step_back(&mut walk, *owner);
        let mut chosen: Vec<usize> = Vec::new();
        for nth in 0..replicas {
            let best = walk.iter().filter(|node| !chosen.contains(node)).min_by_key(|&&node| {
                let zone = chosen.iter().filter(|&&c| nodes[c].zone == nodes[node].zone).count();
                let host = chosen.iter().filter(|&&c| nodes[c].host == nodes[node].host).count();
                (zone > 0, host > 0, zone, host)
            });
            let next_spare = || spare[(partition + nth - walk.len()) % spare.len()];
            chosen.push(best.copied().unwrap_or_else(next_spare));
        }
        homes[partition] = chosen.into_iter().map(|node| nodes[node].id).collect();
    }
    homes
}

#[cfg(test)]
mod tests {
    use dynkv_ring::{FoundingId, Member, PartitionCount};

    use super::*;

    /// A founding with any mix of zones, hosts and weights.
    fn founding(seed: u64) -> Founding {
        let mut draws = 0..;
        let mut draw = |below: u64| shuffle(seed, draws.next().unwrap()) % below;
        let (zones, hosts, weights) = (1 + draw(5), 1 + draw(8), [1, 3, 100][draw(3) as usize]);
        let mut members = Vec::new();
        for index in 0..=draw(14) {
            let mut member = Member::new(format!("n{}-{index}", draw(9)).parse().unwrap());
            member.zone = "z".repeat(draw(zones) as usize);
            member.host = "h".repeat(draw(hosts) as usize);
            member.weight = 1 + draw(weights) as u32;
            members.push(member);
        }
        let partitions = PartitionCount::new(PartitionCount::MIN.get() << draw(11)).unwrap();
        let replicas = 1 + draw(7) as u8;
        Founding { id: FoundingId::new(1), cluster: "c".into(), partitions, replicas, members }
    }

    /// The expected value comes from the crate `dynkv-ring` of 0.1.0.
    #[test]
    fn homes_are_those_of_the_release() {
        let homes = (0..300).flat_map(|seed| homes(&founding(seed))).flatten();
        let names: String = homes.map(|node| node.to_string()).collect();
        assert_eq!(
            names.bytes().fold(0, |sum, byte| shuffle(sum >> 1, byte.into())),
            0x165c43be775395d3
        );
    }
}

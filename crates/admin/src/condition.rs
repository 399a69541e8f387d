//! The condition of each member. All views take it from here.
//!
//! A node that does not answer this client may be down, but it may also be slow, or this machine
//! may be overloaded. So the other nodes are witnesses: only a node that they miss, too, is down.

use std::collections::BTreeSet;
use std::time::Duration;

use dynkv_client::net::slack::slack;
use dynkv_client::proto::{FailureCode, PeerStatus, StatusReply};
use dynkv_client::ring::{Change, MemberState, Membership, NodeId, Status};
use dynkv_client::{Client, ClusterView, Error};
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use crate::live::State;
use crate::nodes::{NodeStatus, PeerState, Round, glance_time, peer_state, successor};
use crate::sides::Sides;

/// A running node gossips with some other node each second.
const HEARD_WITHIN: Duration = Duration::from_millis(1500);

/// If more nodes are silent, they may have gossiped only with each other.
const FEW_SILENT_MAX: usize = 4;

/// After this time, all nodes suspect one that has died.
const MISSED_WITHIN: Duration = Duration::from_secs(6);

/// How often the witnesses are asked meanwhile.
const WITNESS_INTERVAL: Duration = Duration::from_millis(500);

/// The words of a new member that has yet to hear of its plan, or to have its disk admitted.
/// Released nodes send these words, so they cannot change.
const ENTERS: [&str; 2] = [" is not a member of cluster ", " waits until most hosts know of it"];

/// The words of a node that has handed over all its data, and tells the others before it ends.
const HAS_LEFT: &str = " has left cluster ";

/// How a member is doing. Greater is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Condition {
    /// It serves.
    Up,
    /// It is new, and still receives its partitions.
    Joining,
    /// It hands its partitions over, to leave the cluster.
    Leaving,
    /// Other nodes reach it, but their round trips are long, or this client gets no answer in time.
    Slow,
    /// It serves, but its new disk does not have all data yet.
    Refilling,
    /// Its disk is full, hangs or has failed.
    DiskFault,
    /// It answers this client, but reaches no other host, or is on the smaller side of a split.
    CutOff,
    /// It answers, but serves no requests.
    NotServing,
    /// It is silent, and has not run since a plan added it. So it has no data.
    NeverRan,
    /// Neither this client nor another node reaches it.
    Down,
}

impl Condition {
    /// The condition in one word.
    pub fn text(self) -> &'static str {
        match self {
            Condition::Joining => "joining",
            Condition::Leaving => "leaving",
            Condition::Slow => "slow",
            Condition::NeverRan => "never-ran",
            other => other.state().text(),
        }
    }

    /// The coarser word for scripts, in which a node that is slow, joins or leaves is up.
    pub fn state(self) -> State {
        match self {
            Condition::Up | Condition::Joining | Condition::Leaving | Condition::Slow => State::Up,
            Condition::Refilling => State::Refilling,
            Condition::DiskFault => State::DiskFault,
            Condition::CutOff => State::CutOff,
            Condition::NotServing => State::NotServing,
            Condition::NeverRan | Condition::Down => State::Down,
        }
    }

    /// The condition of the node in `row`, as far as the statuses of all `rows` tell it. They do
    /// not tell whether it still receives partitions.
    pub(crate) fn of(
        membership: &Membership,
        row: &NodeStatus,
        rows: &[NodeStatus],
        sides: &Sides,
    ) -> Condition {
        let node = row.info.id;
        let status = match &row.answer {
            Ok(status) => status,
            // It has just begun to run, and this client has yet to learn its address.
            Err(_) if is_late(row, rows) && row.info.address.is_empty() => {
                return Condition::Joining;
            }
            Err(_) if is_late(row, rows) => return Condition::Slow,
            Err(error) if is_silence(error) && lacks_first_disk(membership, &node) => {
                return Condition::NeverRan;
            }
            Err(_) => return Condition::Down,
        };
        let member = membership.member(&node);
        let shares_host = |other: &StatusReply| {
            let both = member.zip(membership.member(&other.node.id));
            both.is_some_and(|(one, other)| one.member.shares_host_with(&other.member))
        };
        let others = answers(rows).filter(|other| other.node.id != node && !shares_host(other));
        // Round trips to other regions are long anyway.
        let regions = membership.regions();
        let near = Vec::from_iter(others.filter(|it| regions.of(&it.node.id) == regions.of(&node)));
        if member.is_some_and(|member| is_entering(member, status)) {
            Condition::Joining
        } else if status.reason.contains(HAS_LEFT) {
            Condition::Leaving
        } else if !status.serving {
            Condition::NotServing
        } else if sides.is_cut_off(&node) {
            Condition::CutOff
        } else if !status.disk_problem.is_empty() {
            Condition::DiskFault
        } else if is_slow(node, &near) {
            Condition::Slow
        } else if matches!(member, Some(MemberState { status: Status::Leaving, .. })) {
            Condition::Leaving
        } else {
            Condition::Up
        }
    }
}

/// Whether a plan has added `node`, which has yet to announce a disk. A new member does that first,
/// and stores nothing before.
pub fn lacks_first_disk(membership: &Membership, node: &NodeId) -> bool {
    let mut founders = membership.founding().into_iter().flat_map(|it| &it.members);
    membership.member(node).is_some_and(|state| state.first_disk.is_none())
        && founders.all(|founder| founder.id != *node)
}

/// Whether a new member is about to serve. One that misses another node may wait for ever.
fn is_entering(member: &MemberState, status: &StatusReply) -> bool {
    member.first_disk.is_none_or(|disk| disk == status.node.disk)
        && ENTERS.iter().any(|words| status.reason.contains(words))
        && status.peers.iter().all(|peer| !peer.suspected)
}

/// Whether the round trips between `node` and all `others` are long. Either end may be the cause,
/// so some of the others must have short round trips among themselves.
fn is_slow(node: NodeId, others: &[&StatusReply]) -> bool {
    // A brief status leaves out the peers with good connections.
    let is_quick = |one: &StatusReply, other: &StatusReply| {
        let peer = peer(one, other.node.id);
        one.node.id != other.node.id && peer.is_none_or(|it| it.connected && !it.is_slow())
    };
    let is_long = |it: &PeerStatus| it.is_slow() && Duration::from_micros(it.rtt_us) > slack();
    others.iter().all(|other| peer(other, node).is_some_and(is_long))
        && others.iter().any(|one| others.iter().any(|other| is_quick(one, other)))
}

fn answers(rows: &[NodeStatus]) -> impl Iterator<Item = &StatusReply> {
    rows.iter().flat_map(|row| &row.answer)
}

fn peer(status: &StatusReply, node: NodeId) -> Option<&PeerStatus> {
    status.peers.iter().find(|peer| peer.id == node)
}

/// What the nodes that see `node` as up say about it.
fn sightings(node: NodeId, rows: &[NodeStatus]) -> impl Iterator<Item = &PeerStatus> {
    let seen = answers(rows).filter_map(move |status| peer(status, node));
    seen.filter(|peer| peer_state(peer) == PeerState::Up)
}

/// Whether none of the nodes that answer sees `node` as up.
pub(crate) fn is_missed(node: NodeId, rows: &[NodeStatus]) -> bool {
    sightings(node, rows).next().is_none()
}

/// Whether a node has given no answer at all, in contrast to a refusal.
pub(crate) fn is_silence(error: &Error) -> bool {
    matches!(
        error,
        Error::Connect { .. }
            | Error::Unknown { .. }
            | Error::NotDone { code: FailureCode::Timeout | FailureCode::Overloaded, .. }
    ) || successor(error).is_some()
}

/// Whether the node of `row` has not answered in time, although other nodes reach it.
pub(crate) fn is_late(row: &NodeStatus, rows: &[NodeStatus]) -> bool {
    let mut sightings = sightings(row.info.id, rows);
    row.answer.as_ref().is_err_and(is_silence)
        && sightings.any(|peer| is_heard(peer) || !would_be_heard(rows))
}

/// The others take some seconds to suspect a node that has died. But they hear nothing from it.
fn is_heard(peer: &PeerStatus) -> bool {
    peer.silent_ms.is_some_and(|ms| ms < HEARD_WITHIN.as_millis() as u64)
}

/// Whether so many nodes answer that one of them hears from each silent node that runs.
fn would_be_heard(rows: &[NodeStatus]) -> bool {
    let silent = rows.len() - answers(rows).count();
    silent <= FEW_SILENT_MAX && 2 * silent < rows.len()
}

/// If nodes were silent that the others did not miss at the time `asked`, asks those others again,
/// until it is clear whether the silent nodes run.
pub(crate) async fn ask_witnesses(client: &Client, rows: &mut [NodeStatus], asked: Instant) {
    if answers(rows).next().is_none() {
        // An overloaded machine may only now have its connections.
        ask_again(client, rows.iter_mut().collect()).await;
    }
    // A brief status leaves out the peers that are up.
    let is_up_for = |status: &StatusReply, node: NodeId| {
        peer(status, node).is_none_or(|peer| peer_state(peer) == PeerState::Up)
    };
    let silent = rows.iter().filter(|row| row.answer.as_ref().is_err_and(is_silence));
    let mut unclear = Vec::from_iter(silent.map(|row| row.info.id));
    unclear.retain(|node| answers(rows).any(|status| is_up_for(status, *node)));
    let mut due = asked + HEARD_WITHIN;
    while !unclear.is_empty() {
        sleep_until(due).await;
        let now = Instant::now();
        ask_again(client, rows.iter_mut().filter(|row| row.answer.is_ok()).collect()).await;
        if would_be_heard(rows) || now >= asked + MISSED_WITHIN {
            return;
        }
        unclear.retain(|node| !is_missed(*node, rows) && !sightings(*node, rows).any(is_heard));
        due = now + WITNESS_INTERVAL;
    }
}

/// Replaces the rows whose nodes answer now.
async fn ask_again(client: &Client, rows: Vec<&mut NodeStatus>) {
    let infos = rows.iter().map(|row| row.info.clone()).collect();
    let again = Round::new(client).status(infos, glance_time(client), false).await;
    for (row, newer) in rows.into_iter().zip(again).filter(|(_, it)| it.answer.is_ok()) {
        *row = newer;
    }
}

/// The nodes that have joined since a member last left or got another weight.
pub(crate) fn newcomers(view: &ClusterView) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    for entry in view.history().entries() {
        match entry.change() {
            Change::Join(new) | Change::Replace { new, .. } => nodes.extend([new.id]),
            Change::Leave(_) | Change::Remove(_) | Change::Weight { .. } => nodes.clear(),
            _ => {}
        }
    }
    nodes
}

#[cfg(test)]
mod tests {
    use dynkv_client::ring::{Entry, Founding, FoundingId, History, Member};

    use super::*;
    use crate::fixtures::{id, node_info, peer, status};

    const NAMES: [&str; 3] = ["n1", "n2", "n3"];

    fn membership() -> Membership {
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: Default::default(),
            replicas: 3,
            members: NAMES.map(|name| Member::new(id(name))).to_vec(),
        };
        let mut history = History::new();
        history.insert(Entry::new(1, id("n1"), Change::Create(founding)).unwrap()).unwrap();
        Membership::fold(&history)
    }

    /// The conditions of n1 to n3, if n1 and n2 see n3 like this.
    fn conditions(answers: [bool; 3], seen: [PeerStatus; 2]) -> Vec<Condition> {
        let [by_n1, by_n2] = seen;
        let peers = [
            vec![peer("n2", true, 0), by_n1],
            vec![peer("n1", true, 0), by_n2],
            ["n1", "n2"].map(|it| PeerStatus { rtt_us: 600_000, ..peer(it, true, 0) }).to_vec(),
        ];
        let rows = Vec::from_iter((0..3).map(|at| NodeStatus {
            info: node_info(NAMES[at]),
            answer: match answers[at] {
                true => Ok(status(NAMES[at], peers[at].clone())),
                false => Err(Error::Connect { message: "silent".into() }),
            },
        }));
        let membership = membership();
        let sides = Sides::of(&membership, &rows);
        rows.iter().map(|row| Condition::of(&membership, row, &rows, &sides)).collect()
    }

    #[test]
    fn only_a_node_that_its_peers_miss_is_down() {
        use Condition::{Down, Slow, Up};
        let heard = |ms| PeerStatus { silent_ms: Some(ms), ..peer("n3", true, 0) };
        let missed = || peer("n3", false, 9000);
        let n3_is_silent = [true, true, false];
        assert_eq!(conditions(n3_is_silent, [missed(), missed()]), [Up, Up, Down]);
        assert_eq!(conditions(n3_is_silent, [missed(), heard(900)]), [Up, Up, Slow]);
        // It has just died.
        assert_eq!(conditions(n3_is_silent, [heard(1600), heard(2000)]), [Up, Up, Down]);
        // This machine is overloaded.
        assert_eq!(conditions([true, false, false], [heard(5000), missed()]), [Up, Slow, Slow]);
        assert_eq!(conditions([false; 3], [heard(0), heard(0)]), [Down; 3]);
    }

    #[test]
    fn first_and_last_moments_of_a_member_are_no_fault() {
        let admitting = "node n3 has a new or restored disk and waits until most hosts know of it";
        for (reason, phi_milli, expected) in [
            ("node n3 is not a member of cluster c (members: n1, n2)", 0, Condition::Joining),
            (admitting, 0, Condition::Joining),
            (admitting, 9000, Condition::NotServing),
            ("node n3 has left cluster c, and its id cannot be used", 0, Condition::Leaving),
            ("the disk of node n3 is an old copy", 0, Condition::NotServing),
        ] {
            let mut status = status("n3", vec![peer("n1", false, phi_milli)]);
            status.serving = false;
            status.reason = reason.into();
            let rows = [NodeStatus { info: node_info("n3"), answer: Ok(status) }];
            let condition = Condition::of(&membership(), &rows[0], &rows, &Sides::default());
            assert_eq!(condition, expected, "{reason}");
        }
    }

    #[test]
    fn member_that_only_its_peers_know_is_joining() {
        let seen = Ok(status("n1", vec![peer("n3", true, 0)]));
        let mut rows = [
            NodeStatus {
                info: node_info("n3"),
                answer: Err(Error::Connect { message: "".into() }),
            },
            NodeStatus { info: node_info("n1"), answer: seen },
        ];
        rows[0].info.address.clear();
        let condition = Condition::of(&membership(), &rows[0], &rows, &Sides::default());
        assert_eq!(condition, Condition::Joining);
    }

    #[test]
    fn a_node_is_slow_if_it_is_slow_for_all() {
        use Condition::{Slow, Up};
        let far = |rtt_us| PeerStatus { rtt_us, ..peer("n3", true, 0) };
        assert_eq!(conditions([true; 3], [far(600_000), far(600_000)]), [Up, Up, Slow]);
        assert_eq!(conditions([true; 3], [far(600_000), far(100)]), [Up; 3]);
        // The only round trip that is known could be the fault of either node.
        assert_eq!(conditions([true, false, true], [far(600_000), far(0)])[0], Up);
    }
}

//! Plans and faults in words.

use std::fmt;

use super::{Fault, MemberChange, Place, Plan, PlannedFault, Release, SessionPlan, Work};
use crate::disk::DiskErrors;

fn node(index: usize) -> String {
    format!("n{}", index + 1)
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Node(index) => f.write_str(&node(*index)),
            Place::Session(number) => write!(f, "client s{number}"),
            Place::Operator => f.write_str("the operator"),
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Release::Old => "old",
            Release::New => "new",
        })
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Kill(index) => write!(f, "{} is killed", node(*index)),
            Fault::PowerLoss(index) => write!(f, "{} loses power", node(*index)),
            Fault::Blackout => f.write_str("all nodes lose power"),
            Fault::Pause(index) => write!(f, "{} is paused", node(*index)),
            Fault::Cut(from, to) => write!(f, "everything from {from} to {to} is lost"),
            Fault::Split(side) => {
                let side: Vec<String> = side.iter().map(|index| node(*index)).collect();
                write!(f, "{} cannot reach the other nodes", side.join(" and "))
            }
            Fault::Island(nodes, sessions) => {
                let nodes = nodes.iter().map(|index| node(*index));
                let all: Vec<String> = nodes
                    .chain(sessions.iter().map(|number| format!("client s{number}")))
                    .collect();
                write!(f, "{} cannot reach any others", all.join(" and "))
            }
            Fault::Storm(weather) => write!(f, "{weather}"),
            Fault::SlowNode(index, by_ms) => {
                write!(f, "messages of {} take {by_ms} ms longer", node(*index))
            }
            Fault::SlowDisk(index, factor) => {
                write!(f, "the disk of {} takes {factor} times as long", node(*index))
            }
            Fault::SlowReads(index, wait_ms) => {
                write!(f, "half of the reads on {} wait {wait_ms} ms for the disk", node(*index))
            }
            Fault::DiskErrors(index, DiskErrors { operation, after, times }) => {
                let times = if *times == u32::MAX { "all".to_owned() } else { times.to_string() };
                write!(f, "the disk of {} fails {times} {operation}s after {after}", node(*index))
            }
            Fault::FullDisk(index) => write!(f, "the disk of {} is full", node(*index)),
            Fault::Clock(index, skew_ms) => {
                write!(f, "the clock of {} is wrong by {skew_ms} ms", node(*index))
            }
            Fault::Move(index) => write!(f, "{} moves to another address", node(*index)),
            Fault::Wipe(index) => {
                write!(f, "{} loses its disk and gets an empty one", node(*index))
            }
            Fault::Restore(index, age_ms) => {
                write!(f, "{} gets a copy of its disk that is {age_ms} ms old", node(*index))
            }
            Fault::Snapshot(index, age_ms) => {
                write!(f, "{} gets a snapshot of its disk that is {age_ms} ms old", node(*index))
            }
            Fault::Clone(index) => {
                write!(f, "a second process runs on a copy of the disk of {}", node(*index))
            }
            Fault::Twin(index) => {
                write!(
                    f,
                    "a second process runs under the name of {} on an empty disk",
                    node(*index)
                )
            }
            Fault::Rot(index, one_in) => {
                write!(f, "a bit flips in one of {one_in} records on the disk of {}", node(*index))
            }
            Fault::Drift(index, one_in) => {
                write!(
                    f,
                    "one of {one_in} entries of the digest index of {} is damaged",
                    node(*index)
                )
            }
            Fault::Restart(index, release) => {
                write!(f, "{} restarts with the {release} release", node(*index))
            }
            Fault::EnableFeature => f.write_str("the feature of the new release is enabled"),
            Fault::Change(MemberChange::Join(index)) => write!(f, "{} joins", node(*index)),
            Fault::Change(MemberChange::Leave(index)) => write!(f, "{} leaves", node(*index)),
            Fault::Change(MemberChange::Remove(index)) => {
                write!(f, "{} dies and is removed", node(*index))
            }
            Fault::Change(MemberChange::Exclude(index)) => write!(f, "{} is removed", node(*index)),
            Fault::Change(MemberChange::Replace(old, new)) => {
                write!(f, "{} dies and is replaced by {}", node(*old), node(*new))
            }
            Fault::Change(MemberChange::Replicas(n)) => write!(f, "n becomes {n}"),
            Fault::Change(MemberChange::Weight(index, weight)) => {
                write!(f, "{} gets the weight {weight}", node(*index))
            }
        }
    }
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {} ms for {} ms: {}", self.at_ms, self.lasts_ms, self.fault)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<String> = self.keys.iter().map(ToString::to_string).collect();
        writeln!(
            f,
            "seed {}: {} nodes, {} of them spare, warm for {} ms, at work for {} ms, keys {}{}",
            self.seed,
            self.nodes,
            self.spares,
            self.warm_up_ms,
            self.duration_ms,
            keys.join(" "),
            if self.two_disks { ", every write to two disks" } else { "" }
        )?;
        if let Some(n) = self.regional_n {
            writeln!(f, "  n = {n}; nodes and clients are in two regions in turn, n1 beside s0")?;
        }
        if self.ballast > 0 {
            writeln!(f, "  {} large records exist before the work", self.ballast)?;
        }
        if self.watchers {
            writeln!(f, "  clients watch the buckets")?;
        }
        if self.machines > 0 {
            writeln!(f, "  the nodes share {} machines", self.machines)?;
        }
        if self.respelled_seeds {
            writeln!(f, "  the seeds have another spelling than the nodes' addresses")?;
        }
        if let Some(grace_ms) = self.grace_ms {
            writeln!(f, "  the grace period is {grace_ms} ms")?;
        }
        for SessionPlan { number, timeout_ms, work, .. } in &self.sessions {
            match work {
                Work::Random => {
                    writeln!(f, "  s{number} acts at random, with a timeout of {timeout_ms} ms")?;
                }
                Work::Steps(steps) => writeln!(f, "  s{number} takes {} steps", steps.len())?,
            }
        }
        self.faults.iter().try_for_each(|fault| writeln!(f, "  {fault}"))
    }
}

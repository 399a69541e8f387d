//! Tells whether data lacks copies, and decides when a new disk has made up for a lost one.
//!
//! Invariant: when a refill ends, each write that the lost disk held is on all home replicas, if
//! any other disk had it. To copy the partitions is not enough: the other copy may be a hint, and
//! the lost one may have been. See `docs/internals/protocols/lost-disks.md`.
//!
//! `refill` is the part of the node with the new disk, and `duties` that of each member.

mod duties;
mod laggards;
mod refill;
mod regions;
mod spread;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Frame, Obstacle, Redundancy, RedundancyReply};
use dynkv_ring::NodeId;
use futures_util::future::join_all;
use parking_lot::Mutex;

use self::duties::Duties;
pub(crate) use self::{laggards::Laggards, spread::Spread};
use dynkv_datadir::{disk::is_refilling, folder::DataDir};
use dynkv_store::DiskProblem;

use crate::{
    core::Core,
    moves::admission::is_disk_checked,
    placement::{all_placed, losses},
    repair::anti_entropy::AntiEntropy,
};

/// The pause before a question or a transfer is repeated.
const PERIOD: Duration = Duration::from_millis(500);

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

const UNCHECKED: &str = "it has just started, and has yet to check its disk with its peers";
const OLD: &str = "its store is an old copy, and is set aside as soon as no partition waits for it";
const HINTS_UNKNOWN: &str = "it does not know its hints at the moment";
/// A refill that keeps meeting this obstacle asks all members about all partitions.
const FORMER_KEEPERS: &str = "it lists former keepers";
const SPREADING: &str = "it sends other replicas what they lack";

pub(crate) struct RedundancyWatch {
    core: Arc<Core>,
    anti_entropy: Arc<AntiEntropy>,
    duties: Duties,
    /// The members for which this node's refill waits, each with the reason.
    awaited: Mutex<Vec<(NodeId, String)>>,
}

impl RedundancyWatch {
    pub(crate) fn new(core: Arc<Core>, anti_entropy: Arc<AntiEntropy>) -> RedundancyWatch {
        RedundancyWatch { core, anti_entropy, duties: Duties::default(), awaited: Mutex::default() }
    }

    /// Ends this node's refill, and helps those of others, until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(self.end_refill(), self.spread_when_wanted());
    }

    /// Reports all missing copies.
    pub(crate) fn answer(&self) -> RedundancyReply {
        let hints = match self.core.replica.hints.targets() {
            None => Some(HINTS_UNKNOWN.into()),
            Some(targets) => targets.first().map(keeps_hints),
        };
        self.reply(hints.into_iter().chain(self.duties.is_spreading().then(|| SPREADING.into())))
    }

    /// Asks all members, and returns a reason why some data may lack copies. A member that does not
    /// answer is such a reason.
    pub(crate) async fn missing_copies(&self) -> Option<String> {
        let (core, view) = (&self.core, self.core.cluster.view());
        if let Err(reason) = core.cluster.serving(&view) {
            return Some(reason.to_string());
        }
        let digest = view.digest;
        let ask = |member: NodeId| async move {
            let reply = if member == core.cluster.me.id {
                self.answer()
            } else {
                let frame = Frame::new(&Redundancy { reserved: () }, Bytes::new());
                let peers = &core.peers;
                match peers
                    .request::<RedundancyReply>(member, Class::Background, frame, CALL_TIMEOUT)
                    .await
                {
                    Ok((reply, _)) => reply,
                    Err(_) => return Some(format!("{member} does not answer")),
                }
            };
            let refills = reply.is_refilling.then_some("its disk is being refilled");
            let differs = (reply.view != digest).then_some("it has another history");
            let why = reply.obstacles.first().map(String::as_str).or(refills).or(differs)?;
            Some(format!("{member}: {why}"))
        };
        let members: Vec<NodeId> = view.membership.members().map(|it| it.member.id).collect();
        join_all(members.into_iter().map(ask)).await.into_iter().flatten().next()
    }

    /// A reply with the obstacles that concern every question, and `more`.
    fn reply(&self, more: impl IntoIterator<Item = String>) -> RedundancyReply {
        let core = &self.core;
        let view = core.cluster.view();
        let losses::Report { waiting, awaited, is_unsure } = losses::report(core, &view);
        let moves = if waiting > 0 {
            "partitions wait for lost disks"
        } else if is_unsure {
            losses::UNSURE
        } else {
            "partitions are being copied"
        };
        // A full store lacks no copy by itself, and the remedy is to replace its disk.
        let disk_problem = core.replica.storage.problem().filter(|problem| {
            !matches!(problem, DiskProblem::NearlyFull { .. } | DiskProblem::MemoryFull { .. })
        });
        let obstacles = [
            match core.cluster.serving(&view) {
                Ok(()) if core.partitions.is_old() => Some(OLD.into()),
                Ok(()) => (!is_disk_checked(core, &view)).then(|| UNCHECKED.into()),
                Err(reason) => Some(reason.to_string()),
            },
            disk_problem.map(|problem| problem.to_string()),
            (!all_placed(core) || core.partitions.has_unlisted_data()).then(|| moves.into()),
        ];
        let is_refilling = self.is_refilling();
        let data_dir = core.data_dir.lock();
        RedundancyReply {
            view: view.digest,
            obstacles: obstacles.into_iter().flatten().chain(more).collect(),
            is_refilling,
            waiting,
            awaited,
            set_aside: data_dir.as_ref().map(DataDir::stores_aside).unwrap_or_default(),
        }
    }

    fn is_refilling(&self) -> bool {
        is_refilling(&*self.core.replica.storage)
    }
}

fn keeps_hints(target: &NodeId) -> String {
    Obstacle::Hints(*target).to_string()
}

//! The share of background work that an operator has set, and how a new member learns it.

use std::time::Duration;

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{Frame, Progress, ProgressReply};
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::core::Core;

const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The share in percent; `None` while the node has that of its configuration.
#[derive(Default)]
pub(crate) struct Pace(Mutex<Option<u8>>);

impl Pace {
    pub(super) fn get(&self) -> Option<u8> {
        *self.0.lock()
    }

    /// Sets the share. Returns the previous one.
    pub(crate) fn set(&self, core: &Core, percent: u8) -> u8 {
        let mut pace = self.0.lock();
        *pace = Some(percent);
        core.background.set_share(percent)
    }

    /// Takes the pace of the other members, unless an operator has given this node its own.
    pub(super) async fn adopt(&self, core: &Core) {
        let (view, me) = (core.cluster.view(), core.cluster.me.id);
        let founders = view.membership.founding().map_or(&[][..], |founding| &founding.members);
        if founders.iter().any(|founder| founder.id == me) {
            return;
        }
        let others = view.membership.members().map(|state| state.member.id).filter(|id| *id != me);
        let answers = join_all(others.map(|node| {
            let frame = Frame::new(&Progress { reserved: 0 }, Bytes::new());
            core.peers.request::<ProgressReply>(node, Class::Foreground, frame, ANSWER_WITHIN)
        }));
        let paces: Vec<_> = answers.await.into_iter().map(|answer| answer.ok()?.0.pace).collect();
        let mut pace = self.0.lock();
        if let (None, Some(percent)) = (*pace, common(&paces)) {
            *pace = Some(percent);
            core.background.set_share(percent);
        }
    }
}

/// The most frequent pace. That of a single node among several was meant for this node alone.
fn common(paces: &[Option<u8>]) -> Option<u8> {
    let count = |pace: &u8| paces.iter().filter(|other| **other == Some(*pace)).count();
    paces
        .iter()
        .flatten()
        .copied()
        .max_by_key(count)
        .filter(|pace| count(pace) >= paces.len().min(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pace_of_a_single_node_does_not_spread() {
        assert_eq!(common(&[Some(20), None, None]), None);
        assert_eq!(common(&[Some(20), Some(20), Some(2), None, None, None]), Some(20));
        assert_eq!(common(&[Some(20)]), Some(20));
    }
}

//! Ends the refill of this node's disk, once the members have passed two questions.
//!
//! Members need not be up at the same time, because the refill remembers which have passed. No
//! fellow keeper is skipped, because it may hold the only other copy of a write.

use std::collections::BTreeSet;

use bytes::Bytes;
use dynkv_datadir::disk::REFILLING;
use dynkv_net::Class;
use dynkv_proto::{
    Frame, RECOVERY_CHANGE_KIND, RedundancyReply, Refill, Warning, WarningKind, majority,
};
use dynkv_ring::{Change, NodeId};
use dynkv_store::{Space, write_durably};
use futures_util::future::join_all;
use tokio::time::sleep;

use crate::{
    cluster::View,
    moves::redundancy::{CALL_TIMEOUT, FORMER_KEEPERS, PERIOD, RedundancyWatch},
    peers::PeerError,
    placement::wanted::wanted,
};

/// Limit for the members that a warning names.
const NAMED_MAX: usize = 3;

/// How often a narrow refill meets former keepers before it asks all members. Most resign soon.
const HINDERED_MAX: u32 = 60;

const UNREACHABLE: &str = "it cannot be reached";

impl RedundancyWatch {
    /// Names the members for which this node's refill waits.
    pub(crate) fn warning(&self) -> Option<Warning> {
        let awaited = self.awaited.lock();
        let named = awaited.iter().take(NAMED_MAX).map(|(node, why)| format!("{node} ({why})"));
        let mut text = format!("its refill waits for {}", Vec::from_iter(named).join(", "));
        if let Some(more @ 1..) = awaited.len().checked_sub(NAMED_MAX) {
            text += &format!(" and {more} more");
        }
        (!awaited.is_empty()).then(|| Warning::new(WarningKind::Refill, text))
    }

    pub(super) async fn end_refill(&self) {
        let core = &self.core;
        let mut changes = core.cluster.subscribe();
        while !core.cluster.is_admitted() {
            changes.changed().await;
        }
        // A narrow refill concerns only the partitions that want this node as a keeper.
        let mut is_narrow = core.cluster.view().are_keepers_limited;
        let mut question = Refill::new(self.refill_id(&core.cluster.view(), is_narrow), false);
        let (mut passed, mut hindered) = (BTreeSet::new(), 0);
        while self.is_refilling() {
            let view = core.cluster.view();
            if question.id != self.refill_id(&view, is_narrow) {
                question = Refill::new(self.refill_id(&view, is_narrow), false);
                passed.clear();
            }
            let mut awaited = self.ask_the_rest(&view, &question, is_narrow, &mut passed).await;
            hindered += u32::from(awaited.iter().any(|(_, why)| why == FORMER_KEEPERS));
            is_narrow &= hindered < HINDERED_MAX;
            if is_narrow {
                let needed = self.needed(&view, &passed);
                awaited.retain(|(member, why)| needed.contains(member) || why == FORMER_KEEPERS);
            }
            self.awaited.lock().clone_from(&awaited);
            if awaited.is_empty() {
                // First all hints reach a home replica, then the home replicas pass them on.
                if !question.spreads {
                    question.spreads = true;
                    passed.clear();
                    continue;
                }
                let end = vec![(Space::Meta, REFILLING, None)];
                if question.id == self.refill_id(&core.cluster.view(), is_narrow)
                    && !core.partitions.has_unlisted_data()
                    && write_durably(&*core.replica.storage, end).await.is_ok()
                {
                    core.partitions.note_refilled();
                    return tracing::info!("this node's disk is refilled");
                }
            }
            sleep(PERIOD).await;
        }
        self.awaited.lock().clear();
    }

    /// Identifies this refill under the present members and disks. Answers do not outlast a change
    /// of these, because it moves partitions. They do outlast a change of a bucket.
    fn refill_id(&self, view: &View, is_narrow: bool) -> u64 {
        let moves = view.history.entries().filter(|entry| match entry.change() {
            Change::Other { kind, .. } => *kind == RECOVERY_CHANGE_KIND,
            _ => true,
        });
        let me = &self.core.cluster.me;
        // The members may remember an earlier refill of a torn disk.
        let disk = me.disk ^ if self.core.partitions.is_torn() { me.boot << 32 } else { 0 };
        disk.wrapping_add(moves.count() as u64 + u64::from(view.layouts))
            ^ (u64::from(is_narrow) << 63)
    }

    /// The members that a narrow refill needs: this node's fellow keepers, and a majority of each
    /// other partition, whose lists tell that the lost disk has not kept it.
    fn needed(&self, view: &View, passed: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let me = self.core.cluster.me.id;
        let mut needed = BTreeSet::from([me]);
        for partition in view.membership.partitions().ids() {
            let members = self.core.partitions.members(partition);
            let (keepers, homes) = (wanted(view, partition.0, &members), &members.homes);
            if keepers.contains(&me) {
                needed.extend(keepers);
            } else if homes.iter().filter(|home| passed.contains(home)).count()
                < majority(homes.len())
            {
                needed.extend(homes.iter());
            }
        }
        needed
    }

    /// Asks the members that have not `passed` the question. Returns the obstacles of the rest.
    async fn ask_the_rest(
        &self,
        view: &View,
        question: &Refill,
        is_narrow: bool,
        passed: &mut BTreeSet<NodeId>,
    ) -> Vec<(NodeId, String)> {
        let members = view.membership.members().map(|state| state.member.id);
        let rest = members.filter(|member| !passed.contains(member));
        let asked = rest.map(|member| async move {
            (member, self.ask(view, member, question, is_narrow).await)
        });
        let mut awaited = Vec::new();
        for (member, obstacle) in join_all(asked).await {
            match obstacle {
                Some(why) => awaited.push((member, why)),
                None => drop(passed.insert(member)),
            }
        }
        // The other members often wait for an absent one, too.
        awaited.sort_by_key(|(_, why)| why != UNREACHABLE);
        awaited
    }

    /// Why `member` does not pass the question; `None` if it does.
    async fn ask(
        &self,
        view: &View,
        member: NodeId,
        question: &Refill,
        is_narrow: bool,
    ) -> Option<String> {
        let core = &self.core;
        let reply = if member == core.cluster.me.id {
            self.answer_refill(member, question, is_narrow).await
        } else {
            let frame = Frame::new(question, Bytes::from_iter(is_narrow.then_some(1)));
            let asked = core.peers.request::<RedundancyReply>(
                member,
                Class::Background,
                frame,
                CALL_TIMEOUT,
            );
            match asked.await {
                Ok((reply, _)) => reply,
                Err(PeerError::Refused(failure)) => return Some(failure.message),
                Err(_) => return Some(UNREACHABLE.into()),
            }
        };
        let other_view = || (reply.view != view.digest).then(|| "it has another history".into());
        reply.obstacles.first().cloned().or_else(other_view)
    }
}

//! Leads a conditional write under the promises of a majority
//! (`docs/internals/protocols/conditions.md`).
//!
//! Any home replica that can write may lead, so no node has to decide whether another has failed.
//! The leader collects promises and states, checks the condition in the transaction that writes,
//! and counts only the acknowledgements of replicas that have kept their promise.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::slack::slack;
use dynkv_proto::{Ballot, Conflict, Digest, Failure, FailureCode, PutId, State, majority};
use dynkv_ring::NodeId;
use dynkv_vclock::HybridTime;
use tokio::time::{Instant, timeout, timeout_at};

use crate::{
    coordinator::{
        answer::Answer,
        queue::{overloaded, stored_bytes},
        read::{Missed, Read, get::read_quorum, merged::MergedRead, promises::PromiseRound},
        request::{
            Context, cluster_time, effective_properties, failure, follow_members, unknown,
            wait_for_next_members,
        },
        write::{
            Unwritten, Written, acknowledge,
            catch_up::store_read,
            check::Write,
            late::check_not_late,
            replicate::{Claims, LATE_MIN, late_after},
            retry::{Earlier, find_earlier_attempts, refusal},
            write_locally,
        },
    },
    core::Core,
    partitions::Standing,
    replica::{
        WriteError,
        promises::{PermitState, WritePermit},
        put_ids::RETRY_WINDOW,
    },
    support::storage::StorageError,
};

/// For this time after its disk was late, a node leaves first attempts to the other replicas.
const DISK_LATE_FOR: Duration = Duration::from_secs(1);

/// A conditional write that has passed all checks.
struct Leader<'a> {
    core: &'a Core,
    context: Context,
    write: &'a mut Write,
    earlier: Earlier,
}

/// What a leader has learned from its earlier ballots.
struct Lessons {
    began_at: Instant,
    /// The next ballot must be later.
    floor: HybridTime,
    /// Why the latest ballot got too few promises, unless a rival has outbid it.
    shortfall: Option<Failure>,
}

/// The answers of the replicas to one ballot.
struct Collected {
    merged: MergedRead,
    promisers: BTreeSet<NodeId>,
    needed: u8,
}

/// A version in this node's copy, and the promises under which it was written.
struct Proposal {
    written: Written,
    ballot: Ballot,
    promisers: BTreeSet<NodeId>,
    needed: u8,
    /// The state that the transaction found.
    before: Option<Bytes>,
}

/// Carries out a conditional write, and answers.
pub(crate) async fn lead(core: &Core, mut context: Context, write: &mut Write, answer: Answer) {
    let Write { key, new, tried, .. } = &*write;
    if let Some(times) = write.times
        && let Err(failure) = check_not_late(core, &mut context, new, times, new.seen_time).await
    {
        return answer.failed(&failure);
    }
    match find_earlier_attempts(core, &mut context, key, new, tried.as_deref()).await {
        Ok(earlier) => Leader { core, context, write, earlier }.run(answer).await,
        Err(failure) => answer.failed(&failure),
    }
}

impl Leader<'_> {
    /// Decides the write, and answers.
    async fn run(mut self, mut answer: Answer) {
        let core = self.core;
        let queues = self.context.queues.clone();
        let queue = core.replica.promises.queue(self.write.key.position);
        let Ok(lock) = timeout(self.context.time_left() / 2, queue.lock_owned()).await else {
            return answer.failed(&overloaded(core, &self.context, "puts"));
        };
        // Otherwise each waiting write would find out in turn that this node is cut off.
        if lock.is_some_and(|missed_at| missed_at > answer.arrived) {
            let message = format!(
                "node {} has just missed the quorum of this key: nothing was written; see `dyn status`",
                core.cluster.me.id
            );
            return answer.failed(&failure(&self.context.view, FailureCode::Quorum, message));
        }
        answer.hold(lock);
        // The write before it may have waited for a move. A ballot for the former replicas is vain.
        follow_members(core, &mut self.context, self.write.key.partition);
        let bytes = self.write.bytes.max(stored_bytes(core, &self.context, &self.write.key).await);
        let Some(permit) = queues.writes.enter(bytes, self.context.deadline).await else {
            return answer.failed(&overloaded(core, &self.context, "puts"));
        };
        match self.propose().await {
            Ok((written, confirmed)) => {
                let winners = confirmed.into_iter().chain(self.write.new.operation.put_id());
                let note = || winners.for_each(|id| core.replica.forwards.note_winner(id));
                acknowledge(core, self.context, self.write, written, answer, permit, note).await;
            }
            Err(failure) => answer.failed(&failure),
        }
    }

    /// Makes the acknowledgements depend on the promises, unless the write has won already. Also
    /// returns the earlier put that these acknowledgements will confirm.
    async fn claim(&mut self, proposal: Proposal) -> Result<(Written, Option<PutId>), Failure> {
        let Proposal { mut written, ballot, promisers, needed, before } = proposal;
        let Leader { core, context, write: Write { key, new, quorum, .. }, earlier } = self;
        let put_id = new.operation.put_id().unwrap_or_default();
        let is_lww = new.facts.conflict == Conflict::Lww;
        // Garbage collection, too, can remove a rival while the write may still be retried.
        let is_collected_soon = Duration::from_millis(quorum.grace_ms) < 2 * RETRY_WINDOW;
        let discards = is_lww || new.facts.has_lives || is_collected_soon;
        let sole_writer = |state| core.replica.promises.sole_writer(key.position, state, discards);
        let (predecessor, state) = (before.as_ref().and_then(sole_writer), &written.version.state);
        let is_repeated = before.as_ref() == Some(state);
        let mut has_won = earlier.has_won || core.replica.forwards.has_won(put_id);
        // In an lww bucket, a version without a rival has been written again.
        let has_rival = is_repeated && (is_lww || predecessor != Some(put_id));
        if is_repeated && (has_won || has_rival) {
            core.replica.promises.release(key.position, ballot);
        }
        if has_rival && !has_won {
            // Another leader may have confirmed the write while this one waited for its promises.
            let again = find_earlier_attempts(core, context, key, new, Some(&[])).await;
            has_won = again.is_ok_and(|earlier| earlier.has_won);
        }
        if has_rival && !has_won {
            let message = "an earlier attempt of this write was stored, but another write of the key may have won against it: get the key";
            return Err(unknown(&context.view, FailureCode::Condition, message.into()));
        }
        if !(is_repeated && has_won) {
            let (Ok(decoded), Ok(digest)) = (State::decode(state.clone()), State::digest(state))
            else {
                let message = "this node cannot read the state that it has written".into();
                return Err(unknown(&context.view, FailureCode::Storage, message));
            };
            let seen = decoded.context().clone();
            written.claims = Some(Box::new(Claims { ballot, written: digest, seen, promisers }));
            (quorum.w, quorum.pw) = (quorum.w.max(needed), quorum.pw.max(needed));
            // A power loss must not take an acknowledgement back.
            quorum.dw = if quorum.dw > 0 { quorum.dw.max(needed) } else { 0 };
        }
        // The majority that acknowledges the write also confirms the version that it replaces.
        let confirmed = predecessor.filter(|_| written.claims.is_some());
        Ok((written, confirmed))
    }

    /// Tries ballots until the version is in this node's copy, or the write is refused. Returns the
    /// result of [`claim`](Leader::claim).
    async fn propose(&mut self) -> Result<(Written, Option<PutId>), Failure> {
        let mut lessons =
            Lessons { began_at: Instant::now(), floor: self.write.new.seen_time, shortfall: None };
        while !self.context.time_left().is_zero() {
            self.check_disk()?;
            if let Some(proposal) = self.try_ballot(&mut lessons).await? {
                return self.claim(proposal).await;
            }
            self.core.metrics.ballots_repeated.inc();
            // Two near leaders would outbid each other for ever, before any far promise arrives.
            let travel = self.core.peers.travel_time(self.context.members.homes.iter().copied());
            if !travel.is_zero() && lessons.began_at.elapsed() > travel / 2 {
                let pause = travel * self.core.env.random_below(300) as u32 / 100;
                tokio::time::sleep(pause.min(self.context.time_left() / 2)).await;
            }
        }
        let message = "other nodes kept leading writes of this key: try again".into();
        let outbid = || failure(&self.context.view, FailureCode::Timeout, message);
        Err(lessons.shortfall.unwrap_or_else(outbid))
    }

    /// `None`: nothing was written, and another ballot may succeed.
    async fn try_ballot(&mut self, lessons: &mut Lessons) -> Result<Option<Proposal>, Failure> {
        let (core, me) = (self.core, self.core.cluster.me.id);
        self.write.new.wall_ms = self.ballot_ms()?;
        let ballot = (core.replica.time_after(lessons.floor, self.write.new.wall_ms), me);
        let promise = core.replica.promises.promise(self.write.key.position, ballot);
        // The write of another leader may be waiting for this node's disk.
        let patience = self.patience().map_or(self.context.time_left(), |patience| 2 * patience);
        let promised = timeout(patience, promise).await.map_err(|_| self.disk_is_late(false))?;
        lessons.floor = promised.0;
        if promised != ballot {
            return Ok(None);
        }
        let Some(Collected { merged, promisers, needed }) = self.collect(ballot, lessons).await?
        else {
            return Ok(None);
        };
        let is_promised = promisers.len() >= needed.into();
        // In an lww bucket, the ballot must be able to serve as the timestamp.
        let latest = merged.state.latest_time().max(self.write.new.seen_time);
        let is_latest = self.write.new.facts.conflict != Conflict::Lww || latest < ballot.0;
        lessons.floor = lessons.floor.max(latest);
        // No other tag returns, so no other condition can hold again after a repetition has won.
        if let Some(times) = self
            .write
            .times
            .filter(|_| self.write.new.operation.if_tag() == Some(Digest::default()))
            && merged.state.visible_at(self.write.new.facts.now_ms()).next().is_none()
        {
            let checked =
                check_not_late(core, &mut self.context, &self.write.new, times, latest).await;
            checked.inspect_err(|_| {
                _ = core.replica.promises.release(self.write.key.position, ballot);
            })?;
        }

        let permit = WritePermit::new(self.write.key.position, ballot, is_promised && is_latest);
        self.write.new.note_read(self.context.witnesses().are_met(|it| promisers.contains(it)));
        let written = self.write_under(permit, merged).await?;
        Ok(written.map(|(written, before)| Proposal { written, ballot, promisers, needed, before }))
    }

    /// Asks the replicas for their promises and states. `None`: another ballot may succeed.
    async fn collect(
        &mut self,
        ballot: Ballot,
        lessons: &mut Lessons,
    ) -> Result<Option<Collected>, Failure> {
        let (core, me) = (self.core, self.core.cluster.me.id);
        // Taken before the read: a value that expires meanwhile may be prolonged meanwhile.
        let now = core.now();
        let homes = self.context.members.homes.clone();
        let properties = effective_properties(&self.context, |_| {})?.capped(homes.len() as u8);
        let round = PromiseRound {
            ballot,
            if_tag: self.write.new.operation.if_tag().unwrap_or_default(),
            tombstone: !self.write.new.operation.adds_data(),
            needed: majority(homes.len()) as u8,
            epoch: self.context.members.epoch,
            replies: Default::default(),
        };
        if homes.contains(&me) {
            round.note(me, Some(ballot), Standing::of(core.replica.stamp(&self.write.key)));
        }
        let need = read_quorum(&properties);
        core.replica.records.cache.evict(&self.write.key.record);
        let mut read = Read::with_round(core, &self.context, &self.write.key, need, Some(&round));
        let met = read.until_met().await;
        // A node that has just started may have learned the time only during the read.
        self.write.new.facts.now = now.or_else(|| core.now());
        let promisers = read.promisers();
        let sealed = read.sealed();
        let is_promised = promisers.len() >= round.needed.into();
        let shortfall = (!is_promised).then(|| read.without_promises());
        let merged = read.into_merged();
        let rival = round.replies.lock().rival;
        if let Err(Missed::Failed(failure)) = met {
            return Err(failure);
        }
        if met.is_err() || !is_promised && rival.is_none() {
            match shortfall {
                Some(shortfall) if sealed.is_empty() => return Err(shortfall),
                shortfall => lessons.shortfall = shortfall,
            }
            wait_for_next_members(core, &mut self.context, self.write.key.partition, sealed).await;
            return Ok(None);
        }
        lessons.shortfall = None;
        lessons.floor = rival.map_or(ballot.0, |rival| rival.0);
        Ok(Some(Collected { merged, promisers, needed: round.needed }))
    }

    /// Stores the states of the other replicas, and writes if `permit` allows it. Also returns the
    /// state that the transaction has found.
    async fn write_under(
        &mut self,
        permit: Arc<WritePermit>,
        merged: MergedRead,
    ) -> Result<Option<(Written, Option<Bytes>)>, Failure> {
        let (core, patience) = (self.core, self.patience());
        let Leader { context, write, earlier, .. } = self;
        write.new.permit = Some(permit.clone());
        let begun = Instant::now();
        let until = patience.map_or(context.deadline, |patience| begun + patience);
        let written = async {
            if !store_read(core, context, &write.key, merged).await? {
                return Ok(None);
            }
            match write_locally(core, context, write, earlier.is_uncertain).await {
                Ok(written) => Ok(Some(written)),
                Err(Unwritten::Failed(failure)) => Err(failure),
                Err(Unwritten::Large(_)) => Err(overloaded(core, context, "puts")),
            }
        };
        match (timeout_at(until, written).await, permit.revoke()) {
            (Ok(Ok(Some(written))), PermitState::Used(before)) => Ok(Some((written, before))),
            (Ok(Ok(None)), _) | (Ok(_), PermitState::Missed) => Ok(None),
            (Ok(Err(failure)), _) => {
                core.replica.promises.release(write.key.position, permit.ballot);
                Err(failure)
            }
            (_, state) => {
                // One hurried request must not send all others to the next leader.
                if begun.elapsed() >= LATE_MIN {
                    *core.replica.promises.disk_late_at.lock() = Some(Instant::now());
                }
                Err(self.disk_is_late(matches!(state, PermitState::Used(_))))
            }
        }
    }

    /// The time for a ballot. In an lww bucket it must exceed that of every earlier ballot, also if
    /// the replicas have forgotten their promises. So it follows the cluster, and not one clock.
    fn ballot_ms(&self) -> Result<u64, Failure> {
        let own_ms = self.core.env.wall_ms();
        match cluster_time(self.core, &self.context.view) {
            Ok(now) => Ok(own_ms.min(now.latest_ms).max(now.earliest_ms)),
            Err(unknown) if self.write.new.facts.conflict == Conflict::Lww => Err(unknown),
            Err(_) => Ok(own_ms),
        }
    }

    /// How long the write waits for this node's disk before another replica should lead it. Later
    /// attempts wait until their deadline, because all disks may be slow.
    fn patience(&self) -> Option<Duration> {
        let (core, homes) = (self.core, &self.context.members.homes);
        let is_other =
            |home: &NodeId| *home != core.cluster.me.id && core.peers.is_reachable(*home);
        (self.write.new.attempt.number == 0 && homes.iter().any(is_other))
            .then(|| late_after(core, &self.context, self.write.bytes) + slack())
    }

    fn check_disk(&self) -> Result<(), Failure> {
        let (core, replica) = (self.core, &self.core.replica);
        let refused = |problem| WriteError::Storage(StorageError::Refused(problem));
        (replica.check_writable(!self.write.new.operation.adds_data()))
            .map_err(|problem| refusal(core, &self.context, &refused(problem)))?;
        let late_at = *replica.promises.disk_late_at.lock();
        match late_at.is_some_and(|at| at.elapsed() < DISK_LATE_FOR) && self.patience().is_some() {
            true => Err(self.disk_is_late(false)),
            false => Ok(()),
        }
    }

    fn disk_is_late(&self, may_have_written: bool) -> Failure {
        let message = format!(
            "the disk of node {} takes too long: ask another node",
            self.core.cluster.me.id
        );
        match may_have_written {
            true => unknown(&self.context.view, FailureCode::Timeout, message),
            false => failure(&self.context.view, FailureCode::Timeout, message),
        }
    }
}

//! The ballots of a conditional write or a turn (`docs/internals/protocols/conditions.md`).
//!
//! Any home replica that can write may lead, so no node has to decide whether another has failed.
//! The leader collects promises and states, checks the condition in the transaction that writes,
//! and counts only the acknowledgements of replicas that have kept their promise.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_proto::{
    Ballot, BucketProperties, Conflict, Digest, Failure, FailureCode, State, majority,
};
use dynkv_replica::{
    partitions::Standing, promises::WritePermit, put_ids::RETRY_WINDOW, record::Key,
};
use dynkv_state::Effect;
use dynkv_vclock::HybridTime;
use tokio::time::{Instant, timeout};

use crate::{
    coordinator::{
        answer::Answer,
        queue::overloaded,
        read::{Missed, Read, get::read_quorum, merged::MergedRead, promises::PromiseRound},
        request::{
            Context, cluster_time, effective_properties, failure, follow_members, unknown,
            wait_for_next_members,
        },
        write::{
            check::Write,
            late_disk::{check_disk, disk_is_late, patience},
            promisers::Promisers,
            replicate::Claims,
            retry::{Earlier, find_earlier_attempts},
            transaction::Written,
        },
    },
    core::Core,
};

/// What a leader has learned from its earlier ballots.
pub(super) struct Leader {
    began_at: Instant,
    has_tried: bool,
    /// The next ballot must be later.
    floor: HybridTime,
    /// How long the turn lasts, if the ballots are for one.
    turn: Option<Duration>,
    /// Why the latest ballot got too few promises, unless a rival has outbid it.
    shortfall: Option<Failure>,
}

/// The answers of the replicas to one ballot.
pub(super) struct Promised {
    pub(super) merged: MergedRead,
    pub(super) promisers: Promisers,
    /// Without enough promises, it allows only the check of the condition.
    pub(super) permit: Arc<WritePermit>,
    /// The latest timestamp of the key, if the write needs it absent and has found it so. No other
    /// tag returns, so no other condition can hold again after a repetition has won.
    pub(super) absent_at: Option<HybridTime>,
}

/// Waits until this node leads no other write of the key. The `answer` then holds its lock.
pub(super) async fn lock_key(
    core: &Core,
    context: &mut Context,
    key: &Key,
    answer: &mut Answer,
) -> Result<(), Failure> {
    let queue = core.replica.promises.queue(key.position);
    let lock = timeout(context.time_left() / 2, queue.lock_owned()).await;
    let lock = lock.map_err(|_| overloaded(core, context, "puts"))?;
    // Otherwise each waiting write would find out in turn that this node is cut off.
    if lock.is_some_and(|missed_at| missed_at > answer.arrived) {
        let message = format!(
            "node {} has just missed the quorum of this key: nothing was written; see `dyn status`",
            core.cluster.me.id
        );
        return Err(failure(&context.view, FailureCode::Quorum, message));
    }
    answer.hold(lock);
    context.queues.turns.pass(key.position);
    // The write before it may have waited for a move. A ballot for the former replicas is vain.
    follow_members(core, context, key.partition);
    Ok(())
}

impl Leader {
    /// A leader whose ballots are later than `floor`.
    pub(super) fn new(floor: HybridTime) -> Leader {
        Leader { began_at: Instant::now(), has_tried: false, floor, turn: None, shortfall: None }
    }

    /// The leader of a turn that `lasts` so long.
    pub(super) fn of_turn(lasts: Duration) -> Leader {
        Leader { turn: Some(lasts), ..Leader::new(HybridTime::MIN) }
    }

    /// Tries ballots until the replicas have answered one with their states.
    pub(super) async fn collect(
        &mut self,
        core: &Core,
        context: &mut Context,
        write: &mut Write,
    ) -> Result<Promised, Failure> {
        loop {
            if std::mem::replace(&mut self.has_tried, true) {
                core.metrics.ballots_repeated.inc();
                self.pause(core, context).await;
            }
            if context.time_left().is_zero() {
                let message = "other nodes kept leading writes of this key: try again".into();
                let outbid = || failure(&context.view, FailureCode::Timeout, message);
                return Err(self.shortfall.take().unwrap_or_else(outbid));
            }
            check_disk(core, context, write)?;
            context.choose_voters(&write.key.bucket)?;
            if let Some(ballot) = self.promise_here(core, context, write).await?
                && let Some(promised) = self.ask_replicas(core, context, write, ballot).await?
            {
                return Ok(promised);
            }
        }
    }

    /// Two near leaders would outbid each other for ever, before any far promise arrives.
    async fn pause(&self, core: &Core, context: &Context) {
        let travel = core.peers.travel_time(context.voters().iter().copied());
        if !travel.is_zero() && self.began_at.elapsed() > travel / 2 {
            let pause = travel * core.env.random_below(300) as u32 / 100;
            tokio::time::sleep(pause.min(context.time_left() / 2)).await;
        }
    }

    /// Draws the next ballot. `None`: this node has promised a higher one.
    async fn promise_here(
        &mut self,
        core: &Core,
        context: &Context,
        write: &mut Write,
    ) -> Result<Option<Ballot>, Failure> {
        // In an lww bucket, a ballot must exceed every earlier one, also if the replicas have
        // forgotten their promises. So it follows the cluster, and not one clock.
        if write.new.facts.conflict == Conflict::Lww {
            cluster_time(core, &context.view)?;
        }
        write.new.wall_ms = core.dating_ms(core.now());
        let ballot = (core.replica.time_after(self.floor, write.new.wall_ms), core.cluster.me.id);
        let promise = async {
            match self.turn {
                Some(_) => core.replica.promises.promise_in_line(write.key.position, ballot).await,
                None => core.replica.promises.promise(write.key.position, ballot).await,
            }
        };
        // The write of another leader may be waiting for this node's disk.
        let longest = |patience| self.turn.unwrap_or_default().max(patience) + patience;
        let limit = patience(core, context, write).map_or(context.time_left(), longest);
        let promised = timeout(limit, promise).await;
        let promised = promised.map_err(|_| disk_is_late(core, context, false))?;
        self.floor = promised.0;
        Ok((promised == ballot).then_some(ballot))
    }

    /// Asks the replicas for their promises and states. `None`: another ballot may succeed.
    async fn ask_replicas(
        &mut self,
        core: &Core,
        context: &mut Context,
        Write { key, new, adds_data, .. }: &mut Write,
        ballot: Ballot,
    ) -> Result<Option<Promised>, Failure> {
        let me = core.cluster.me.id;
        // Taken before the read: a value that expires meanwhile may be prolonged meanwhile.
        let now = core.now();
        let voters = context.voters().into_owned();
        let properties = effective_properties(context, |_| {})?.capped(context.quorum_max());
        let round = PromiseRound {
            ballot,
            if_tag: new.operation.if_tag().unwrap_or_default(),
            tombstone: !*adds_data,
            turn: self.turn,
            needed: majority(voters.len()) as u8,
            voters,
            epoch: context.members.epoch,
            replies: Default::default(),
        };
        if round.voters.contains(&me) {
            round.note(me, Some(ballot), Standing::of(core.replica.stamp(key)));
        }
        core.replica.records.cache.evict(&key.record);
        let mut read = Read::with_round(core, context, key, read_quorum(&properties), Some(&round));
        let met = read.until_met().await;
        // A node that has just started may have learned the time only during the read.
        new.facts.now = now.or_else(|| core.now());
        let promisers = Promisers { ballot, homes: read.promisers(), needed: round.needed };
        let sealed = read.sealed();
        let is_promised = promisers.homes.len() >= round.needed.into();
        let shortfall = (!is_promised).then(|| read.without_promises());
        let merged = read.into_merged();
        let rival = round.replies.lock().rival;
        if let Err(Missed::Failed(failure)) = met {
            return Err(failure);
        }
        if met.is_err() || !is_promised && rival.is_none() {
            match shortfall {
                Some(shortfall) if sealed.is_empty() => return Err(shortfall),
                shortfall => self.shortfall = shortfall,
            }
            wait_for_next_members(core, context, key.partition, sealed).await;
            return Ok(None);
        }
        let latest = merged.state.latest_time().max(new.seen_time);
        self.shortfall = None;
        self.floor = rival.map_or(ballot.0, |rival| rival.0).max(latest);
        new.note_read(context.witnesses().are_met(|it| promisers.homes.contains(it)));
        // In an lww bucket, the ballot must be able to serve as the timestamp.
        let is_latest = new.facts.conflict != Conflict::Lww || latest < ballot.0;
        let permit = WritePermit::new(key.position, Some(ballot), is_promised && is_latest);
        let is_absent = round.if_tag == Digest::default()
            && merged.state.visible_at(new.facts.now_ms()).next().is_none();
        Ok(Some(Promised { merged, promisers, permit, absent_at: is_absent.then_some(latest) }))
    }
}

impl Promisers {
    /// Makes the acknowledgements of `written` depend on these promises, unless the write has won
    /// already. `before` is the state that its transaction has found.
    pub(super) async fn claim(
        self,
        core: &Core,
        context: &mut Context,
        Write { key, new, quorum, .. }: &mut Write,
        mut written: Written,
        before: Option<Bytes>,
        earlier: Earlier,
    ) -> Result<Written, Failure> {
        let ballot = self.ballot;
        let put_id = new.operation.put_id().unwrap_or_default();
        let is_lww = new.facts.conflict == Conflict::Lww;
        // Garbage collection, too, can remove a rival while the write may still be retried.
        let is_collected_soon = Duration::from_millis(quorum.grace_ms) < 2 * RETRY_WINDOW;
        let discards = is_lww || new.facts.has_lives || is_collected_soon;
        let sole_writer = |state| core.replica.promises.sole_writer(key.position, state, discards);
        let predecessor = before.as_ref().and_then(sole_writer);
        let state = &written.version.state;
        let is_repeated = written.version.receipt.effect == Effect::Repeated;
        let mut has_won = earlier.has_won || core.replica.forwards.has_won(put_id);
        // In an lww bucket, a version without a rival has been written again.
        let has_rival = is_repeated && (is_lww || predecessor != Some(put_id));
        if is_repeated && (has_won || has_rival) {
            core.replica.promises.release(key.position, ballot);
        }
        if has_rival && !has_won && !new.attempt.is_first {
            // Another leader may have confirmed the write while this one waited for its promises.
            let again = find_earlier_attempts(core, context, key, new, Some(&[])).await;
            has_won = again.is_ok_and(|earlier| earlier.has_won);
        }
        if has_rival && !has_won {
            let message = "an earlier attempt of this write was stored, but another write of the key may have won against it: get the key";
            return Err(unknown(&context.view, FailureCode::Condition, message.into()));
        }
        if !(is_repeated && has_won) {
            written.claims = Some(self.into_claims(context, quorum, state)?);
            // The majority that acknowledges the write also confirms the version that it replaces.
            written.winners.extend(predecessor);
        }
        written.winners.push(put_id);
        Ok(written)
    }

    /// The claims of a leader that has read all of the `state` which it has written. Also raises
    /// the `quorum` to a majority.
    pub(super) fn into_claims(
        self,
        context: &Context,
        quorum: &mut BucketProperties,
        state: &Bytes,
    ) -> Result<Box<Claims>, Failure> {
        let Promisers { ballot, homes: promisers, needed } = self;
        let (Ok(decoded), Ok(digest)) = (State::decode(state.clone()), State::digest(state)) else {
            let message = "this node cannot read the state that it has written".into();
            return Err(unknown(&context.view, FailureCode::Storage, message));
        };
        quorum.w = quorum.w.max(needed);
        quorum.pw = quorum.pw.max(needed);
        // A power loss must not take an acknowledgement back.
        quorum.dw = if quorum.dw > 0 { quorum.dw.max(needed) } else { 0 };
        let seen = decoded.context().clone();
        Ok(Box::new(Claims { ballot, written: digest, seen, promisers }))
    }
}

//! Gives a gateway the turn to read a key and to write it (`docs/internals/protocols/turns.md`).
//!
//! Invariant: the write of a turn replaces only what its read has shown. If the turn is decided,
//! only replicas that have no other write acknowledge it, or those that have kept their promise
//! since the read. The time of a turn gives progress, and never safety.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynkv_net::Liveness;
use dynkv_proto::{
    Actor, EndTurn, EndTurnReply, Failure, FailureCode, Get, State, TakeTurn, TakeTurnReply,
    TurnId, Version,
};
use dynkv_replica::{promises::WritePermit, record::shown};
use dynkv_state::Operation;
use dynkv_vclock::{CausalContext, Dot};
use tokio::time::{Instant, timeout};

use crate::{
    coordinator::{
        answer::Answer,
        queue::{overloaded, stored_bytes},
        read::merged::MergedRead,
        request::{Context, checked_key, effective_properties, failure},
        write::{
            before_safety::until_ordered_changes_end,
            catch_up::{read_copies, store_read},
            check::{Write, write_quorum},
            condition::leader_ahead,
            coordinate,
            decisions::LATE_PER_BYTE,
            late_disk::{check_disk, disk_is_late, note_wait, patience},
            lead::{Leader, Promised, lock_key},
            once::until_partners_are,
            open_turns::Turn,
            promisers::Promisers,
            reply::Reply,
            retry::Earlier,
            transaction::{Written, write_permitted},
        },
    },
    core::Core,
};

/// Other gateways wait so long for the write of a turn, plus the time for its bytes and its travel.
const TURN: Duration = Duration::from_millis(100);
const TURN_MAX: Duration = Duration::from_secs(1);

/// Answers with the state of the key when its earlier turns have ended, and keeps the turn open.
pub(crate) async fn give(core: &Core, mut context: Context, request: TakeTurn, mut answer: Answer) {
    let me = core.cluster.me.id;
    context.note_coordination(me);
    let id = TurnId { leader: me, number: core.env.random() };
    match read(core, &mut context, &request, id, &mut answer).await {
        Ok(Begun { reply, body, .. }) if reply.has_passed => answer.done(&reply, body),
        Ok(Begun { turn, lasts, reply, body }) => {
            let lock = answer.take_lock();
            let open = context.queues.turns.open(context.position, id.number, turn, lock, lasts);
            answer.done(&reply, body);
            open.await;
        }
        Err(failure) => answer.failed(&failure),
    }
}

/// Ends a turn that changes nothing.
pub(crate) async fn end(core: &Core, context: Context, request: EndTurn, answer: Answer) {
    let Context { queues, position, demand, view, .. } = &context;
    let Some(id) = demand.turn() else { return answer.failed(&has_passed(core, &context)) };
    if queues.turns.needs_no_write(*position, id.number) {
        let turn = queues.turns.take(*position, id.number);
        if let Some(promisers) = turn.and_then(|(turn, _)| turn.promisers) {
            core.replica.promises.release(*position, promisers.ballot);
        }
        return answer.done(&EndTurnReply { view: view.digest }, Bytes::new());
    }
    let checked = unchanged(&context, &request.get).and_then(|write| {
        Ok(Write { quorum: write_quorum(core, &context, &write.key, (None, None, None))?, ..write })
    });
    match checked {
        Ok(mut write) => coordinate(core, context, &mut write, answer).await,
        Err(failure) => answer.failed(&failure),
    }
}

/// The write that replicates a key as it is.
fn unchanged(context: &Context, get: &Get) -> Result<Write, Failure> {
    let key = checked_key(context, get.bucket.clone(), get.key.0.clone())?;
    let write = Write::new(context, key, context.properties.clone(), Operation::Touch(0), 0);
    Ok(Write { reply: Reply::TurnEnded, ..write })
}

/// A turn whose read is complete.
struct Begun {
    turn: Box<Turn>,
    lasts: Duration,
    reply: TakeTurnReply,
    body: Bytes,
}

async fn read(
    core: &Core,
    context: &mut Context,
    request: &TakeTurn,
    id: TurnId,
    answer: &mut Answer,
) -> Result<Begun, Failure> {
    let get = &request.get;
    let queues = context.queues.clone();
    if queues.turns.is_full() {
        return Err(overloaded(core, context, "open turns"));
    }
    let mut write = unchanged(context, get)?;
    write.adds_data = request.bytes > 0;
    write.is_second_choice = !request.is_first;
    context.properties = effective_properties(context, |it| {
        it.r = get.r.unwrap_or(it.r);
        it.pr = get.pr.unwrap_or(it.pr.min(it.r));
    })?;
    let travel = core.peers.travel_time(context.members.homes.iter().copied());
    let travel = travel.max(Duration::from_millis(request.distance_ms.into()) * 3 / 2);
    until_ordered_changes_end(core, context, TURN + 2 * travel).await?;
    lock_key(core, context, &write.key, answer).await?;
    let state_bytes = stored_bytes(core, context, &write.key).await;
    let entered = queues.writes.enter(state_bytes, context.deadline).await;
    let _permit = entered.ok_or_else(|| overloaded(core, context, "puts"))?;
    let transfer = LATE_PER_BYTE * request.bytes.saturating_add(state_bytes as u32);
    let lasts = TURN_MAX.min(TURN + 2 * travel + transfer);
    let mut leader = request.is_decided.then(|| Leader::of_turn(lasts));
    loop {
        let (merged, promisers) = match &mut leader {
            Some(leader) => {
                let Promised { merged, promisers, .. } =
                    leader.collect(core, context, &mut write).await?;
                // Both have begun at once. The next ballot of that leader would overtake the write.
                if request.is_first && !context.forwarded && leader_ahead(core, context).is_some() {
                    return Err(has_passed(core, context));
                }
                if promisers.homes.len() < promisers.needed.into() {
                    continue;
                }
                context.homes_read = promisers.homes.len() as u8;
                (merged, Some(promisers))
            }
            None => (read_blindly(core, context, &mut write).await?, None),
        };
        let mut turn = Turn::new(core, context, &write, &merged, promisers, state_bytes);
        let ballot = turn.promisers.as_ref().map(|promisers| promisers.ballot);
        let now_ms = if merged.state.has_expiry() { write.new.facts.now_ms() } else { 0 };
        let view = context.view.digest;
        let (mut get, body) = shown(&merged.state, context.position, now_ms, None, view);
        get.homes = context.homes_read;
        get.replicas = context.properties.r.min(context.quorum_max()).max(get.homes);
        let expects_no_write = request.if_exists == Some(turn.is_absent) && !turn.needs_write;
        let lasts = if expects_no_write { Duration::ZERO } else { lasts };
        // Other leaders wait for the write, unless one has overtaken it already.
        let is_kept = |ballot| core.replica.promises.expect(context.position, ballot, lasts);
        if !ballot.is_none_or(is_kept) || !store(core, context, &write, merged).await? {
            continue;
        }
        turn.bases = std::mem::take(&mut context.bases);
        let time = ballot.map(|ballot| ballot.0);
        let reply = TakeTurnReply::new(get, id, time, turn.needs_write, expects_no_write);
        return Ok(Begun { turn, lasts, reply, body });
    }
}

/// Reads with the quorum of a get.
async fn read_blindly(
    core: &Core,
    context: &mut Context,
    write: &mut Write,
) -> Result<MergedRead, Failure> {
    check_disk(core, context, write)?;
    let now = core.now();
    let watched = context.clone();
    let (merged, is_whole) = tokio::select! {
        biased;
        read = read_copies(core, context, &write.key, false) => read?,
        // The client waits for as long as this node reacts.
        refusal = until_partners_are(core, &watched, &write.key, Liveness::Silent),
            if watched.properties.r > 1 => return Err(refusal),
    };
    write.new.facts.now = now.or_else(|| core.now());
    write.new.note_read(is_whole);
    Ok(merged)
}

/// Like [`store_read`], but it does not wait for a disk that is late.
async fn store(
    core: &Core,
    context: &mut Context,
    write: &Write,
    merged: MergedRead,
) -> Result<bool, Failure> {
    let begun = Instant::now();
    let limit = patience(core, context, write).unwrap_or(context.time_left());
    let stored = timeout(limit, store_read(core, context, &write.key, merged)).await;
    stored.unwrap_or_else(|_| {
        note_wait(core, begun.elapsed());
        Err(disk_is_late(core, context, false))
    })
}

impl Turn {
    fn new(
        core: &Core,
        context: &Context,
        write: &Write,
        merged: &MergedRead,
        promisers: Option<Promisers>,
        state_bytes: usize,
    ) -> Box<Turn> {
        let facts = &write.new.facts;
        let visible = || merged.state.visible_at(facts.now_ms()).map(|(_, version)| version);
        let lacks_holders = |promisers: &Promisers| {
            let holders = merged.holders().filter(|home| promisers.homes.contains(home));
            holders.count() < promisers.needed.into()
        };
        let seen_time = merged.state.latest_time();
        // With its ballot's time, a write that has lost its promises cannot beat the winner.
        let ballot = promisers.as_ref().map(|it| it.ballot.0).filter(|time| *time > seen_time);
        let draw = || core.replica.time_after(seen_time, core.dating_ms(facts.now));
        Box::new(Turn {
            epoch: context.members.epoch,
            needs_write: promisers.as_ref().is_some_and(lacks_holders),
            promisers,
            is_second_choice: write.is_second_choice,
            state_bytes,
            seen: merged.state.context().clone(),
            seen_time,
            time: ballot.unwrap_or_else(draw),
            is_absent: visible().next().is_none(),
            expires_ms: visible().filter_map(Version::expires_ms).min(),
            now: facts.now,
            merged: facts.merged,
            homes_read: context.homes_read,
            bases: Vec::new(),
        })
    }

    /// Takes the turn that a write names, and gives the write all that its read has found out.
    pub(super) fn resume(
        core: &Core,
        context: &mut Context,
        write: &mut Write,
        answer: &mut Answer,
    ) -> Result<Box<Turn>, Failure> {
        let position = context.position;
        let id = context.demand.turn().filter(|id| id.leader == core.cluster.me.id);
        let open = id.and_then(|id| context.queues.turns.take(position, id.number));
        let (mut turn, lock) = open.ok_or_else(|| has_passed(core, context))?;
        let lock = lock.or_else(|| core.replica.promises.queue(position).try_lock_owned().ok());
        answer.hold(lock.ok_or_else(|| has_passed(core, context))?);
        // The write would bring back what other readers have seen expire.
        let has_expired = turn.expires_ms.is_some_and(|ms| ms <= core.passed_ms());
        if has_expired || turn.epoch != context.members.epoch {
            return Err(has_passed(core, context));
        }
        if turn.promisers.is_some() {
            context.choose_voters(&write.key.bucket)?;
        }
        context.homes_read = turn.homes_read;
        context.bases = std::mem::take(&mut turn.bases);
        write.is_second_choice = turn.is_second_choice;
        let new = &mut write.new;
        new.seen_time = turn.seen_time;
        new.turn_time = Some(turn.time);
        new.facts.now = turn.now;
        new.facts.merged = turn.merged;
        new.facts.merged_at_ms = core.passed_ms();
        if let Operation::Put(put) = Arc::make_mut(&mut new.operation)
            && turn.promisers.is_some()
        {
            put.begins_life = turn.is_absent;
            put.needs_all_read = put.version.tombstone;
        }
        Ok(turn)
    }

    /// Writes into this node's copy. The other replicas then acknowledge the write by the ballot.
    pub(super) async fn write(
        self,
        core: &Core,
        context: &mut Context,
        write: &mut Write,
    ) -> Result<Written, Failure> {
        let ballot = self.promisers.as_ref().map(|promisers| promisers.ballot);
        let permit = WritePermit::new(context.position, ballot, true);
        let written = write_permitted(core, context, write, permit, None, Earlier::default());
        let (mut written, before) = written.await?.ok_or_else(|| has_passed(core, context))?;
        // A node that is cut off must not keep the other gateways waiting for their turns.
        context.is_once = true;
        let Some(promisers) = self.promisers else { return Ok(written) };
        let mut claims =
            promisers.into_claims(context, &mut write.quorum, &written.version.state)?;
        let is_read = |state| State::decode(state).is_ok_and(|it| self.seen.includes(it.context()));
        // Even a write that adds no dot must reach a majority, because a reply uses its read.
        written.version.receipt.dot = written.version.receipt.dot.or_else(|| any_dot(&self.seen));
        if !before.is_none_or(is_read) {
            // This node's copy may have got the write of a rival since the read.
            claims.seen = self.seen;
        }
        written.claims = Some(claims);
        Ok(written)
    }
}

fn any_dot(context: &CausalContext<Actor>) -> Option<Dot<Actor>> {
    let actor = context.actors().next()?;
    Some(Dot::new(*actor, context.highest(actor)))
}

fn has_passed(core: &Core, context: &Context) -> Failure {
    let message = format!(
        "the turn of this key at node {} has passed, so nothing was written: try again",
        core.cluster.me.id
    );
    failure(&context.view, FailureCode::Condition, message)
}

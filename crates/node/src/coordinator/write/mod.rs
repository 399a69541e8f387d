//! Coordinates a write of any kind, in five steps:
//!
//! 1. *Admit* it, when this node has the time and the memory.
//! 2. *Read* the other replicas, if it depends on their copies. A conditional write also collects
//!    their [promises](lead). The write of a [turn] has had this step already.
//! 3. *Check the attempt*: whether it is [late], and whether an [earlier one](retry) was applied.
//! 4. *Write* this node's copy, in one [transaction].
//! 5. [*Replicate*](mod@replicate) the result, and answer when enough replicas have it.
//!
//! Only the transaction sees the stored state. If that shows a [`Lack`], the write returns to the
//! step that makes up for it.

mod before_safety;
mod catch_up;
pub(super) mod check;
pub(super) mod condition;
mod decisions;
mod late;
mod late_disk;
mod lead;
pub(super) mod map;
mod once;
pub(super) mod open_turns;
pub(super) mod own_copy;
mod promisers;
pub(super) mod put;
mod replicate;
pub(super) mod reply;
pub(super) mod retry;
mod send;
mod sums;
pub(super) mod touch;
mod transaction;
pub(super) mod turn;

use dynkv_proto::{AttemptTimes, Failure};
use dynkv_state::{Conflict, ReadFirst};
use dynkv_vclock::HybridTime;
use tokio::sync::SemaphorePermit;

use crate::{
    coordinator::{
        answer::Answer,
        queue::{Queues, covered_bytes, overloaded, stored_bytes},
        quorum::Need,
        request::Context,
        write::{
            catch_up::read_first,
            check::Write,
            late::check_not_late,
            lead::{Leader, Promised},
            open_turns::Turn,
            replicate::{LocalVersion, replicate},
            reply::PendingReply,
            retry::{Earlier, find_earlier_attempts},
            transaction::{Lack, Transacted, Written, write_here, write_promised},
        },
    },
    core::Core,
    metrics::RequestOutcome,
};

/// Carries out a write, and answers when enough replicas have it.
pub(super) async fn coordinate(
    core: &Core,
    mut context: Context,
    write: &mut Write,
    mut answer: Answer,
) {
    let queues = context.queues.clone();
    let written = async {
        let mut steps = Steps::new(core, &mut context, write);
        let mut permit = steps.admit(&queues, &mut answer).await?;
        // A write lacks memory once, a read once, and a check at most twice. Only the deadline
        // limits its ballots.
        loop {
            let promised = steps.read().await?;
            steps.check_attempt(promised.as_deref()).await?;
            match steps.write(promised).await? {
                Ok(written) => return Ok((written, permit)),
                Err(Lack::Memory(bytes)) => {
                    permit = steps.admit_more(&queues, permit, bytes).await?;
                }
                Err(Lack::Read(read)) => steps.read_again(read),
                Err(Lack::Check(times, met)) => steps.to_check = Some((times, met)),
                Err(Lack::Promises) => {}
            }
        }
    };
    match written.await {
        Ok((written, permit)) => acknowledge(core, context, write, written, answer, permit).await,
        Err(failure) => answer.failed(&failure),
    }
}

/// A write in its first four steps. The rare work in them is boxed, so that the task of a plain put
/// stays small.
struct Steps<'a> {
    core: &'a Core,
    context: &'a mut Context,
    write: &'a mut Write,
    /// The ballots of a conditional write.
    leader: Option<Box<Leader>>,
    /// The turn that the write ends.
    turn: Option<Box<Turn>>,
    /// The read that step 2 has yet to do.
    to_read: Option<ReadFirst>,
    /// What step 3 has yet to check: the moments of the attempt, and the latest timestamp that the
    /// attempt has met.
    to_check: Option<(AttemptTimes, HybridTime)>,
    /// What became of the earlier attempts; `None` until step 3 has asked.
    earlier: Option<Earlier>,
}

impl<'a> Steps<'a> {
    fn new(core: &'a Core, context: &'a mut Context, write: &'a mut Write) -> Steps<'a> {
        context.is_once = write.new.operation.is_once();
        context.has_one_life = write.new.changes_one_life();
        let to_check = write.times.map(|times| (times, write.new.seen_time));
        let earlier = write.new.attempt.is_first.then(Earlier::default);
        Steps { core, context, write, leader: None, turn: None, to_read: None, to_check, earlier }
    }

    /// Step 1. Returns the write's share of this node's memory.
    async fn admit<'q>(
        &mut self,
        queues: &'q Queues,
        answer: &mut Answer,
    ) -> Result<SemaphorePermit<'q>, Failure> {
        let core = self.core;
        if before_safety::is_ordered(&self.write.new.operation) {
            before_safety::admit_ordered(core, self.context, answer)?;
        }
        let is_conditional = self.write.new.operation.if_tag().is_some();
        if is_conditional {
            self.context.choose_voters(&self.write.key.bucket)?;
            // This may wait for a silent node, and must not hold up the other writes of the key.
            self.check_attempt(None).await?;
            Box::pin(lead::lock_key(core, self.context, &self.write.key, answer)).await?;
        } else if self.context.demand.turn().is_some() {
            return Box::pin(self.admit_in_turn(queues, answer)).await;
        }
        let Write { key, quorum, new, bytes, .. } = &mut *self.write;
        let mut bytes = *bytes;
        // A read holds the record in memory. Other writes learn its length from their transaction.
        if new.first_read().is_some() {
            bytes = bytes.max(Box::pin(stored_bytes(core, self.context, key)).await);
        }
        if once::needs_partners(self.context, quorum) {
            Box::pin(once::check_partners(core, self.context, key)).await?;
        }
        let permit = queues.writes.enter(bytes, self.context.deadline).await;
        let permit = permit.ok_or_else(|| overloaded(core, self.context, "puts"))?;
        if is_conditional {
            self.leader = Some(Box::new(Leader::new(new.seen_time)));
        } else {
            new.state_bytes_max = covered_bytes(bytes);
            new.facts.now = core.now();
            new.wall_ms = core.dating_ms(new.facts.now);
            new.facts.clock_ms = Some(new.wall_ms);
            self.to_read =
                new.first_read().or_else(|| sums::read_first(core, self.context, key, new));
        }
        Ok(permit)
    }

    /// Step 1 for the write of a turn.
    async fn admit_in_turn<'q>(
        &mut self,
        queues: &'q Queues,
        answer: &mut Answer,
    ) -> Result<SemaphorePermit<'q>, Failure> {
        let Steps { core, context, write, .. } = self;
        let turn = self.turn.insert(Turn::resume(core, context, write, answer)?);
        let bytes = write.bytes.max(turn.state_bytes);
        let permit = queues.writes.enter(bytes, context.deadline).await;
        permit.ok_or_else(|| overloaded(core, context, "puts"))
    }

    /// Step 1 again, for a stored state of so many `bytes`.
    async fn admit_more<'q>(
        &mut self,
        queues: &'q Queues,
        permit: SemaphorePermit<'q>,
        bytes: usize,
    ) -> Result<SemaphorePermit<'q>, Failure> {
        // Writes that kept their permits could wait for each other.
        drop(permit);
        self.write.new.state_bytes_max = usize::MAX;
        let larger = queues.writes.enter(bytes, self.context.deadline).await;
        larger.ok_or_else(|| overloaded(self.core, self.context, "puts"))
    }

    /// Step 2. Returns the ballot of a conditional write.
    async fn read(&mut self) -> Result<Option<Box<Promised>>, Failure> {
        let Steps { core, context, write, .. } = self;
        if let Some(leader) = &mut self.leader {
            let promised = Box::pin(leader.collect(core, context, write)).await?;
            self.to_check = write.times.zip(promised.absent_at);
            return Ok(Some(Box::new(promised)));
        }
        if let Some(read) = self.to_read.take() {
            let Write { key, quorum, new, .. } = write;
            new.note_read(Box::pin(read_first(core, context, key, read, quorum)).await?);
            new.facts.merged_at_ms = core.passed_ms();
        }
        Ok(None)
    }

    /// Returns to step 2.
    fn read_again(&mut self, read: ReadFirst) {
        self.to_read = Some(read);
        if self.write.new.facts.conflict == Conflict::Lww {
            // The read may bring a write that followed this attempt's repetition.
            self.write.new.early_for = self.write.times;
        }
    }

    /// Step 3.
    async fn check_attempt(&mut self, promised: Option<&Promised>) -> Result<(), Failure> {
        let Steps { core, context, write: Write { key, new, tried, .. }, turn, .. } = self;
        if let Some((times, met)) = self.to_check.take() {
            let checked = Box::pin(check_not_late(core, context, new, times, met)).await;
            if let (Err(_), Some(promised)) = (&checked, promised) {
                promised.permit.release(&core.replica.promises);
            }
            // The transaction of a conditional write meets nothing that its read has not shown.
            // That of a turn replaces nothing else.
            let may_meet_more = new.operation.if_tag().is_none() && turn.is_none();
            new.early_for = (checked? && may_meet_more).then_some(times);
        }
        if self.earlier.is_none() {
            let found = find_earlier_attempts(core, context, key, new, tried.as_deref());
            self.earlier = Some(Box::pin(found).await?);
        }
        Ok(())
    }

    /// Step 4.
    async fn write(&mut self, promised: Option<Box<Promised>>) -> Transacted {
        let Steps { core, context, write, .. } = self;
        let earlier = self.earlier.unwrap_or_default();
        // A node that has just started may have learned the time only during the other steps.
        write.new.facts.now = write.new.facts.now.or_else(|| core.now());
        context.trace.add(core.cluster.me.id, || "hands the new version to its disk".into());
        if let Some(turn) = self.turn.take() {
            return Box::pin(turn.write(core, context, write)).await.map(Ok);
        }
        match promised {
            Some(promised) => {
                Box::pin(write_promised(core, context, write, promised, earlier)).await
            }
            None => write_here(core, context, write, earlier).await,
        }
    }
}

/// Step 5. Replicates a version, and answers when enough replicas have it.
async fn acknowledge(
    core: &Core,
    mut context: Context,
    Write { key, quorum, new, reply, .. }: &Write,
    Written { mut version, outcome, place, applied_before, claims, winners }: Written,
    answer: Answer,
    permit: SemaphorePermit<'_>,
) {
    let me = core.cluster.me.id;
    // The replication may linger, and its limit of memory does not count these states.
    context.bases.clear();
    context.queues.note_record(version.state.len());
    context.trace.add(me, || "has the new version in memory".into());
    let possible_duplicate = applied_before || version.receipt.twins;
    if possible_duplicate {
        core.metrics.puts_possible_duplicate.inc();
    }
    core.unusual_keys.note_tallies(&key.bucket, &key.key, &version.receipt);
    // The port of the last release takes an answer without sums for a refusal, and counts again.
    if !before_safety::is_ordered(&new.operation) {
        sums::withhold_unwitnessed(&context, &place, &mut version);
    }
    let local =
        version.receipt.dot.map(|dot| LocalVersion::new(core, &version, dot, place, outcome));
    let reply = PendingReply {
        kind: *reply,
        version,
        possible_duplicate,
        position: key.position,
        now_ms: new.facts.merged_at_ms.max(new.facts.now_ms()),
        me,
        forwarded: context.forwarded,
        view: context.view.digest,
        trace: context.trace.clone(),
    };
    let Some(local) = local else {
        let read = Need { replicas: quorum.r, homes: quorum.pr, durable: 0 };
        let mut read = context.quorum(read, false).need();
        read.homes = read.homes.max(context.homes_read);
        read.replicas = read.replicas.max(read.homes);
        return answer.end(RequestOutcome::Done, reply.frame(read));
    };
    let local = LocalVersion { claims, ..local };
    let reply = |got| {
        winners.into_iter().for_each(|id| core.replica.forwards.note_winner(id));
        reply.frame(got)
    };
    replicate(core, context, key, local, quorum, answer, reply, permit).await;
}

//! A member's part in a garbage collection round.

use std::{collections::VecDeque, sync::Arc};

use dynkv_datadir::disk::is_refilling;
use dynkv_proto::{
    Digest, Failure, FailureCode, GcAskBatchReply, GcAskKeeper, GcAskKeeperReply, GcDecide, GcDrop,
    GcDropReply, GcKey, GcPrepare, GcVotesReply, Marks, Round,
};
use dynkv_replica::{
    Replica,
    garbage::{Candidate, Changes},
    partitions::{Part, Written},
    record::Key,
};
use dynkv_ring::NodeId;
use dynkv_store::{Apply, Done, Durability, StorageError, Transaction};
use tokio::sync::oneshot;

use crate::{
    cluster::View,
    core::Core,
    placement::{losses::disk_that_may_return, wanted::are_all_asked},
};

/// Limit for the keys of a round, and for the rounds of a batch.
pub(super) const KEYS_MAX: usize = 512;

/// A batch has at most this many times the keys of a round.
pub(super) const PIECES_MAX: usize = 4;

/// Why a member refuses a round.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("it has another view of the cluster")]
    View,
    #[error("it has promised round {}", .0.promise)]
    Promised(Marks),
    #[error("it does not know its hints at the moment")]
    Hints,
    #[error("the round has keys of other partitions, or too many")]
    Keys,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A member's vote on one round: the positions of the keys that it does not agree to, and the marks
/// that it has written. `None` refuses the round.
type Vote = Option<(Vec<u32>, Written)>;

/// Answers the question before a batch of rounds.
pub(crate) fn marks(core: &Core, partitions: &[u32]) -> Result<GcAskBatchReply, Refusal> {
    // The issuer has not heard that the keepers are limited.
    if core.cluster.view().are_keepers_limited {
        return Err(Refusal::View);
    }
    marks_of(core, partitions)
}

/// Answers the same question once the keepers are limited.
pub(crate) fn marks_of_keeper(
    core: &Core,
    asked: GcAskKeeper,
) -> Result<GcAskKeeperReply, Refusal> {
    let (view, partitions) =
        (core.cluster.view(), Vec::from_iter(asked.rounds.iter().map(|it| it.0)));
    check_view(&view, asked.view)?;
    check_size(partitions.len(), 0)?;
    // Its former disk may be a replica of a partition that no keeper of these rounds knows about.
    let is_refilling = is_refilling(&*core.replica.storage);
    let refused = asked.rounds.into_iter().filter(|&(partition, epoch)| {
        is_refilling
            || !core.partitions.change(partition, |it| are_all_asked(&view, partition, epoch, it))
    });
    let refused = refused.map(|(partition, _)| partition).collect();
    Ok(GcAskKeeperReply { refused, batch: marks_of(core, &partitions)? })
}

fn marks_of(core: &Core, partitions: &[u32]) -> Result<GcAskBatchReply, Refusal> {
    check_size(partitions.len(), 0)?;
    hint_targets(&core.replica)?;
    let mut marks = Vec::new();
    let mut empty = Vec::new();
    for &partition in partitions {
        let has_no_hints = core.replica.hints.has_none_in(partition);
        core.partitions.look(partition, |part| {
            marks.push(part.rules.announced_marks());
            empty.extend((has_no_hints && part.rules.is_swept()).then_some(partition));
        });
    }
    Ok(GcAskBatchReply::new(marks, core.env.wall_ms(), empty))
}

pub(super) fn check_size(rounds: usize, keys: usize) -> Result<(), Refusal> {
    if rounds <= KEYS_MAX && keys <= PIECES_MAX * KEYS_MAX { Ok(()) } else { Err(Refusal::Keys) }
}

/// Answers phase 1: promises the rounds and agrees to their keys. A round without keys stands for
/// all keys of its partition.
pub(crate) async fn prepare(
    core: &Arc<Core>,
    rounds: Vec<GcPrepare>,
    epochs: Vec<u64>,
) -> Result<GcVotesReply, Refusal> {
    check_size(rounds.len(), rounds.iter().map(|round| round.keys.len()).sum())?;
    let rounds = rounds.into_iter().map(|mut round| {
        let keys = candidates(core, round.partition, std::mem::take(&mut round.keys))?;
        Ok((round, keys))
    });
    let rounds = rounds.collect::<Result<Vec<_>, Refusal>>()?;
    let keys = rounds.iter().flat_map(|(_, keys)| keys);
    core.replica.fetch(Vec::from_iter(keys.map(|key| key.at.clone()))).await;
    // An agreement is on disk before the round continues.
    vote(core, Durability::Disk, move |core, tx| prepare_within(core, tx, &rounds, &epochs)).await
}

/// Promises the rounds, and finds the keys that this member cannot agree to.
fn prepare_within(
    core: &Core,
    tx: &mut Transaction<'_>,
    rounds: &[(GcPrepare, Vec<Candidate>)],
    epochs: &[u64],
) -> Result<Vec<Vote>, Refusal> {
    let (replica, view) = (&core.replica, core.cluster.view());
    // Checked within the transaction. Requests for the admission of a disk are also answered from a
    // transaction, so each comes either before this one or after it.
    rounds.iter().try_for_each(|(round, _)| check_view(&view, round.view))?;
    // The issuer may know fewer configurations.
    if disk_that_may_return(core, &view).is_some() {
        return Err(Refusal::View);
    }
    let targets = hint_targets(replica)?;
    let mut epochs = epochs.iter().copied();
    let votes = rounds.iter().map(|&(GcPrepare { partition, round, decided, .. }, ref keys)| {
        let epoch = epochs.next();
        let has_hints = keys.is_empty() && !core.replica.hints.has_none_in(partition);
        let may_agree = |part: &mut Part| {
            let are_all_asked = |epoch| are_all_asked(&view, partition, epoch, part);
            // A hint or a record may have arrived since the issuer has asked.
            (!view.are_keepers_limited || epoch.is_some_and(are_all_asked))
                && (!keys.is_empty() || !has_hints && part.rules.is_swept())
        };
        let written = core.partitions.agree(tx, partition, round, decided, may_agree)?;
        let differs = |(_, key): &(u32, &Candidate)| !replica.has_only(tx, key, &targets);
        Some(((0..).zip(keys).filter(differs).map(|(at, _)| at).collect(), written))
    });
    Ok(votes.collect())
}

/// Casts votes in one transaction, and returns them when it is on disk.
async fn vote(
    core: &Arc<Core>,
    durability: Durability,
    cast: impl FnOnce(&Core, &mut Transaction<'_>) -> Result<Vec<Vote>, Refusal> + Send + 'static,
) -> Result<GcVotesReply, Refusal> {
    let (sender, answered) = oneshot::channel();
    let shared = core.clone();
    let apply: Apply = Box::new(move |tx| {
        let votes = cast(&shared, tx);
        Box::new(move |outcome: Result<(), StorageError>| {
            let synced = |(differing, written): (Vec<u32>, Written)| {
                written.synced();
                shared.metrics.gc_votes.inc();
                differing
            };
            let answer = votes.and_then(|votes| {
                outcome?;
                Ok(GcVotesReply::new(votes.into_iter().map(|vote| vote.map(synced)).collect()))
            });
            drop(sender.send(answer));
        }) as Done
    });
    core.replica.storage.submit(durability, apply)?;
    answered.await.unwrap_or(Err(Refusal::Storage(StorageError::Closed)))
}

/// Hints may contain the versions that a round collects, so they are compared like records.
fn hint_targets(replica: &Replica) -> Result<Vec<NodeId>, Refusal> {
    replica.hints.targets().ok_or(Refusal::Hints)
}

fn check_view(own: &View, view: Digest) -> Result<(), Refusal> {
    if own.digest == view { Ok(()) } else { Err(Refusal::View) }
}

/// Answers phase 2: records that the rounds are decided.
pub(crate) async fn decide(
    core: &Arc<Core>,
    rounds: Vec<GcDecide>,
) -> Result<GcVotesReply, Refusal> {
    check_size(rounds.len(), 0)?;
    vote(core, Durability::Disk, move |core, tx| {
        rounds.iter().try_for_each(|round| check_view(&core.cluster.view(), round.view))?;
        let decide = |&GcDecide { partition, round, .. }: &GcDecide| {
            Some((Vec::new(), core.partitions.decide(tx, partition, round)?))
        };
        Ok(rounds.iter().map(decide).collect())
    })
    .await
}

/// A decided round, with the keys whose garbage is yet to be removed.
struct Decided {
    partition: u32,
    round: Round,
    keys: VecDeque<Candidate>,
}

/// The progress of phase 3 in a batch.
struct Removal {
    rounds: VecDeque<Decided>,
    cutoff_ms: u64,
    dropped: u32,
    /// The refusal of one round does not stop the others.
    refusal: Option<Refusal>,
}

/// Answers phase 3 of a batch: removes the garbage, one piece after the other, so that writes of
/// clients pass. A round without keys was abandoned, and only ends.
pub(crate) async fn drop_all(
    core: &Core,
    requests: Vec<GcDrop>,
    cutoff_ms: u64,
) -> Result<GcDropReply, Refusal> {
    check_size(requests.len(), requests.iter().map(|round| round.keys.len()).sum())?;
    let mut removal = Removal { rounds: VecDeque::new(), cutoff_ms, dropped: 0, refusal: None };
    for GcDrop { partition, round, keys, .. } in requests {
        let keys = VecDeque::from(candidates(core, partition, keys)?);
        if keys.is_empty() {
            core.partitions.end_round(partition, round);
        } else {
            removal.rounds.push_back(Decided { partition, round, keys });
        }
    }
    while !removal.rounds.is_empty() {
        removal = drop_piece(core, removal).await?;
    }
    removal.refusal.map_or(Ok(GcDropReply { dropped: removal.dropped }), Err)
}

/// Goes on with `removal` for one transaction, until that has enough keys or its commit is full.
async fn drop_piece(core: &Core, mut removal: Removal) -> Result<Removal, StorageError> {
    let (sender, answered) = oneshot::channel();
    let replica = core.replica.clone();
    let mut keys_left = core.background.piece(KEYS_MAX);
    let apply: Apply = Box::new(move |tx| {
        let mut changes = Vec::new();
        let mut ended = Vec::new();
        while keys_left > 0
            && let Some(mut decided) = removal.rounds.pop_front()
        {
            keys_left = keys_left.saturating_sub(decided.keys.len());
            match drop_within(&replica, tx, &mut decided, removal.cutoff_ms) {
                Ok(of_round) => changes.push(of_round),
                Err(refusal) => {
                    removal.refusal = Some(refusal);
                    continue;
                }
            }
            if !decided.keys.is_empty() {
                removal.rounds.push_front(decided);
                break;
            }
            ended.push(decided);
        }
        Box::new(move |outcome: Result<(), StorageError>| {
            if outcome.is_ok() {
                ended.iter().for_each(|it| replica.partitions.end_round(it.partition, it.round));
                removal.dropped +=
                    changes.into_iter().map(|it| it.committed(&replica)).sum::<u32>();
            }
            drop(sender.send(outcome.map(|()| removal)));
        }) as Done
    });
    // If a crash undoes the removal, a later round repeats it.
    core.replica.storage.submit(Durability::Memory, apply)?;
    answered.await.unwrap_or(Err(StorageError::Closed))
}

/// Removes the garbage of a round. Leaves the keys in `decided` that need another commit.
fn drop_within(
    replica: &Replica,
    tx: &mut Transaction<'_>,
    decided: &mut Decided,
    cutoff_ms: u64,
) -> Result<Changes, Refusal> {
    let Decided { partition, round, ref mut keys } = *decided;
    let (may_drop, marks) = replica
        .partitions
        .look(partition, |it| (it.rules.may_drop(round), it.rules.durable_marks()));
    // Nothing is dropped before its round is decided.
    if !may_drop {
        return Err(Refusal::Promised(marks));
    }
    let targets = replica.hints.targets().ok_or(Refusal::Hints)?;
    // The ids of later changes are still accepted, so they must not be forgotten.
    let mut changes = Changes::new(cutoff_ms.min(round.floor_ms()));
    replica.forget_copy_at(tx, partition, keys.iter().map(|key| &key.at.record));
    while let Some(candidate) = keys.front() {
        let record = replica.drop_record(tx, candidate, &mut changes);
        let hints =
            targets.iter().map(|target| replica.drop_hint(tx, candidate, *target, &mut changes));
        match [record].into_iter().chain(hints).find_map(Result::err) {
            Some(StorageError::CommitFull) => break,
            // A copy that cannot be read, or for which the disk has no room, stays for a later
            // round. It does not keep the other keys from being removed.
            Some(error) => tracing::debug!(%error, "garbage was not removed"),
            None => {}
        }
        keys.pop_front();
    }
    Ok(changes)
}

fn candidates(core: &Core, partition: u32, keys: Vec<GcKey>) -> Result<Vec<Candidate>, Refusal> {
    if keys.len() > KEYS_MAX {
        return Err(Refusal::Keys);
    }
    let partitions = core.cluster.view().membership.partitions();
    if partition >= partitions.get() {
        return Err(Refusal::Keys);
    }
    let candidate = keys.into_iter().map(|GcKey { bucket, key, digest }| {
        dynkv_proto::check_bucket_name(&bucket).ok()?;
        let key = Key::new(bucket, key.0, partitions);
        (key.partition.0 == partition).then(|| Candidate { at: key.at(), digest })
    });
    candidate.collect::<Option<Vec<_>>>().ok_or(Refusal::Keys)
}

/// The failure that tells the issuer the reason.
pub(crate) fn failure(core: &Core, refusal: Refusal) -> Failure {
    let message = format!("node {}: {refusal}", core.cluster.me.id);
    let (code, marks) = match refusal {
        Refusal::Promised(marks) => (FailureCode::Behind, marks),
        Refusal::View => (FailureCode::Stale, Marks::default()),
        Refusal::Keys => (FailureCode::Invalid, Marks::default()),
        Refusal::Hints | Refusal::Storage(_) => (FailureCode::Storage, Marks::default()),
    };
    Failure { marks, view: core.cluster.view().digest, ..Failure::not_done(code, message) }
}

//! The promises of the store, checked against all requests and answers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use dynkv_proto::{Actor, PutId, PutMark};
use dynkv_vclock::{CausalContext, Dot, HybridTime};
use tokio::time::Instant;

use crate::{
    buckets::{Bucket, SIBLINGS_MAX},
    history::{GetRecord, History, Key, PutOutcome, PutRecord, StoredVersion},
    regions::region_of,
    run::REPLICAS,
};

/// A broken promise.
#[derive(Clone, Debug, PartialEq)]
pub struct Violation {
    /// The promise.
    pub promise: &'static str,
    /// The key concerned, if there is a single one.
    pub key: Option<Key>,
    /// What was observed.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.key.as_ref().map(|key| format!(" at {key}")).unwrap_or_default();
        write!(f, "\"{}\" is broken{key}: {}", self.promise, self.what)
    }
}

/// Circumstances of a run that weaken some promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Circumstances {
    /// Whether machines have lost power. Writes that were acknowledged from memory may be lost.
    pub power_lost: bool,
    /// Number of disks that were wiped, replaced by an old copy, or damaged, before other replicas
    /// had their content.
    pub disks_lost: u32,
    /// Whether one of these disks was wiped or replaced. Such a disk does not know what it lacks,
    /// while a damaged one gives no answer.
    pub disk_replaced: bool,
    /// Whether a write is on two disks before it is acknowledged, if its bucket allows that.
    pub two_disks: bool,
    /// Whether old tombstones and context entries may be dropped.
    pub collects_garbage: bool,
}

/// Checks all promises. `last` contains a read of each key from all replicas, made after all faults
/// had ended. `held` contains what all replicas held then.
///
/// # Errors
/// The first broken promise.
pub fn check(
    history: &History,
    last: &[GetRecord],
    held: &[StoredVersion],
    circumstances: Circumstances,
) -> Result<(), Violation> {
    let Circumstances { power_lost, disks_lost, disk_replaced, two_disks, collects_garbage } =
        circumstances;
    let disk_lost = disks_lost > 0;
    for (key, ops) in &group(history, last, held) {
        let violation =
            |promise, what: String| Violation { promise, key: Some((*key).clone()), what };
        only_written_values_are_read(ops)
            .map_err(|what| violation("only written values are read", what))?;
        one_dot_one_value(ops).map_err(|what| violation("a dot belongs to one value", what))?;
        put_returns_what_its_writer_knows(ops).map_err(|what| {
            violation("a put returns its writer's context and its own dot", what)
        })?;
        time_grows_with_each_put(key, ops)
            .map_err(|what| violation("a put is not older than what it replaces", what))?;
        foreign_contexts_are_refused(ops)
            .map_err(|what| violation("a context of another key is refused", what))?;
        one_value_per_put(ops).map_err(|what| violation("a put is read as one value", what))?;
        // Two processes may share a name. A retry asks only one of them.
        if !disk_lost {
            one_dot_per_put(ops).map_err(|what| {
                violation("a put without a reported duplicate is one version", what)
            })?;
        }
        // A lost disk may have held a copy, and garbage collection may have dropped it.
        if !power_lost && !disk_lost && !collects_garbage {
            acknowledged_has_all_copies(key, ops)
                .map_err(|what| violation("an acknowledged write has all promised copies", what))?;
        }
        siblings_are_bounded(key, ops)
            .map_err(|what| violation("the number of siblings is limited", what))?;
        let fresh =
            key.bucket.quorums_meet() && !disk_replaced && (key.bucket.is_durable() || !power_lost);
        // A `local` write may be on a single home replica.
        let fresh = fresh && !(key.bucket == Bucket::Local && disk_lost);
        // A write on d disks may be lost with d disks. A write in memory may be lost with the
        // power.
        let disks_lost = disks_lost + u32::from(power_lost && key.bucket.disks(two_disks) == 0);
        if disks_lost == 0 || disks_lost < key.bucket.disks(two_disks) {
            acknowledged_survive(key, ops, collects_garbage)
                .map_err(|what| violation("an acknowledged write survives", what))?;
            let last: Vec<_> = ops.last.into_iter().collect();
            replaced_stays_replaced(ops, &last, fresh)
                .map_err(|what| violation("a replaced value does not come back", what))?;
        }
        // A value that was read from memory may be lost with the memory.
        if !power_lost && !disk_lost {
            read_values_survive(key, ops)
                .map_err(|what| violation("a value vanishes only if it is replaced", what))?;
        }
        if fresh {
            reads_are_fresh(ops, collects_garbage).map_err(|what| {
                violation("a read returns every write acknowledged before", what)
            })?;
            replaced_stays_replaced(ops, &ops.gets, fresh)
                .map_err(|what| violation("a replaced value is not read again", what))?;
        }
        // The context of a stale read does not cover the session's own last put.
        if key.owner.is_some() && fresh {
            lone_session_reads_one_value(ops)
                .map_err(|what| violation("the only writer of a key reads one value", what))?;
        }
    }
    Ok(())
}

#[derive(Default)]
struct Operations<'a> {
    puts: Vec<&'a PutRecord>,
    gets: Vec<&'a GetRecord>,
    last: Option<&'a GetRecord>,
    held: Vec<&'a StoredVersion>,
}

fn group<'a>(
    history: &'a History,
    last: &'a [GetRecord],
    held: &'a [StoredVersion],
) -> BTreeMap<&'a Key, Operations<'a>> {
    let mut by_key: BTreeMap<&Key, Operations<'_>> = BTreeMap::new();
    for put in &history.puts {
        by_key.entry(&put.key).or_default().puts.push(put);
    }
    for get in history.gets.iter().chain(last) {
        by_key.entry(&get.key).or_default().gets.push(get);
    }
    for get in last {
        by_key.entry(&get.key).or_default().last = Some(get);
    }
    for version in held {
        by_key.entry(&version.key).or_default().held.push(version);
    }
    by_key
}

fn only_written_values_are_read(ops: &Operations<'_>) -> Result<(), String> {
    for version in ops.gets.iter().flat_map(|get| &get.versions) {
        let put = ops.puts.iter().find(|put| put.put_id == version.put_id);
        match put {
            Some(put) if put.value.as_deref() != Some(&version.value) => {
                return Err(format!("{} was read for {:?}", version.value, put.value));
            }
            Some(put) if put.outcome == PutOutcome::NotDone => {
                return Err(format!(
                    "{} was read, but its put was refused as certainly not done",
                    version.value
                ));
            }
            Some(_) => {}
            None => return Err(format!("{} was read, but never written", version.value)),
        }
    }
    Ok(())
}

fn one_dot_one_value(ops: &Operations<'_>) -> Result<(), String> {
    let mut values: BTreeMap<Dot<Actor>, PutId> = BTreeMap::new();
    let read =
        ops.gets.iter().flat_map(|get| &get.versions).map(|version| (version.dot, version.put_id));
    let acknowledged = ops.puts.iter().filter_map(|put| match put.outcome {
        PutOutcome::Done { dot, .. } => Some((dot, put.put_id)),
        _ => None,
    });
    for (dot, put_id) in read.chain(acknowledged) {
        let first = *values.entry(dot).or_insert(put_id);
        if first != put_id {
            return Err(format!("{dot} is {first} and {put_id}"));
        }
    }
    Ok(())
}

/// The context in the answer to a put covers only what its writer knows. Otherwise the writer's
/// next put would replace siblings that it has not read. A retry may find copies of itself, and
/// cover them.
fn put_returns_what_its_writer_knows(ops: &Operations<'_>) -> Result<(), String> {
    for put in &ops.puts {
        let PutOutcome::Done { dot, context, possible_duplicate, .. } = &put.outcome else {
            continue;
        };
        let mut expected = put.context.clone();
        expected.insert(*dot);
        let own_marks = marks(context).filter(|mark| mark.is_for(put.put_id));
        expected.merge(&CausalContext::from_parts(own_marks.map(|it| (it.dot().actor, 2)), []));
        // Old single dots may be left out. So may collected dots, if the client library retried.
        let is_right = if put.attempts == 1 && !possible_duplicate {
            expected.includes(context) && context.contains(dot)
        } else {
            let mut others = ops.puts.iter().filter(|other| other.put_id != put.put_id);
            !others.any(|it| covers(ops, context, it.put_id) && !is_covered(ops, it.put_id))
        };
        if !is_right {
            return Err(format!("{:?} had read {}, got {}", put.value, put.context, context));
        }
    }
    Ok(())
}

/// Only `lww` buckets order versions by time. The times may be equal if a retry finds its version
/// replaced already.
fn time_grows_with_each_put(key: &Key, ops: &Operations<'_>) -> Result<(), String> {
    for put in ops.puts.iter().filter(|_| key.bucket == Bucket::Lww) {
        if let PutOutcome::Done { time, .. } = put.outcome
            && time < put.context_time
        {
            return Err(format!(
                "{:?} is of {time}, what it replaces of {}",
                put.value, put.context_time
            ));
        }
    }
    Ok(())
}

fn foreign_contexts_are_refused(ops: &Operations<'_>) -> Result<(), String> {
    match ops.puts.iter().find(|put| put.foreign && put.outcome != PutOutcome::NotDone) {
        Some(put) => Err(format!(
            "{:?} was put with the context of another key: {:?}",
            put.value, put.outcome
        )),
        None => Ok(()),
    }
}

/// A home replica at the limit refuses another sibling, but it never refuses to merge. So the
/// replicas may each have reached the limit before they met. After a crash a replica may have lost
/// its siblings and reach the limit again, hence twice that.
fn siblings_are_bounded(key: &Key, ops: &Operations<'_>) -> Result<(), String> {
    let limit = 2 * SIBLINGS_MAX as usize * usize::from(REPLICAS);
    match ops.gets.iter().find(|get| key.bucket == Bucket::One && get.versions.len() > limit) {
        Some(get) => {
            Err(format!("{} siblings were read, the limit is {SIBLINGS_MAX}", get.versions.len()))
        }
        None => Ok(()),
    }
}

/// A put creates one version only. A second one would come back as a sibling after the first was
/// replaced.
fn one_dot_per_put(ops: &Operations<'_>) -> Result<(), String> {
    let read =
        ops.gets.iter().flat_map(|get| &get.versions).map(|version| (version.put_id, version.dot));
    let held = ops.held.iter().map(|version| (version.put_id, version.dot));
    let versions: BTreeSet<(PutId, Dot<Actor>)> = read.chain(held).collect();
    for put in &ops.puts {
        let PutOutcome::Done { dot, possible_duplicate: false, .. } = put.outcome else { continue };
        let first = Dot { actor: Actor(0, 0), counter: 0 };
        let all =
            versions.range((put.put_id, first)..).take_while(|(put_id, _)| *put_id == put.put_id);
        if let Some((_, twin)) = all.into_iter().find(|(_, other)| *other != dot) {
            return Err(format!(
                "{:?} was acknowledged as {dot}, and also exists as {twin}",
                put.value
            ));
        }
    }
    Ok(())
}

fn one_value_per_put(ops: &Operations<'_>) -> Result<(), String> {
    for get in &ops.gets {
        let ids: BTreeSet<PutId> = get.versions.iter().map(|version| version.put_id).collect();
        if ids.len() != get.versions.len() {
            return Err(format!("a put was read twice: {:?}", get.versions));
        }
    }
    Ok(())
}

fn marks(context: &CausalContext<Actor>) -> impl Iterator<Item = PutMark> {
    context.actors().filter_map(PutMark::of)
}

/// Whether `context` has a mark of the put `id`, or a copy of it that was acknowledged or read.
fn covers(ops: &Operations<'_>, context: &CausalContext<Actor>, id: PutId) -> bool {
    let read = ops.gets.iter().flat_map(|get| &get.versions).filter(|it| it.put_id == id);
    let acknowledged = ops.puts.iter().filter_map(|put| match &put.outcome {
        PutOutcome::Done { dot, .. } if put.put_id == id => Some(dot),
        _ => None,
    });
    marks(context).any(|mark| mark.is_for(id))
        || acknowledged.chain(read.map(|it| &it.dot)).any(|dot| context.contains(dot))
}

/// Whether another put, which may have happened, has replaced the put `id`.
fn is_covered(ops: &Operations<'_>, id: PutId) -> bool {
    ops.puts.iter().any(|put| {
        put.put_id != id && put.outcome != PutOutcome::NotDone && covers(ops, &put.context, id)
    })
}

/// Whether replicas may have forgotten the dot of a replaced put. A retry that finds only its mark
/// answers with the dot of that mark, which goes without a grace period.
fn may_be_forgotten(dot: &Dot<Actor>, collects_garbage: bool) -> bool {
    collects_garbage || PutMark::of(&dot.actor).is_some()
}

fn acknowledged_has_all_copies(key: &Key, ops: &Operations<'_>) -> Result<(), String> {
    match ops.puts.iter().find(|put| put.missing.is_some_and(|missing| missing > 0)) {
        Some(put) => {
            let (missing, wanted) = (put.missing.unwrap_or_default(), key.bucket.copies());
            Err(format!(
                "of {:?} {missing} of {wanted} copies were missing when it was acknowledged, or later",
                put.value
            ))
        }
        None => Ok(()),
    }
}

/// A regional quorum promises only the writes of the reader's region. The last read asks all
/// replicas.
fn must_see(ops: &Operations<'_>, get: &GetRecord, put: &PutRecord) -> bool {
    !get.key.bucket.quorum().is_regional()
        || region_of(get.session) == region_of(put.session)
        || ops.last.is_some_and(|last| std::ptr::eq(last, get))
}

/// Whether `later` must replace every copy of the put `id`. Its context then comes from the answer
/// to that put, or from a fresh read of it that began after this answer.
fn knows_whole(ops: &Operations<'_>, later: &PutRecord, id: PutId, are_reads_fresh: bool) -> bool {
    let Some(put) = ops.puts.iter().find(|put| put.put_id == id) else { return false };
    let PutOutcome::Done { context, .. } = &put.outcome else { return false };
    let is_after = |at: Instant| put.ended_at.is_some_and(|ended_at| ended_at <= at);
    let is_its_read =
        |get: &&&GetRecord| get.session == later.session && get.context == later.context;
    let reads = Vec::from_iter(ops.gets.iter().filter(is_its_read));
    let shows_it = |get: &GetRecord| get.versions.iter().any(|version| version.put_id == id);
    let is_whole = |get: &GetRecord| is_after(get.began_at) && must_see(ops, get, put);
    if !reads.iter().all(|get| is_whole(get)) {
        return false;
    }
    let has_answer = later.context == *context && is_after(later.began_at);
    has_answer || are_reads_fresh && reads.iter().any(|get| shows_it(get))
}

/// A replaced value never comes back, not under another dot, and not after the tombstone that
/// replaced it was dropped.
fn replaced_stays_replaced(
    ops: &Operations<'_>,
    gets: &[&GetRecord],
    are_reads_fresh: bool,
) -> Result<(), String> {
    for get in gets {
        for version in &get.versions {
            let replaced = ops.puts.iter().find(|put| {
                let done = matches!(put.outcome, PutOutcome::Done { .. })
                    && put.ended_at.is_some_and(|ended_at| ended_at <= get.began_at);
                let is_covered = || {
                    put.context.contains(&version.dot)
                        || knows_whole(ops, put, version.put_id, are_reads_fresh)
                };
                done && must_see(ops, get, put) && is_covered()
            });
            if let Some(put) = replaced {
                return Err(format!(
                    "{} ({}) was read after {:?} had replaced it",
                    version.dot, version.value, put.value
                ));
            }
        }
    }
    Ok(())
}

/// After garbage collection, replicas may have forgotten a version that was replaced.
fn acknowledged_survive(
    key: &Key,
    ops: &Operations<'_>,
    collects_garbage: bool,
) -> Result<(), String> {
    let Some(last) = ops.last else { return Ok(()) };
    for put in &ops.puts {
        let PutOutcome::Done { dot, time, .. } = &put.outcome else { continue };
        if !may_be_forgotten(dot, collects_garbage) && !last.context.contains(dot) {
            return Err(format!("no replica knows {dot} ({:?}) any more", put.value));
        }
        let visible =
            last.versions.iter().any(|version| version.dot == *dot || version.put_id == put.put_id);
        let outlived = key.bucket == Bucket::Lww
            && (last.time >= *time || collects_garbage && may_be_outdated(ops, put, *time));
        if put.value.is_some() && !visible && !outlived && !is_covered(ops, put.put_id) {
            return Err(format!("{dot} ({:?}) is gone, and no write had read it", put.value));
        }
    }
    Ok(())
}

/// Whether another put has a later time, or may have one: its outcome is unknown, or it may have
/// been stored again after `put` began.
fn may_be_outdated(ops: &Operations<'_>, put: &PutRecord, time: HybridTime) -> bool {
    ops.puts.iter().filter(|other| other.put_id != put.put_id).any(|other| match other.outcome {
        PutOutcome::Done { time: its_time, possible_duplicate, .. } => {
            let has_ended_before = other.ended_at.is_some_and(|at| at < put.began_at);
            its_time >= time || possible_duplicate && !has_ended_before
        }
        PutOutcome::NotDone => false,
        PutOutcome::Unknown => true,
    })
}

fn read_values_survive(key: &Key, ops: &Operations<'_>) -> Result<(), String> {
    let Some(last) = ops.last else { return Ok(()) };
    if key.bucket == Bucket::Lww {
        return Ok(());
    }
    for version in ops.gets.iter().flat_map(|get| &get.versions) {
        let visible =
            last.versions.iter().any(|now| now.dot == version.dot || now.put_id == version.put_id);
        if !visible && !is_covered(ops, version.put_id) {
            return Err(format!(
                "{} ({}) was read once and is gone, and no write had read it",
                version.dot, version.value
            ));
        }
    }
    Ok(())
}

/// After garbage collection, replicas may have forgotten a version that was replaced. Then only its
/// absence can be checked.
fn reads_are_fresh(ops: &Operations<'_>, collects_garbage: bool) -> Result<(), String> {
    for get in &ops.gets {
        for put in &ops.puts {
            let (PutOutcome::Done { dot, .. }, Some(ended_at)) = (&put.outcome, put.ended_at)
            else {
                continue;
            };
            let is_gone = || {
                may_be_forgotten(dot, collects_garbage)
                    && (put.value.is_none() || is_covered(ops, put.put_id))
            };
            if ended_at <= get.began_at
                && must_see(ops, get, put)
                && !get.context.contains(dot)
                && !is_gone()
            {
                return Err(format!(
                    "s{} read without {dot} ({:?}), which s{} had been acknowledged before",
                    get.session, put.value, put.session
                ));
            }
        }
    }
    Ok(())
}

/// If a session is the only writer of a key, and all its answers were certain, it reads a single
/// value.
fn lone_session_reads_one_value(ops: &Operations<'_>) -> Result<(), String> {
    let certain = ops.puts.iter().all(|put| put.outcome != PutOutcome::Unknown);
    match ops.gets.iter().find(|get| get.versions.len() > 1) {
        Some(get) if certain => Err(format!("it read {:?}", get.versions)),
        _ => Ok(()),
    }
}

//! Compares the former rules of writes with those of `dynkv-state`.
#![allow(unused)]

mod expired;
mod lives;
mod map;
mod map_expiry;
mod map_limits;
mod simpler_rules;
mod tallies;
mod touch;
mod write;
mod writer_context;

use std::{collections::BTreeMap, sync::Arc};

use dynkv_proto::{ContextToken, Restore, Stamp};
use dynkv_ring::Position;
use dynkv_state::*;
use dynkv_vclock::{HybridTime, Siblings};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    cluster::configurations::Configurations,
    env::Env,
    metrics::Metrics,
    record::{Key, Record, RecordAt},
    replica::{
        Replica, ToWrite, WriteError, hints::Hints, marks::MarksBook, promises::WritePermit,
        trees::Trees,
    },
    storage::MemoryStorage,
};

fn replica(node: u64) -> Arc<Replica> {
    let (storage, metrics) = (Arc::new(MemoryStorage::default()), Arc::new(Metrics::new()));
    let hints = Arc::new(Hints::load(storage.clone(), metrics.clone(), 1000).unwrap());
    let trees = Arc::new(Trees::load(storage.clone(), metrics.clone()).unwrap());
    let marks = Arc::new(MarksBook::load(storage.clone()).unwrap());
    let env = Arc::new(Env::new(|| 5, move || node));
    Replica::new(storage.clone(), hints, trees, marks, Configurations::alone(storage), env, metrics)
}

type Outcome = Result<(bytes::Bytes, String, Option<Record>), String>;

fn former(replica: &Replica, at: &RecordAt, before: Option<Record>, new: &ToWrite) -> Outcome {
    let Facts { conflict, now, siblings_max, has_lives, .. } = new.facts;
    let (facts, stamp, now_ms) = (new.facts, Stamp::default(), new.facts.now_ms());
    let has_read = facts.merged != Merged::NotAsked;
    let may_be_touched = facts.has_touches && facts.merged != Merged::Majority;
    let change =
        |id, edit| map::ChangeToWrite { id, edit, conflict, now, has_read, may_be_touched };
    let result = match (*new.operation).clone() {
        Operation::Put(Put { mut version, seen, if_tag, is_blind, keeps_touches, .. }) => {
            let expires_ms = version.expires_ms();
            version.set_expires_ms(None);
            let Version { put_id, tombstone, content_type, meta, value, hash, .. } = version;
            let request = write::VersionToWrite {
                context: ContextToken::new(Position(0), seen, new.seen_time, None),
                put_id,
                attempt: new.attempt,
                tombstone,
                content_type,
                meta,
                value,
                hash,
                conflict,
                siblings_max,
                expires_ms,
                if_tag,
                permit: None,
                now_ms,
                wall_ms: 5,
                delete_rule: lives::DeleteRule { has_lives, wins: facts.delete_wins, is_blind },
                has_read,
                may_be_touched,
                keeps_touches,
            };
            replica.add_version(at, before, request, stamp)
        }
        Operation::Change(Change {
            id,
            delivery,
            seen,
            replaced,
            elements,
            expiry,
            counts,
            ..
        }) => {
            let expiry = match expiry {
                MapExpiry::Never => map_expiry::MapExpiry::Never,
                MapExpiry::Sliding(ms) => map_expiry::MapExpiry::Sliding(ms),
                MapExpiry::Window(ms) => map_expiry::MapExpiry::Window(ms),
                _ => map_expiry::MapExpiry::Kept,
            };
            let edit = map::MapEdit {
                covered: seen,
                replaced,
                elements,
                delivery,
                expiry,
                counts,
                bytes_max: facts.map_bytes_max,
            };
            replica.add_change(at, before, change(id, map::Edit::Map(edit)), stamp)
        }
        Operation::Restore(id, state) => {
            let state = if has_lives { with_life(state, id) } else { state };
            replica.add_change(at, before, change(id, map::Edit::Restore(state)), stamp)
        }
        Operation::Touch(until_ms) => {
            touch::TouchToWrite { until_ms, conflict, now_ms }.apply(before, stamp)
        }
        _ => unreachable!(),
    };
    let (it, record) = result.map_err(|error| match error {
        write::WriteError::Unread { is_needed } => format!("read {is_needed}"),
        error => error.to_string(),
    })?;
    replica.remember(new.operation.put_id().zip(Some(it.dot)));
    let state = State::decode(it.state.clone()).unwrap();
    let is_idle = matches!(*new.operation, Operation::Touch(_))
        && state.visible_at(now_ms).all(|(_, it)| it.expires_ms().is_none());
    let told = (
        (!is_idle).then_some(it.dot),
        it.context,
        it.time,
        it.twins,
        it.counted.quantities,
        it.counted.tallies,
    );
    Ok((it.state, format!("{told:?}"), record.map(|it| it.record)))
}

fn with_life(state: State, id: ChangeId) -> State {
    let (mut context, mut versions) = Siblings::from(state).into_parts();
    let mut lives = Lives::of(&context);
    lives.begun = lives.present().max(id.time_ms());
    lives.add_to(&mut context);
    let values = versions.iter_mut().filter(|(_, it)| !it.tombstone && !it.is_element());
    values.for_each(|(_, version)| version.set_life(lives.begun));
    Siblings::from_parts(context, versions).into()
}

fn present(replica: &Replica, at: &RecordAt, before: Option<Record>, new: &ToWrite) -> Outcome {
    let (state, it, record) =
        replica.next_record(at, before.as_ref(), new.clone()).map_err(|error| match error {
            WriteError::Unread(read) => format!("read {}", read == ReadFirst::Majority),
            error => error.to_string(),
        })?;
    replica.remember(new.operation.put_id().zip(it.dot));
    let told = (it.dot, it.context, it.time, it.twins, it.quantities, it.tallies);
    Ok((state, format!("{told:?}"), record.map(|it| it.record)))
}

fn operation(
    pick: &mut impl FnMut(u64) -> u64,
    kinds: u64,
    read: &State,
    now_ms: u64,
) -> Operation {
    let (id, until_ms) = (ChangeId::new(now_ms, u128::from(pick(200)) << 64), now_ms + 1 + pick(9));
    let (mut version, seen) = (
        Version::new(PutId(pick(200).into()), vec![b'1'; pick(9) as usize]),
        read.context().clone(),
    );
    version.set_expires_ms((pick(2) == 0).then_some(until_ms));
    let field = ["x", "y"][pick(2) as usize];
    let mut change = Change::new(
        id,
        [Delivery::Once, Delivery::WithId, Delivery::WithIdUnlessBusy][pick(3) as usize],
    );
    change.expiry = [
        MapExpiry::Kept,
        MapExpiry::Never,
        MapExpiry::Sliding(until_ms),
        MapExpiry::Window(until_ms),
    ][pick(4) as usize];
    change.counts = pick(2) == 0;
    match pick(12) {
        0 => Operation::Touch(until_ms),
        1 => Operation::Put(Put::delete(version.put_id, seen)),
        2 if pick(3) == 0 => {
            Operation::Restore(id, Siblings::from_parts(seen, [(id.first_dot(), version)]).into())
        }
        _ if pick(4) < kinds => {
            let mut put = Put::new(version, seen);
            put.if_tag = (pick(3) == 0).then(|| read.tag_at(now_ms));
            put.is_blind = put.seen.is_empty() && pick(2) == 0;
            put.keeps_touches = pick(4) == 0;
            Operation::Put(put)
        }
        3 => {
            change.seen = seen;
            Operation::Change(change)
        }
        4 => Operation::Change(change.replacing(read, &[field])),
        5..8 => Operation::Change(change.replacing(read, &[field]).assign(field, version.value)),
        _ => Operation::Change(change.increment(field, [0, 1, 5, -2, i64::MAX][pick(5) as usize])),
    }
}

#[tokio::test]
async fn both_write_the_same_bytes() {
    let key = Key::new("b".into(), "k".into(), dynkv_ring::PartitionCount::new(16).unwrap());
    let mut outcomes = BTreeMap::<String, u32>::new();
    for seed in 0..3000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut pick = |n: u64| rng.random_range(0..n);
        let nodes = [1, 2].map(|node| [replica(node), replica(node)]);
        let (mut records, mut reads, mut sent) =
            ([None::<Record>, None], vec![State::default()], Vec::<Operation>::new());
        let (kinds, mode, mut now_ms) = (pick(5), pick(4), 100);
        let conflict = if mode == 0 { Conflict::Lww } else { Conflict::Siblings };
        if seed % 3 == 0 {
            nodes.as_flattened().iter().for_each(|it| {
                it.records.sizes.set_quotas(&[("b", 97, 100)], &Default::default(), 100);
            });
        }
        for _ in 0..100 {
            now_ms += pick(3) / 2;
            let (node, read) =
                (pick(2) as usize, reads[reads.len().saturating_sub(1 + pick(6) as usize)].clone());
            let mut state =
                records[node].as_ref().map(|it| it.decode_state().unwrap()).unwrap_or_default();
            reads.push(state.clone());
            if let kind @ 0..4 = pick(20) {
                match kind {
                    0 => _ = state.free_expired(now_ms),
                    1 => {
                        state = without_garbage(state, now_ms).unwrap_or_default();
                        let promise = dynkv_proto::Round(dynkv_proto::Round::counter_at(now_ms), 0);
                        for replica in &nodes[node] {
                            replica
                                .marks
                                .promise(
                                    key.partition.0,
                                    &dynkv_proto::Marks { promise, ..Default::default() },
                                )
                                .await
                                .unwrap();
                        }
                    }
                    _ => _ = state.merge(read, conflict),
                }
                records[node] = (!state.context().is_empty())
                    .then(|| Record { local_actor: None, state: state.encode() });
                continue;
            }
            sent.push(operation(&mut pick, kinds, &read, now_ms));
            let back = if pick(4) == 0 { pick(8) as usize } else { 0 };
            let mut new =
                ToWrite::new(sent[sent.len().saturating_sub(1 + back)].clone(), Facts::at(now_ms));
            (new.wall_ms, new.attempt.is_first) = (5, back == 0);
            if new.operation.put_id().is_some() {
                new.seen_time = read.latest_time();
            }
            let facts = &mut new.facts;
            (facts.conflict, facts.siblings_max, facts.map_bytes_max) = (conflict, 3, 40);
            (facts.has_lives, facts.delete_wins, facts.has_touches) =
                (mode > 1, mode > 1 && pick(9) > 0, pick(9) > 0);
            let knows_time = pick(20) > 0 || matches!(*new.operation, Operation::Touch(_));
            facts.now =
                knows_time.then_some(Now { earliest_ms: now_ms, latest_ms: now_ms + pick(2) });
            if new.operation.always_reads().is_some() || pick(2) == 0 {
                new.note_read(pick(2) == 0);
            }
            let old = former(&nodes[node][0], &key.at(), records[node].clone(), &new);
            assert_eq!(
                old,
                present(&nodes[node][1], &key.at(), records[node].clone(), &new),
                "{seed} {:?} {:?}",
                new.operation,
                new.facts
            );
            let name = old.as_ref().map_or_else(
                |it| it.chars().filter(|it| !it.is_numeric()).take(22).collect(),
                |it| format!("changed {}", it.2.is_some()),
            );
            *outcomes.entry(name).or_default() += 1;
            if let Ok((.., Some(record))) = old {
                records[node] = Some(record);
            }
        }
    }
    println!("{outcomes:#?}");
}

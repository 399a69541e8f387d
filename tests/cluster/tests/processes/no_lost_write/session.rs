//! Clients that read, write, lose answers, repeat their writes and have requests held back.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use dynkv_client::Context;
use dynkv_proto::{Actor, ContextToken, PutId, PutMark, parse_dot};
use dynkv_sim::{
    buckets::Bucket,
    history::{GetRecord, History, Key, PutOutcome, PutRecord, SeenVersion},
};
use dynkv_tests::wait::eventually;
use dynkv_vclock::CausalContext;
use rand::{prelude::*, rngs::StdRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::gateway::{Gateways, Replaces, Route};

pub(super) const BUCKETS: [Bucket; 3] = [Bucket::Strict, Bucket::Plain, Bucket::Lww];
const KEYS: usize = 8;
const ATTEMPTS_MAX: u32 = 4;
const PAUSE: Duration = Duration::from_millis(60);

/// A caller gives an attempt up after this time, unless it says otherwise.
const PATIENCE: Duration = Duration::from_secs(20);

/// It gives up so soon on an attempt that is held back, so that the session need not wait long.
const SHORT_PATIENCE: Duration = Duration::from_millis(100);

/// A write without a context whose first attempt is held back, and the write that follows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Late {
    pub(super) bucket: Bucket,
    pub(super) route: Route,
    pub(super) held_deletes: bool,
    pub(super) later_deletes: bool,
    /// Whether the caller waits for the deadline of the held attempt. If it does not, only the
    /// replicas' memory of put ids protects the later write.
    pub(super) waits: bool,
}

/// The state that the sessions of a round share.
pub(super) struct Round {
    number: usize,
    gateways: Arc<Gateways>,
    pub(super) history: Mutex<History>,
    pub(super) is_over: AtomicBool,
}

impl Round {
    pub(super) fn new(number: usize, gateways: Arc<Gateways>) -> Round {
        Round { number, gateways, history: Mutex::default(), is_over: AtomicBool::new(false) }
    }

    pub(super) fn acknowledged(&self) -> usize {
        let history = self.history.lock().unwrap();
        history.puts.iter().filter(|put| matches!(put.outcome, PutOutcome::Done { .. })).count()
    }

    /// Tries once to read each strict key.
    pub(super) async fn read_strict(&self) {
        let keys = keys(&self.history.lock().unwrap());
        let strict = keys.iter().filter(|key| key.bucket == Bucket::Strict);
        futures_util::future::join_all(strict.map(|key| self.get(0, key, Route::FIRST))).await;
    }

    /// Returns the context.
    async fn get(&self, session: usize, key: &Key, route: Route) -> Option<String> {
        let began_at = Instant::now();
        let answer = self.gateways.get(key, route).await?;
        let get = get_record(session, key, began_at, &answer)?;
        self.history.lock().unwrap().gets.push(get);
        Some(text(&answer["context"]).into())
    }
}

pub(super) struct Session<'a> {
    round: &'a Round,
    number: usize,
    random: StdRng,
}

impl Session<'_> {
    pub(super) fn new(round: &Round, number: usize, seed: u64) -> Session<'_> {
        Session { round, number, random: StdRng::seed_from_u64(seed) }
    }

    pub(super) async fn run(mut self) {
        while !self.round.is_over.load(Ordering::Relaxed) {
            match self.random.random_range(0..7) {
                0 => self.repeat_after_another_write().await,
                1 => {
                    let late = Late {
                        bucket: Bucket::Strict,
                        route: Route::draw(&mut self.random),
                        held_deletes: self.random.random(),
                        later_deletes: false,
                        // Faults end the memory of put ids.
                        waits: true,
                    };
                    self.deliver_late(late).await.map(drop)
                }
                _ => self.update().await,
            };
            sleep(PAUSE).await;
        }
    }

    /// Reads a shared key, and writes it up to twice.
    async fn update(&mut self) -> Option<()> {
        let name = format!("{}-{}", self.round.number, self.random.random_range(0..KEYS));
        let key = Key::shared(*BUCKETS.choose(&mut self.random)?, &name);
        let mut context = self.round.get(self.number, &key, Route::draw(&mut self.random)).await?;
        for _ in 0..self.random.random_range(0..3) {
            let (mut put, token) = (self.new_put(&key), token(&context));
            let kind = self.random.random_range(0..5);
            context = if kind == 0 {
                self.write(put, Replaces::Nothing).await?
            } else {
                put.value.take_if(|_| kind == 1);
                (put.context, put.context_time) = (token.context, token.time);
                self.write(put, Replaces::Context(&context)).await?
            };
        }
        Some(())
    }

    /// A put without a context loses its answer, and another client writes before it is repeated.
    async fn repeat_after_another_write(&mut self) -> Option<()> {
        let key = self.new_key(Bucket::Strict);
        let [mut first, mut other, mut next] = [(); 3].map(|()| self.new_put(&key));
        let repeated = async {
            let context = self.attempt(&mut first, Replaces::All).await?;
            next.context = token(&context).context;
            let mut replaces = Replaces::Nothing;
            if self.random.random() {
                (other.context, replaces) = (next.context.clone(), Replaces::Context(&context));
            }
            let other_id = other.put_id;
            let others = self.write(other, replaces).await?;
            let context = self.attempt(&mut first, Replaces::All).await;
            let read = self.round.gateways.get_with(&key, 0, json!({"r": 3, "pr": 3})).await;
            let is_kept = read
                .is_some_and(|read| read["siblings"].to_string().contains(&other_id.to_string()));
            let is_repetition = matches!(&first.outcome, PutOutcome::Done { dot, possible_duplicate, .. }
                if next.context.contains(dot) && (is_kept || !possible_duplicate));
            if !is_repetition {
                // It may have been carried out anew, and then has replaced what it found.
                (first.outcome, first.context) = (PutOutcome::Unknown, token(&others).context);
                return None;
            }
            // The client also knows the marks of its own repetition.
            let answered = token(context.as_ref()?).context;
            let is_own = |actor: &Actor| PutMark::of(actor).is_some_and(|it| !it.is_for(other_id));
            let marks = answered.vector().filter(|(actor, _)| is_own(actor));
            next.context.merge(&CausalContext::from_parts(marks.map(|(it, n)| (*it, n)), []));
            context
        };
        let context = repeated.await;
        self.round.history.lock().unwrap().puts.push(first);
        // The history says what this client has seen, whatever the context of the answer covers.
        self.write(next, Replaces::Context(&context?)).await.map(drop)
    }

    /// Holds the first attempt of a write back, as TCP or a proxy does, and repeats the write at
    /// the other gateway. Then it writes the key again, and delivers the held attempt.
    ///
    /// Returns the later write, if all writes were acknowledged.
    pub(super) async fn deliver_late(&mut self, late: Late) -> Option<PutRecord> {
        let key = self.new_key(late.bucket);
        let [old, mut write, mut later] = [(); 3].map(|()| self.new_put(&key));
        write.value.take_if(|_| late.held_deletes);
        later.value.take_if(|_| late.later_deletes);
        // The write may replace only what the key held when it was called.
        write.context = token(&self.write(old, Replaces::Nothing).await?).context;
        write.attempts = 1;
        let patience = if late.waits { SHORT_PATIENCE } else { PATIENCE };
        let (held, deadline) = (write.clone(), self.round.gateways.deadline(patience));
        if late.waits {
            sleep(patience).await;
        }
        let other = Route { gateway: 1 - late.route.gateway, ..late.route };
        let context = self.attempt_by(other, &mut write, Replaces::All).await;
        self.round.history.lock().unwrap().puts.push(write);
        let context = context?;
        ContextToken { context: later.context, time: later.context_time, .. } = token(&context);
        let acknowledged = self.write(later.clone(), Replaces::Context(&context)).await;
        // The caller has left, and gets no answer.
        self.round.gateways.write(&held, Replaces::All, late.route, &deadline).await;
        acknowledged.map(|_| later)
    }

    fn new_key(&mut self, bucket: Bucket) -> Key {
        Key::shared(bucket, &format!("{}-{:x}", self.round.number, self.random.random::<u64>()))
    }

    fn new_put(&mut self, key: &Key) -> PutRecord {
        let put_id = PutId(self.random.random());
        PutRecord {
            session: self.number,
            key: key.clone(),
            value: Some(put_id.to_string()),
            put_id,
            context: Default::default(),
            foreign: false,
            context_time: Default::default(),
            attempts: 0,
            began_at: Instant::now(),
            ended_at: None,
            outcome: PutOutcome::Unknown,
            missing: None,
        }
    }

    /// Repeats a write until it has a certain answer that is not dropped. Returns its context.
    async fn write(&mut self, mut put: PutRecord, replaces: Replaces<'_>) -> Option<String> {
        loop {
            let context = self.attempt(&mut put, replaces).await;
            let is_known = put.outcome != PutOutcome::Unknown && self.random.random_ratio(3, 4);
            if is_known || put.attempts == ATTEMPTS_MAX {
                self.round.history.lock().unwrap().puts.push(put);
                return context;
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns the context of an acknowledgement.
    async fn attempt(&mut self, put: &mut PutRecord, replaces: Replaces<'_>) -> Option<String> {
        let route = Route::draw(&mut self.random);
        self.attempt_by(route, put, replaces).await
    }

    async fn attempt_by(
        &self,
        route: Route,
        put: &mut PutRecord,
        replaces: Replaces<'_>,
    ) -> Option<String> {
        (put.attempts, put.outcome) = (put.attempts + 1, PutOutcome::Unknown);
        let gateways = &self.round.gateways;
        let answer = gateways.write(put, replaces, route, &gateways.deadline(PATIENCE)).await?;
        put.ended_at = Some(Instant::now());
        if answer["outcome"] == "not_done" {
            put.outcome = PutOutcome::NotDone;
        }
        let dot = parse_dot(answer["dot"].as_str()?).unwrap();
        let ContextToken { context, time, .. } = token(text(&answer["context"]));
        let possible_duplicate = answer["possible_duplicate"] == true;
        put.outcome = PutOutcome::Done { dot, time, context, possible_duplicate };
        Some(text(&answer["context"]).into())
    }
}

/// Reads each written key from all of its home replicas.
pub(super) async fn read_all(gateways: &Gateways, history: &History) -> Vec<GetRecord> {
    let mut last = Vec::new();
    for key in keys(history) {
        let get = async || {
            let began_at = Instant::now();
            get_record(
                0,
                &key,
                began_at,
                &gateways.get_with(&key, 0, json!({"r": 3, "pr": 3})).await?,
            )
        };
        last.push(eventually(&format!("all replicas of {key} answer"), get).await);
    }
    last
}

fn keys(history: &History) -> BTreeSet<Key> {
    history.puts.iter().map(|put| put.key.clone()).collect()
}

fn get_record(session: usize, key: &Key, began_at: Instant, answer: &Value) -> Option<GetRecord> {
    let version = |sibling: &Value| SeenVersion {
        dot: parse_dot(text(&sibling["dot"])).unwrap(),
        value: text(&sibling["value"]).into(),
        put_id: PutId(u128::from_str_radix(text(&sibling["put_id"]), 16).unwrap()),
    };
    let versions = answer["siblings"].as_array()?.iter().map(version).collect();
    let ContextToken { context, time, .. } = token(text(&answer["context"]));
    Some(GetRecord { session, key: key.clone(), began_at, versions, context, time })
}

fn token(context: &str) -> ContextToken {
    ContextToken::decode(context.parse::<Context>().unwrap().as_bytes()).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

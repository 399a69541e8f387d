//! Clients that read, write, lose answers and repeat their writes.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use dynkv_client::Context;
use dynkv_proto::{ContextToken, PutId, parse_dot};
use dynkv_sim::{
    buckets::Bucket,
    history::{GetRecord, History, Key, PutOutcome, PutRecord, SeenVersion},
};
use dynkv_tests::wait::eventually;
use rand::{prelude::*, rngs::StdRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::gateway::{Gateway, Replaces};

pub(super) const BUCKETS: [Bucket; 3] = [Bucket::Strict, Bucket::Plain, Bucket::Lww];
const KEYS: usize = 8;
const ATTEMPTS_MAX: u32 = 4;
const PAUSE: Duration = Duration::from_millis(60);

/// The state that the sessions of a round share.
pub(super) struct Round {
    number: usize,
    gateway: Arc<Gateway>,
    pub(super) history: Mutex<History>,
    pub(super) is_over: AtomicBool,
}

impl Round {
    pub(super) fn new(number: usize, gateway: Arc<Gateway>) -> Round {
        Round { number, gateway, history: Mutex::default(), is_over: AtomicBool::new(false) }
    }

    pub(super) fn acknowledged(&self) -> usize {
        let history = self.history.lock().unwrap();
        history.puts.iter().filter(|put| matches!(put.outcome, PutOutcome::Done { .. })).count()
    }

    /// Tries once to read each strict key.
    pub(super) async fn read_strict(&self) {
        let keys = keys(&self.history.lock().unwrap());
        let strict = keys.iter().filter(|key| key.bucket == Bucket::Strict);
        futures_util::future::join_all(strict.map(|key| self.get(0, key, false))).await;
    }

    /// Returns the context.
    async fn get(&self, session: usize, key: &Key, is_grpc: bool) -> Option<String> {
        let began_at = Instant::now();
        let answer = self.gateway.get(key, is_grpc).await?;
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
            match self.random.random_range(0..6) {
                0 => self.repeat_after_another_write().await,
                _ => self.update().await,
            };
            sleep(PAUSE).await;
        }
    }

    /// Reads a shared key, and writes it up to twice.
    async fn update(&mut self) -> Option<()> {
        let name = format!("{}-{}", self.round.number, self.random.random_range(0..KEYS));
        let key = Key::shared(*BUCKETS.choose(&mut self.random)?, &name);
        let mut context = self.round.get(self.number, &key, self.random.random()).await?;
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
        let name = format!("{}-{:x}", self.round.number, self.random.random::<u64>());
        let key = Key::shared(Bucket::Strict, &name);
        let [mut first, mut other, mut next] = [(); 3].map(|()| self.new_put(&key));
        let repeated = async {
            let context = self.attempt(&mut first, Replaces::All).await?;
            next.context = token(&context).context;
            let mut replaces = Replaces::Nothing;
            if self.random.random() {
                (other.context, replaces) = (next.context.clone(), Replaces::Context(&context));
            }
            let other_id = other.put_id.to_string();
            let others = self.write(other, replaces).await?;
            let context = self.attempt(&mut first, Replaces::All).await;
            let read = self.round.gateway.get_with(&key, json!({"r": 3, "pr": 3})).await;
            let is_kept = read.is_some_and(|read| read["siblings"].to_string().contains(&other_id));
            let is_repetition = matches!(&first.outcome, PutOutcome::Done { dot, possible_duplicate, .. }
                if next.context.contains(dot) && (is_kept || !possible_duplicate));
            if !is_repetition {
                // It may have been carried out anew, and then has replaced what it found.
                (first.outcome, first.context) = (PutOutcome::Unknown, token(&others).context);
                return None;
            }
            context
        };
        let context = repeated.await;
        self.round.history.lock().unwrap().puts.push(first);
        // The history says what this client has seen, whatever the context of the answer covers.
        self.write(next, Replaces::Context(&context?)).await.map(drop)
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
        (put.attempts, put.outcome) = (put.attempts + 1, PutOutcome::Unknown);
        let answer = self.round.gateway.write(put, replaces, self.random.random()).await?;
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
pub(super) async fn read_all(gateway: &Gateway, history: &History) -> Vec<GetRecord> {
    let mut last = Vec::new();
    for key in keys(history) {
        let get = async || {
            let began_at = Instant::now();
            get_record(0, &key, began_at, &gateway.get_with(&key, json!({"r": 3, "pr": 3})).await?)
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

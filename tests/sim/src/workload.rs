//! Client sessions, with random actions or given steps.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use dynkv_client::{Client, Context, Error, Fetched, Stored};
use dynkv_proto::{Outcome, PutId};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    copies::Copies,
    data,
    history::{
        GetRecord, Key, PutOutcome, PutRecord, SeenVersion, SharedHistory, decode, lock, parse_dot,
    },
    log::Log,
};

/// An action of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Get, then put with the context of the get.
    ReadModifyWrite,
    /// Put without a context.
    BlindPut,
    /// Put with the context that the session's last put of the key has returned.
    PutAfterPut,
    /// Get, then delete with the context of the get. Sometimes followed by a put.
    Delete,
    /// Get, then delete with the context of the get.
    DeleteOnly,
    /// Get, and keep the context for later.
    KeepContext,
    /// Put with a context kept since an earlier get.
    PutOldContext,
    /// Put with a context of another key, which must be refused.
    PutForeignContext,
    /// Get.
    Get,
    /// A request with an expiry or a condition, or for a map. Its key takes no other actions.
    Data(data::Action),
}

/// A step of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Time to wait first.
    pub wait_ms: u64,
    /// The key.
    pub key: Key,
    /// The action.
    pub action: Action,
}

impl Step {
    /// Creates a step.
    pub fn new(wait_ms: u64, action: Action, key: &Key) -> Step {
        Step { wait_ms, key: key.clone(), action }
    }
}

/// A client at work.
pub struct Session {
    /// The session's number.
    pub number: usize,
    /// The client.
    pub client: Client,
    /// The keys of random actions.
    pub keys: Vec<Key>,
    /// Records all requests.
    pub history: SharedHistory,
    /// Describes all requests.
    pub log: Log,
    /// Random numbers for the session's choices.
    pub random: StdRng,
    /// Counts the copies of acknowledged puts.
    pub copies: Option<Copies>,
    /// Takes the actions of [`Action::Data`].
    pub data: Option<data::Worker>,
    kept: Vec<(Key, Context)>,
    /// The context returned by the last put of each key.
    own: BTreeMap<Key, Context>,
    written: u64,
}

impl Session {
    /// Creates a session.
    pub fn new(
        number: usize,
        client: Client,
        keys: Vec<Key>,
        history: SharedHistory,
        log: Log,
        seed: u64,
    ) -> Session {
        let random = StdRng::seed_from_u64(seed);
        Session {
            number,
            client,
            keys,
            history,
            log,
            random,
            copies: None,
            data: None,
            kept: Vec::new(),
            own: BTreeMap::new(),
            written: 0,
        }
    }

    /// Does random actions until `until`.
    pub async fn run(mut self, until: Instant) {
        while Instant::now() < until {
            let key = self.keys[self.random.random_range(0..self.keys.len())].clone();
            let action = match self.random.random_range(0..100) {
                0..50 => Action::ReadModifyWrite,
                // The only writer of a key always sends a context.
                50..62 if key.owner.is_none() => Action::BlindPut,
                62..72 if key.owner.is_none() => Action::PutOldContext,
                72..80 => Action::Delete,
                80 => Action::PutForeignContext,
                _ => Action::Get,
            };
            self.act(&key, action).await;
            let pause = Duration::from_millis(self.random.random_range(1..400));
            tokio::time::sleep(pause).await;
        }
        self.client.close().await;
    }

    /// Takes `steps`, then waits until `until`.
    pub async fn follow(mut self, steps: Vec<Step>, until: Instant) {
        for step in steps {
            if matches!(step.action, Action::Data(_)) && Instant::now() >= until {
                break;
            }
            tokio::time::sleep(Duration::from_millis(step.wait_ms)).await;
            self.act(&step.key, step.action).await;
        }
        tokio::time::sleep_until(until).await;
        self.client.close().await;
    }

    async fn act(&mut self, key: &Key, action: Action) {
        match action {
            Action::Data(action) => {
                self.data.as_mut().expect("a run gives each session one").act(key, action).await;
            }
            Action::Get => drop(self.get(key, None).await),
            Action::BlindPut => drop(self.put(key, None, false).await),
            Action::PutAfterPut => {
                let context = self.own.get(key).cloned();
                drop(self.put(key, context.as_ref(), false).await);
            }
            Action::KeepContext => {
                if let Some(fetched) = self.get(key, None).await {
                    self.kept.push((key.clone(), fetched.context));
                }
            }
            Action::DeleteOnly => {
                if let Some(fetched) = self.get(key, None).await {
                    drop(self.put(key, Some(&fetched.context), true).await);
                }
            }
            Action::ReadModifyWrite | Action::Delete => {
                if let Some(fetched) = self.get(key, None).await {
                    if self.random.random_bool(0.3) {
                        self.kept.push((key.clone(), fetched.context.clone()));
                    }
                    let stored =
                        self.put(key, Some(&fetched.context), action == Action::Delete).await;
                    // Some clients write again without another read.
                    if let Some(context) = stored
                        && self.random.random_bool(0.3)
                    {
                        drop(self.put(key, Some(&context), false).await);
                    }
                }
            }
            Action::PutOldContext => {
                if let Some(context) = self.take_kept(|kept| kept == key) {
                    let delete = self.random.random_bool(0.2);
                    drop(self.put(key, Some(&context), delete).await);
                }
            }
            Action::PutForeignContext => {
                if let Some(context) = self.take_kept(|kept| kept != key) {
                    drop(self.put_with(key, Some(&context), false, true).await);
                }
            }
        }
    }

    fn take_kept(&mut self, wanted: impl Fn(&Key) -> bool) -> Option<Context> {
        let at = self.kept.iter().position(|(kept, _)| wanted(kept))?;
        Some(self.kept.swap_remove(at).1)
    }

    /// Gets `key`, from `r` home replicas if given, and records the answer.
    pub async fn get(&mut self, key: &Key, r: Option<u8>) -> Option<Fetched> {
        let began_at = Instant::now();
        let mut get = self.client.get(key.bucket.name(), key.name.clone());
        if let Some(r) = r {
            // Without `pr`, fallbacks would count, too.
            get = get.r(r).pr(r);
        }
        let fetched = get.await;
        lock(&self.history).note_wait(began_at);
        match fetched {
            Ok(fetched) => {
                let (context, time) = decode(&fetched.context);
                let versions: Vec<SeenVersion> = fetched
                    .siblings
                    .iter()
                    .map(|sibling| SeenVersion {
                        dot: parse_dot(&sibling.dot),
                        value: String::from_utf8_lossy(&sibling.value).into_owned(),
                        put_id: sibling.put_id,
                    })
                    .collect();
                let values: Vec<&str> =
                    versions.iter().map(|version| version.value.as_str()).collect();
                self.log.note_key(
                    key,
                    format!("s{} get {key} -> [{}]", self.number, values.join(", ")),
                );
                let record = GetRecord {
                    session: self.number,
                    key: key.clone(),
                    began_at,
                    versions,
                    context,
                    time,
                };
                lock(&self.history).gets.push(record);
                Some(fetched)
            }
            Err(error) => {
                self.log.note_key(key, format!("s{} get {key} fails: {error}", self.number));
                lock(&self.history).gets_failed += 1;
                None
            }
        }
    }

    /// Puts or deletes, and records the answer. Returns the context for the next put.
    async fn put(&mut self, key: &Key, context: Option<&Context>, delete: bool) -> Option<Context> {
        self.put_with(key, context, delete, false).await
    }

    async fn put_with(
        &mut self,
        key: &Key,
        context: Option<&Context>,
        delete: bool,
        foreign: bool,
    ) -> Option<Context> {
        self.written += 1;
        let value = (!delete).then(|| format!("s{}v{}", self.number, self.written));
        let put_id = PutId(self.random.random());
        let (replaces, context_time) = context.map(decode).unwrap_or_default();
        let began_at = Instant::now();
        let record = PutRecord {
            session: self.number,
            key: key.clone(),
            value: value.clone(),
            put_id,
            context: replaces,
            foreign,
            context_time,
            attempts: 1,
            began_at,
            ended_at: None,
            outcome: PutOutcome::Unknown,
            missing: None,
        };
        let at = {
            let mut history = lock(&self.history);
            history.puts.push(record);
            history.puts.len() - 1
        };
        let what = value.clone().unwrap_or_else(|| "delete".into());
        let mut answer = self.attempt(key, context, value.clone(), put_id, false).await;
        lock(&self.history).note_wait(began_at);
        // After an unknown outcome some clients retry, others give up.
        while matches!(&answer, Err(error) if error.outcome() == Outcome::Unknown)
            && self.random.random_bool(0.6)
        {
            self.log.note_key(key, format!("s{} put {key} {what}: unknown, retried", self.number));
            lock(&self.history).puts[at].attempts += 1;
            answer = self.attempt(key, context, value.clone(), put_id, true).await;
        }
        let outcome = match &answer {
            Ok(stored) => {
                let (context, time) = decode(&stored.context);
                let (dot, possible_duplicate) = (parse_dot(&stored.dot), stored.possible_duplicate);
                PutOutcome::Done { dot, time, context, possible_duplicate }
            }
            Err(error) if error.outcome() == Outcome::NotDone => PutOutcome::NotDone,
            Err(_) => PutOutcome::Unknown,
        };
        let shown = match &answer {
            Ok(stored) => {
                format!(
                    "{} from {} replicas, {} on disk",
                    stored.dot, stored.replicas, stored.durable
                )
            }
            Err(error) => format!("{:?}: {error}", error.outcome()),
        };
        self.log.note_key(key, format!("s{} put {key} {what}: {shown}", self.number));
        let missing = match (&self.copies, &outcome) {
            (Some(copies), PutOutcome::Done { dot, .. }) => Some(copies.missing(key, dot)),
            _ => None,
        };
        {
            let mut history = lock(&self.history);
            history.puts[at].outcome = outcome;
            history.puts[at].missing = missing;
            history.puts[at].ended_at = Some(Instant::now());
        }
        let context = answer.ok()?.context;
        self.own.insert(key.clone(), context.clone());
        Some(context)
    }

    async fn attempt(
        &self,
        key: &Key,
        context: Option<&Context>,
        value: Option<String>,
        put_id: PutId,
        retry: bool,
    ) -> Result<Stored, Error> {
        let (bucket, name) = (key.bucket.name(), key.name.clone());
        macro_rules! send {
            ($request:expr) => {{
                let mut request = $request;
                request = if retry { request.retry_of(put_id) } else { request.put_id(put_id) };
                if let Some(context) = context {
                    request = request.context(context);
                }
                request.await
            }};
        }
        match value {
            Some(value) => send!(self.client.put(bucket, name, Bytes::from(value))),
            None => send!(self.client.delete(bucket, name)),
        }
    }
}

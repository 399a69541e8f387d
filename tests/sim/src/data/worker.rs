//! Sends the requests of a session, and records them.

use std::{collections::BTreeMap, time::Duration};

use dynkv_client::{ChangeMap, Client, Error, Fetched, Stored};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::time::{Instant, sleep};

use crate::{
    buckets::{Bucket, TTL_MS},
    data::{
        Action, Journal,
        journal::{Answer, Change, Edit, Read, Seen, Write},
    },
    history::Key,
    log::{Log, Time},
    run::REPLICAS,
    workload::Session,
};

/// Racing puts are sent at multiples of this time.
const BEAT_MS: u64 = 500;

/// The part of a session that takes the [actions](Action) of this module.
pub struct Worker {
    number: usize,
    client: Client,
    log: Log,
    random: StdRng,
    journal: Journal,
    kept: BTreeMap<Key, Fetched>,
}

impl Worker {
    pub(crate) fn beside(session: &Session, journal: &Journal, seed: u64) -> Worker {
        Worker::new(session.number, session.client.clone(), session.log.clone(), seed, journal)
    }

    pub(super) fn new(
        number: usize,
        client: Client,
        log: Log,
        seed: u64,
        journal: &Journal,
    ) -> Worker {
        let (random, journal) = (StdRng::seed_from_u64(seed), journal.clone());
        Worker { number, client, log, random, journal, kept: BTreeMap::new() }
    }

    pub(crate) async fn act(&mut self, key: &Key, action: Action) {
        match action {
            Action::Look | Action::Get => {
                if let Some(read) = self.get(key, false).await
                    && action == Action::Look
                {
                    self.kept.insert(key.clone(), read);
                }
            }
            Action::BlindPut(ttl_ms) => self.put(key, None, Some(ttl_ms), false).await,
            Action::Claim(ttl_ms) => self.put(key, None, Some(ttl_ms), true).await,
            Action::Put(ttl_ms) => {
                let Some(read) = self.kept_or_get(key).await else { return };
                self.put(key, Some(&read), ttl_ms, false).await;
            }
            Action::Swap => {
                let Some(read) = self.kept_or_get(key).await else { return };
                sleep(Duration::from_millis(BEAT_MS - Time::now().as_ms() % BEAT_MS)).await;
                self.put(key, Some(&read), None, true).await;
            }
            Action::Delete => {
                let Some(read) = self.kept_or_get(key).await else { return };
                let delete = self.client.delete(key.bucket.name(), key.name.clone());
                let at = self.begin(key, Write::new(Vec::new(), Seen::all(&read)));
                self.end(key, at, "delete", &delete.context(&read.context).await);
            }
            Action::Count => self.count(key).await,
            Action::Increment => {
                let edit = Edit::Increment("a".into(), self.serial());
                self.change(key, vec![edit]).await;
            }
            Action::Edit => {
                let edits = self.draw_edits();
                self.change(key, edits).await;
            }
            Action::Repeat => self.repeat(key).await,
        }
    }

    /// Reads from all replicas. Returns whether they have answered.
    pub(super) async fn read_last(&self, key: &Key) -> bool {
        self.get(key, true).await.is_some()
    }

    async fn kept_or_get(&mut self, key: &Key) -> Option<Fetched> {
        match self.kept.remove(key) {
            None => self.get(key, false).await,
            kept => kept,
        }
    }

    async fn get(&self, key: &Key, is_last: bool) -> Option<Fetched> {
        let began_at = Instant::now();
        let get = self.client.get(key.bucket.name(), key.name.clone());
        let fetched = if is_last { get.r(REPLICAS).pr(REPLICAS) } else { get }.await;
        let fetched = fetched.map_err(|error| self.note(key, "get", &error.to_string())).ok()?;
        let seen = Seen::all(&fetched);
        let names: Vec<&str> = seen.iter().map(|seen| &*seen.name).collect();
        self.note(key, "get", &format!("[{}]", names.join(", ")));
        let read = Read { seen, began_at, ended_at: Instant::now(), is_last };
        self.journal.lock().of(key).reads.push(read);
        Some(fetched)
    }

    async fn put(
        &self,
        key: &Key,
        read: Option<&Fetched>,
        ttl_ms: Option<u64>,
        is_conditional: bool,
    ) {
        let value = format!("v{}", self.serial());
        let mut put = self.client.put(key.bucket.name(), key.name.clone(), value.clone());
        put = match (read, is_conditional) {
            (Some(read), true) => put.if_unchanged(read),
            (Some(read), false) => put.context(&read.context),
            (None, true) => put.if_absent(),
            (None, false) => put,
        };
        if let Some(ttl_ms) = ttl_ms {
            put = put.ttl(Duration::from_millis(ttl_ms));
        }
        let ttl_ms = ttl_ms.or((key.bucket == Bucket::Timed).then_some(TTL_MS));
        let how = if is_conditional { "conditional put" } else { "put" };
        let life = ttl_ms.map(|ttl_ms| format!(" for {ttl_ms} ms")).unwrap_or_default();
        let what = format!("{how} of {value}{life}");
        let write = Write::new(vec![value], read.map(Seen::all).unwrap_or_default());
        let at = self.begin(key, Write { ttl_ms, is_conditional, ..write });
        self.end(key, at, &what, &put.await);
    }

    async fn count(&self, key: &Key) {
        let add_one = |read: &Fetched| {
            let numbers = Seen::all(read).into_iter().filter_map(|seen| seen.name.parse().ok());
            (numbers.max().unwrap_or(0_usize) + 1).to_string()
        };
        let updated = self.client.update(key.bucket.name(), key.name.clone(), add_one).await;
        let updated = updated.map(|stored| stored.expect("the function always returns a value"));
        self.journal.lock().of(key).counts.push(Answer::of(updated.as_ref()));
        self.note_answer(key, "update", &updated);
    }

    /// Each edit has its own field, so that none undoes another.
    fn draw_edits(&mut self) -> Vec<Edit> {
        let mut edits = Vec::from_iter(self.random.random_bool(0.05).then_some(Edit::Clear));
        let first = self.random.random_range(0..4_u8);
        for number in first..first + self.random.random_range(1..=3) {
            let field = char::from(b'a' + number % 4).to_string();
            edits.push(match self.random.random_range(0..5) {
                0 => Edit::Insert(field),
                1 => Edit::Assign(field, self.serial()),
                2 => Edit::Remove(field),
                _ => Edit::Increment(field, self.serial()),
            });
        }
        edits
    }

    async fn change(&mut self, key: &Key, edits: Vec<Edit>) {
        let (mut context, mut replaces) = (None, Vec::new());
        if edits.iter().any(|edit| !matches!(edit, Edit::Increment(..))) {
            let Some(read) = self.kept_or_get(key).await else { return };
            context = Some(read.map().expect("the key takes no puts").context);
            replaces = Seen::all(&read);
            replaces.retain(|seen| edits.iter().any(|edit| edit.replaces(seen)));
        }
        let blank = self.client.change(key.bucket.name(), key.name.clone());
        let Ok((_, id)) = blank.prepare().await else { return };
        let adds = edits.iter().filter_map(|edit| match edit {
            Edit::Insert(field) => Some(format!("{field}@{id}")),
            Edit::Assign(field, number) => Some(format!("{field}={number}")),
            Edit::Increment(field, amount) => Some(format!("{field}+{amount}")),
            Edit::Remove(_) | Edit::Clear => None,
        });
        let write = Write::new(adds.collect(), replaces);
        let change = Change { id, edits, context };
        let at = self.begin(key, Write { change: Some(change.clone()), ..write });
        let stored = self.request(key, &change).id(id).await;
        self.end(key, at, &format!("change {id} {:?}", change.edits), &stored);
    }

    /// Only a change whose first answer has come: that answer could still be a refusal.
    async fn repeat(&mut self, key: &Key) {
        let chosen = {
            let mut journal = self.journal.lock();
            let writes = journal.of(key).writes.iter().enumerate();
            let sent = writes.filter(|(_, write)| write.has_ended && !write.answer.is_refusal());
            let sent: Vec<_> =
                sent.filter_map(|(at, write)| Some((at, write.change.as_ref()?))).collect();
            sent.choose(&mut self.random).map(|&(at, change)| (at, change.clone()))
        };
        let Some((at, change)) = chosen else { return };
        let stored = self.request(key, &change).retry_of(change.id).await;
        self.end(key, at, &format!("repetition of {}", change.id), &stored);
    }

    fn request(&self, key: &Key, change: &Change) -> ChangeMap {
        let mut request = self.client.change(key.bucket.name(), key.name.clone());
        if let Some(context) = &change.context {
            request = request.context(context);
        }
        change.edits.iter().fold(request, |request, edit| match edit {
            Edit::Insert(field) => request.insert(field),
            Edit::Assign(field, number) => request.assign(field, number.to_string()),
            Edit::Increment(field, amount) => request.increment(field, *amount),
            Edit::Remove(field) => request.remove(field),
            Edit::Clear => request.clear(),
        })
    }

    fn serial(&self) -> i64 {
        let mut journal = self.journal.lock();
        journal.serial += 1;
        journal.serial
    }

    fn begin(&self, key: &Key, write: Write) -> usize {
        let mut journal = self.journal.lock();
        let writes = &mut journal.of(key).writes;
        writes.push(write);
        writes.len() - 1
    }

    fn end(&self, key: &Key, at: usize, what: &str, result: &Result<Stored, Error>) {
        self.note_answer(key, what, result);
        let mut journal = self.journal.lock();
        let write = &mut journal.of(key).writes[at];
        write.has_ended = true;
        if write.answer == Answer::Unknown {
            write.answer = Answer::of(result.as_ref());
        }
    }

    fn note_answer(&self, key: &Key, what: &str, result: &Result<Stored, Error>) {
        match result {
            Ok(stored) => self.note(key, what, &stored.dot),
            Err(error) => self.note(key, what, &format!("{:?}: {error}", error.outcome())),
        }
    }

    fn note(&self, key: &Key, what: &str, answer: &str) {
        self.log.note_key(key, format!("s{} {key} {what}: {answer}", self.number));
    }
}

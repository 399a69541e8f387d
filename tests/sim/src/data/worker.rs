//! Sends the requests of a session, and records them.

use std::{collections::BTreeMap, time::Duration};

use dynkv_client::{ChangeMap, Client, Error, Fetched, Stored};
use futures_util::future::join_all;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::time::{Instant, sleep};

use crate::{
    buckets::{Bucket, TTL_MS},
    data::{
        Action, Journal, Life,
        journal::{Answer, Change, Edit, Read, Seen, Sent, Write},
    },
    history::Key,
    log::{Log, Time},
    workload::Session,
};

/// Racing puts are sent at multiples of this time.
const BEAT_MS: u64 = 500;

/// Limit for the increments of a field, so that their sum fits into a quantity.
const INCREMENTS_MAX: u32 = 60;

/// More ids than a map needs to be busy.
const CROWD: usize = 50;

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
                let (edit, Some(sent)) = (self.increment(key, "a"), self.with_id(key).await) else {
                    return;
                };
                self.change(key, vec![edit], sent, Life::Unlimited).await;
            }
            Action::Add(life) => {
                let edit = self.increment(key, "a");
                self.change(key, vec![edit], Sent::WithoutId, life).await;
            }
            Action::Edit(life) => {
                let sent = match self.random.random_range(0..3) {
                    0 => self.with_id(key).await,
                    1 => Some(Sent::WithoutId),
                    _ => Some(Sent::AsClientChooses),
                };
                let Some(sent) = sent else { return };
                let edits = self.draw_edits(key, sent);
                self.change(key, edits, sent, life).await;
            }
            Action::Crowd => self.crowd(key).await,
            Action::Repeat => self.repeat(key).await,
            Action::Touch(ttl_ms) => self.touch(key, ttl_ms).await,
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
        let n = self.client.view().membership().replicas();
        let fetched = if is_last { get.r(n).pr(n) } else { get }.await;
        let fetched = fetched.map_err(|error| self.note(key, "get", &error.to_string())).ok()?;
        self.record(key, "get", &fetched, began_at, is_last);
        Some(fetched)
    }

    fn record(&self, key: &Key, what: &str, fetched: &Fetched, began_at: Instant, is_last: bool) {
        let seen = Seen::all(fetched);
        let names: Vec<&str> = seen.iter().map(|seen| &*seen.name).collect();
        self.note(key, what, &format!("[{}]", names.join(", ")));
        let read = Read { seen, began_at, ended_at: Instant::now(), is_last };
        self.journal.lock().of(key).reads.push(read);
    }

    async fn touch(&self, key: &Key, ttl_ms: u64) {
        let mut touch = Write { ttl_ms: Some(ttl_ms), ..Write::new(Vec::new(), Vec::new()) };
        let (ttl, what) = (Duration::from_millis(ttl_ms), format!("touch for {ttl_ms} ms"));
        let fetched = self.client.touch(key.bucket.name(), key.name.clone(), ttl).await;
        match &fetched {
            Ok(fetched) => self.record(key, &what, fetched, touch.began_at, false),
            Err(error) => self.note(key, &what, &format!("{:?}: {error}", error.outcome())),
        }
        touch.answer = Answer::with(fetched.as_ref().map(|_| false));
        self.journal.lock().of(key).touches.push(touch);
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
    fn draw_edits(&mut self, key: &Key, sent: Sent) -> Vec<Edit> {
        let mut edits = Vec::from_iter(self.random.random_bool(0.05).then_some(Edit::Clear));
        let first = self.random.random_range(0..4_u8);
        for number in first..first + self.random.random_range(1..=3) {
            let field = char::from(b'a' + number % 4).to_string();
            edits.push(match self.random.random_range(0..6) {
                // Only its id tells one insertion from another.
                0 if matches!(sent, Sent::WithId(_)) => Edit::Insert(field),
                1 => Edit::Assign(field, self.serial()),
                2 => Edit::Remove(field),
                _ => self.increment(key, &field),
            });
        }
        edits
    }

    /// An increment by the field's next power of two, or an assignment if they are used up.
    fn increment(&mut self, key: &Key, field: &str) -> Edit {
        let mut journal = self.journal.lock();
        let count = journal.of(key).increments.entry(field.into()).or_default();
        let bit = std::mem::replace(count, *count + 1);
        drop(journal);
        match bit < INCREMENTS_MAX {
            true => Edit::Increment(field.into(), super::journal::increment(bit)),
            false => Edit::Assign(field.into(), self.serial()),
        }
    }

    async fn with_id(&self, key: &Key) -> Option<Sent> {
        let blank = self.client.change(key.bucket.name(), key.name.clone());
        blank.prepare().await.ok().map(|(_, id)| Sent::WithId(id))
    }

    /// The changes have no edits, so the journal does not need them.
    async fn crowd(&self, key: &Key) {
        let blanks = (0..CROWD).map(|_| async {
            let blank = self.client.change(key.bucket.name(), key.name.clone());
            blank.prepare().await?.0.await
        });
        let done = join_all(blanks).await.iter().flatten().count();
        self.note(key, "changes without edits", &format!("{done} done"));
    }

    async fn change(&mut self, key: &Key, edits: Vec<Edit>, sent: Sent, life: Life) {
        let (mut context, mut replaces) = (None, Vec::new());
        if edits.iter().any(|edit| !matches!(edit, Edit::Increment(..))) {
            let Some(read) = self.kept_or_get(key).await else { return };
            context = Some(read.map().expect("the key takes no puts").context);
            replaces = Seen::all(&read);
            replaces.retain(|seen| edits.iter().any(|edit| edit.replaces(seen)));
        }
        let adds = edits.iter().filter_map(|edit| match (edit, sent) {
            (Edit::Insert(field), Sent::WithId(id)) => Some(format!("{field}@{id}")),
            (Edit::Assign(field, number), _) => Some(format!("{field}={number}")),
            (Edit::Increment(field, amount), _) => Some(format!("{field}{amount:+}")),
            _ => None,
        });
        let ttl_ms = match life {
            Life::Unlimited => None,
            Life::Sliding(ttl_ms) | Life::Window(ttl_ms) => Some(ttl_ms),
        };
        let write = Write::new(adds.collect(), replaces);
        let change = Change { sent, life, edits, context };
        let at = self.begin(key, Write { change: Some(change.clone()), ttl_ms, ..write });
        let stored = self.request(key, &change).await;
        let (edits, how) = (&change.edits, sent_as(sent));
        self.end(key, at, &format!("change {how} {edits:?}, {life:?}"), &stored);
    }

    /// Only a change whose first answer has come: that answer could still be a refusal.
    async fn repeat(&mut self, key: &Key) {
        let chosen = {
            let mut journal = self.journal.lock();
            let writes = journal.of(key).writes.iter().enumerate();
            let sent = writes.filter(|(_, write)| write.has_ended && !write.answer.is_refusal());
            let sent = sent.filter_map(|(at, write)| match write.change.as_ref()? {
                change @ Change { sent: Sent::WithId(id), life: Life::Unlimited, .. } => {
                    Some((at, *id, change.clone()))
                }
                _ => None,
            });
            sent.collect::<Vec<_>>().choose(&mut self.random).cloned()
        };
        let Some((at, id, change)) = chosen else { return };
        let stored = self.request(key, &change).retry_of(id).await;
        self.end(key, at, &format!("repetition of {id}"), &stored);
    }

    fn request(&self, key: &Key, change: &Change) -> ChangeMap {
        let mut request = self.client.change(key.bucket.name(), key.name.clone());
        if let Some(context) = &change.context {
            request = request.context(context);
        }
        request = match change.sent {
            Sent::WithId(id) => request.id(id),
            Sent::WithoutId => request.without_id(),
            Sent::AsClientChooses => request,
        };
        request = match change.life {
            Life::Unlimited => request,
            Life::Sliding(ttl_ms) => request.ttl(Duration::from_millis(ttl_ms)),
            Life::Window(ttl_ms) => request.window(Duration::from_millis(ttl_ms)),
        };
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

fn sent_as(sent: Sent) -> String {
    match sent {
        Sent::WithId(id) => id.to_string(),
        Sent::WithoutId => "without an id".into(),
        Sent::AsClientChooses => "as the client chooses".into(),
    }
}

//! The workers of a phase, which make its operations.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_admin::with_quorum;
use dynkv_client::{Client, Context, Error, Fetched, Stored};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::Instant;

use super::contexts::{Contexts, KeyLock};
use super::keys::{Chooser, Inserts, key};
use super::schedule::{Schedule, Slot};
use super::settings::Settings;
use super::stats::{Operation, Stats};
use super::values::Values;
use super::workload::{Action, Phase};

/// A phase stops after this many failures without any success.
const FAILURES_MAX: u64 = 100;
/// How often a put chooses another key, if the chosen one is being written, before it waits.
const CHOICES_MAX: u32 = 16;
/// The most keys that a list returns.
const LIST_KEYS: u32 = 100;
/// The fields of the map in the phase `assign`.
const FIELDS: u32 = 20;

/// The kind of an operation that has succeeded, and its start.
type Timed = Result<(Operation, Instant), Error>;

/// The operations of a phase: what its workers share.
#[derive(Debug)]
pub(crate) struct Work {
    pub(super) settings: Arc<Settings>,
    pub(super) phase: Phase,
    pub(super) chooser: Chooser,
    pub(super) contexts: Arc<Contexts>,
    pub(super) values: Arc<Values>,
    pub(super) inserts: Arc<Inserts>,
    pub(super) was_empty: bool,
    pub(super) schedule: Arc<Schedule>,
    pub(super) stats: Mutex<Stats>,
}

impl Work {
    pub(super) async fn run(self: Arc<Self>, client: Client, mut rng: SmallRng) {
        while let Some(slot) = self.schedule.next().await {
            let ended = match self.phase.draw(&mut rng) {
                Action::Get => self.get(&client, slot, &mut rng).await,
                Action::Update => self.update(&client, slot, &mut rng).await,
                Action::Insert => self.insert(&client, slot, &mut rng).await,
                Action::List => self.list(&client, slot).await,
                Action::Modify => self.modify(&client, slot, &mut rng).await,
                Action::Assign => self.assign(&client, slot, &mut rng).await,
                Action::Count => self.count(&client, slot).await,
            };
            let mut stats = self.stats.lock();
            match ended {
                Ok((operation, begun)) => stats.done(operation, begun.elapsed()),
                Err(error) => stats.failed(&error),
            }
            if stats.done == 0 && stats.errors() >= FAILURES_MAX {
                break;
            }
        }
    }

    /// Chooses a key that was inserted before.
    fn draw_key(&self, rng: &mut SmallRng) -> u64 {
        self.chooser.draw(self.inserts.complete_below().max(1), rng)
    }

    async fn read(&self, client: &Client, key: impl Into<Bytes>) -> Result<Fetched, Error> {
        let mut get = client.get(&self.settings.bucket, key);
        if let Some(r) = self.settings.r {
            get = get.r(r);
        }
        if let Some(pr) = self.settings.pr {
            get = get.pr(pr);
        }
        get.await
    }

    async fn write(
        &self,
        client: &Client,
        number: u64,
        context: Option<&Context>,
        value: Bytes,
    ) -> Result<Stored, Error> {
        let mut put = client.put(&self.settings.bucket, key(number), value);
        if let Some(context) = context {
            put = put.context(context);
        }
        with_quorum!(put, &self.settings).await
    }

    async fn get(&self, client: &Client, slot: Slot, rng: &mut SmallRng) -> Timed {
        let number = self.draw_key(rng);
        let begun = slot.start();
        let read_start = self.contexts.start_read(number);
        let fetched = self.read(client, key(number)).await?;
        self.stats.lock().got(fetched.siblings.len());
        if fetched.siblings.len() > 1 {
            // Remembered, so that the next put replaces all siblings.
            self.contexts.end_read(number, read_start, fetched.context);
        }
        Ok((Operation::Get, begun))
    }

    async fn update(&self, client: &Client, slot: Slot, rng: &mut SmallRng) -> Timed {
        let mut lock = None;
        for _ in 0..CHOICES_MAX {
            lock = self.contexts.try_lock(self.draw_key(rng));
            if lock.is_some() {
                break;
            }
        }
        let lock = match lock {
            Some(lock) => lock,
            None => self.contexts.lock(self.draw_key(rng)).await,
        };
        self.put(client, slot, &lock, false, rng).await.map(|(begun, _)| (Operation::Put, begun))
    }

    async fn insert(&self, client: &Client, slot: Slot, rng: &mut SmallRng) -> Timed {
        let loading = self.phase == Phase::Load;
        let number = if loading { slot.number } else { self.inserts.begin() };
        let lock = self.contexts.lock(number).await;
        let put = self.put(client, slot, &lock, self.was_empty, rng).await;
        if !loading {
            self.inserts.end(number);
        }
        let (begun, bytes) = put?;
        self.stats.lock().inserted_bytes += bytes;
        Ok((Operation::Put, begun))
    }

    /// Writes a key with its latest known context. Reads the context first if it is unknown, unless
    /// the key is `new`. Returns the start of the put and the number of bytes.
    async fn put(
        &self,
        client: &Client,
        slot: Slot,
        lock: &KeyLock,
        new: bool,
        rng: &mut SmallRng,
    ) -> Result<(Instant, u64), Error> {
        let mut context = lock.context();
        if context.is_none() && !new {
            self.stats.lock().contexts_read += 1;
            context = Some(self.read(client, key(lock.key)).await?.context);
        }
        let value = self.values.draw(rng);
        let bytes = (key(lock.key).len() + value.len()) as u64;
        let begun = slot.start();
        match self.write(client, lock.key, context.as_ref(), value).await {
            Ok(stored) => {
                lock.set_context(Some(stored.context));
                Ok((begun, bytes))
            }
            Err(error) => {
                // The put may have taken effect, and no known context covers it. The next put reads
                // the context first.
                lock.set_context(None);
                Err(error)
            }
        }
    }

    async fn list(&self, client: &Client, slot: Slot) -> Timed {
        let begun = slot.start();
        let mut list = client.list(&self.settings.bucket).page_keys(LIST_KEYS).concurrency(1);
        list.next().await.transpose()?;
        Ok((Operation::List, begun))
    }

    async fn modify(&self, client: &Client, slot: Slot, rng: &mut SmallRng) -> Timed {
        let number = self.draw_key(rng);
        let begun = slot.start();
        let fetched = self.read(client, key(number)).await?;
        self.stats.lock().got(fetched.siblings.len());
        let written =
            self.write(client, number, Some(&fetched.context), self.values.draw(rng)).await;
        // Other workers may write the key at the same time, which makes siblings, so this context
        // may not be the latest.
        self.contexts.forget(number);
        written.map(|_| (Operation::Rmw, begun))
    }

    async fn assign(&self, client: &Client, slot: Slot, rng: &mut SmallRng) -> Timed {
        let (field, value) = (rng.random_range(0..FIELDS).to_string(), self.values.draw(rng));
        let begun = slot.start();
        let map = self.read(client, "map").await?.map()?;
        let change = client.change(&self.settings.bucket, "map").context(&map.context);
        with_quorum!(change.assign(field, value), &self.settings).await?;
        Ok((Operation::Change, begun))
    }

    async fn count(&self, client: &Client, slot: Slot) -> Timed {
        let begun = slot.start();
        let add = client.count(&self.settings.bucket, "counter", 1);
        with_quorum!(add, &self.settings).await?;
        Ok((Operation::Change, begun))
    }
}

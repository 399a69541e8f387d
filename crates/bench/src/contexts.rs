//! The contexts of the keys that this client has written, so that its writes replace each other
//! instead of adding siblings.

use std::collections::HashSet;
use std::sync::Arc;

use dynkv_client::Context;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// How many contexts are remembered, with about 150 bytes each. The contexts of other keys are read
/// again.
const SLOTS_MAX: u64 = 1 << 20;

/// The contexts of many keys, and locks on them. Concurrent writes of one key would make siblings,
/// which are not what the benchmark measures.
#[derive(Debug)]
pub(crate) struct Contexts {
    state: Mutex<State>,
    freed: Notify,
}

#[derive(Debug)]
struct State {
    /// A key has the slot `key % slots.len()`.
    slots: Vec<Slot>,
    locked: HashSet<u64>,
}

#[derive(Clone, Debug, Default)]
struct Slot {
    key: u64,
    /// How many writes of keys with this slot have begun.
    writes: u64,
    context: Option<Context>,
}

/// The lock on a key for one write. Dropping it releases the key.
#[derive(Debug)]
pub(crate) struct KeyLock {
    contexts: Arc<Contexts>,
    pub(crate) key: u64,
}

/// The number of writes in a key's slot when a read began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadStart(u64);

impl Contexts {
    pub(crate) fn new(keys: u64) -> Contexts {
        let slots = keys.saturating_mul(2).clamp(1, SLOTS_MAX) as usize;
        let state = State { slots: vec![Slot::default(); slots], locked: HashSet::new() };
        Contexts { state: Mutex::new(state), freed: Notify::new() }
    }

    /// Locks `key`, unless it is locked already.
    pub(crate) fn try_lock(self: &Arc<Self>, key: u64) -> Option<KeyLock> {
        let mut state = self.state.lock();
        if !state.locked.insert(key) {
            return None;
        }
        state.slot(key).writes += 1;
        drop(state);
        Some(KeyLock { contexts: self.clone(), key })
    }

    /// Waits until `key` is free, and locks it.
    pub(crate) async fn lock(self: &Arc<Self>, key: u64) -> KeyLock {
        loop {
            // Before the attempt: a release between the two must not be missed.
            let freed = self.freed.notified();
            if let Some(lock) = self.try_lock(key) {
                return lock;
            }
            freed.await;
        }
    }

    /// To be called before a read of `key`.
    pub(crate) fn start_read(&self, key: u64) -> ReadStart {
        ReadStart(self.state.lock().slot(key).writes)
    }

    /// Remembers the `context` that a read returned. If a write has begun since `start`, the
    /// context may be out of date and is ignored.
    pub(crate) fn end_read(&self, key: u64, start: ReadStart, context: Context) {
        let mut state = self.state.lock();
        if !state.locked.contains(&key) && state.slot(key).writes == start.0 {
            *state.slot(key) = Slot { key, writes: start.0, context: Some(context) };
        }
    }

    /// Forgets the context of `key`, after a write without a lock.
    pub(crate) fn forget(&self, key: u64) {
        let mut state = self.state.lock();
        let slot = state.slot(key);
        slot.writes += 1;
        if slot.key == key {
            slot.context = None;
        }
    }
}

impl State {
    fn slot(&mut self, key: u64) -> &mut Slot {
        let index = (key % self.slots.len() as u64) as usize;
        &mut self.slots[index]
    }
}

impl KeyLock {
    /// The context of the last write or read of the key, if it is known.
    pub(crate) fn context(&self) -> Option<Context> {
        let mut state = self.contexts.state.lock();
        let slot = state.slot(self.key);
        slot.context.clone().filter(|_| slot.key == self.key)
    }

    /// Sets the context after a write, or `None` if the outcome is unknown.
    pub(crate) fn set_context(&self, context: Option<Context>) {
        let mut state = self.contexts.state.lock();
        let slot = state.slot(self.key);
        *slot = Slot { key: self.key, writes: slot.writes, context };
    }
}

impl Drop for KeyLock {
    fn drop(&mut self) {
        self.contexts.state.lock().locked.remove(&self.key);
        self.contexts.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::ContextToken;
    use dynkv_client::ring::Position;

    use super::*;

    fn context(number: u128) -> Context {
        Context::from_bytes(ContextToken::blind(Position(number << 64)).encode()).unwrap()
    }

    #[test]
    fn key_is_locked_once() {
        let contexts = Arc::new(Contexts::new(10));
        let lock = contexts.try_lock(3).unwrap();
        assert!(contexts.try_lock(3).is_none() && contexts.try_lock(4).is_some());
        drop(lock);
        assert!(contexts.try_lock(3).is_some());
    }

    #[tokio::test]
    async fn released_key_goes_to_a_waiting_task() {
        let contexts = Arc::new(Contexts::new(10));
        let lock = contexts.try_lock(3).unwrap();
        let waiting = tokio::spawn({
            let contexts = contexts.clone();
            async move { contexts.lock(3).await.key }
        });
        tokio::task::yield_now().await;
        drop(lock);
        assert_eq!(waiting.await.unwrap(), 3);
    }

    #[test]
    fn latest_context_is_kept() {
        let contexts = Arc::new(Contexts::new(10));
        let lock = contexts.try_lock(3).unwrap();
        assert_eq!(lock.context(), None);
        lock.set_context(Some(context(1)));
        drop(lock);

        let start = contexts.start_read(3);
        contexts.end_read(3, start, context(2));
        assert_eq!(contexts.try_lock(3).unwrap().context(), Some(context(2)));

        // A write begins after the read: the context of the read may be older.
        let start = contexts.start_read(3);
        contexts.try_lock(3).unwrap().set_context(Some(context(3)));
        contexts.end_read(3, start, context(2));
        let lock = contexts.try_lock(3).unwrap();
        let start = contexts.start_read(3);
        contexts.end_read(3, start, context(2));
        assert_eq!(lock.context(), Some(context(3)));
        lock.set_context(None);
        assert_eq!(lock.context(), None);
        drop(lock);

        contexts.try_lock(3).unwrap().set_context(Some(context(4)));
        contexts.forget(3);
        assert_eq!(contexts.try_lock(3).unwrap().context(), None);
    }

    #[test]
    fn keys_with_one_slot_keep_their_contexts_apart() {
        let contexts = Arc::new(Contexts::new(1));
        contexts.try_lock(0).unwrap().set_context(Some(context(1)));
        assert_eq!(contexts.try_lock(2).unwrap().context(), None);
        contexts.forget(2);
        assert_eq!(contexts.try_lock(0).unwrap().context(), Some(context(1)));
        contexts.try_lock(2).unwrap().set_context(Some(context(2)));
        assert_eq!(contexts.try_lock(0).unwrap().context(), None);
    }
}

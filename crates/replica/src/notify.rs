//! Notifies several tasks of changes.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::sync::Notify;

/// Counts changes and wakes the waiting tasks in the order in which they began to wait. tokio's
/// watch channel wakes them in a random order, which would make simulations unrepeatable.
#[derive(Clone, Debug, Default)]
pub struct ChangeNotifier(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    changes: AtomicU64,
    notify: Notify,
}

/// Waits for the changes of one notifier.
#[derive(Clone, Debug)]
pub struct ChangeListener {
    notifier: ChangeNotifier,
    seen: u64,
}

impl ChangeNotifier {
    /// Reports a change.
    pub fn notify(&self) {
        self.0.changes.fetch_add(1, Ordering::SeqCst);
        self.0.notify.notify_waiters();
    }

    /// A listener for all changes from now on.
    pub fn listen(&self) -> ChangeListener {
        ChangeListener { notifier: self.clone(), seen: self.changes() }
    }

    /// The number of changes so far.
    pub(crate) fn changes(&self) -> u64 {
        self.0.changes.load(Ordering::SeqCst)
    }
}

impl ChangeListener {
    /// Waits for a change since the last call, since
    /// [`mark_unchanged`](ChangeListener::mark_unchanged), or since the listener was created.
    pub async fn changed(&mut self) {
        self.until_changed().await;
        self.mark_unchanged();
    }

    /// Waits in the same way, but leaves the change to be seen again.
    pub async fn until_changed(&self) {
        loop {
            // Registers before checking, so that a change in between wakes this task.
            let notified = self.notifier.0.notify.notified();
            if self.has_changed() {
                return;
            }
            notified.await;
        }
    }

    /// Whether there is a change that was not seen.
    pub fn has_changed(&self) -> bool {
        self.notifier.changes() != self.seen
    }

    /// Marks all changes so far as seen.
    pub fn mark_unchanged(&mut self) {
        self.seen = self.notifier.changes();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn listener_sees_each_change_once() {
        let notifier = ChangeNotifier::default();
        let mut listener = notifier.listen();
        assert!(listener.changed().now_or_never().is_none());
        notifier.notify();
        notifier.notify();
        assert!(listener.changed().now_or_never().is_some());
        assert!(listener.changed().now_or_never().is_none());
        notifier.notify();
        listener.mark_unchanged();
        let mut late = notifier.listen();
        let mut waiting = Box::pin(listener.changed());
        assert!(waiting.as_mut().now_or_never().is_none());
        notifier.notify();
        assert!(waiting.as_mut().now_or_never().is_some());
        assert!(late.changed().now_or_never().is_some());
    }
}

//! The places for the connections of a listener. If all are taken, an idle connection gives way.

use std::collections::HashMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{Id, JoinError, JoinSet};

use crate::listener::activity::Activity;

/// A connection that is idle for less probably has a request on its way, which closing would cut.
const IDLE_TIME_MIN: Duration = Duration::from_secs(1);

/// What a connection shares with its listener.
pub(crate) struct Place {
    pub(crate) activity: Activity,
    /// Changes or ends when the connection is to close after its requests in progress.
    pub(crate) closing: watch::Receiver<()>,
}

pub(crate) struct Places {
    max: usize,
    /// The connections that have a place, and those that have lost it and are still closing.
    tasks: JoinSet<()>,
    /// Dropping a sender closes its connection.
    taken: HashMap<Id, (Activity, watch::Sender<()>)>,
}

impl Places {
    pub(crate) fn new(max: usize) -> Places {
        Places { max, tasks: JoinSet::new(), taken: HashMap::new() }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.taken.len() >= self.max
    }

    /// Closes the connection that has been idle for longest. Returns whether there was one.
    pub(crate) fn close_idle(&mut self) -> bool {
        // An HTTP/2 connection keeps its file until the client confirms the end, or for seconds.
        if self.tasks.len() - self.taken.len() >= self.max.div_ceil(4) {
            return false;
        }
        let idle = self.taken.iter().filter_map(|(id, it)| Some((it.0.idle_since()?, *id)));
        let longest = idle.min_by_key(|(since, _)| *since);
        let longest = longest.filter(|(since, _)| since.elapsed() >= IDLE_TIME_MIN);
        longest.is_some_and(|(_, id)| self.taken.remove(&id).is_some())
    }

    /// Gives a place to the connection whose task `spawn` starts.
    pub(crate) fn take(&mut self, spawn: impl FnOnce(&mut JoinSet<()>, Place) -> Id) {
        let (activity, (close, closing)) = (Activity::new(), watch::channel(()));
        let id = spawn(&mut self.tasks, Place { activity: activity.clone(), closing });
        self.taken.insert(id, (activity, close));
    }

    /// Lets all connections close after their requests in progress.
    pub(crate) fn close_all(&mut self) {
        self.taken.clear();
    }

    /// Waits until a connection has ended. `None` if there is none.
    pub(crate) async fn join_next(&mut self) -> Option<Result<(), JoinError>> {
        let ended = self.tasks.join_next_with_id().await?;
        self.taken.remove(&ended.as_ref().map_or_else(JoinError::id, |(id, ())| *id));
        Some(ended.map(drop))
    }
}

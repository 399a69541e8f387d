//! The watches of buckets that a gateway serves.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dynkv_client::{Cursor, Watch, WatchEvent};
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::limits::{Budget, CONNECTIONS_DEFAULT};
use crate::problem::Problem;

const WATCHES_MAX: usize = 1000;

/// Larger values do not wait for memory: all watches might hold one meanwhile, uncounted.
const WAITING_BYTES_MAX: usize = 64 * 1024;

/// The places for watches, and the signal that ends them.
pub(crate) struct Watchers {
    places: Arc<Semaphore>,
    places_max: AtomicUsize,
    ended: watch::Sender<()>,
}

/// An event, and the cursor after it if that has changed.
pub(crate) type Watched = Result<(WatchEvent, Option<Cursor>), Problem>;

impl Watchers {
    pub(crate) fn new() -> Watchers {
        let places = Arc::new(Semaphore::new(WATCHES_MAX));
        Watchers { places, places_max: WATCHES_MAX.into(), ended: watch::Sender::new(()) }
    }

    /// Lowers the limit for a listener with few connections, before it serves: watches over HTTP/1
    /// must leave connections to other requests.
    pub(crate) fn fit(&self, connections_max: usize) {
        let fitting = connections_max.min(CONNECTIONS_DEFAULT) * WATCHES_MAX / CONNECTIONS_DEFAULT;
        let before = self.places_max.fetch_min(fitting, Ordering::Relaxed);
        self.places.forget_permits(before.saturating_sub(fitting));
    }

    /// The number of watches.
    pub(crate) fn count(&self) -> usize {
        self.places_max.load(Ordering::Relaxed).saturating_sub(self.places.available_permits())
    }

    /// Ends all watches. Otherwise a listener that stops would wait for them.
    pub(crate) fn end(&self) {
        self.ended.send_replace(());
    }

    /// The events of `watch`, up to the first error. Fails if the watch cannot start.
    ///
    /// The values of an event count against `budget` until the next event is asked for. If there is
    /// no room for them, the watch ends as overloaded, and can continue from its last cursor.
    pub(crate) async fn events(
        &self,
        mut watch: Watch,
        budget: &Budget,
    ) -> Result<impl Stream<Item = Watched> + Send + use<>, Problem> {
        let Ok(place) = self.places.clone().try_acquire_owned() else {
            let detail = format!("this gateway serves {} watches already", self.count());
            return Err(Problem::overloaded(detail));
        };
        let mut ended = self.ended.subscribe();
        let first = Ok((watch.next().await?, watch.position().cloned()));
        let rest = stream::unfold(Some((watch, budget.clone(), place, None)), async |state| {
            let (mut watch, budget, place, sent) = state?;
            drop(sent);
            let before = watch.position().cloned();
            Some(match next(&mut watch, &budget).await {
                Ok((event, part)) => {
                    let cursor = watch.position().filter(|now| Some(*now) != before.as_ref());
                    (Ok((event, cursor.cloned())), Some((watch, budget, place, part)))
                }
                Err(problem) => (Err(problem), None),
            })
        });
        Ok(stream::iter([first]).chain(rest).take_until(async move { ended.changed().await }))
    }
}

/// The next event, and the memory of its values.
async fn next(
    watch: &mut Watch,
    budget: &Budget,
) -> Result<(WatchEvent, Option<OwnedSemaphorePermit>), Problem> {
    let event = watch.next().await?;
    let WatchEvent::Change { fetched, .. } = &event else { return Ok((event, None)) };
    let part = match fetched.siblings.iter().map(|sibling| sibling.value.len()).sum() {
        bytes @ ..=WAITING_BYTES_MAX => budget.reserve(bytes).await?,
        bytes => budget.reserve_now(bytes)?,
    };
    Ok((event, Some(part)))
}

/// Lets `watch` continue from the cursor in `text`, unless that is empty.
pub(crate) fn from_cursor(watch: Watch, text: &str) -> Result<Watch, Problem> {
    if text.is_empty() {
        return Ok(watch);
    }
    let cursor = text.parse::<Cursor>().map_err(|error| Problem::invalid(error.to_string()))?;
    Ok(watch.cursor(cursor))
}

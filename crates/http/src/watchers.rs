//! The watches of buckets that a gateway serves.

use std::sync::Arc;

use dynkv_client::{Cursor, Watch, WatchEvent};
use futures_util::{Stream, StreamExt, stream};
use tokio::sync::{Semaphore, watch};

use crate::limits::CONNECTIONS_MAX;
use crate::problem::Problem;

/// The places for watches, and the signal that ends them.
pub(crate) struct Watchers {
    places: Arc<Semaphore>,
    places_max: usize,
    ended: watch::Sender<()>,
}

/// An event, and the cursor after it if that has changed.
pub(crate) type Watched = Result<(WatchEvent, Option<Cursor>), Problem>;

impl Watchers {
    pub(crate) fn new() -> Watchers {
        // 1,000 of 1,024: watches over HTTP/1 must leave connections to other requests.
        let places_max = *CONNECTIONS_MAX * 125 / 128;
        let places = Arc::new(Semaphore::new(places_max));
        Watchers { places, places_max, ended: watch::Sender::new(()) }
    }

    /// The number of watches.
    pub(crate) fn count(&self) -> usize {
        self.places_max - self.places.available_permits()
    }

    /// Ends all watches. Otherwise a listener that stops would wait for them.
    pub(crate) fn end(&self) {
        self.ended.send_replace(());
    }

    /// The events of `watch`, up to the first error. Fails if the watch cannot start.
    pub(crate) async fn events(
        &self,
        mut watch: Watch,
    ) -> Result<impl Stream<Item = Watched> + Send + use<>, Problem> {
        let Ok(place) = self.places.clone().try_acquire_owned() else {
            let detail = format!("this gateway serves {} watches already", self.places_max);
            return Err(Problem::overloaded(detail));
        };
        let mut ended = self.ended.subscribe();
        let first = Ok((watch.next().await?, watch.position().cloned()));
        let rest = stream::unfold(Some((watch, place)), async |state| {
            let (mut watch, place) = state?;
            let before = watch.position().cloned();
            Some(match watch.next().await {
                Ok(event) => {
                    let cursor = watch.position().filter(|now| Some(*now) != before.as_ref());
                    (Ok((event, cursor.cloned())), Some((watch, place)))
                }
                Err(error) => (Err(error.into()), None),
            })
        });
        Ok(stream::iter([first]).chain(rest).take_until(async move { ended.changed().await }))
    }
}

/// Lets `watch` continue from the cursor in `text`, unless that is empty.
pub(crate) fn from_cursor(watch: Watch, text: &str) -> Result<Watch, Problem> {
    if text.is_empty() {
        return Ok(watch);
    }
    let cursor = text.parse::<Cursor>().map_err(|error| Problem::invalid(error.to_string()))?;
    Ok(watch.cursor(cursor))
}

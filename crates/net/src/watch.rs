//! The one watch of a connection: it sends the probes, and wakes the requests that wait.
//!
//! [`Silence`] has its rules. A connection that no request watches sends no probes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::call_stream::{CallStream, CallStreams};
use crate::silence::{LOOK_PERIOD, Liveness, Signs, Silence};
use crate::wire::Lane;

/// A node that has not reacted stays watched for this long after the latest question about it. So
/// callers that give up early still find a silent node, and notice its return.
const LINGER: Duration = Duration::from_secs(1);

/// The state that the watches of a connection share with its task.
pub(crate) struct Watched {
    quinn: quinn::Connection,
    streams: CallStreams,
    state: Mutex<State>,
    begun: Notify,
    changed: Notify,
}

#[derive(Default)]
struct State {
    watches: usize,
    /// The time since the latest watch, or the latest question about an unsteady node.
    unwanted: Duration,
    /// `None` while the task rests.
    silence: Option<Silence>,
    liveness: Liveness,
}

impl Watched {
    pub(crate) fn start(quinn: quinn::Connection, streams: CallStreams) -> Arc<Watched> {
        let watched = Arc::new(Watched {
            quinn,
            streams,
            state: Mutex::default(),
            begun: Notify::new(),
            changed: Notify::new(),
        });
        tokio::spawn(watched.clone().run());
        watched
    }

    async fn run(self: Arc<Self>) {
        let watch = async {
            loop {
                self.begun.notified().await;
                sleep(LOOK_PERIOD).await;
                while self.on_timer() {
                    sleep(LOOK_PERIOD).await;
                }
            }
        };
        tokio::select! {
            biased;
            _ = self.quinn.closed() => {}
            () = watch => {}
        }
        // The calls fail first, because they can tell whether they were sent.
        sleep(LOOK_PERIOD).await;
        let mut state = self.state.lock();
        state.silence = None;
        self.publish(&mut state, Liveness::Gone);
    }

    /// Looks at the node. Returns whether a further look is needed.
    fn on_timer(&self) -> bool {
        let mut state = self.state.lock();
        self.look(&mut state);
        state.unwanted += LOOK_PERIOD;
        if state.watches > 0 {
            state.unwanted = Duration::ZERO;
        } else if state.unwanted >= LINGER || state.silence.is_none_or(|it| it.is_settled()) {
            state.silence = None;
            self.publish(&mut state, Liveness::Steady);
        }
        state.silence.is_some()
    }

    fn look(&self, state: &mut State) {
        let Some(silence) = &mut state.silence else { return };
        if silence.look(self.signs(), Instant::now()) {
            self.probed().probe();
        }
        let liveness = silence.liveness();
        self.publish(state, liveness);
    }

    /// The stream that carries the probes.
    fn probed(&self) -> &CallStream {
        &self.streams[usize::from(Lane::Small.byte())]
    }

    /// The shortest round trip so far, or since the route has become long.
    pub(crate) fn rtt_min(&self) -> Duration {
        let rtt = self.quinn.rtt();
        let long = self.probed().route().on_estimate(rtt);
        long.max(self.quinn.min_rtt())
    }

    fn publish(&self, state: &mut State, liveness: Liveness) {
        if std::mem::replace(&mut state.liveness, liveness) != liveness {
            self.changed.notify_waiters();
        }
    }

    pub(crate) fn signs(&self) -> Signs {
        let stats = self.quinn.stats();
        Signs {
            answers: self.streams.iter().map(|stream| stream.signs_of_life()).sum(),
            acks: if self.streams[0].is_direct() { 0 } else { stats.frame_rx.acks },
            rtt: stats.path.rtt,
            rtt_min: self.rtt_min(),
        }
    }

    pub(crate) fn liveness(&self) -> Liveness {
        let mut state = self.state.lock();
        if state.liveness != Liveness::Steady {
            state.unwanted = Duration::ZERO;
            // The node may have just returned, or this process may have been paused.
            self.look(&mut state);
        }
        state.liveness
    }

    pub(crate) fn watch(self: &Arc<Self>) -> LivenessWatch {
        let mut state = self.state.lock();
        state.watches += 1;
        state.unwanted = Duration::ZERO;
        if state.silence.is_none() && state.liveness == Liveness::Steady {
            state.silence = Some(Silence::new(self.signs(), Instant::now()));
            self.begun.notify_one();
        }
        LivenessWatch(self.clone())
    }
}

/// Keeps a node [watched](crate::Connection::watch) until it is dropped.
pub struct LivenessWatch(Arc<Watched>);

impl LivenessWatch {
    /// How the node reacts. The node of a closed connection is gone.
    pub fn liveness(&self) -> Liveness {
        self.0.liveness()
    }

    /// Waits until the node's liveness is one of those that are wanted, and returns it.
    pub async fn until(&self, is_wanted: impl Fn(Liveness) -> bool) -> Liveness {
        loop {
            let changed = self.0.changed.notified();
            let liveness = self.liveness();
            if is_wanted(liveness) {
                return liveness;
            }
            changed.await;
        }
    }

    /// Waits until the node is silent. One that is silent already gets the whole time once more,
    /// because a cut may have ended a moment ago. One that reacts in this time must afterwards
    /// reach the liveness `later`.
    pub async fn until_silent(&self, later: Liveness) {
        sleep(self.0.signs().silent_after()).await;
        if self.liveness() < Liveness::Silent {
            self.until(|liveness| liveness >= later).await;
        }
    }
}

impl Drop for LivenessWatch {
    fn drop(&mut self) {
        self.0.state.lock().watches -= 1;
    }
}

//! The clients of one operation of the table, and the rules for their answers.

use std::{cell, fmt, time::Duration};

use dynkv_client::{Client, Error};
use dynkv_proto::Outcome;
use dynkv_ring::{NodeId, Position, Ring};
use tokio::time::{Instant, sleep};

use super::{Fault, Layout, Row, faults::RESTARTS};

/// The longest wait for the answer to a request.
pub(super) const REQUEST_MAX: Duration = Duration::from_millis(300);

/// Operations repeat quickly until the other nodes have noticed the fault, and slowly from then on.
const QUICK: (Duration, Duration) = (Duration::from_millis(90), Duration::from_secs(4));
const SLOW: (Duration, Duration) = (Duration::from_millis(700), Duration::from_secs(24));

/// A request that was sent this soon after a node has failed could not have avoided the node.
const UNNOTICED: Duration = Duration::from_millis(50);

/// Buckets with the default quorums, and with strict ones.
pub(super) const BUCKETS: [&str; 2] = ["plain", "strict"];

/// The verdict on one operation under one fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cell {
    /// All answers were right and in time.
    Right {
        /// The longest wait.
        longest: Duration,
        /// Whether a request that cannot be repeated met the failure, and had an unknown outcome.
        had_unknown: bool,
    },
    /// The operation needs the sick member, and has named it in time.
    Named,
    /// The row does not judge the operation, for this reason.
    Skipped(&'static str),
    /// An answer was wrong, late or missing.
    Failed(String),
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cell::Right { longest, had_unknown } => {
                write!(f, "{}{}", longest.as_millis(), if *had_unknown { "?" } else { "" })
            }
            Cell::Named => f.write_str("named"),
            Cell::Skipped(_) => f.write_str("-"),
            Cell::Failed(_) => f.write_str("FAIL"),
        }
    }
}

/// The result of a step. The error says what was wrong.
pub(super) type Judged<T = ()> = Result<T, String>;

/// The clients of one operation, and the record of their waits.
pub(super) struct Probe {
    pub(super) row: Row,
    /// The factor for all limits.
    pub(super) slowness: u32,
    pub(super) clients: Vec<Client>,
    pub(super) sick: Vec<NodeId>,
    /// When the fault begins.
    pub(super) onset: Instant,
    /// The ring before the fault.
    ring: Ring,
    longest: cell::Cell<Duration>,
    had_unknown: cell::Cell<bool>,
    has_named: cell::Cell<bool>,
}

impl Probe {
    pub(super) fn new(
        row: Row,
        slowness: u32,
        clients: Vec<Client>,
        sick: Vec<NodeId>,
        onset: Instant,
    ) -> Probe {
        let ring = clients[0].view().ring().clone();
        let (longest, had_unknown, has_named) = Default::default();
        Probe { row, slowness, clients, sick, onset, ring, longest, had_unknown, has_named }
    }

    pub(super) fn client(&self) -> &Client {
        &self.clients[0]
    }

    /// The bucket and the key for a round. The sick member is a replica of the key as the layout
    /// says.
    pub(super) fn key(&self, name: &str, round: usize) -> (&'static str, String) {
        let bucket = BUCKETS[round % BUCKETS.len()];
        let fits = |key: &String| {
            let homes = self.ring.replicas(Position::of(bucket, key.as_bytes()));
            homes.iter().any(|home| self.sick.contains(home))
                == (self.row.layout != Layout::Unrelated)
        };
        let mut keys = (0..1_000).map(|nth| format!("{name}-{round}-{nth}"));
        (bucket, keys.find(fits).expect("each layout has such partitions"))
    }

    /// Repeats `round` until the fault has lasted long enough. `rarity` multiplies the pauses.
    pub(super) async fn repeat(
        &self,
        rarity: u32,
        mut round: impl AsyncFnMut(usize) -> Judged,
    ) -> Judged {
        for number in 0.. {
            round(number).await?;
            let lasted = self.onset.elapsed();
            let Some((pause, _)) = [QUICK, SLOW].into_iter().find(|(_, until)| lasted < *until)
            else {
                break;
            };
            sleep(pause * rarity).await;
        }
        Ok(())
    }

    /// Records a wait that began at `since` and ends now.
    pub(super) fn waited(&self, what: &str, since: Instant, limit: Duration) -> Judged {
        let (waited, limit) = (since.elapsed(), limit * self.slowness);
        self.longest.set(self.longest.get().max(waited));
        expect(waited <= limit, || format!("{} took {waited:?}", self.at(what, since)))
    }

    /// A step with its time, counted from the beginning of the fault.
    pub(super) fn at(&self, what: &str, time: Instant) -> String {
        let ms = (time - self.onset).as_millis() as i64 - (self.onset - time).as_millis() as i64;
        format!("{what} at {ms} ms")
    }

    /// The result of a request, which must arrive in time.
    pub(super) async fn answer<T>(
        &self,
        what: &str,
        request: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Judged<Result<T, Error>> {
        let sent = Instant::now();
        let result = request.await;
        self.waited(what, sent, REQUEST_MAX).map_err(|late| match &result {
            Ok(_) => late,
            Err(error) => format!("{late}: {error}"),
        })?;
        Ok(result)
    }

    /// The result of a request, which must succeed in time.
    pub(super) async fn done<T>(
        &self,
        what: &str,
        request: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Judged<T> {
        let sent = Instant::now();
        let result = self.answer(what, request).await?;
        result.map_err(|error| format!("{}: {error}", self.at(what, sent)))
    }

    /// Like [`answer`](Probe::answer), for a request that the client cannot repeat. `None` if its
    /// outcome is unknown, which is right only if the sick member has failed while it had the
    /// request, or if all disks are sick.
    pub(super) async fn at_most_once<T>(
        &self,
        what: &str,
        request: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Judged<Option<Result<T, Error>>> {
        let sent = Instant::now();
        match self.answer(what, request).await? {
            Err(error) if error.outcome() == Outcome::Unknown => {
                let is_excused = self.meets_failure(sent) || self.row.fault == Fault::ReadsSlow;
                expect(is_excused, || format!("{}: {error}", self.at(what, sent)))?;
                self.had_unknown.set(true);
                Ok(None)
            }
            result => Ok(Some(result)),
        }
    }

    /// Whether the sick member has failed shortly before `sent`, or since.
    pub(super) fn meets_failure(&self, sent: Instant) -> bool {
        let period = RESTARTS.0 + RESTARTS.1;
        let restarts = match self.row.fault {
            Fault::Restarting => self.onset.elapsed().div_duration_f64(period) as u32,
            // It stops again and again.
            Fault::Starved => return true,
            _ => 0,
        };
        (sent - UNNOTICED..=Instant::now()).contains(&(self.onset + period * restarts))
    }

    /// Accepts the refusal or the wait of an operation that needs the sick member, if `reason`
    /// names that member.
    pub(super) fn needs_member(&self, reason: &str) -> Judged {
        self.has_named.set(true);
        let is_named = self.sick.iter().any(|node| reason.contains(node.as_str()));
        expect(is_named, || format!("the sick member is not named: {reason}"))
    }

    pub(super) fn verdict(&self, judged: Judged) -> Cell {
        match judged {
            Err(what) => Cell::Failed(what),
            Ok(()) if self.has_named.get() => Cell::Named,
            Ok(()) => {
                Cell::Right { longest: self.longest.get(), had_unknown: self.had_unknown.get() }
            }
        }
    }

    /// Compares a result with the right one.
    pub(super) fn same<T: PartialEq + fmt::Debug>(&self, what: &str, found: T, right: T) -> Judged {
        expect(found == right, || {
            format!("{}: {found:?}, not {right:?}", self.at(what, Instant::now()))
        })
    }
}

/// Fails with the text of `what` unless `holds`.
pub(super) fn expect(holds: bool, what: impl FnOnce() -> String) -> Judged {
    if holds { Ok(()) } else { Err(what()) }
}

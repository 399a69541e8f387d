//! Decides when a node is quiet or silent, and when it gets a probe. No I/O, no clock.
//!
//! A node answers a probe on its request thread, and without its disk. So a node with a slow disk
//! or a long queue stays steady, but one whose request thread is blocked falls silent.
//!
//! Invariant: a node is silent only after this process has listened in vain for the whole limit.
//! Otherwise a client that wakes from a pause would leave all nodes before it reads their answers.
//!
//! Users need only [`Liveness`]. The client's specification uses the rest.

use std::time::Duration;

use tokio::time::Instant;

use crate::slack::slack;

/// The time between two looks at a watched connection.
pub const LOOK_PERIOD: Duration = Duration::from_millis(5);

/// After a longer gap between two looks, this process may have datagrams that it has not read.
pub const OWN_PAUSE: Duration = Duration::from_millis(20);

/// A probe follows after this time without a sign of life, plus up to two round trips.
const PROBE_AFTER: Duration = Duration::from_millis(10);

/// A node is silent after four round trips without a sign of life, within these bounds.
pub const SILENT_MIN: Duration = Duration::from_millis(75);
/// The upper bound does not hold for a far node. A stall enters QUIC's estimate of the round trip,
/// so without the bound the next stall would be noticed seconds late.
const SILENT_MAX: Duration = Duration::from_millis(120);
const SILENT_ROUND_TRIPS: u32 = 4;

/// A quiet node is steady again when it has reacted for this long. A starved one never has.
const STEADY_AFTER: Duration = Duration::from_millis(15);

/// QUIC delays an acknowledgement by up to 25 ms. One after a longer gap is no sign of life,
/// because a node that receives nothing repeats its old acknowledgements.
const ACK_WITHIN: Duration = Duration::from_millis(35);

/// How a [watched](crate::Connection::watch) node reacts, from good to bad.
///
/// The times are those of a near node. They grow with the round trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Liveness {
    /// It reacts, or nothing is known of it.
    #[default]
    Steady,
    /// It has not reacted for 20 ms, and not steadily since. A busy machine is often quiet.
    Quiet,
    /// It reacts now and then, but has not been steady for 112 ms: it is starved, or loses packets.
    Faltering,
    /// It has not reacted for 75 ms: it is down, paused or cut off.
    Silent,
    /// It has not reacted for 150 ms, which lost packets hardly explain.
    Gone,
}

/// The counts and round trips of a connection at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct Signs {
    /// Grows whenever a part of an answer arrives.
    pub answers: u64,
    /// Grows with each acknowledgement of QUIC. During an upload, nothing else may arrive.
    pub acks: u64,
    /// The estimate of the round trip.
    pub rtt: Duration,
    /// The shortest round trip so far, or since the route has become long.
    pub rtt_min: Duration,
}

impl Signs {
    /// The time without a sign of life after which the node is silent.
    pub(crate) fn silent_after(&self) -> Duration {
        let longest = SILENT_MAX.max(self.rtt_min * SILENT_ROUND_TRIPS);
        (self.rtt * SILENT_ROUND_TRIPS).clamp(SILENT_MIN, longest) + slack()
    }

    fn probe_after(&self) -> Duration {
        // The stalls of a starved node must not pass for its round trip.
        let travel = (self.rtt * 2).min(LOOK_PERIOD.max(self.rtt_min * 2));
        PROBE_AFTER + (travel + slack()).min(self.silent_after() / 3)
    }
}

/// The signs of life of one node, since a watch has begun.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    looked_at: Instant,
    /// The round trips are those from before the node fell quiet, because its stalls inflate them.
    signs: Signs,
    /// The time since the latest sign of life, and that since the latest probe.
    unheard: Duration,
    unprobed: Duration,
    /// The time since the latest answer or acknowledgement, even one that is no sign of life.
    unacked: Duration,
    /// `None` while the node is steady.
    spell: Option<Spell>,
}

/// The time since a node was last steady.
#[derive(Clone, Copy, Debug, Default)]
struct Spell {
    length: Duration,
    /// The number of gaps in which the node was quiet, and the time since the end of the latest.
    gaps: u32,
    since_gap: Duration,
}

impl Silence {
    /// Begins with a node that counts as just heard.
    pub fn new(signs: Signs, now: Instant) -> Silence {
        Silence {
            looked_at: now,
            signs,
            unheard: Duration::ZERO,
            unprobed: Duration::ZERO,
            unacked: Duration::ZERO,
            spell: None,
        }
    }

    /// Takes note of the present signs. Returns whether to send a probe.
    ///
    /// Probes are repeated, because each further packet lets QUIC find a lost one sooner.
    pub fn look(&mut self, signs: Signs, now: Instant) -> bool {
        let probe_after = self.signs.probe_after();
        let quiet_after = 2 * probe_after;
        let elapsed = now.saturating_duration_since(self.looked_at);
        let listened = if elapsed > OWN_PAUSE { LOOK_PERIOD } else { elapsed };
        let was_quiet = self.unheard >= quiet_after;
        if let Some(spell) = &mut self.spell {
            spell.length += listened;
            spell.since_gap = if was_quiet { Duration::ZERO } else { spell.since_gap + listened };
        }
        let has_acked = signs.acks != self.signs.acks;
        let is_heard = signs.answers != self.signs.answers
            || has_acked && self.unacked < probe_after + ACK_WITHIN;
        let is_steady = is_heard && self.spell.is_none_or(|spell| spell.since_gap >= STEADY_AFTER);
        if is_steady || elapsed > self.signs.silent_after() {
            *self = Silence::new(signs, now);
            return false;
        }
        self.looked_at = now;
        self.signs = Signs { answers: signs.answers, acks: signs.acks, ..self.signs };
        self.unacked = if has_acked || is_heard { Duration::ZERO } else { self.unacked + listened };
        self.unheard = if is_heard { Duration::ZERO } else { self.unheard + listened };
        self.unprobed += listened;
        let is_quiet = self.unheard >= quiet_after;
        if is_quiet && !was_quiet {
            self.spell.get_or_insert(Spell { length: self.unheard, ..Spell::default() }).gaps += 1;
        }
        // Only a dense row of probes lets a node become steady whose round trip has grown.
        let pause = if self.spell.is_some() && !is_quiet { LOOK_PERIOD } else { probe_after };
        let is_probe_due = self.unprobed >= pause;
        if is_probe_due {
            self.unprobed = Duration::ZERO;
        }
        is_probe_due
    }

    /// The verdict at the latest look.
    pub fn liveness(&self) -> Liveness {
        let Some(spell) = self.spell else { return Liveness::Steady };
        let silent_after = self.signs.silent_after();
        if self.unheard >= 2 * silent_after - slack() {
            Liveness::Gone
        } else if self.unheard >= silent_after {
            Liveness::Silent
        } else if spell.gaps > 1 && spell.length >= silent_after * 3 / 2 {
            Liveness::Faltering
        } else {
            Liveness::Quiet
        }
    }

    /// Whether the latest look has found a steady node that has reacted.
    pub fn is_settled(&self) -> bool {
        self.unheard.is_zero() && self.spell.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::{Liveness::*, *};

    /// Looks at these times in ms, and returns each change of the verdict. `counts` gives the
    /// answers and the acknowledgements up to a time.
    fn changes(
        rtt_ms: u64,
        looks: impl Iterator<Item = u64>,
        counts: impl Fn(u64) -> (u64, u64),
    ) -> Vec<(u64, Liveness)> {
        let begun = Instant::now();
        let rtt = Duration::from_millis(rtt_ms);
        let mut silence = Silence::new(Signs { rtt, rtt_min: rtt, ..Signs::default() }, begun);
        let mut changes = vec![(0, Steady)];
        for ms in looks {
            let (answers, acks) = counts(ms);
            let signs = Signs { answers, acks, rtt, rtt_min: rtt };
            silence.look(signs, begun + Duration::from_millis(ms));
            changes.push((ms, silence.liveness()));
        }
        changes.dedup_by_key(|(_, liveness)| *liveness);
        changes.split_off(1)
    }

    fn second() -> impl Iterator<Item = u64> {
        (5..1000).step_by(5)
    }

    #[test]
    fn silence_counts_from_the_latest_answer() {
        let until_100 = |ms: u64| (ms.min(100), 0);
        assert_eq!(changes(0, second(), until_100), [(120, Quiet), (175, Silent), (250, Gone)]);
        assert_eq!(changes(80, second(), until_100), [(335, Quiet), (420, Silent), (740, Gone)]);
    }

    #[test]
    fn one_short_stall_is_only_quiet() {
        let from_75 = |ms: u64| (ms.saturating_sub(74), 0);
        assert_eq!(changes(0, second(), from_75), [(20, Quiet), (90, Steady)]);
    }

    #[test]
    fn starved_node_falters_and_is_never_silent() {
        assert_eq!(changes(0, second(), |ms| (ms / 52, 0)), [(20, Quiet), (115, Faltering)]);
    }

    #[test]
    fn only_timely_acknowledgements_count() {
        assert_eq!(changes(0, second(), |ms| (0, ms / 15)), []);
        let repeated = |ms: u64| (0, (ms / 26 + 1).ilog2().into());
        assert_eq!(changes(0, second(), repeated), [(20, Quiet), (105, Silent), (180, Gone)]);
    }

    #[test]
    fn upload_is_steady_again_after_a_gap() {
        let from_60 = |ms: u64| (0, ms.saturating_sub(59));
        assert_eq!(changes(0, second(), from_60), [(20, Quiet), (80, Steady)]);
    }

    #[test]
    fn node_with_a_longer_round_trip_becomes_steady() {
        for delay_ms in 1..200 {
            let begun = Instant::now();
            let mut silence = Silence::new(Signs::default(), begun);
            let mut probes = Vec::new();
            let is_settled = second().any(|ms| {
                let answers = probes.iter().filter(|sent| **sent + delay_ms <= ms).count() as u64;
                let now = begun + Duration::from_millis(ms);
                if silence.look(Signs { answers, ..Signs::default() }, now) {
                    probes.push(ms);
                }
                assert_ne!(silence.liveness(), Faltering, "{delay_ms}");
                silence.is_settled()
            });
            assert!(is_settled, "{delay_ms}");
        }
    }

    #[test]
    fn own_pause_is_no_silence() {
        assert_eq!(changes(0, [5, 70, 500, 505].into_iter(), |_| (0, 0)), []);
        let looks = second().take(15).chain([500]);
        assert_eq!(changes(0, looks, |_| (0, 0)), [(20, Quiet), (75, Silent), (500, Steady)]);
    }
}

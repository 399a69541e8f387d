//! The emptyings that may still be running (`docs/internals/protocols/late-attempts.md`).
//!
//! Invariant: this node confirms a ticket only if no later run over the same keys has ended here.
//! To forget a ticket is always safe, so the tickets are kept in memory.

use std::collections::VecDeque;

use dynkv_proto::{
    EmptyingStep, Failure, FailureCode, KEY_BYTES_MAX, TrackEmptying, TrackEmptyingReply,
    check_bucket_name,
};
use dynkv_vclock::HybridTime;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;

/// Beyond this number of runs that have not ended as complete, the oldest is forgotten.
const RUNS_MAX: usize = 1024;

struct Run {
    ticket: u64,
    bucket: String,
    prefix: Vec<u8>,
    is_flush: bool,
    is_overtaken: bool,
}

/// The runs in the order in which they have begun.
pub(crate) struct Emptyings {
    runs: Mutex<VecDeque<Run>>,
    /// Counts the runs that are forgotten at [`RUNS_MAX`].
    forgotten: Counter,
}

impl Emptyings {
    pub(crate) fn new(forgotten: Counter) -> Emptyings {
        Emptyings { runs: Mutex::default(), forgotten }
    }

    /// `random` draws a ticket, which no earlier process of this node may have given out.
    /// `stamp` draws a timestamp, as for a write.
    pub(super) fn track(
        &self,
        request: TrackEmptying,
        random: impl FnOnce() -> u64,
        stamp: impl FnOnce() -> HybridTime,
    ) -> Result<TrackEmptyingReply, Failure> {
        let TrackEmptying { step, bucket, prefix, ticket, is_flush, .. } = request;
        let invalid = |message: String| Failure::not_done(FailureCode::Invalid, message);
        check_bucket_name(&bucket).map_err(|error| invalid(error.to_string()))?;
        if prefix.len() > KEY_BYTES_MAX as usize {
            return Err(invalid(format!("a prefix has at most {KEY_BYTES_MAX} bytes")));
        }
        let mut runs = self.runs.lock();
        let at = runs.iter().position(|run| Some(run.ticket) == ticket);
        let is_covered = |run: &Run| {
            run.bucket == bucket && run.prefix.starts_with(&prefix) && (run.is_flush || !is_flush)
        };
        let mut reply = TrackEmptyingReply::default();
        match (step, at) {
            (EmptyingStep::Begin, _) => {
                if runs.len() == RUNS_MAX {
                    runs.pop_front();
                    self.forgotten.inc();
                }
                let ticket = random();
                runs.push_back(Run {
                    ticket,
                    bucket,
                    prefix: prefix.to_vec(),
                    is_flush,
                    is_overtaken: false,
                });
                reply.ticket = Some(ticket);
                reply.time = is_flush.then(stamp);
            }
            (EmptyingStep::End, Some(at)) => {
                runs.remove(at);
                for earlier in runs.iter_mut().take(at) {
                    earlier.is_overtaken |= is_covered(earlier);
                }
            }
            // Any of these runs may have begun before the one that has ended.
            (EmptyingStep::End, None) => runs.retain(|run| !is_covered(run)),
            (_, Some(at)) => {
                reply.ticket = ticket;
                reply.is_overtaken = runs[at].is_overtaken;
            }
            (_, None) => {}
        }
        Ok(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use EmptyingStep::{Ask, Begin, End};

    /// The ticket of a run is its number. Those from 10,000 on are of a `FLUSHDB`.
    fn track(all: &Emptyings, step: EmptyingStep, keys: &str, number: u64) -> &'static str {
        let (bucket, prefix) = keys.split_once('/').unwrap();
        let mut request = TrackEmptying::new(step, bucket, prefix.to_owned().into());
        request.ticket = Some(number);
        request.is_flush = number >= 10_000;
        let reply = all.track(request, || number, HybridTime::default).unwrap();
        match (reply.ticket, reply.is_overtaken) {
            (None, _) => "forgotten",
            (Some(_), false) => "running",
            (Some(_), true) => "overtaken",
        }
    }

    const RUNS: [&str; 6] = ["b/", "b/x", "b/xy", "c/x", "b/x", "b/x"];

    fn after_end_of(number: u64) -> String {
        let all = Emptyings::new(Counter::default());
        (0..).zip(RUNS).for_each(|(number, keys)| _ = track(&all, Begin, keys, number));
        track(&all, End, "b/x", number);
        Vec::from_iter((0..).zip(RUNS).map(|(number, keys)| track(&all, Ask, keys, number)))
            .join(" ")
    }

    #[test]
    fn end_overtakes_the_earlier_runs_that_it_covers() {
        assert_eq!(after_end_of(4), "running overtaken overtaken running forgotten running");
    }

    #[test]
    fn end_of_an_unknown_run_voids_all_that_it_covers() {
        assert_eq!(after_end_of(9), "running forgotten forgotten running forgotten forgotten");
    }

    #[test]
    fn flush_overtakes_no_other_emptying() {
        let all = Emptyings::new(Counter::default());
        let numbers = [1, 10_000, 10_001, 10_002, 2];
        for number in numbers {
            track(&all, Begin, "b/", number);
        }
        let states = || numbers.map(|number| track(&all, Ask, "b/", number)).join(" ");
        track(&all, End, "b/", 10_001);
        assert_eq!(states(), "running overtaken forgotten running running");
        track(&all, End, "b/", 2);
        assert_eq!(states(), "overtaken overtaken forgotten overtaken forgotten");
    }

    #[test]
    fn oldest_run_is_forgotten_at_the_limit() {
        let all = Emptyings::new(Counter::default());
        (0..=RUNS_MAX as u64).for_each(|number| _ = track(&all, Begin, "b/", number));
        assert_eq!([0, 1].map(|number| track(&all, Ask, "b/", number)), ["forgotten", "running"]);
        assert_eq!(all.forgotten.get(), 1);
    }
}

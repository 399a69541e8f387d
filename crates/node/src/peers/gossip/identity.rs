//! Decides which process continues if several run as the same node.
//!
//! `docs/internals/protocols/membership.md` explains why this is safe. A run is one process from
//! start to end.

use std::time::Duration;

use dynkv_gossip::Stamp;

/// After this time in contact with the cluster, a run assumes that any other run of its id is
/// newer. It would know an older run by now, because nodes name it in their first exchange with
/// this one.
pub(crate) const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// The shortest time between two reactions of a run. Two runs that have both just started outbid
/// each other in turn until one of them may reject the other.
pub(crate) const OUTBID_EVERY: Duration = Duration::from_secs(1);

/// What a run knows of itself.
#[derive(Debug)]
pub(crate) struct Identity {
    /// Random, drawn at the start. So only a run that has heard of this one can reject it.
    nonce: u64,
    /// When the first exchange with another node ended.
    contact: Option<Duration>,
    /// When this run last took a greater incarnation.
    outbid: Option<Duration>,
}

/// The reaction to another run of this node's id that has a greater incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The other run is probably older, and has ended: take a greater incarnation.
    Outbid,
    /// The other run is newer: take a greater incarnation, and demand that the other run stops.
    Reject,
    /// The other run is alive and older, and has rejected this one: stop serving.
    Refuse,
    /// This run has reacted less than [`OUTBID_EVERY`] ago: wait.
    Later,
}

impl Identity {
    pub(crate) fn new(nonce: u64) -> Identity {
        Identity { nonce, contact: None, outbid: None }
    }

    /// Notes the end of an exchange with another node.
    pub(crate) fn contacted(&mut self, now: Duration) {
        self.contact.get_or_insert(now);
    }

    /// Notes that this run has taken a greater incarnation.
    pub(crate) fn outbid(&mut self, now: Duration) {
        self.outbid = Some(now);
    }

    pub(crate) fn judge(&self, other: Stamp, now: Duration) -> Verdict {
        if other.rejects.is_some_and(|rejected| rejected.nonce == self.nonce) {
            return Verdict::Refuse;
        }
        if self.outbid.is_some_and(|at| now.saturating_sub(at) < OUTBID_EVERY) {
            return Verdict::Later;
        }
        if other.incarnation.is_placeholder() {
            // A node's record of an earlier run, which has ended.
            return Verdict::Outbid;
        }
        if self.is_settled(now) { Verdict::Reject } else { Verdict::Outbid }
    }

    /// Whether this run has been in contact with the cluster for [`SETTLED_AFTER`].
    pub(crate) fn is_settled(&self, now: Duration) -> bool {
        self.contact.is_some_and(|at| now.saturating_sub(at) >= SETTLED_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use dynkv_gossip::Incarnation;

    use super::*;

    const ME: u64 = 77;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn check(
        contact: Option<u64>,
        outbid: Option<u64>,
        rejects: Option<u64>,
        now: u64,
        expected: Verdict,
    ) {
        let mut identity = Identity::new(ME);
        if let Some(at) = contact {
            identity.contacted(seconds(at));
            identity.contacted(seconds(at + 1));
        }
        if let Some(at) = outbid {
            identity.outbid(seconds(at));
        }
        let other = Stamp {
            incarnation: Incarnation { boot: 9, nonce: 1 },
            version: 1,
            rejects: rejects.map(|nonce| Incarnation { boot: 8, nonce }),
            suspected: false,
        };
        let verdict = identity.judge(other, seconds(now));
        assert_eq!(
            verdict, expected,
            "contact {contact:?}, outbid {outbid:?}, rejects {rejects:?}, now {now}"
        );
    }

    #[test]
    fn older_run_rejects_newer_one() {
        // A run that has just started takes the other one for its predecessor.
        check(None, None, None, 0, Verdict::Outbid);
        check(Some(0), None, None, 4, Verdict::Outbid);
        // Time without contact does not count.
        check(None, None, None, 1000, Verdict::Outbid);
        // After 5 s of contact, it takes the other one for a newer run.
        check(Some(5), None, None, 10, Verdict::Reject);
        // It does not matter whether the other run has rejected a third one.
        check(None, None, Some(5), 0, Verdict::Outbid);
        check(Some(0), None, Some(5), 60, Verdict::Reject);
        // A rejected run stops, whatever its age.
        check(None, None, Some(ME), 0, Verdict::Refuse);
        check(Some(0), Some(60), Some(ME), 60, Verdict::Refuse);
        // A placeholder is not a live run, so there is nothing to reject.
        let placeholder = Stamp {
            incarnation: Incarnation { boot: 9, nonce: 0 },
            version: 0,
            rejects: None,
            suspected: false,
        };
        let mut settled = Identity::new(ME);
        settled.contacted(seconds(0));
        assert_eq!(settled.judge(placeholder, seconds(60)), Verdict::Outbid);
        // A run reacts at most once a second.
        check(Some(0), Some(60), None, 60, Verdict::Later);
        check(Some(0), Some(60), None, 61, Verdict::Reject);
        check(Some(0), Some(3), None, 4, Verdict::Outbid);
    }
}

//! The requests with an expiry, a condition or a map, and their answers.

use std::{collections::BTreeMap, sync::Arc};

use dynkv_client::{Error, Fetched, MapContext, Sibling, Stored};
use dynkv_proto::{ChangeId, Element, FailureCode, Outcome, parse_dot};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{data::Life, history::Key, report::Coverage};

/// The requests of all sessions.
pub type Journal = Arc<Mutex<Requests>>;

/// Requests by key.
#[derive(Debug, Default)]
pub struct Requests {
    pub(super) of_key: BTreeMap<Key, OfKey>,
    /// The last number used for a value. Each has its own.
    pub(super) serial: i64,
}

#[derive(Debug, Default)]
pub(super) struct OfKey {
    pub(super) writes: Vec<Write>,
    pub(super) reads: Vec<Read>,
    /// They add and replace nothing. What they return is among the reads.
    pub(super) touches: Vec<Write>,
    /// The number of increments of each field.
    pub(super) increments: BTreeMap<String, u32>,
    /// The outcomes of updates, if the key is a counter.
    pub(super) counts: Vec<Answer>,
}

/// What a client knows of its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Done { at: Instant, possible_duplicate: bool },
    NotDone(Option<FailureCode>),
    Unknown,
}

impl Answer {
    pub(super) fn of(result: Result<&Stored, &Error>) -> Answer {
        Answer::with(result.map(|stored| stored.possible_duplicate))
    }

    /// A success says whether the write may have taken effect twice.
    pub(super) fn with(result: Result<bool, &Error>) -> Answer {
        match result {
            Ok(possible_duplicate) => Answer::Done { at: Instant::now(), possible_duplicate },
            Err(error) if error.outcome() == Outcome::NotDone => Answer::NotDone(error.code()),
            Err(_) => Answer::Unknown,
        }
    }

    pub(super) fn done_at(self) -> Option<Instant> {
        match self {
            Answer::Done { at, .. } => Some(at),
            _ => None,
        }
    }

    pub(super) fn is_refusal(self) -> bool {
        matches!(self, Answer::NotDone(_))
    }
}

/// A put, a delete, a touch or a change of a map, with all its repetitions.
#[derive(Clone, Debug)]
pub(super) struct Write {
    /// The names of the new value or elements; see [`Seen::name`].
    pub(super) adds: Vec<String>,
    /// What its client has read and wants gone. For a conditional write, also what it expects.
    pub(super) replaces: Vec<Seen>,
    pub(super) ttl_ms: Option<u64>,
    pub(super) is_conditional: bool,
    pub(super) change: Option<Change>,
    pub(super) began_at: Instant,
    pub(super) has_ended: bool,
    pub(super) answer: Answer,
}

impl Write {
    /// A plain write that begins now.
    pub(super) fn new(adds: Vec<String>, replaces: Vec<Seen>) -> Write {
        Write {
            adds,
            replaces,
            ttl_ms: None,
            is_conditional: false,
            change: None,
            began_at: Instant::now(),
            has_ended: false,
            answer: Answer::Unknown,
        }
    }
}

/// All that is needed to send a change of a map again.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) sent: Sent,
    pub(super) life: Life,
    pub(super) edits: Vec<Edit>,
    pub(super) context: Option<MapContext>,
}

/// Whether a change has an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    WithId(ChangeId),
    WithoutId,
    AsClientChooses,
}

#[derive(Clone, Debug)]
pub(super) enum Edit {
    Insert(String),
    Assign(String, i64),
    Increment(String, i64),
    Remove(String),
    Clear,
}

impl Edit {
    pub(super) fn replaces(&self, seen: &Seen) -> bool {
        match self {
            Edit::Insert(field) | Edit::Assign(field, _) | Edit::Remove(field) => {
                seen.field.as_ref() == Some(field)
            }
            Edit::Increment(..) => false,
            Edit::Clear => true,
        }
    }
}

/// The increment of a field with this number. Each sum tells of which increments it consists.
pub(super) fn increment(bit: u32) -> i64 {
    if bit % 3 == 1 { -1 << bit } else { 1 << bit }
}

/// A value, an element, or one of the increments of a tally, in the answer to a get.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    /// Unique in a run. It does not depend on the dot, so that a second copy is recognized.
    pub(super) name: String,
    pub(super) field: Option<String>,
    pub(super) dot: String,
    pub(super) expires_ms: Option<u64>,
}

impl Seen {
    pub(super) fn all(fetched: &Fetched) -> Vec<Seen> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        // A sum and its offset cancel each other, so the tallies of a field are added up first.
        let group = |it: &Sibling| {
            let is_tally = parse_dot(&it.dot).is_some_and(|dot| dot.actor.is_tally());
            Some((it.element.clone().filter(|_| is_tally)?.field, it.expires_ms))
        };
        let mut sums = BTreeMap::<_, i64>::new();
        for sibling in &fetched.siblings {
            if let Some((group, element)) = group(sibling).zip(sibling.element.as_ref()) {
                *sums.entry(group).or_default() += element.amount;
            }
        }
        let all = fetched.siblings.iter().flat_map(|sibling| {
            let names = match &sibling.element {
                None => vec![text(&sibling.value)],
                Some(Element { field, value: None, amount }) => {
                    let mut rest =
                        group(sibling).map_or(*amount, |it| sums.remove(&it).unwrap_or(0));
                    let mut names = Vec::new();
                    while let bit @ ..62 = rest.trailing_zeros() {
                        names.push(format!("{field}{:+}", increment(bit)));
                        rest -= increment(bit);
                    }
                    names
                }
                Some(Element { field, .. }) if sibling.value.is_empty() => {
                    vec![format!("{field}@{}", sibling.put_id)]
                }
                Some(Element { field, .. }) => vec![format!("{field}={}", text(&sibling.value))],
            };
            names.into_iter().map(move |name| Seen {
                name,
                field: sibling.element.as_ref().map(|element| element.field.clone()),
                dot: sibling.dot.clone(),
                expires_ms: sibling.expires_ms,
            })
        });
        all.collect()
    }
}

/// A successful get.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) seen: Vec<Seen>,
    pub(super) began_at: Instant,
    pub(super) ended_at: Instant,
    /// Whether it asked all replicas after the faults.
    pub(super) is_last: bool,
}

impl Requests {
    pub(super) fn of(&mut self, key: &Key) -> &mut OfKey {
        self.of_key.entry(key.clone()).or_default()
    }

    /// Counts the outcomes.
    pub(crate) fn count(&self, coverage: &mut Coverage) {
        let mut count = |what: &str, answer: Answer| {
            let outcome = match answer {
                Answer::Done { .. } => "done",
                Answer::NotDone(_) => "refused",
                Answer::Unknown => "unknown",
            };
            *coverage.entry(format!("{what} {outcome}")).or_default() += 1;
        };
        for requests in self.of_key.values() {
            requests.counts.iter().for_each(|answer| count("updates", *answer));
            requests.touches.iter().for_each(|touch| count("touches", touch.answer));
            for write in &requests.writes {
                if let Some(Change { sent, life, .. }) = &write.change {
                    if *sent == Sent::WithoutId {
                        count("changes without an id", write.answer);
                    }
                    if matches!(life, Life::Window(_)) {
                        count("changes of windows", write.answer);
                    }
                }
                match write {
                    Write { change: Some(_), .. } => count("changes of maps", write.answer),
                    Write { is_conditional: true, .. } => count("conditional puts", write.answer),
                    Write { ttl_ms: Some(_), .. } => count("expiring puts", write.answer),
                    _ => {}
                }
            }
        }
    }
}

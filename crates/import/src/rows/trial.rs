//! Reads a source with several sets of options, and finds the rows that tell them apart.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use dynkv_client::proto::Lifetime;

use super::options::RowOptions;
use super::row::shown;
use super::{Keyed, Pass, Rows};
use crate::preview;

/// So many rows are tried at least. Further rows are read while two trials have stored the same.
const ROWS_MIN: usize = 1000;

/// A long value is shown from this many bytes before the difference.
const CONTEXT_BYTES: usize = 100;

/// What an import with one set of options would do.
pub(super) struct Trial {
    pass: Pass,
    /// The first row as it would be stored, and the first that differs from each other trial.
    pub(super) examples: Vec<String>,
    /// Why the import would write nothing.
    pub(super) refusal: Option<io::Error>,
}

impl Trial {
    fn next(&mut self) -> Option<Keyed> {
        if self.refusal.is_some() {
            return None;
        }
        self.pass.next().unwrap_or_else(|error| {
            self.refusal = Some(error);
            None
        })
    }

    /// Adds `row` to the examples. Its value differs from that of another trial at `offset`.
    fn show(&mut self, row: &Keyed, offset: usize) {
        let value = &row.version.value;
        let wanted = offset.saturating_sub(CONTEXT_BYTES);
        let start = str::from_utf8(value).map_or(0, |text| text.floor_char_boundary(wanted));
        let cut = if start > 0 { "..." } else { "" };
        let expiry = match row.version.lifetime {
            Lifetime::OfBucket => String::new(),
            lifetime => format!(", expires {}", preview::expires(lifetime)),
        };
        self.examples.push(format!(
            "{}: key {}{expiry}, value {cut}{}",
            self.pass.named(row.place),
            shown(&row.key),
            if value.is_empty() { "(empty)".into() } else { preview::shown(&value[start..]) }
        ));
    }
}

/// Returns a trial for each of `all_options`, in their order.
pub(super) fn run<'a>(
    source: &Arc<Rows>,
    all_options: impl Iterator<Item = &'a RowOptions>,
) -> Vec<Trial> {
    let begin =
        |options| Trial { pass: Pass::new(source, options), examples: Vec::new(), refusal: None };
    let mut trials: Vec<Trial> = all_options.map(begin).collect();
    // The pairs of trials that have stored the same so far.
    let mut alike: Vec<(usize, usize)> =
        (0..trials.len()).flat_map(|one| (0..one).map(move |other| (one, other))).collect();
    for number in 0.. {
        let rows: Vec<Option<Keyed>> = trials.iter_mut().map(Trial::next).collect();
        // For the trials that differ in this row: where their values begin to differ.
        let mut offsets = BTreeMap::new();
        alike.retain(|&(one, other)| {
            let (Some(first), Some(second)) = (&rows[one], &rows[other]) else { return false };
            let is_alike = first.key == second.key && first.version == second.version;
            if !is_alike {
                let mut bytes = first.version.value.iter().zip(&second.version.value);
                let offset = bytes.position(|(first, second)| first != second).unwrap_or(0);
                for at in [one, other] {
                    let greatest = offsets.entry(at).or_insert(offset);
                    *greatest = offset.max(*greatest);
                }
            }
            is_alike
        });
        for (at, row) in rows.iter().enumerate() {
            let offset = offsets.get(&at).copied().or((number == 0).then_some(0));
            if let (Some(row), Some(offset)) = (row, offset) {
                trials[at].show(row, offset);
            }
        }
        if rows.iter().all(Option::is_none) || number >= ROWS_MIN && alike.is_empty() {
            break;
        }
    }
    trials
}

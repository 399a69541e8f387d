//! The result of an import so far.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use dynkv_admin::address::Address;
use dynkv_admin::text::{count, join, one_line};
use dynkv_client::Error;
use dynkv_client::proto::{FailureCode, Outcome};
use dynkv_client::ring::NodeId;

use super::ItemError;
use super::pass::Processed;

/// After this many consecutive failures the cause is the cluster or the file, not the entries.
const FAILURES_IN_A_ROW_MAX: u32 = 50;
/// The import stops when more keys than this have failed, or differ when read back: the tally keeps
/// them in memory.
const FAILED_KEYS_MAX: usize = 10_000;
/// A message is cut here, because that of a parser may quote a whole line.
const PROBLEM_CHARS_MAX: usize = 1000;

/// The outcome for an entry whose requests have succeeded.
pub(crate) enum Written {
    Stored {
        siblings_replaced: usize,
    },
    Unchanged,
    /// The key was changed or deleted after the entry was exported.
    Newer,
    /// The key was written after the entry, perhaps only by the import of an older export.
    InDoubt,
    /// The cluster has exported the entry itself, and lacks it now: see [`origin`](super::origin).
    Missing,
    /// All values of the entry have expired.
    Expired,
    /// Nothing was written, because the entry has increments and needs these replicas.
    Waits(BTreeSet<NodeId>),
}

/// The result for an entry that was accepted.
pub(crate) struct Imported {
    pub(crate) written: Written,
    pub(crate) left_out: LeftOut,
}

/// The numbers of siblings that the import has taken out of an entry.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeftOut {
    pub(crate) expired: usize,
    /// Siblings and deletes of which an `lww` bucket keeps only one.
    pub(crate) concurrent: usize,
}

/// Counts of what was done so far.
#[derive(Debug, Default)]
pub struct Tally {
    /// Entries that were written.
    pub stored: u64,
    /// The bytes of their values.
    pub stored_bytes: u64,
    /// Entries that their keys held already.
    pub unchanged: u64,
    /// Entries whose keys were changed or deleted after the export.
    pub newer: u64,
    /// Those of `newer` of whose change the cluster has no trace.
    pub missing: u64,
    /// Entries that were left out, because their keys may be newer.
    pub in_doubt: u64,
    /// Entries whose values have all expired.
    pub expired: u64,
    /// Entries that were certainly not written.
    pub refused: u64,
    /// Those of `refused` that wait for the members `awaited`. No number of them stops the import.
    pub waiting: u64,
    /// The members without whose answer increments could count twice.
    pub awaited: BTreeSet<NodeId>,
    /// Entries that may have been written, or could not be read back.
    pub unknown: u64,
    /// Siblings that keys held before an entry replaced them.
    pub siblings_replaced: u64,
    /// Expired siblings of entries that have others.
    pub siblings_expired: u64,
    /// Siblings of entries that an `lww` bucket does not keep.
    pub siblings_dropped: u64,
    /// Entries that were read back with their values.
    pub verified: u64,
    /// Whether the source is an export that lacks keys.
    pub incomplete: bool,
    /// Keys that were not written.
    pub(crate) not_written: BTreeSet<Address>,
    /// Keys that hold another value than the accepted one, with the place of the entry.
    pub different: BTreeMap<Address, String>,
    failures_in_a_row: u32,
    /// The lines that were refused because they are not entries.
    malformed: u64,
    /// Whether the last failure was that no node was reached.
    pub disconnected: bool,
    /// The first refusal at the quota of a bucket, which stops the import.
    pub over_quota: Option<String>,
}

impl Tally {
    /// Counts a write. Returns a message if it failed, or has dropped siblings.
    pub(crate) fn count_write(
        &mut self,
        processed: Processed<Result<Imported, Error>>,
    ) -> Option<String> {
        let Processed { place, address, value_bytes, result, .. } = processed;
        let problem = match result {
            Ok(Ok(Imported { written, left_out })) => {
                self.failures_in_a_row = 0;
                // An earlier entry of the same key may have failed.
                if let Some(address) = &address {
                    self.not_written.remove(address);
                }
                if !matches!(written, Written::Expired) {
                    self.siblings_expired += left_out.expired as u64;
                }
                self.siblings_dropped += left_out.concurrent as u64;
                match written {
                    Written::Unchanged => self.unchanged += 1,
                    Written::Newer => self.newer += 1,
                    Written::Missing => {
                        self.newer += 1;
                        self.missing += 1;
                    }
                    Written::InDoubt => {
                        self.in_doubt += 1;
                        let key = address?;
                        return Some(one_line(&format!(
                            "{place}: not imported: {key} differs here, and may be newer or older"
                        )));
                    }
                    Written::Expired => self.expired += 1,
                    Written::Waits(nodes) => {
                        self.refused += 1;
                        self.waiting += 1;
                        self.awaited.extend(&nodes);
                        let (key, nodes) = (address?, join(nodes));
                        return Some(one_line(&format!(
                            "{place}: not imported: {key} waits for {nodes}"
                        )));
                    }
                    Written::Stored { siblings_replaced } => {
                        self.stored += 1;
                        self.stored_bytes += value_bytes;
                        self.siblings_replaced += siblings_replaced as u64;
                    }
                }
                return (left_out.concurrent > 0).then(|| {
                    one_line(&format!(
                        "{place}: only the latest value is kept, without its {}, because the bucket has conflict=lww: use another bucket to keep all",
                        count(left_out.concurrent as u64, "concurrent write")
                    ))
                });
            }
            Ok(Err(error)) => {
                self.count_failure(&error);
                self.not_written.extend(address);
                if error.code() == Some(FailureCode::Quota) {
                    self.over_quota.get_or_insert_with(|| one_line(&format!("{place}: {error}")));
                    return None;
                }
                error.to_string()
            }
            Err(error @ ItemError::Incomplete { .. }) => {
                self.incomplete = true;
                return Some(one_line(&format!("{place}: {error}")));
            }
            Err(error) => {
                self.refused += 1;
                self.malformed += u64::from(matches!(error, ItemError::Syntax { .. }));
                self.failures_in_a_row +=
                    u32::from(matches!(error, ItemError::Syntax { .. } | ItemError::Line { .. }));
                error.to_string().chars().take(PROBLEM_CHARS_MAX).collect()
            }
        };
        Some(one_line(&format!("{place}: not imported: {problem}")))
    }

    /// Counts an entry that was read back. Its result says whether the key holds the entry's value,
    /// and is `None` if the entry was not accepted. Returns a message if reading failed.
    pub(crate) fn count_verified(
        &mut self,
        processed: Processed<Result<Option<bool>, Error>>,
    ) -> Option<String> {
        let Processed { place, address, result, .. } = processed;
        // Invalid items were reported in the first pass.
        let (address, result) = (address?, result.ok()?);
        match result {
            Ok(None) => None,
            Ok(Some(true)) => {
                self.failures_in_a_row = 0;
                self.verified += 1;
                // An earlier entry had another value for this key.
                self.different.remove(&address);
                None
            }
            Ok(Some(false)) => {
                self.failures_in_a_row = 0;
                self.different.insert(address, place);
                None
            }
            Err(error) => {
                // The value may be there or not.
                self.failures_in_a_row += 1;
                self.unknown += 1;
                self.disconnected = matches!(error, Error::Connect { .. });
                Some(one_line(&format!("{place}: cannot be read back: {error}")))
            }
        }
    }

    fn count_failure(&mut self, error: &Error) {
        self.failures_in_a_row += 1;
        self.disconnected = matches!(error, Error::Connect { .. });
        match error.outcome() {
            Outcome::NotDone => self.refused += 1,
            Outcome::Unknown => self.unknown += 1,
        }
    }

    /// Stops an import that fails again and again.
    pub(crate) fn check_failures(&self) -> ControlFlow<()> {
        let too_many = self.over_quota.is_some()
            || self.failures_in_a_row >= FAILURES_IN_A_ROW_MAX
            || self.not_written.len() >= FAILED_KEYS_MAX
            || self.different.len() >= FAILED_KEYS_MAX;
        if too_many { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Names the option that would import what was left out.
    pub fn advice(&self) -> Option<&'static str> {
        if self.newer > 0 {
            Some("to also restore the keys that were changed or deleted, add --replace-newer")
        } else if self.malformed > 0 && self.stored + self.unchanged + self.expired == 0 {
            Some("to import other JSON objects than entries, add --bucket BUCKET --key MEMBER")
        } else {
            None
        }
    }

    /// The worst outcome of an entry; `None` if no entry has failed.
    pub fn worst(&self) -> Option<Outcome> {
        if self.unknown + self.in_doubt > 0 || self.incomplete || !self.different.is_empty() {
            Some(Outcome::Unknown)
        } else if self.refused + self.siblings_dropped > 0 {
            Some(Outcome::NotDone)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn processed<T>(key: &str, result: Result<T, ItemError>) -> Processed<T> {
        Processed {
            place: format!("line of {key}"),
            read_bytes: 0,
            address: Some(Address { bucket: "b".into(), key: key.into() }),
            value_bytes: 3,
            result,
        }
    }

    fn whole(written: Written) -> Result<Result<Imported, Error>, ItemError> {
        Ok(Ok(Imported { written, left_out: LeftOut::default() }))
    }

    fn refusal() -> Error {
        Error::NotDone { code: FailureCode::Quorum, node: None, message: "too\nfew".into() }
    }

    fn unknown() -> Error {
        Error::Unknown { code: None, node: None, put_id: None, message: "silence".into() }
    }

    #[test]
    fn worst_outcome_is_that_of_the_import() {
        let mut tally = Tally::default();
        assert_eq!(
            tally.count_write(processed("a", whole(Written::Stored { siblings_replaced: 2 }))),
            None
        );
        assert_eq!(tally.count_write(processed("b", whole(Written::Unchanged))), None);
        assert_eq!(
            (tally.worst(), tally.stored, tally.unchanged, tally.stored_bytes),
            (None, 1, 1, 3)
        );
        let line = tally
            .count_write(processed("c", Err(ItemError::Value { bytes: 9, limit: 8 })))
            .unwrap();
        assert_eq!(line, "line of c: not imported: the value has 9 bytes, the limit is 8");
        assert_eq!(tally.worst(), Some(Outcome::NotDone));
        assert!(!tally.count_write(processed("d", Ok(Err(refusal())))).unwrap().contains('\n'));
        assert_eq!(tally.worst(), Some(Outcome::NotDone));
        tally.count_write(processed("e", Ok(Err(unknown()))));
        assert_eq!((tally.worst(), tally.refused, tally.unknown), (Some(Outcome::Unknown), 2, 1));
        assert_eq!(tally.not_written.len(), 2);

        let mut tally = Tally::default();
        tally.count_write(processed("a", Err(ItemError::Incomplete { reason: "cut".into() })));
        assert_eq!((tally.worst(), tally.refused), (Some(Outcome::Unknown), 0));
    }

    #[test]
    fn last_entry_of_a_key_counts() {
        let mut tally = Tally::default();
        tally.count_verified(processed("a", Ok(Ok(Some(false)))));
        assert_eq!(tally.worst(), Some(Outcome::Unknown));
        tally.count_verified(processed("a", Ok(Ok(Some(true)))));
        tally.count_verified(processed("b", Ok(Ok(None))));
        assert_eq!((tally.worst(), tally.verified), (None, 1));
    }

    #[test]
    fn repeated_failures_stop_but_large_files_do_not() {
        let mut tally = Tally::default();
        for _ in 0..FAILURES_IN_A_ROW_MAX * 2 {
            tally.count_write(processed("a", Err(ItemError::Value { bytes: 9, limit: 8 })));
        }
        assert!(tally.check_failures().is_continue());
        for _ in 1..FAILURES_IN_A_ROW_MAX {
            tally.count_write(processed("a", Ok(Err(refusal()))));
        }
        assert!(tally.check_failures().is_continue());
        tally.count_write(processed("a", whole(Written::Unchanged)));
        for _ in 0..FAILURES_IN_A_ROW_MAX {
            assert!(tally.check_failures().is_continue());
            tally.count_write(processed("a", Err(ItemError::Syntax { reason: "x".into() })));
        }
        assert!(tally.check_failures().is_break());
    }
}

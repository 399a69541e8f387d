//! Tells whether an export returns to the cluster that has written it.
//!
//! A cluster forgets a deleted map and an expired value within minutes, so a key may have no trace
//! of a later change. But a cluster loses nothing without an entry in its history. If there is no
//! new such entry, an exported version that the cluster lacks was replaced or deleted.

use dynkv_client::ClusterView;
use dynkv_client::proto::{RECOVERY_CHANGE_KIND, Recoveries};
use dynkv_client::ring::Change;

/// Names a cluster, and changes whenever it may have lost data. `None` before the founding.
pub(crate) fn origin(view: &ClusterView) -> Option<String> {
    let may_lose = |change: &Change| {
        matches!(
            change,
            Change::Remove(_)
                | Change::Replace { .. }
                | Change::Other { kind: RECOVERY_CHANGE_KIND, .. }
        )
    };
    let losses = view.history().entries().filter(|entry| may_lose(entry.change())).count();
    // Restored snapshots bring back a shorter history, so the count alone could recur.
    let generation = Recoveries::fold(view.history()).generation();
    Some(format!("{}-{generation}-{losses}", view.membership().founding()?.id))
}

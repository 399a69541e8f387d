//! Sends the writes of a plan, with their conditions and their time limits.

use std::time::Duration;

use dynkv_client::proto::Unread;
use dynkv_client::{Context, Error, Fetched, Stored};
use tokio::time::Instant;

use crate::before_safety::plan::{Change, Write};
use crate::store::{Failure, Key, Written, after_delete, map_context};

/// A change may replace unread writes for this long after its read, plus the time for which it has
/// starved, up to the maximum. In a failover, its repetition waits for the end of this time.
const IN_TIME_MIN: Duration = Duration::from_millis(50);
const IN_TIME_MAX: Duration = Duration::from_secs(1);
/// The maximum for a change that replaces no unread write, and needs the time only for its
/// lifetime. Increments can starve it for long, and a failover must not wait as long again.
const IN_TIME_MAX_IF_REFUSED: Duration = Duration::from_millis(200);

/// The read on which a write rests.
pub(super) struct Basis {
    read: Fetched,
    read_at: Instant,
    /// The time for which others have refused the write.
    starved: Duration,
    /// Whether only blind commands share the write. Its condition then only keeps the order of a
    /// healthy cluster, and must not refuse a logout in a cut.
    is_blind: bool,
}

impl Basis {
    /// For a write that others have refused since `starves_since`.
    pub(super) fn new(
        read: Fetched,
        read_at: Instant,
        starves_since: Option<Instant>,
        is_blind: bool,
    ) -> Basis {
        let starved = read_at - starves_since.unwrap_or(read_at);
        Basis { read, read_at, starved, is_blind }
    }

    /// From this moment on, the write replaces nothing that was not read.
    fn late_from(&self, unread: Unread) -> Instant {
        if unread == Unread::Keep {
            // Such a change follows a take, which may have waited for another region.
            return Instant::now() + IN_TIME_MIN;
        }
        let most = if unread == Unread::Refuse { IN_TIME_MAX_IF_REFUSED } else { IN_TIME_MAX };
        self.read_at + (IN_TIME_MIN + self.starved).min(most)
    }

    /// Carries out a plan.
    pub(super) async fn write(&self, key: &Key<'_>, plan: Vec<Write>) -> Result<Written, Failure> {
        let mut written = Written::default();
        for write in plan {
            let context = written.context.as_ref().unwrap_or(&self.read.context);
            written = match self.send(key, context, write).await {
                Err(error) if written.context.is_some() => return Err(after_delete(error)),
                sent => sent?,
            };
        }
        Ok(written)
    }

    async fn send(&self, key: &Key<'_>, context: &Context, write: Write) -> Result<Written, Error> {
        let read = &self.read;
        let ends_life = || read.has_open_life() && !(write == Write::Take && read.has_open_map());
        let stored = match write {
            Write::Touch(lifetime) => return key.touch(key.get().touch(lifetime), read).await,
            Write::Delete { .. } | Write::Take if key.has_nothing_to_delete(read, ends_life()) => {
                return Ok(Written::default());
            }
            Write::Delete { is_conditional } => {
                let delete = key.delete(context).may_drop_tag(self.is_blind);
                // At another replica, an increment could outlive the delete without the reply 1.
                if is_conditional { delete.if_tag(read.tag()) } else { delete.at_leader() }.await
            }
            Write::Take => key.delete(context).taking(read.tag()).await,
            Write::Put { value, lifetime, is_conditional: true } => {
                key.put(value, lifetime).if_unchanged(read).may_drop_tag(self.is_blind).await
            }
            Write::Put { value, lifetime, .. } if read.is_guess() => key.put(value, lifetime).await,
            Write::Put { value, lifetime, .. } => key.put(value, lifetime).context(context).await,
            Write::Change(change) => self.change(key, context, change).await,
        };
        stored.map(Written::from)
    }

    async fn change(
        &self,
        key: &Key<'_>,
        context: &Context,
        plan: Change,
    ) -> Result<Stored, Error> {
        let mut change = key.change();
        if plan.has_context {
            change = change.context(&map_context(&self.read, context)?);
        }
        if plan.is_rewrite {
            change = change.rewrite();
        } else if plan.plain.clears {
            change = change.clear();
        }
        if plan.is_guarded {
            change = change.expect_tag(self.read.tag());
        }
        if plan.is_ordered {
            change = change.in_order();
        }
        if let Some(unread) = plan.unread {
            change = change.on_unread(unread, self.late_from(unread));
        }
        key.edit(change, plan.plain).await
    }
}

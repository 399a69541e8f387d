//! `RENAME`: copies a key, and then deletes it if it is unchanged.
//!
//! Invariant: a copy is taken back only if this command has certainly not deleted the old key. That
//! removes only the elements of its own write, so the copy of another command stays.

use std::time::Duration;

use bytes::Bytes;

use crate::command::Keyed;
use crate::keyspace::{Allowance, Keyspace, OWN_BYTES};
use crate::operation::{Data, Life, NEVER, Operation};
use crate::reply::{OK, Reply, error};
use crate::store::time_left;

/// The last part of the command's time is kept for taking the copy back.
const TAKE_BACK_TIME: Duration = Duration::from_millis(700);

/// What the command has done to the new key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Copied {
    Nothing,
    /// It has created a map with one life, which has these [writes](crate::found::Found::writes).
    Created(u128),
    /// It has replaced other data, or only a delete could remove the copy.
    ForGood,
}

impl Keyspace<'_> {
    pub(crate) async fn rename(&self, from: &Bytes, to: &Bytes) -> Result<Reply, Reply> {
        let allowance = Allowance::new(self.allowance.deadline - TAKE_BACK_TIME, OWN_BYTES);
        let mut copied = Copied::Nothing;
        let moved =
            Keyspace { allowance: &allowance, ..*self }.try_to_move(from, to, &mut copied).await;
        let failure = match moved {
            Ok(true) => return Ok(OK),
            Ok(false) => None,
            Err(error) => Some(error),
        };
        let is_left = match copied {
            Copied::Nothing => false,
            _ if failure.as_ref().is_some_and(Reply::may_be_done) => true,
            Copied::Created(writes) => {
                let taken = self.run_one(Keyed::one(to, Operation::TakeBack(writes))).await;
                taken.map_err(|it| it.after("the new key may hold a copy"))? != Reply::Integer(1)
            }
            Copied::ForGood => true,
        };
        match failure {
            None if is_left => Ok(OK),
            None => Err(error("no such key")),
            Some(error) if !is_left => Err(error),
            Some(error) if error.may_be_done() => Err(error.after("both keys may exist")),
            Some(error) => {
                Err(error.after("the old key was not deleted, and the new one has a copy"))
            }
        }
    }

    /// Copies again while the old key changes. Returns `false` if that key is absent.
    async fn try_to_move(
        &self,
        from: &Bytes,
        to: &Bytes,
        copied: &mut Copied,
    ) -> Result<bool, Reply> {
        loop {
            time_left(self.allowance.deadline)?;
            // In this order, the copy replaces no newer one of another `RENAME` of the same key.
            let target = self.key(to).read().await?;
            let found = self.key(from).read().await?;
            if !found.data.exists() || from == to {
                return Ok(found.data.exists());
            }
            let (writes, expires_ms) = (found.writes, found.expires_ms);
            let life = match expires_ms {
                NEVER => Life::Unlimited,
                ms => Life::Until(ms as i64),
            };
            let is_default = matches!(found.data, Data::Map(_)) && !found.has_own_lifetime;
            let replaced = target.writes;
            let is_own = !target.data.exists() || *copied == Copied::Created(replaced);
            let copy = Operation::Become { data: found.data, life, is_default, replaced };
            *copied = match self.run_one(Keyed::one(to, copy)).await? {
                Reply::Integer(0) => continue,
                reply => created(reply).filter(|_| is_own).unwrap_or(Copied::ForGood),
            };
            let delete = Keyed::one(from, Operation::DeleteCopied { writes, expires_ms });
            if self.run_one(delete).await? == Reply::Integer(1) {
                return Ok(true);
            }
        }
    }
}

fn created(reply: Reply) -> Option<Copied> {
    let Reply::Bulk(digits) = reply else { return None };
    str::from_utf8(&digits).ok()?.parse().ok().map(Copied::Created)
}

//! `RENAME`: copies a key, and then deletes it if it is unchanged.
//!
//! Invariant: a copy is taken back only if this command has certainly not deleted the old key. That
//! removes only the elements of its own write, so the copy of another command stays.

use std::slice;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use crate::command::Keyed;
use crate::draft::Draft;
use crate::found::Found;
use crate::keyspace::{Allowance, Keyspace, OWN_BYTES};
use crate::operation::{Copied, Data, Life, NEVER, Operation, Origin};
use crate::reply::{OK, Reply, error};
use crate::store::{Failure, time_left};
use crate::turn::Reading;

/// The last part of the command's time is kept for taking the copy back.
const TAKE_BACK_TIME: Duration = Duration::from_millis(700);

/// Two commands that swap their keys wait for each other's turns. A random pause before the next
/// try lets one of them go first.
const PAUSE_MAX: Duration = Duration::from_millis(20);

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
        let mut is_first = true;
        let mut refusal = None;
        loop {
            if !std::mem::take(&mut is_first) {
                sleep(PAUSE_MAX.mul_f64(rand::random())).await;
            }
            time_left(self.allowance.deadline).map_err(|late| refusal.take().unwrap_or(late))?;
            let old = self.key(from);
            // The turn keeps other writers out until the copy is made, unless that takes too long.
            let mut reading = if old.has_safety {
                match Reading::decided(&old, &[]).await {
                    Ok(reading) => reading,
                    Err(Failure::Refused(error)) => {
                        refusal = Some(error);
                        continue;
                    }
                    Err(Failure::Invalid(error) | Failure::Other(error)) => return Err(error),
                }
            } else {
                Reading::new(&old, old.get().await?)
            };
            let found = reading.found();
            if !found.data.exists() || from == to {
                match reading.store_read().await {
                    Ok(()) => return Ok(found.data.exists()),
                    Err(_) => continue,
                }
            }
            let Found { writes, expires_ms, .. } = found;
            let life = match expires_ms {
                NEVER => Life::Unlimited,
                ms => Life::Until(ms as i64),
            };
            let is_default = matches!(found.data, Data::Map(_)) && !found.has_own_lifetime;
            let origin = Box::new(Origin { name: from.clone(), writes, copied: *copied });
            let copy = Operation::Become { data: found.data.clone(), life, is_default, origin };
            let mut done = self.queues.run(&self.key(to), vec![copy], self.guest.peer()).await?;
            if let Some(error) = done.replies.pop_if(|reply| reply.code().is_some()) {
                return Err(error);
            } else if done.copied == Copied::Nothing {
                continue;
            }
            *copied = done.copied;
            let delete = Operation::DeleteCopied { writes, expires_ms };
            if reading.has_turn() {
                let mut draft = Draft::new(&found, old.rules(&found));
                draft.run(slice::from_ref(&delete));
                match reading.carry_out(&draft).await {
                    Ok(_) => return Ok(true),
                    Err(Failure::Other(error)) => return Err(error),
                    Err(Failure::Refused(_) | Failure::Invalid(_)) => {}
                }
            }
            if self.run_one(Keyed::one(from, delete)).await? == Reply::Integer(1) {
                return Ok(true);
            }
        }
    }
}

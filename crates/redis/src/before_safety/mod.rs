//! The writes of the port in a cluster that has not enabled `safety`, and so gives no turns. The
//! next release deletes this folder, and `crates/state/src/write/order.rs` with it.
//!
//! The changes of a map go to one replica, the leader, and only its order keeps them apart. It
//! refuses a change if the life that was read has ended, or if a reply shows a field that has
//! changed. Any other assignment also replaces the increments that it has not read, because they
//! would starve it. It may do so only for a short time after its read, before which the client does
//! not repeat it. Writes of strings that depend on their read are conditional, and so are takes.

pub(crate) mod guards;
mod plan;
mod sharing;
mod store;

use dynkv_client::proto::Lifetime;
use tokio::time::{Instant, timeout_at};

use crate::before_safety::guards::not_shortened;
use crate::before_safety::plan::plan;
use crate::before_safety::sharing::run_first_jobs;
use crate::before_safety::store::Basis;
use crate::draft::Draft;
use crate::job::{Job, check_after_read, operations};
use crate::operation::{Data, Life, NEVER, Operation, Read};
use crate::reply::Reply;
use crate::store::{Failure, Key};

/// How often a map gets its first expiry again. Another client may have deleted and created it.
const EXPIRE_AGAIN_MAX: u32 = 3;

/// Reads the key, runs the jobs, and writes the result. Leaves the unanswered jobs in `batch`.
pub(crate) async fn attempt(
    key: &Key<'_>,
    batch: &mut Vec<Job>,
    is_contended: bool,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let attempted = read_and_write(key, batch, is_contended).await;
    match (&attempted, batch.first_mut()) {
        // The other jobs may have shared only the guard of the first one.
        (Err(Failure::Refused(_)), Some(first)) => {
            first.starves_since.get_or_insert(begun);
            batch.rotate_left(1);
        }
        // The nodes may have enabled `safety`, and take no ordered change any more.
        (Err(Failure::Invalid(_)), _) => drop(timeout_at(key.deadline, key.client.refresh()).await),
        _ => {}
    }
    attempted
}

async fn read_and_write(
    key: &Key<'_>,
    batch: &mut Vec<Job>,
    is_contended: bool,
) -> Result<(), Failure> {
    let all = || batch.iter().flat_map(|job| &job.operations);
    // After a conflict, only the leader may have the write that has won. And another node may take
    // a life for ended a moment before the leader does.
    let asks_ttl = all().any(|it| matches!(it, Operation::Read(Read::Ttl { .. })));
    let get = if is_contended || asks_ttl { key.get().at_leader() } else { key.get() };
    let only_adds = batch.iter().all(|job| job.operations[0].only_adds());
    let read = key.read_for_write(get, only_adds, all().any(Operation::deletes)).await;
    let read = read.map_err(|error| Failure::Other(error.into()))?;
    let read_at = Instant::now();
    let found = key.found(&read);
    if !check_after_read(batch, key, &read, &found).await {
        return Ok(());
    }
    let (draft, replies) = run_first_jobs(&found, key.rules(&found), &operations(batch));
    let ran = &batch[..replies.len()];
    let starves_since = ran.iter().filter_map(|job| job.starves_since).min();
    let basis = Basis::new(read, read_at, starves_since, ran.iter().all(Job::is_blind));
    let written = basis.write(key, plan(&draft)).await?;
    let has_kept_life = has_kept_life(key, &draft).await?;
    for (job, mut replies) in batch.drain(..replies.len()).zip(replies) {
        for (operation, reply) in job.operations.iter().zip(&mut replies) {
            if let Some(corrected) = draft.correct(operation, reply, &written.quantities) {
                *reply = corrected;
            } else if has_kept_life && limits_life(operation, reply) {
                *reply = not_shortened();
            }
        }
        job.answer(replies, &draft, &written);
    }
    Ok(())
}

/// Whether an operation with this reply has given the key an expiry.
fn limits_life(operation: &Operation, reply: &Reply) -> bool {
    matches!(
        (operation, reply),
        (Operation::Expire(life, _), Reply::Integer(1))
        | (Operation::GetExpire(life), Reply::Bulk(_)) if *life != Life::Unlimited
    )
}

/// Whether a map without `one_life` has ignored its first expiry. After `PERSIST`, it has the
/// latest possible one, which readers cannot tell from none.
async fn has_kept_life(key: &Key<'_>, draft: &Draft<'_>) -> Result<bool, Failure> {
    let lasts = |data: &Data, expires_ms| matches!(data, Data::Map(_)) && expires_ms == NEVER;
    let Draft { found, is_replaced, expires_ms, .. } = *draft;
    let is_first = !is_replaced && expires_ms != NEVER && lasts(&found.data, found.expires_ms);
    if !is_first || draft.rules.one_life {
        return Ok(false);
    }
    let unsure = |error| Failure::Other(Reply::from(error).after("the key may lack its expiry"));
    for repeated in 0..=EXPIRE_AGAIN_MAX {
        if repeated > 0 {
            let change = key.change().lifetime(Lifetime::UntilMs(expires_ms));
            change.timeout(key.left()).await.map_err(unsure)?;
        }
        let after = key.read().await.map_err(unsure)?;
        if !lasts(&after.data, after.expires_ms) {
            return Ok(false);
        }
    }
    Ok(true)
}

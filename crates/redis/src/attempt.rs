//! One read and one write for the jobs that wait for a key.

use std::sync::LazyLock;

use dynkv_client::Fetched;

use crate::found::Found;
use crate::job::{Job, check_after_read, operations};
use crate::operation::Operation;
use crate::plan::{Write, plan};
use crate::reply::Reply;
use crate::script::on_thread;
use crate::sharing::{Ran, run_first_jobs};
use crate::store::{Failure, Key, STEP_TIME_MIN};
use crate::turn::Reading;

/// Reads the key, runs the jobs, and writes the result. Leaves the unanswered jobs in `batch`. All
/// of them must be blind, or all decided.
pub(crate) async fn attempt(key: &Key<'_>, batch: &mut Vec<Job>) -> Result<(), Failure> {
    let mut reading = read(key, batch).await?;
    if rewrites_string(key, &reading, batch) {
        // A decided write that it has not read would undo it. In a cut, it must go on all the same.
        drop(reading);
        reading = match Reading::decided_if_possible(key, batch).await? {
            Some(decided) => decided,
            None => Box::pin(read(key, batch)).await?,
        };
    }
    let found = reading.found();
    if !check_after_read(batch, key, &reading.read, &found).await {
        return Ok(());
    }
    let is_script = |operation: &Operation| matches!(operation, Operation::Script(_));
    let (draft, replies) = if batch.iter().flat_map(|job| &job.operations).any(is_script) {
        Box::pin(run_with_scripts(key, &found, batch)).await.map_err(Failure::Other)?
    } else {
        run_first_jobs(&found, key.rules(&found), &operations(batch))
    };
    let written = reading.carry_out(&draft).await?;
    for (job, replies) in batch.drain(..replies.len()).zip(replies) {
        job.answer(replies, &draft, &written);
    }
    Ok(())
}

/// Runs the first jobs on the thread of the scripts.
async fn run_with_scripts<'a>(
    key: &Key<'_>,
    found: &'a Found,
    batch: &[Job],
) -> Result<Ran<'a>, Reply> {
    static IN_TRANSIT: LazyLock<Found> = LazyLock::new(|| Found::absent(0));
    let rules = key.rules(found);
    let copy = found.clone();
    let jobs = Vec::from_iter(batch.iter().map(|job| job.operations.clone()));
    let run = move || {
        let jobs = Vec::from_iter(jobs.iter().map(Vec::as_slice));
        let (draft, replies) = run_first_jobs(&copy, rules, &jobs);
        (draft.with_found(&IN_TRANSIT), replies)
    };
    let (draft, replies) = on_thread(key.deadline - STEP_TIME_MIN, run).await?;
    Ok((draft.with_found(found), replies))
}

/// Decided jobs need a ballot. Blind ones take a turn only for the order of a healthy cluster. With
/// regions they have none, and the plain `SET`s of a string have one by their timestamps.
async fn read<'a>(key: &'a Key<'a>, batch: &[Job]) -> Result<Reading<'a>, Failure> {
    if !batch.iter().all(Job::is_blind) {
        return Reading::decided(key, batch).await;
    }
    let all = || batch.iter().flat_map(|job| &job.operations);
    let only_adds = batch.iter().all(|job| job.operations[0].only_adds());
    let deletes = all().any(Operation::deletes);
    let has_regions = key.has_regions();
    if has_regions || all().all(|it| it.overwrites() && !it.deletes()) {
        let read = key.read_for_write(key.get(), only_adds, deletes).await;
        let read = read.map_err(|error| Failure::Other(error.into()))?;
        if has_regions || !has_elements(&read) {
            return Ok(Reading::new(key, read));
        }
    }
    Reading::blind(key, batch, only_adds, deletes).await
}

/// Whether blind jobs would write a string that depends on the one that they have read.
fn rewrites_string(key: &Key<'_>, reading: &Reading<'_>, batch: &[Job]) -> bool {
    if !batch.iter().all(Job::is_blind)
        || batch.iter().all(|job| job.operations[0].overwrites())
        || has_elements(&reading.read)
    {
        return false;
    }
    let found = reading.found();
    let (draft, _) = run_first_jobs(&found, key.rules(&found), &operations(batch));
    !draft.is_overwritten && matches!(plan(&draft, None)[..], [Write::Put(..)])
}

fn has_elements(read: &Fetched) -> bool {
    read.siblings.iter().any(|sibling| sibling.element.is_some())
}

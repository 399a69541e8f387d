//! Chooses the waiting jobs of a key that share one write. No I/O.

use crate::before_safety::plan::plan;
use crate::draft::{Draft, Rules};
use crate::found::Found;
use crate::operation::{Data, Operation};
use crate::sharing::{Ran, run_jobs, up_to_copy};

/// Runs the first job, and as many further ones as can share its write.
pub(crate) fn run_first_jobs<'a>(found: &'a Found, rules: Rules, jobs: &[&[Operation]]) -> Ran<'a> {
    let jobs = up_to_copy(jobs);
    if matches!(found.data, Data::Value(_)) && !found.has_elements {
        return run_jobs(found, rules, jobs);
    }
    let mut draft = Draft::new(found, rules);
    let mut replies = Vec::new();
    // The jobs before this one have changed nothing, and are not in the draft.
    let mut first = 0;
    for (at, job) in jobs.iter().enumerate() {
        let is_alone = found.has_elements && deletes_alone(job, rules);
        if is_alone && at > 0 {
            break;
        }
        let guards = (draft.guards.is_guarded, draft.guards.takes_fields);
        replies.push(draft.run(job));
        // The increments of other gateways can starve a guarded write, so no job gets a guard that
        // it would not need by itself.
        let has_new_guard = (draft.guards.is_guarded, draft.guards.takes_fields) != guards;
        let has_deleted = draft.is_replaced && !draft.data.exists();
        // After a job that has shown the key, a logout would become a take, which ends no life.
        let is_logout = has_deleted && Operation::are_blind(job);
        if (has_new_guard || is_logout && draft.has_shown_content) && at > first {
            replies.pop();
            return (run_jobs(found, rules, &jobs[first..at]).0, replies);
        }
        let needs_no_write = has_new_guard && plan(&draft).is_empty();
        if needs_no_write && draft.edits.is_empty() {
            draft = Draft::new(found, rules);
            first = at + 1;
            continue;
        }
        // Together with later jobs, a delete would become a rewrite, which ends no life.
        if is_alone || needs_no_write || has_deleted && found.has_elements {
            break;
        }
    }
    (draft, replies)
}

/// Whether the job deletes a map, and must not share that write. Without `one_life`, an increment
/// could outlive the delete, and lack the `EXPIRE` of an earlier job. With regions, the guard of an
/// earlier job would make the delete wait for the other region.
fn deletes_alone(job: &[Operation], rules: Rules) -> bool {
    if rules.is_ordered {
        job.last() == Some(&Operation::Delete)
    } else {
        job.contains(&Operation::Delete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::before_safety::plan::tests::{ORDERED, REGIONS};
    use crate::plan::tests::{found_after, parse_jobs};

    #[test]
    fn jobs_share_a_write_unless_that_adds_a_guard_or_hides_a_delete() {
        let counter = "incr k";
        let hash = "hset k a text";
        let rewrites = "del k, hset k a 1; del k, hset k b 1";
        for (before, jobs, rules, expected) in [
            (counter, "incr k; incr k; set k 0; incr k", ORDERED, 2),
            (counter, "set k 0; incr k; set k 1 get", ORDERED, 3),
            (counter, "getdel k; incr k", ORDERED, 1),
            (counter, "incr k; del k", ORDERED, 1),
            (counter, "incr k; expire k 0", REGIONS, 1),
            (counter, "set k 0 get; expire k 0", ORDERED, 1),
            ("", "getdel k; getdel k; del k", ORDERED, 2),
            (hash, "hincrby k a 1; hset k b 1", ORDERED, 2),
            ("", "expire k 5; getex k ex 5; incr k; set k 0", ORDERED, 3),
            ("", "incr k, hdel k value; incr k", ORDERED, 1),
            (hash, "hset k b 1; hincrby k b 1; hdel k b", ORDERED, 3),
            (hash, "hset k b 1; hget k a, hdel k a", ORDERED, 1),
            (hash, rewrites, ORDERED, 2),
            (hash, rewrites, REGIONS, 1),
            ("set k 1", "incr k; getdel k; setnx k 1; setnx k 2", ORDERED, 4),
        ] {
            let parsed = parse_jobs(jobs);
            let found = found_after(before, rules);
            let slices = Vec::from_iter(parsed.iter().map(Vec::as_slice));
            let (draft, replies) = run_first_jobs(&found, rules, &slices);
            assert_eq!(replies.len(), expected, "{jobs}");
            assert!(expected == 1 || !found.has_elements || !draft.guards.is_guarded, "{jobs}");
        }
    }
}

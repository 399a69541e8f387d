//! Chooses the waiting jobs of a key that share one write. No I/O.

use crate::draft::{Draft, Rules};
use crate::found::Found;
use crate::operation::Operation;
use crate::reply::Reply;
use crate::script::SHARED_TIME_MAX;

/// A draft, and the replies to each job that it has run.
pub(crate) type Ran<'a> = (Draft<'a>, Vec<Vec<Reply>>);

pub(crate) fn run_jobs<'a>(found: &'a Found, rules: Rules, jobs: &[&[Operation]]) -> Ran<'a> {
    let mut draft = Draft::new(found, rules);
    let replies = jobs.iter().map(|job| draft.run(job)).collect();
    (draft, replies)
}

/// The jobs before the first `RENAME`, or that one alone. It checks what its copy replaces, and may
/// take back all that its write has made.
pub(crate) fn up_to_copy<'a, 'b>(jobs: &'a [&'b [Operation]]) -> &'a [&'b [Operation]] {
    let is_copy = |job: &&[Operation]| matches!(job, [Operation::Become { .. }]);
    &jobs[..jobs.iter().position(is_copy).map_or(jobs.len(), |at| at.max(1))]
}

/// Runs the first job, and as many further ones as can share its write. The logout of a map must
/// end its life, so it shares no write with a later job, nor with one that has shown the map.
pub(crate) fn run_first_jobs<'a>(found: &'a Found, rules: Rules, jobs: &[&[Operation]]) -> Ran<'a> {
    let mut draft = Draft::new(found, rules);
    let mut replies = Vec::new();
    for (at, job) in up_to_copy(jobs).iter().enumerate() {
        let was_shown = draft.has_shown_content;
        replies.push(draft.run(job));
        let has_deleted = draft.is_replaced && !draft.data.exists();
        let is_logout = has_deleted && !job.iter().any(Operation::shows_content);
        let may_be_map = found.has_elements || !found.data.exists();
        if is_logout && was_shown && may_be_map {
            return run_first_jobs(found, rules, &jobs[..at]);
        }
        if is_logout && found.has_elements || draft.scripts_took > SHARED_TIME_MAX {
            break;
        }
    }
    (draft, replies)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::{SAFETY, found_after, parse_jobs};

    #[test]
    fn jobs_share_a_write_unless_that_hides_a_logout() {
        let counter = "incr k";
        for (before, jobs, expected) in [
            (counter, "incr k; getdel k; incr k; set k 0 get", 4),
            (counter, "set k 0; del k; set k 1", 2),
            (counter, "getex k ex 5; del k", 1),
            (counter, "incr k; exists k, del k", 1),
            ("", "getex k ex 5; del k", 1),
            ("hset k a 1", "del k, hset k a 2; del k, hset k b 2", 2),
            ("set k 1", "getex k ex 5; del k; set k 2", 3),
        ] {
            let parsed = parse_jobs(jobs);
            let found = found_after(before, SAFETY);
            let slices = Vec::from_iter(parsed.iter().map(Vec::as_slice));
            assert_eq!(run_first_jobs(&found, SAFETY, &slices).1.len(), expected, "{jobs}");
        }
    }
}

//! The status of a large cluster: the hosts in trouble, and one line for the others.

use dynkv_admin::hosts::Host;
use dynkv_admin::live::Live;
use dynkv_admin::problems::Problem;
use dynkv_client::proto::StatusReply;
use dynkv_client::ring::Membership;

use super::hosts::{self, rows_of};
use crate::nodes::NodeStatus;
use crate::text;

/// The most hosts that get a line of their own.
pub(super) const HOSTS_MAX: usize = 20;

/// A node that is cut off names all others in its problem.
const PROBLEM_CHARS_MAX: usize = 160;

pub(super) fn table(
    membership: &Membership,
    live: &Live,
    hosts: &[Host],
    rows: &[NodeStatus],
    problems: &[Problem],
) -> String {
    // Every node misses a dead host, but only that host is in trouble.
    let causes = Vec::from_iter(problems.iter().filter(|it| !it.is_consequence()).map(shortened));
    let serves = |host: &Host| {
        rows_of(host, rows).all(|row| row.answer.as_ref().is_ok_and(|status| status.serving))
    };
    let worst = |host: &Host| {
        let here = causes.iter().filter(|it| it.node.is_some_and(|id| host.nodes.contains(&id)));
        here.map(|problem| problem.severity).min()
    };
    let (well, mut troubled): (Vec<_>, Vec<_>) =
        hosts.iter().cloned().partition(|host| serves(host) && worst(host).is_none());
    troubled.sort_by_cached_key(|host| (serves(host), worst(host)));
    let (shown, further) = troubled.split_at(troubled.len().min(HOSTS_MAX));
    let mut lines = Vec::new();
    if !shown.is_empty() {
        lines.push(hosts::table(membership, live, shown, rows, &causes));
    }
    if !further.is_empty() {
        lines.push(format!("{} in trouble", text::count(further.len() as u64, "further host")));
    }
    if !well.is_empty() {
        lines.push(sums(&well, rows));
    }
    lines.join("\n") + "\n`dyn status --all` shows every host"
}

fn shortened(problem: &Problem) -> Problem {
    let mut problem = problem.clone();
    if let Some((end, _)) = problem.text.char_indices().nth(PROBLEM_CHARS_MAX) {
        problem.text.replace_range(end.., "...");
    }
    problem
}

fn sums(hosts: &[Host], rows: &[NodeStatus]) -> String {
    let sum = |of: fn(&StatusReply) -> u64| {
        let rows = hosts.iter().flat_map(|host| rows_of(host, rows));
        rows.flat_map(|row| &row.answer).map(of).fold(0, u64::saturating_add)
    };
    format!(
        "{}: {}, {}, {} on disk, {}",
        text::count(hosts.len() as u64, "healthy host"),
        text::count(sum(|_| 1), "node"),
        text::count(sum(|status| status.records), "record"),
        text::bytes(sum(|status| status.disk_bytes)),
        text::count(sum(|status| status.hints), "hint"),
    )
}

#[cfg(test)]
mod tests {
    use dynkv_admin::problems::of_nodes;
    use dynkv_client::Error;
    use dynkv_client::proto::{Digest, Features};
    use dynkv_client::ring::{Change, Entry, Founding, FoundingId, History, Member};

    use super::*;
    use crate::nodes::tests::{id, lines, node_info, peer, status};

    /// The lines for 100 hosts, of which n99 is dead, and the first `cut` are cut off.
    fn shown(cut: usize) -> Vec<String> {
        let name = |number: usize| format!("n{number}");
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: Default::default(),
            replicas: 3,
            members: (0..100).map(|number| Member::new(id(&name(number)))).collect(),
        };
        let mut history = History::new();
        history.insert(Entry::new(1, id("n0"), Change::Create(founding)).unwrap()).unwrap();
        let rows = Vec::from_iter((0..100).map(|from| {
            let seen = |to| peer(&name(to), to != 99 && (to < cut) == (from < cut), 0);
            let answer = match from {
                99 => Err(Error::Connect { message: "silent".into() }),
                _ => Ok(status(&name(from), (0..100).map(seen).collect())),
            };
            NodeStatus { info: node_info(&name(from)), answer }
        }));
        let problems = of_nodes(Digest(1), &Features::default(), &rows, &[]);
        let membership = Membership::fold(&history);
        let hosts = dynkv_admin::hosts::all(&membership);
        lines(&table(&membership, &Live::default(), &hosts, &rows, &problems))
    }

    #[test]
    fn hosts_in_trouble_come_first() {
        let few = shown(1);
        assert!(few[1].starts_with("n99 ") && few[1].contains("no answer"), "{few:?}");
        assert!(few[2].starts_with("n0 ") && few[2].ends_with("..."), "{few:?}");
        assert!(few[3].starts_with("98 healthy hosts: 98 nodes"), "{few:?}");
        let many = shown(30);
        assert!(many[1].starts_with("n99 "), "{many:?}");
        assert_eq!((&*many[21], many.len()), ("11 further hosts in trouble", 24));
    }
}

//! The problems of a cluster, and what helps.
//!
//! This is the only place that decides what a problem is: `dyn status`, `dyn diag`, the console
//! and `GET /v1/problems` show the same ones.

mod access;
mod apart;
mod backups;
mod changes;
mod data;
mod disks;
mod garbage;
mod nodes;
mod quorums;
mod refusals;
mod regions;
mod removed;
mod settings;
mod waiting;

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use dynkv_client::Client;
use dynkv_client::ring::NodeId;
use serde::Serialize;

pub(crate) use self::access::silent_seeds;
pub use self::changes::never_ran;
pub use self::data::{hint_store, of_copies};
pub use self::garbage::SHORT_GRACE_MS;
pub use self::nodes::of_nodes;
pub use self::settings::{of_hosts, of_zones};
pub use self::waiting::Waiting;
use crate::nodes::NodeAnswer;
use crate::report::reports;
use crate::survey::Survey;

/// How urgent a problem is, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Requests fail, or data could be lost.
    Critical,
    /// Something does not work. The others make up for it.
    Warning,
    /// Everything works, but could be safer.
    Advice,
}

impl Severity {
    /// The severity in one word.
    pub fn text(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Advice => "advice",
        }
    }
}

/// With fewer partitions for each node, the shares of the nodes become uneven.
pub const PARTITIONS_OF_NODE_MIN: usize = 4;

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Problem {
    /// How urgent it is.
    pub severity: Severity,
    /// A name for programs, such as `node_down`.
    pub code: &'static str,
    /// The node that has the problem; `None` for the whole cluster.
    pub node: Option<NodeId>,
    /// The problem, for people.
    #[serde(rename = "problem")]
    pub text: String,
    /// The remedy, with a command where there is one.
    pub help: String,
    /// Whether it ends when another problem is solved. It is then only shown beside its node.
    #[serde(skip)]
    follows: bool,
    /// Whether it can wait until the rest works, like a certificate that will expire.
    #[serde(skip)]
    can_wait: bool,
}

impl Problem {
    /// Whether it ends when another problem is solved, like a lost connection to a dead node.
    pub fn is_consequence(&self) -> bool {
        self.follows
    }

    fn of(
        severity: Severity,
        code: &'static str,
        node: impl Into<Option<NodeId>>,
        text: impl Into<String>,
        help: impl Into<String>,
    ) -> Problem {
        let (node, text, help) = (node.into(), text.into(), help.into());
        Problem { severity, code, node, text, help, follows: false, can_wait: false }
    }
}

/// The problem with its node in front.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Nodes name themselves in some messages.
        match self.node.filter(|node| !self.text.starts_with(&format!("node {node} "))) {
            Some(node) => write!(f, "{node}: {}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

reports! {
    /// The problems of a cluster.
    pub struct Diagnosis, fn of(client: &Client, survey: &Survey) {
        /// The name of the cluster.
        cluster: String = client.cluster().into(),
        /// The problems, the worst first.
        problems: Vec<Problem> = ranked(find(client, survey)),
        /// The data that each node keeps for absent members. Empty while none is absent.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        waiting: Vec<Waiting> = waiting::of_nodes(survey.view.ring(), &survey.disk_use),
        /// The partitions that move, and why, for people. A move is no problem.
        #[serde(skip_serializing_if = "Option::is_none")]
        movement: Option<String> = survey.live.movement(),
        /// How many partitions have how many copies in reach, for people. Empty if none lacks any.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        shortages: Vec<String> = survey.live.shortages(survey.view.ring()),
    }
}

/// Asks all nodes, and finds the problems.
pub async fn report(client: &Client) -> Diagnosis {
    Diagnosis::of(client, &Survey::take_all(client).await)
}

/// The problems of single nodes, which `dyn status` shows beside them.
pub fn of_members(Survey { view, status, health, live, .. }: &Survey) -> Vec<Problem> {
    let mut problems = of_nodes(view.digest(), view.features(), status, health);
    problems.extend(nodes::of_slow(live, status));
    apart::explain(live, status, &mut problems);
    changes::explain(live, status, &mut problems);
    problems
}

fn find(client: &Client, survey: &Survey) -> Vec<Problem> {
    let Survey { view, status, health, hints, transfers, redundancy, .. } = survey;
    let mut problems = disks::of_disks(redundancy);
    let disks_are_missing = problems.iter().any(|problem| problem.severity == Severity::Critical);
    problems.extend(disks::of_missed(survey.holdings.missed_disks()));
    problems.extend(removed::of_removed(survey));
    problems.extend(of_members(survey));
    if view.membership().is_founded() {
        let quorums = survey.holdings.write_quorums();
        problems.extend(nodes::of_writes(status, &quorums, |it| survey.holdings.count_hosts(it)));
        let shown = view.membership().regions().is_empty().then(|| survey.live.without_majority());
        problems.extend(data::of_partitions(&survey.live, shown, status, health));
        problems.extend(quorums::of_regions(survey));
        problems.extend(quorums::of_seals(survey));
        problems.extend(quorums::of_small_regions(view));
        problems.extend(settings::of_placement(view.ring()));
        problems.extend(settings::of_growth(view.ring().partitions(), view.ring().members().len()));
        problems.extend(settings::of_regions(view.membership()));
        problems.extend(of_zones(view.ring()));
        problems.extend(settings::of_buckets(view.buckets(), view.ring()));
        problems.extend(settings::of_history(view.history()));
        problems.extend(settings::of_features(view.features(), status));
    }
    problems.extend(survey.quotas.iter().flat_map(settings::of_quotas));
    problems.extend(garbage::of_overdue(view.ring(), &survey.disk_use));
    problems.extend(survey.sizes.iter().flat_map(|it| garbage::of_tombstones(view.buckets(), it)));
    problems.extend(data::of_hints(hints));
    problems.extend(data::of_losses(transfers));
    // While a node copies, one problem stands for its copy and its refill.
    let copies = data::of_copies(&survey.live, transfers);
    problems.retain(|it| it.code != "refill" || copies.iter().all(|copy| copy.node != it.node));
    // Its advice is to wait, which brings no disk back.
    problems.extend(copies.into_iter().filter(|_| !disks_are_missing));
    problems.extend(data::of_transfers(transfers));
    for (node, health) in health.iter().filter_map(NodeAnswer::answered) {
        problems.extend(data::of_counters(node, health));
    }
    problems.extend(settings::of_versions(status));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    problems.extend(access::of_credentials(client, survey, now.as_secs()));
    problems.extend(access::of_seeds(client, survey));
    let refusals = survey.refusals.iter().filter_map(NodeAnswer::answered);
    problems.extend(refusals::of_refusals(refusals.flat_map(|(_, it)| it).collect()));
    problems.extend(backups::of_snapshots(&survey.snapshots));
    problems.extend(backups::of_age(survey.snapshots.last_backup_ms, now.as_millis() as u64));
    let cause = regions::explain(survey, &mut problems);
    cause.into_iter().chain(problems).collect()
}

/// Leaves out what follows from other problems, and sorts the rest.
fn ranked(mut problems: Vec<Problem>) -> Vec<Problem> {
    problems.retain(|problem| !problem.follows);
    problems
        .sort_by_key(|it| (it.severity, it.can_wait, !matches!(it.code, "regions" | "node_down")));
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The severities and codes of problems: `warning node_down n3`.
    pub(super) fn names(problems: &[Problem]) -> Vec<String> {
        let name = |problem: &Problem| {
            let node = problem.node.map(|node| format!(" {node}")).unwrap_or_default();
            format!("{} {}{node}", problem.severity.text(), problem.code)
        };
        problems.iter().map(name).collect()
    }

    #[test]
    fn worst_problems_come_first_and_consequences_are_left_out() {
        let [n1, n2] = ["n1", "n2"].map(|id| id.parse::<NodeId>().unwrap());
        let follows = Problem {
            follows: true,
            ..Problem::of(Severity::Critical, "no_connection", n2, "no connection to n1", "x")
        };
        let problems = ranked(vec![
            Problem::of(Severity::Advice, "settings", None, "dw is 0", "set it"),
            Problem {
                can_wait: true,
                ..Problem::of(Severity::Warning, "certificate", n1, "expires", "renew it")
            },
            Problem::of(Severity::Warning, "node_down", n1, "is down\nnow", "start it"),
            follows,
            Problem::of(Severity::Critical, "partitions", None, "no replica", "start n1"),
        ]);
        let expected = [
            "critical partitions",
            "warning node_down n1",
            "warning certificate n1",
            "advice settings",
        ];
        assert_eq!(names(&problems), expected);
        assert_eq!(serde_json::json!(problems)[1]["node"], "n1");
    }
}

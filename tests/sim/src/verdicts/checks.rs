//! Asks for each verdict, and compares it with the outcome of the experiment.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use dynkv_admin::{
    export::{Keys, Options, Step},
    members::{self, Changes},
    problems, restart,
    snapshots::Coverage,
    usage,
};
use dynkv_client::Fetched;
use dynkv_ring::NodeId;
use futures_util::future::join_all;

use super::{
    Case, Difference, Findings, Layout, Return,
    stage::{BUCKET, LATE, Stage, TIMEOUT, Write, in_region, key_in, partitions},
};

impl Findings {
    /// A verdict without an `objection` is a yes, which a `flaw` refutes. A no must have a flaw,
    /// unless the experiment `is_inconclusive`.
    pub(super) fn compare(
        &mut self,
        verdict: &str,
        objection: Option<String>,
        flaw: Option<String>,
        is_inconclusive: bool,
    ) {
        let answer = match (&objection, &flaw) {
            (None, _) => "yes",
            (Some(_), Some(_)) => "no",
            (Some(_), None) => "no, unchecked",
        };
        self.answers.push(format!("{verdict} {answer}"));
        self.wrong.extend(match (objection, flaw) {
            (None, Some(flaw)) => Some(format!("{verdict} says yes, but {flaw}")),
            (Some(why), None) if !is_inconclusive => {
                Some(format!("{verdict} says no without a cause: {why}"))
            }
            _ => None,
        });
    }
}

pub(super) async fn run(case: &Case) -> Findings {
    let (mut stage, mut findings) = (Stage::new(case).await, Findings::default());
    if let Some(disk) = case.after_replacements {
        Box::pin(stage.check_replacements(disk, &mut findings)).await;
    }
    if case.has_rollback {
        Box::pin(stage.check_rollback(&mut findings)).await;
    }
    if case.has_slow_reads {
        stage.add_cold_keys().await;
        stage.check_gets(&mut findings).await;
        stage.add_cold_keys().await;
        let (objection, flaw) = stage.export().await;
        findings.compare("slow export", objection, flaw, false);
        stage.world.hosts.iter().for_each(|host| host.disk.set_reads_wait(Duration::ZERO));
    }
    let former_disks = stage.keep_former_disks().await;
    stage.prepare_difference().await;
    stage.begin_move().await;
    let holders_at_cut = stage.holders();
    let (operator, stopped) = (stage.operator.clone(), stage.stopped());
    let (removable, restartable) = tokio::join!(
        Box::pin(operator.removal_obstacles(&stopped, TIMEOUT)),
        Box::pin(restart::check(&operator, &stopped)),
    );
    let apart = stage.write_apart().await;
    Box::pin(stage.check_difference(&apart, &mut findings)).await;
    // A verdict knows the quorums and the members only as the nodes that answer know them.
    if matches!(case.difference, Some(Difference::Quorum | Difference::Members)) {
        return findings;
    }
    stage.stop(apart).await;

    // Seals, lost disks and a node that takes no hints prevent writes that were possible before.
    let holders = stage.holders();
    let has_hidden = stage.writes.iter().any(|write| write.is_hidden);
    let may_lag = has_hidden || stage.has_just_moved;
    // If a move ends just before the cut or later, no member sees the stopped nodes catch up.
    let is_unvouched = may_lag || holders != holders_at_cut;
    let fears_lone_writes = |objection: &Option<String>| {
        is_unvouched && objection.as_ref().is_some_and(|why| why.contains("alone"))
    };
    let is_blurred = |stage: &Stage<'_>| {
        use Layout::{Leaving, Memory, Refilling, Replacing};
        matches!(case.layout, Memory | Leaving | Replacing | Refilling)
            || stage.holders() != holders
            || partitions().any(|partition| stage.copies.is_changing(partition))
    };
    for (verdict, (objection, flaw)) in [
        ("backup", Box::pin(stage.backup()).await),
        ("export", stage.export().await),
        ("plan", Box::pin(stage.plan()).await),
    ] {
        // A plan cannot know whether silent holders have finished a move.
        let is_unknown = objection.as_ref().is_some_and(|why| why.contains("cannot tell"));
        let is_excused = is_unknown && !case.layout.is_settled() && case.stopped.len() > 1;
        // An export need not have the writes of fallbacks, but it may say that it lacks them.
        let is_alone = fears_lone_writes(&objection);
        // A stopped node cannot tell whether the refill of its second disk has ended.
        let has_second_disk = case.has_rollback
            || case.after_replacements.is_some()
            || case.returns == Some(Return::Old);
        let fears_refill = has_second_disk
            && case.stopped.len() > 1
            && objection.as_ref().is_some_and(|why| why.contains("has had a new disk"));
        let is_excused = is_excused || is_alone || fears_refill;
        findings.compare(verdict, objection, flaw, is_excused || is_blurred(&stage));
    }
    let (objection, flaw) = Box::pin(stage.bucket_list()).await;
    let is_excused = may_lag || fears_lone_writes(&objection);
    findings.compare("bucket list", objection, flaw, is_excused || is_blurred(&stage));
    stage.check_gets(&mut findings).await;

    let mut failures = BTreeMap::new();
    for region in case.regions() {
        failures.insert(region, stage.failed_request(region).await);
    }
    if case.quorum.is_regional() {
        let is_living = |node: &usize| stage.up().contains(&stage.world.hosts[*node].id);
        let living = (0..stage.world.hosts.len()).filter(is_living);
        let failure = living.map(|node| case.region_of(node)).find_map(|it| failures[&it].clone());
        let mut problems = Box::pin(problems::report(&operator)).await.problems.into_iter();
        // A dead region is one problem, which lists the quorums that still work.
        let omits_quorum = |part: &str| {
            part.ends_with("for writes")
                && !["all quorums", case.quorum.name()].iter().any(|it| part.contains(it))
        };
        let problem = problems.find(|it| match it.code {
            "regions" => it.text.split("; ").any(omits_quorum),
            code => ["quorums", "sealed"].contains(&code),
        });
        findings.compare("diag", problem.map(|it| it.text), failure, is_blurred(&stage));
    }
    // The remaining checks need the stopped nodes as members.
    if case.has_removal {
        Box::pin(stage.check_removal(&mut findings)).await;
        return findings;
    }
    let failure = failures.into_values().flatten().next();
    if case.returns.is_some() {
        Box::pin(stage.check_return(former_disks, &mut findings)).await;
    }
    let wait = stage.waits_after_wiping().await.then(|| "a partition waits".to_owned());
    let of_restart = failure.clone().or(wait.clone().filter(|_| case.layout == Layout::Memory));
    let is_moving = !case.layout.is_settled();
    findings.compare("restart", restartable.reasons.into_iter().next(), of_restart, is_moving);
    findings.compare("removable", removable.into_iter().next(), failure.or(wait), is_moving);
    findings
}

/// The objection of a verdict, and the flaw that the experiment has found.
pub(super) type Pair = (Option<String>, Option<String>);

fn lack(write: Option<&Write>) -> Option<String> {
    write.map(|Write { bucket, key, .. }| format!("it lacks {bucket}/{key}"))
}

impl Stage<'_> {
    pub(super) async fn backup(&self) -> Pair {
        let (client, up) = (&self.operator, self.up());
        let before = client.holdings(&up, TIMEOUT).await;
        let mut missing =
            Vec::from_iter(self.writes.iter().filter(|it| !self.is_on_a_running_disk(it)));
        let after = client.holdings(&up, TIMEOUT).await;
        let coverage = Coverage::of(client, &up.into_iter().collect(), &before, &after).await;
        if coverage != Coverage::All && !self.case.has_defaults {
            missing.retain(|write| write.bucket != LATE);
        }
        let objection = if let Coverage::Partial(why) = coverage { Some(why) } else { None };
        (objection, lack(missing.pop()))
    }

    pub(super) async fn export(&self) -> Pair {
        let mut keys = Keys::new(&self.operator, BUCKET, Options::new(TIMEOUT));
        let (mut found, mut objection) = (BTreeSet::new(), None);
        while let Some(step) = keys.next().await {
            match step {
                Step::Key(key, _) => drop(found.insert(key)),
                other => objection = Some(format!("{other:?}")),
            }
        }
        let mut promised = self.writes.iter().filter(|it| it.bucket == BUCKET && it.is_at_home);
        // Old keys are missing only because of the objection, and do not justify it.
        let counts = |write: &Write| write.is_hidden || objection.is_none();
        let flaw = lack(promised.find(|it| counts(it) && !found.contains(it.key.as_bytes())));
        (objection, flaw)
    }

    pub(super) async fn bucket_list(&self) -> Pair {
        self.bucket_list_of(|_| true).await
    }

    /// Only the `promised` writes count.
    pub(super) async fn bucket_list_of(&self, promised: impl Fn(&Write) -> bool) -> Pair {
        let overview = usage::overview(&self.operator, &[], TIMEOUT).await;
        let names = overview.expect("a node answers").names;
        let missing =
            self.writes.iter().find(|it| promised(it) && !names.buckets.contains(&it.bucket));
        let objection = names.objection.unwrap_or_else(|| "not complete".into());
        ((!names.complete).then_some(objection), lack(missing))
    }

    /// Plans to replace the stopped nodes.
    async fn plan(&self) -> Pair {
        let (view, mut stopped) = (self.operator.view(), self.stopped());
        let is_member = |node: &NodeId| view.membership().member(node).is_some();
        stopped.retain(is_member);
        let mut changes = Changes::default();
        let replacement = |node| format!("{node}=new-{node}").parse().expect("good names");
        changes.replace = stopped.iter().map(replacement).collect();
        let planned = members::plan(&self.operator, changes, None).await;
        let (holders, up) = (self.holders(), self.up());
        let stays = |home: &NodeId| is_member(home) && !stopped.contains(home);
        let lost = holders.iter().position(|homes| !homes.iter().any(stays));
        let flaw = lost.map(|partition| format!("partition {partition} loses all holders"));
        let report = match planned {
            Ok(report) => report,
            Err(why) if why.to_string().contains("for good") => {
                return (Some(why.to_string()), flaw);
            }
            // The ring has its own reasons.
            Err(why) => return (Some(why.to_string()), Some(why.to_string())),
        };
        let lacks_majority =
            |homes: &[NodeId]| homes.iter().filter(|it| up.contains(it)).count() * 2 <= homes.len();
        let understated = report.risks.iter().find(|risk| {
            let held = holders.iter().filter(|homes| homes.contains(&risk.node));
            held.filter(|homes| lacks_majority(homes)).count() > risk.without_majority as usize
        });
        (None, flaw.or(understated.map(|risk| format!("it understates {risk:?}"))))
    }

    /// An old key may seem absent only if three hosts with its replicas are down.
    async fn check_gets(&self, findings: &mut Findings) {
        let old = self.writes.iter().filter(|write| !write.is_hidden);
        let gets = old.map(async |it| (it, self.operator.get(&it.bucket, it.key.clone()).await));
        for (write, read) in join_all(gets).await {
            let Some(read) = read.ok().filter(Fetched::is_absent) else { continue };
            let (homes, view) = (self.copies.holders(write.partition), self.operator.view());
            let down = homes.iter().filter(|home| !self.up().contains(home));
            let down = down.filter_map(|home| view.membership().member(home));
            let hosts = BTreeSet::from_iter(down.map(|state| state.member.host_id()));
            if read.homes > 0 || hosts.len() < homes.len().max(3) {
                findings.wrong.push(format!("a get denies {}/{}", write.bucket, write.key));
            }
        }
    }

    /// A put or a get of a client in `region` that fails, or that no home replica answers.
    async fn failed_request(&self, region: Option<&str>) -> Option<String> {
        let client = &in_region(&self.operator, region);
        let requests = partitions().map(async |partition| {
            let key = |prefix| key_in(client, BUCKET, prefix, partition);
            client.put(BUCKET, key("probe"), "v").await?;
            client.get(BUCKET, key("probe")).pr(1).await
        });
        let error = join_all(requests).await.into_iter().find_map(Result::err)?;
        Some(format!("a request fails: {error}"))
    }
}

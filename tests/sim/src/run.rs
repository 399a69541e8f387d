//! One run: create a cluster, work under faults, heal, read everything, check.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind, panic_any, set_hook, take_hook},
    sync::{Arc, Once},
    time::Duration,
};

use dynkv_client::Client;
use dynkv_proto::{BucketQuorum, BucketTtl, Quorum};
use dynkv_ring::NodeId;
use parking_lot::Mutex;
use rand::{Rng, RngExt, SeedableRng, rngs::StdRng};
use tokio::time::Instant;

use crate::{
    ballast,
    buckets::{Bucket, TTL_MS},
    checker::{Circumstances, Violation, check},
    copies::Copies,
    data,
    faults::Nemesis,
    heal::{self, FinalReads},
    history::{GetRecord, History, PutOutcome},
    log::Log,
    plan::{Plan, SessionPlan, Work},
    regions, replicas,
    report::{Coverage, Report},
    verdicts::audit,
    watcher::Watchers,
    workload::Session,
    world::{World, simulate},
};

/// Runs the plan drawn from `seed`.
pub fn run(seed: u64) -> Report {
    run_plan(&Plan::draw(seed))
}

/// Runs a plan.
pub fn run_plan(plan: &Plan) -> Report {
    let log = RefCell::new(None);
    let (outcome, panics) = watched(|| simulate(run_in(plan, &log)));
    let mut report = outcome.unwrap_or_else(|| Report {
        plan: plan.clone(),
        coverage: Coverage::new(),
        final_values: BTreeMap::new(),
        verdict: Ok(()),
        log: log.take().map(|log: Log| log.lines()).unwrap_or_default(),
        replicas: Vec::new(),
    });
    if let Some(what) = panics.into_iter().next() {
        report.verdict = Err(Violation { promise: "nothing panics", key: None, what });
    }
    report
}

thread_local! {
    /// Panics in this thread during a run. Without this, panics in tasks would go unnoticed.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Does `work`, and returns its result and the messages of all panics, those in tasks included.
fn watched<T>(work: impl FnOnce() -> T) -> (Option<T>, Vec<String>) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = take_hook();
        set_hook(Box::new(move |info: &PanicHookInfo<'_>| {
            let watched = PANICS.with_borrow_mut(|panics| match panics {
                Some(panics) => {
                    panics.push(info.to_string().replace('\n', " "));
                    true
                }
                None => false,
            });
            if !watched {
                usual(info);
            }
        }));
    });
    PANICS.set(Some(Vec::new()));
    let outcome = catch_unwind(AssertUnwindSafe(work));
    let panics = PANICS.take().unwrap_or_default();
    match outcome {
        Ok(outcome) => (Some(outcome), panics),
        // The panic did not call the hook, so its message is unknown.
        Err(panic) if panics.is_empty() => panic_any(panic),
        Err(_) => (None, panics),
    }
}

/// Home replicas of each key.
pub(crate) const REPLICAS: u8 = 3;

async fn run_in(plan: &Plan, log: &RefCell<Option<Log>>) -> Report {
    let mut random = StdRng::seed_from_u64(plan.seed ^ 0x5eed);
    let mut world = World::new(random.next_u64(), plan.nodes as u8);
    world.anti_entropy = plan.compares_replicas();
    log.replace(Some(world.log.clone()));
    for line in plan.to_string().lines() {
        world.log.note(line);
    }
    world.zones = plan.zones;
    (world.machines, world.respelled_seeds) = (plan.machines, plan.respelled_seeds);
    world.create_cluster(plan.partitions(), plan.regional_n.unwrap_or(REPLICAS), plan.spares).await;
    world.seedless = plan.seedless;
    let admin = world.client(Duration::from_secs(10)).await;
    let admin_at = world.latest_client_ip();
    if plan.regional_n.is_some() {
        regions::name(&world, &admin).await;
    }
    set_buckets(&admin, plan).await;
    tokio::time::sleep(Duration::from_millis(plan.warm_up_ms)).await;
    ballast::load(&admin, plan.ballast).await;

    let history = Arc::new(Mutex::new(History::default()));
    let copies = Copies::new(&world, plan.nodes, admin.view().ring().clone());
    let journal = data::Journal::default();
    let mut clients = BTreeMap::new();
    let mut sessions = Vec::new();
    for session in &plan.sessions {
        let mut client = world.client(Duration::from_millis(session.timeout_ms)).await;
        if plan.regional_n.is_some() {
            client = regions::beside(&client, session.number);
        }
        clients.insert(session.number, world.latest_client_ip());
        let keys = [&plan.keys[..], &plan.own_keys(session.number)].concat();
        let mut worker = Session::new(
            session.number,
            client,
            keys,
            history.clone(),
            world.log.clone(),
            session.seed,
        );
        worker.copies = Some(copies.clone());
        worker.data = Some(data::Worker::beside(&worker, &journal, session.seed));
        sessions.push((session, worker));
    }
    let watching = sessions.iter().map(|(_, worker)| worker.client.clone()).collect();
    let watchers = Watchers::start(&mut world, plan, watching).await;
    let begin = Instant::now();
    let until = begin + plan.duration();
    let sessions: Vec<_> = sessions
        .into_iter()
        .map(|(plan, session)| tokio::spawn(work(plan.clone(), session, until)))
        .collect();
    let audit = audit::applies_to(plan).then(|| {
        tokio::spawn(audit::run(
            plan.clone(),
            admin.clone(),
            (copies.clone(), history.clone()),
            until,
        ))
    });
    let watch = tokio::spawn(copies.watch(history.clone(), random.next_u64()));
    let mut nemesis = Nemesis::new(plan, clients, (admin, admin_at));
    nemesis.work(&mut world, begin, until).await;
    // Then all processes may restart at once, which delays the requests in progress.
    let longest_wait = history.lock().longest_wait;
    // A restart is a fault, too: it can interrupt the last requests.
    let restart = random.random_bool(0.5) && !plan.faults.is_empty();
    nemesis.heal(&mut world, restart);
    watchers.update_seeds(&world);
    for session in sessions {
        session.await.expect("a session does not panic");
    }
    nemesis.finish_changes(&mut world).await;
    let keys = plan.all_keys();
    let mut healed = heal::heal_and_read(&mut world, plan, &keys, random.next_u64()).await;
    if healed.is_ok()
        && let Err(violation) = watchers.check(&world, plan.nodes).await
    {
        healed = Err(violation);
    }
    if healed.is_ok()
        && let Err(violation) = ballast::check(&mut world, plan.ballast).await
    {
        healed = Err(violation);
    }
    if healed.is_ok()
        && let Err(violation) = data::finish(&mut world, plan, &journal).await
    {
        healed = Err(violation);
    }
    watch.abort();
    let history = history.lock().clone();
    let history = History { longest_wait, ..history };
    let mut coverage = nemesis.coverage;
    if let Some(audit) = audit {
        match audit.await.expect("the audit does not panic") {
            Ok(count) => drop(coverage.insert("writes audited".into(), count)),
            Err(violation) => healed = Err(violation),
        }
    }
    watchers.count(&mut coverage);
    count_outcomes(&mut coverage, &history);
    for (name, count) in world.counters() {
        coverage.insert(format!("nodes: {name}"), count);
    }
    count_members(&mut coverage, &world);
    journal.lock().count(&mut coverage);
    let circumstances = Circumstances {
        power_lost: plan.loses_power(),
        disks_lost: if plan.loses_disk() { plan.lost_at_once } else { 0 },
        disk_replaced: plan.replaces_disk(),
        two_disks: plan.two_disks,
        collects_garbage: plan.may_collect_garbage(),
    };
    let mut final_values = BTreeMap::new();
    let verdict = healed.and_then(|FinalReads { mut gets, held, repairs }| {
        coverage.insert("repairs after the faults".into(), repairs);
        let values =
            |get: &GetRecord| get.versions.iter().map(|version| version.value.clone()).collect();
        final_values = gets.iter().map(|get| (get.key.clone(), values(get))).collect();
        if plan.keeps_indexes() {
            trees_match_records(&coverage)?;
            coverage.insert("nodes recounted".into(), data::match_disks(&world, plan.nodes, None)?);
        }
        no_dot_names_two_versions(&coverage)?;
        only_old_disks_are_set_aside(&world, plan)?;
        histories_never_shrink(&world)?;
        // Reads may bring back garbage that only some replicas have dropped, and repair it again.
        if !restart
            && plan.keeps_processes()
            && !plan.compares_replicas()
            && !plan.may_collect_garbage()
        {
            every_home_gets_every_write(&coverage)?;
        }
        data::check(&journal.lock(), plan, circumstances, world.true_clock())?;
        let data_keys = data::keys(plan);
        gets.retain(|get| !data_keys.contains(&get.key));
        check(&history, &gets, &held, circumstances)
    });
    let key = verdict.as_ref().err().and_then(|violation| violation.key.as_ref());
    let replicas = key.map(|key| replicas::of_key(&world, plan.nodes, key)).unwrap_or_default();
    Report { plan: plan.clone(), coverage, final_values, verdict, log: world.log.lines(), replicas }
}

/// Unless a disk is damaged, trees and indexes must match the records.
fn trees_match_records(coverage: &Coverage) -> Result<(), Violation> {
    match coverage.get("nodes: tree_drifts").copied().unwrap_or_default() {
        0 => Ok(()),
        drifts => Err(Violation {
            promise: "trees and digest indexes match the records",
            key: None,
            what: format!("{drifts} differences were corrected"),
        }),
    }
}

/// If a dot names two versions, nodes keep both. So the other checks may not notice it.
fn no_dot_names_two_versions(coverage: &Coverage) -> Result<(), Violation> {
    match coverage.get("nodes: dots_clashed").copied().unwrap_or_default() {
        0 => Ok(()),
        dots => Err(Violation {
            promise: "a dot names one version, for ever",
            key: None,
            what: format!("{dots} dots named two"),
        }),
    }
}

/// A node that sets its disk aside must copy all data again. Only an old disk justifies that.
fn only_old_disks_are_set_aside(world: &World, plan: &Plan) -> Result<(), Violation> {
    let copied: BTreeSet<NodeId> =
        plan.runs_old_disks().map(|index| world.hosts[index].id).collect();
    match world.set_aside().difference(&copied).next() {
        None => Ok(()),
        Some(node) => Err(Violation {
            promise: "only an old copy of a disk is set aside",
            key: None,
            what: format!("the disk of {node} was a current one"),
        }),
    }
}

/// A node must not forget membership changes.
fn histories_never_shrink(world: &World) -> Result<(), Violation> {
    match world.shrunk_histories.first() {
        None => Ok(()),
        Some(node) => Err(Violation {
            promise: "a node's history never shrinks",
            key: None,
            what: format!("{node} knew less of it after a restart"),
        }),
    }
}

/// Unless processes or disks fail, every home replica gets every write, directly or as a hint. So
/// reads have nothing to repair afterwards.
fn every_home_gets_every_write(coverage: &Coverage) -> Result<(), Violation> {
    let count = |what: &str| coverage.get(what).copied().unwrap_or_default();
    let bounds = ["hints_not_placed", "puts_left_early", "background_dropped"];
    let within_bounds = bounds.iter().all(|name| count(&format!("nodes: {name}")) == 0);
    let repairs = count("repairs after the faults");
    if within_bounds && repairs > 0 {
        return Err(Violation {
            promise: "every home replica gets every write, directly or as a hint",
            key: None,
            what: format!("{repairs} repairs by the first reads after hints were delivered"),
        });
    }
    Ok(())
}

async fn work(plan: SessionPlan, session: Session, until: Instant) {
    match plan.work {
        Work::Random => session.run(until).await,
        Work::Steps(steps) => session.follow(steps, until).await,
    }
}

async fn set_buckets(admin: &Client, plan: &Plan) {
    for bucket in plan.buckets() {
        let change = bucket.change(plan.two_disks, plan.grace_ms).to_change();
        admin.propose(change, Vec::new()).await.expect("no faults yet");
        if bucket.quorum() != Quorum::None {
            let change = BucketQuorum::new(bucket.name(), bucket.quorum()).to_change();
            admin.propose(change, Vec::new()).await.expect("no faults yet");
        }
        if bucket == Bucket::Timed {
            let ttl = BucketTtl { bucket: bucket.name().into(), ttl_ms: Some(TTL_MS) };
            admin.propose(ttl.to_change(), Vec::new()).await.expect("no faults yet");
        }
    }
}

fn count_members(coverage: &mut Coverage, world: &World) {
    let membership = world.membership();
    let ring = membership.ring();
    let zones = |partition| {
        let homes = ring.homes(partition).iter().filter_map(|home| membership.member(home));
        homes.map(|state| state.member.zone.clone()).collect::<BTreeSet<_>>().len()
    };
    coverage.insert("members at the end".into(), membership.members().len() as u64);
    let limited = world.gauges("partitions_kept").into_iter().filter(|(_, kept)| *kept > 0);
    coverage.insert("nodes with limited partitions".into(), limited.count() as u64);
    coverage.insert("members gone".into(), membership.departed().len() as u64);
    let narrowest = ring.partitions().ids().map(zones).min().unwrap_or_default();
    coverage.insert("zones of the narrowest partition".into(), narrowest as u64);
}

fn count_outcomes(coverage: &mut Coverage, history: &History) {
    let mut count =
        |what: &str, n: usize| *coverage.entry(what.to_owned()).or_default() += n as u64;
    let ended = |wanted: fn(&PutOutcome) -> bool| {
        history.puts.iter().filter(|put| wanted(&put.outcome)).count()
    };
    count("puts done", ended(|outcome| matches!(outcome, PutOutcome::Done { .. })));
    count("puts refused", ended(|outcome| *outcome == PutOutcome::NotDone));
    count("puts unknown", ended(|outcome| *outcome == PutOutcome::Unknown));
    count(
        "possible duplicates",
        ended(|outcome| matches!(outcome, PutOutcome::Done { possible_duplicate: true, .. })),
    );
    let foreign =
        history.puts.iter().filter(|put| put.foreign && put.outcome == PutOutcome::NotDone);
    count("foreign contexts refused", foreign.count());
    count("gets done", history.gets.len());
    count("longest wait in ms", history.longest_wait.as_millis() as usize);
    count("gets failed", history.gets_failed);
    count("gets without values", history.gets.iter().filter(|get| get.versions.is_empty()).count());
    count("gets with siblings", history.gets.iter().filter(|get| get.versions.len() > 1).count());
}

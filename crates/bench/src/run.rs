//! Running the phases of a benchmark.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dynkv_admin::AdminError;
use dynkv_client::Client;
use indicatif::ProgressBar;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::contexts::Contexts;
use super::keys::{Chooser, Inserts};
use super::process;
use super::schedule::Schedule;
use super::settings::Settings;
use super::stats::Stats;
use super::values::Values;
use super::work::Work;
use super::workload::Phase;

/// How often the progress bar is updated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Makes a progress bar with this length and this template.
pub(crate) type Progress = fn(u64, &str) -> ProgressBar;

/// The result of a phase.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    pub(crate) phase: Phase,
    /// From the start of the first operation to the end of the last one, without the warm-up.
    pub(crate) elapsed: Duration,
    pub(crate) stats: Stats,
    pub(crate) client_cpu: Option<Duration>,
    pub(crate) client_rss_bytes: Option<u64>,
    /// The CPU time of all nodes on this machine, and below it their memory. `None` if their
    /// processes are unknown.
    pub(crate) nodes_cpu: Option<Duration>,
    pub(crate) nodes_rss_bytes: Option<u64>,
    /// The disk space of all nodes at the end of the phase.
    pub(crate) disk_bytes: Option<u64>,
    /// The size of all stored keys and values, each counted once. Known only if this run loaded
    /// them.
    pub(crate) user_bytes: Option<u64>,
}

/// When a phase ends.
#[derive(Clone, Copy, Debug)]
enum Goal {
    /// After this many operations.
    Operations(u64),
    /// After this time.
    After(Duration),
}

/// Nodes on this machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocalNodes {
    /// Their process ids.
    pub(crate) pids: Vec<u32>,
    /// The folder that holds the data of all nodes, and nothing else.
    pub(crate) data: Option<PathBuf>,
}

/// A running benchmark.
#[derive(Debug)]
pub(crate) struct Bench {
    settings: Arc<Settings>,
    clients: Vec<Client>,
    nodes: LocalNodes,
    contexts: Arc<Contexts>,
    values: Arc<Values>,
    inserts: Arc<Inserts>,
    /// Whether the bucket was empty at the start. Then new keys need not be read first.
    was_empty: bool,
    user_bytes: Option<u64>,
    progress: Progress,
}

impl Bench {
    /// Needs one client for each connection.
    pub(crate) async fn new(
        settings: Settings,
        clients: Vec<Client>,
        nodes: LocalNodes,
        progress: Progress,
    ) -> Result<Bench, AdminError> {
        let mut bucket_empty = true;
        let client = &clients[0];
        let mut list = client.list(&settings.bucket).page_keys(1);
        while bucket_empty && let Some(page) = list.next().await {
            let page =
                page.map_err(AdminError::of(format!("listing bucket {}", settings.bucket)))?;
            bucket_empty = page.keys.is_empty();
        }
        let limit = client.view().buckets().get(&settings.bucket).value_bytes_max;
        let mut rng = SmallRng::seed_from_u64(settings.seed);
        let values = Values::new(settings.value_bytes, limit, &mut rng)
            .map_err(|error| AdminError::Invalid(error.to_string()))?;
        let first = settings.phases.iter().find(|phase| phase.uses_keys());
        if let Some(first) = first.filter(|first| bucket_empty && **first != Phase::Load) {
            return Err(AdminError::Invalid(format!(
                "bucket {} is empty: start with the phase load, for example --phases load,{first}",
                settings.bucket
            )));
        }
        Ok(Bench {
            contexts: Arc::new(Contexts::new(settings.keys)),
            inserts: Arc::new(Inserts::new(settings.keys)),
            values: Arc::new(values),
            settings: Arc::new(settings),
            clients,
            nodes,
            was_empty: bucket_empty,
            user_bytes: None,
            progress,
        })
    }

    /// Runs a phase, after its warm-up.
    pub(crate) async fn phase(&mut self, phase: Phase) -> Result<Measured, AdminError> {
        let Settings { time, keys, .. } = *self.settings;
        let warm_up = self.settings.warm_up();
        if phase == Phase::Load {
            let measured = self
                .measure(phase, Arc::new(Schedule::counted(keys)), Goal::Operations(keys))
                .await?;
            if self.was_empty {
                self.user_bytes = Some(measured.stats.inserted_bytes);
            }
            return Ok(Measured { user_bytes: self.user_bytes, ..measured });
        }
        if !warm_up.is_zero() {
            let warmed = self.measure(phase, self.schedule(warm_up), Goal::After(warm_up)).await?;
            self.add_inserted(&warmed);
        }
        let measured = self.measure(phase, self.schedule(time), Goal::After(time)).await?;
        self.add_inserted(&measured);
        Ok(Measured { user_bytes: self.user_bytes, ..measured })
    }

    fn add_inserted(&mut self, measured: &Measured) {
        self.user_bytes = self.user_bytes.map(|bytes| bytes + measured.stats.inserted_bytes);
    }

    fn workers(&self) -> usize {
        self.clients.len() * usize::from(self.settings.in_flight)
    }

    fn schedule(&self, time: Duration) -> Arc<Schedule> {
        let schedule = match self.settings.rate {
            None => Schedule::until(Instant::now() + time),
            // Operations that are late at the end may start for as long again. If that is not
            // enough, the rate is clearly too high for the nodes.
            Some(rate) => Schedule::at_rate(rate, time, self.workers(), time),
        };
        Arc::new(schedule)
    }

    async fn measure(
        &self,
        phase: Phase,
        schedule: Arc<Schedule>,
        goal: Goal,
    ) -> Result<Measured, AdminError> {
        let popularity = self.settings.popularity.unwrap_or(phase.popularity());
        let work = Arc::new(Work {
            settings: self.settings.clone(),
            phase,
            chooser: Chooser::new(popularity, self.settings.keys),
            contexts: self.contexts.clone(),
            values: self.values.clone(),
            inserts: self.inserts.clone(),
            was_empty: self.was_empty,
            schedule: schedule.clone(),
            stats: Default::default(),
        });
        let client_before = process::own_cpu();
        let nodes_before = process::usage(&self.nodes.pids);
        let started = Instant::now();
        schedule.start_clock();
        let mut workers = JoinSet::new();
        for (connection, client) in self.clients.iter().enumerate() {
            for index in 0..self.settings.in_flight {
                let number =
                    connection as u64 * u64::from(self.settings.in_flight) + u64::from(index);
                let rng = SmallRng::seed_from_u64(seed_of(self.settings.seed, phase, number));
                workers.spawn(work.clone().run(client.clone(), rng));
            }
        }
        let bar = bar(self.progress, phase, goal);
        let mut tick = interval(PROGRESS_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                ended = workers.join_next() => match ended {
                    None => break,
                    Some(Ok(())) => {}
                    Some(Err(error)) => return Err(AdminError::Refused(format!(
                        "phase {phase} was stopped by an internal error ({error}): please report it"
                    ))),
                },
                _ = tick.tick() => show_progress(&bar, goal, started, &work),
            }
        }
        bar.finish_and_clear();
        let elapsed = started.elapsed();
        let (client_after, nodes_after) = (process::own_cpu(), process::usage(&self.nodes.pids));

        let mut stats = work.stats.lock().clone();
        stats.not_started = schedule.not_started();
        if stats.done == 0
            && let Some(error) = stats.first_error
        {
            return Err(AdminError::of(format!("phase {phase}"))(error));
        }
        let own_usage = process::usage(&[std::process::id()]);
        Ok(Measured {
            phase,
            elapsed,
            stats,
            client_cpu: client_after
                .zip(client_before)
                .map(|(after, before)| after.saturating_sub(before)),
            client_rss_bytes: own_usage.map(|usage| usage.rss_bytes),
            nodes_cpu: nodes_after
                .zip(nodes_before)
                .map(|(after, before)| after.cpu.saturating_sub(before.cpu)),
            nodes_rss_bytes: nodes_after.map(|usage| usage.rss_bytes),
            disk_bytes: self.disk_bytes().await,
            user_bytes: None,
        })
    }

    /// The disk space of all nodes: as the file system counts it if the nodes are here, or else as
    /// the nodes say. Unknown if one of them does not answer.
    async fn disk_bytes(&self) -> Option<u64> {
        if let Some(data) = &self.nodes.data {
            return Some(process::disk_bytes(data));
        }
        let client = self.clients.first()?;
        let mut total = 0;
        for state in client.view().membership().members() {
            total += client.status(state.member.id).await.ok()?.disk_bytes;
        }
        Some(total)
    }
}

/// A seed that differs for each worker of each phase, and is the same in each run.
fn seed_of(seed: u64, phase: Phase, worker: u64) -> u64 {
    let phase =
        phase.name().bytes().fold(0, |sum: u64, byte| sum.wrapping_mul(31) + u64::from(byte));
    seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (phase << 32) ^ worker
}

/// The progress bar of a phase.
fn bar(progress: Progress, phase: Phase, goal: Goal) -> ProgressBar {
    let length = match goal {
        Goal::Operations(count) => count,
        Goal::After(time) => time.as_millis() as u64,
    };
    let bar = progress(length, "{prefix:>10} {bar:30} {percent:>3} % {msg}");
    bar.set_prefix(format!("phase {phase}"));
    bar
}

fn show_progress(bar: &ProgressBar, goal: Goal, started: Instant, work: &Work) {
    let (done, errors) = {
        let stats = work.stats.lock();
        (stats.done, stats.errors())
    };
    let elapsed = started.elapsed();
    bar.set_position(match goal {
        Goal::Operations(_) => done + errors,
        Goal::After(_) => elapsed.as_millis() as u64,
    });
    let failed = if errors > 0 { format!(", {errors} failed") } else { String::new() };
    bar.set_message(format!("{:.0} ops/s{failed}", done as f64 / elapsed.as_secs_f64().max(0.001)));
}

//! Runs simulated clusters and reports the first broken promise.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::{Parser, Subcommand};
use dynkv_planted::{Bug, IS_POSSIBLE, plant};
use dynkv_sim::{
    batch::{Batch, cores, run_all},
    cart::Cart,
    data,
    hosts::Hosts,
    keepers,
    members::Members,
    node_log, operators,
    plan::Plan,
    plan_file,
    planted::{Caught, HOW_TO_BUILD, fault_at, hunt_all, named, plan},
    regions,
    report::{Report, missing},
    run::run_plan,
    scale::Scale,
    shrink::shrink,
    sick::Sick,
    verdicts::Verdicts,
};

/// Simulate whole clusters with faults, and check the promises of the store.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Number of clusters.
    #[arg(long, default_value_t = 100)]
    seeds: usize,
    /// First seed [default: random].
    #[arg(long)]
    start: Option<u64>,
    /// Skip the seeds whose plans have no expiry, maps and conditions.
    #[arg(long, conflicts_with_all = ["seed", "plan", "planted"])]
    data: bool,
    /// Skip the seeds whose plans have no regions.
    #[arg(long, conflicts_with_all = ["seed", "plan", "planted"])]
    regions: bool,
    /// Skip the seeds whose plans have fewer than twelve hosts.
    #[arg(long, conflicts_with_all = ["seed", "plan", "planted", "regions"])]
    large: bool,
    /// Run the cluster of one seed.
    #[arg(long, conflicts_with_all = ["seeds", "start"])]
    seed: Option<u64>,
    /// Run the plan in a file, as written after a failure.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "start", "seed"])]
    plan: Option<PathBuf>,
    /// With --seed or --plan: print what the nodes log, for example `dynkv_node=debug`.
    #[arg(long, value_name = "FILTER", conflicts_with_all = ["seeds", "start", "planted"])]
    log: Option<String>,
    /// With --seed or --plan: print all faults and requests.
    #[arg(long, conflicts_with_all = ["seeds", "start", "planted"])]
    trace: bool,
    /// Clusters simulated at once [default: one for each core].
    #[arg(long)]
    jobs: Option<usize>,
    /// Plant one bug after the other in the nodes, and check that each is caught.
    #[arg(long, conflicts_with_all = ["seeds", "start", "seed", "plan"])]
    planted: bool,
    /// With --planted: plant only bugs whose names contain this. With --seed or --plan: plant this
    /// bug, and show how it breaks a promise.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["seeds", "start"])]
    bug: Option<String>,
    /// Time to spend on the reduction of a failing plan, in seconds.
    #[arg(long, default_value_t = 60)]
    shrink_s: u64,
}

#[derive(Subcommand)]
enum Command {
    Cart(Cart),
    Hosts(Hosts),
    Members(Members),
    Scale(Scale),
    Sick(Sick),
    Verdicts(Verdicts),
    /// Run the scenarios with mistakes of operators.
    Operators {
        /// First seed.
        #[arg(long, default_value_t = 0)]
        start: u64,
        /// Number of seeds for each scenario.
        #[arg(long, default_value_t = 100)]
        seeds: u64,
        /// Only scenarios whose names contain this.
        #[arg(long, default_value = "")]
        only: String,
        /// Print what the nodes log, for example `dynkv_node=debug`.
        #[arg(long, value_name = "FILTER", default_value = "")]
        log: String,
    },
}

/// A batch of this many clusters must have the required coverage.
const REQUIRED_FROM: usize = 300;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(command) = arguments.command {
        match command {
            Command::Cart(cart) => {
                let life = cart.run();
                println!("{life}");
                return if life.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
            }
            Command::Members(members) => println!("{}", members.run()),
            Command::Hosts(hosts) => hosts.run(),
            Command::Scale(scale) => scale.run(),
            Command::Sick(sick) => {
                let table = sick.run();
                println!("{table}");
                return if table.failures().is_empty() {
                    ExitCode::SUCCESS
                } else {
                    ExitCode::FAILURE
                };
            }
            Command::Verdicts(verdicts) => {
                return if verdicts.run() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
            }
            Command::Operators { start, seeds, only, log } => {
                let run = || run_operators(start..start.saturating_add(seeds), &only);
                return node_log::with_log(&log, run)
                    .unwrap_or_else(|error| fail(&format!("--log {log}: {error}")));
            }
        }
        return ExitCode::SUCCESS;
    }
    let jobs = arguments.jobs.unwrap_or_else(cores);
    let shrink_for = Duration::from_secs(arguments.shrink_s);
    let events = arguments.trace.then(|| node_log::EVENTS.to_owned());
    let filter: Vec<String> = arguments.log.into_iter().chain(events).collect();
    if arguments.planted {
        return planted(jobs, &arguments.bug.unwrap_or_default());
    }
    if let Some(name) = arguments.bug {
        let bug = match named(&name) {
            Ok(bug) => bug,
            Err(error) => return fail(&error),
        };
        plant(Some(bug));
        match (arguments.seed, &arguments.plan) {
            (Some(seed), _) => return show_planted(bug, seed, &filter.join(",")),
            (None, Some(_)) => {}
            (None, None) => return fail("--bug needs --planted, --seed or --plan"),
        }
    }
    match (arguments.seed, arguments.plan) {
        (Some(seed), _) => run_seed(seed, &filter.join(","), shrink_for),
        (None, Some(path)) => run_file(&path, &filter.join(",")),
        (None, None) if filter.is_empty() => {
            let only = (arguments.data, arguments.regions, arguments.large);
            run_batch(arguments.seeds, arguments.start, only, jobs, shrink_for)
        }
        (None, None) => fail("--log and --trace need --seed or --plan"),
    }
}

fn fail(text: &str) -> ExitCode {
    eprintln!("{text}");
    ExitCode::FAILURE
}

fn run_operators(seeds: std::ops::Range<u64>, only: &str) -> ExitCode {
    let mut exit = ExitCode::SUCCESS;
    for (name, scenario) in operators::SCENARIOS.iter().filter(|(name, _)| name.contains(only)) {
        println!("{name}");
        for seed in seeds.clone() {
            if let Err(violation) = scenario(seed) {
                exit = fail(&format!("seed {seed}: {violation}"));
            }
        }
    }
    exit
}

fn run_batch(
    seeds: usize,
    start: Option<u64>,
    (only_data, only_regions, only_large): (bool, bool, bool),
    jobs: usize,
    shrink_for: Duration,
) -> ExitCode {
    let start = start.unwrap_or_else(|| rand::random::<u64>() >> 16);
    println!("{seeds} clusters from seed {start}, {jobs} at once");
    let begun = Instant::now();
    let wanted = |seed: &u64| {
        (!only_data || !data::keys(&Plan::draw(*seed)).is_empty())
            && (!only_regions || Plan::draw(*seed).regional_n.is_some())
            && (!only_large || Plan::draw(*seed).nodes >= 12)
    };
    let start = if only_large { start.max(keepers::FIRST_SEED) } else { start };
    let start = if only_regions { start.max(regions::FIRST_SEED) } else { start };
    let start = if only_data { start.max(data::FIRST_SEED) } else { start };
    let seeds: Vec<u64> =
        (0..).map(|at| start.wrapping_add(at)).filter(wanted).take(seeds).collect();
    let Batch { coverage, runs, failed } = run_all(seeds.len(), jobs, |at| Plan::draw(seeds[at]));
    coverage.iter().for_each(|(what, count)| println!("{count:>9} {what}"));
    println!("{runs} clusters in {:.1} s", begun.elapsed().as_secs_f64());
    if let Some(report) = failed {
        return show_shrunk(*report, shrink_for);
    }
    let missing = missing(&coverage);
    if runs >= REQUIRED_FROM && !only_regions && !only_large && !missing.is_empty() {
        println!("required events that never happened: {}", missing.join(", "));
        return ExitCode::FAILURE;
    }
    println!("every promise held");
    ExitCode::SUCCESS
}

fn run_seed(seed: u64, filter: &str, shrink_for: Duration) -> ExitCode {
    match run_logged(&Plan::draw(seed), filter) {
        Ok(report) if report.verdict.is_ok() => ExitCode::SUCCESS,
        Ok(report) => show_shrunk(report, shrink_for),
        Err(exit) => exit,
    }
}

fn run_file(path: &Path, filter: &str) -> ExitCode {
    let plan = match plan_file::load(path) {
        Ok(plan) => plan,
        Err(error) => return fail(&format!("{}: {error}", path.display())),
    };
    match run_logged(&plan, filter) {
        Ok(report) if report.verdict.is_ok() => ExitCode::SUCCESS,
        Ok(report) => {
            println!("{}", report.failure());
            ExitCode::FAILURE
        }
        Err(exit) => exit,
    }
}

/// Runs a plan and prints the log lines that `filter` selects.
fn run_logged(plan: &Plan, filter: &str) -> Result<Report, ExitCode> {
    let report = node_log::with_log(filter, || run_plan(plan))
        .map_err(|error| fail(&format!("--log {filter}: {error}")))?;
    if report.verdict.is_ok() {
        println!("seed {}: every promise held", plan.seed);
    }
    Ok(report)
}

/// Reduces a failing plan and describes what is left.
fn show_shrunk(report: Report, shrink_for: Duration) -> ExitCode {
    let seed = report.plan.seed;
    if let Err(violation) = &report.verdict {
        println!("seed {seed}: {violation}");
    }
    println!("reducing the plan, for at most {shrink_for:?}");
    let (faults, sessions) = (report.plan.faults.len(), report.plan.sessions.len());
    let shrunk = shrink(report, shrink_for);
    let plan = &shrunk.report.plan;
    println!(
        "{} of {faults} faults and {} of {sessions} clients are left after {} runs\n",
        plan.faults.len(),
        plan.sessions.len(),
        shrunk.runs
    );
    println!("{}", shrunk.report.failure());
    ExitCode::FAILURE
}

/// Shows which promise a planted bug breaks in the run of one seed.
fn show_planted(bug: Bug, seed: u64, filter: &str) -> ExitCode {
    match node_log::with_log(filter, || fault_at(bug, seed)) {
        Ok(Some((promise, failure))) => {
            println!("{}\n{bug:?} breaks \"{promise}\"", failure.trim_end());
        }
        Ok(None) => {
            println!("seed {seed}: every promise held");
            if let Ok(path) = plan_file::save(&plan(bug, seed)) {
                println!("the plan is in {}", path.display());
            }
        }
        Err(error) => return fail(&format!("--log {filter}: {error}")),
    }
    ExitCode::SUCCESS
}

/// Hunts for all planted bugs, and prints what caught each of them.
fn planted(jobs: usize, name: &str) -> ExitCode {
    if !IS_POSSIBLE {
        return fail(HOW_TO_BUILD);
    }
    println!("{:<28} {:>6} {:>5} of at most {:<5} by", "bug", "time", "seeds", "");
    let hunted = hunt_all(jobs, name, |Caught { bug, seeds_max, caught, took }| {
        let name = format!("{bug:?}");
        let took = format!("{:.1} s", took.as_secs_f64());
        match caught {
            Some((seeds, by)) => {
                println!("{name:<28} {took:>6} {seeds:>5} of at most {seeds_max:<5} {by}");
            }
            None => println!("{name:<28} {took:>6} not caught within {seeds_max} seeds"),
        }
    });
    if hunted.iter().all(|hunt| hunt.caught.is_some()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

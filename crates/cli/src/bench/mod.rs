//! Benchmarks: workloads, load generation and reports.
//!
//! ```text
//! settings.rs   the options of a benchmark
//! workload.rs   the operations of each phase
//! keys.rs       the key of each operation
//! values.rs     the value of each write
//! contexts.rs   the context of each write, so that writes replace each other
//! schedule.rs   when each operation starts: after another one, or at a fixed rate
//! stats.rs      counts and latencies
//! work.rs       the workers that make the operations
//! run.rs        runs a phase with all of these
//! process.rs    CPU time and memory of processes on this machine
//! cluster.rs    a temporary cluster of separate processes
//! report.rs     the results as JSON and as tables
//! chart.rs      the latencies as a chart
//! ```

mod chart;
mod cluster;
mod contexts;
mod keys;
mod process;
mod report;
mod run;
mod schedule;
mod settings;
mod stats;
mod values;
mod work;
mod workload;

use dynkv_admin::AdminError;
use dynkv_client::Client;
use serde_json::json;

pub(crate) use self::cluster::TemporaryCluster;
pub(crate) use self::keys::Popularity;
pub(crate) use self::report::Report;
use self::run::{Bench, LocalNodes, Progress};
pub(crate) use self::settings::Settings;
pub(crate) use self::values::ValueBytes;
pub(crate) use self::workload::Phase;

/// Runs all phases with one client for each connection, of which there is at least one. `progress`
/// makes a progress bar from a length and a template. Removes a `temporary` cluster afterwards.
pub(crate) async fn measure(
    settings: Settings,
    clients: Vec<Client>,
    mut temporary: Option<TemporaryCluster>,
    progress: Progress,
) -> Result<Report, AdminError> {
    let view = clients[0].view();
    let cluster = json!({
        "name": clients[0].cluster(),
        "nodes": view.membership().members().len(),
        "replicas": view.membership().replicas(),
        "temporary": temporary.is_some(),
    });
    let nodes = match &temporary {
        Some(cluster) => cluster.local_nodes(),
        None => LocalNodes { pids: settings.pids.clone(), data: None },
    };
    let mut bench = Bench::new(settings.clone(), clients.clone(), nodes, progress).await?;
    let mut measured = Vec::new();
    for phase in &settings.phases {
        let result = bench.phase(*phase).await;
        if let Some(cluster) = &mut temporary {
            cluster.check()?;
        }
        measured.push(result?);
    }
    for client in &clients {
        client.close().await;
    }
    Ok(Report { settings, cluster, measured })
}

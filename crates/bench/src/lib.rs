#![doc = include_str!("../README.md")]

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

pub use self::cluster::TemporaryCluster;
pub use self::keys::Popularity;
pub use self::report::Report;
use self::run::{Bench, LocalNodes, Progress};
pub use self::settings::Settings;
pub use self::values::{ValueBytes, ValueBytesError};
pub use self::workload::{Phase, UnknownPhase};

/// Runs all phases with one client for each connection, of which there is at least one. `progress`
/// makes a progress bar from a length and a template. Removes a `temporary` cluster afterwards.
pub async fn measure(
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

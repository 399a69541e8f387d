//! The results as JSON and as tables.

use std::time::Duration;

use dynkv_admin::text;
use serde_json::{Map, Value, json};

use super::chart;
use super::run::Measured;
use super::settings::Settings;
use super::stats::Latency;

/// The results of all phases of a benchmark.
#[derive(Debug)]
pub struct Report {
    pub(super) settings: Settings,
    /// The name and the size of the cluster.
    pub(super) cluster: Value,
    pub(super) measured: Vec<Measured>,
}

impl Report {
    /// The output of `dyn bench --json`, which `docs/bench.schema.json` describes.
    pub fn json(&self) -> Value {
        json!({
            "version": env!("CARGO_PKG_VERSION"),
            "cluster": self.cluster,
            "settings": settings_json(&self.settings),
            "phases": self.measured.iter().map(phase_json).collect::<Vec<_>>(),
        })
    }

    /// A chart of the latencies by percentile, or why it cannot be drawn.
    pub fn svg(&self) -> Result<String, String> {
        chart::svg(&self.measured)
    }

    /// A row for each operation of each phase: both names, the count, p50, p99, p99.9 and max.
    pub fn latencies(&self) -> Vec<[String; 7]> {
        let mut times = Vec::new();
        for measured in &self.measured {
            for (operation, latency) in measured.stats.latencies() {
                let quantile = |share| show_us(latency.quantile_us(share));
                times.push([
                    measured.phase.to_string(),
                    operation.name().to_owned(),
                    latency.count().to_string(),
                    quantile(0.5),
                    quantile(0.99),
                    quantile(0.999),
                    show_us(latency.max_us()),
                ]);
            }
        }
        times
    }

    /// A row for each phase: its name, its rate, the CPU time of the client and of the nodes for
    /// each operation, their memory, the disk space for each byte of data, errors, and siblings.
    pub fn costs(&self) -> Vec<[String; 8]> {
        let costs = self.measured.iter().map(|measured| {
            let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
            let cpu = |time| or_dash(us_per_op(time, measured).map(|us| format!("{us:.1} us")));
            [
                measured.phase.to_string(),
                format!("{:.0}", ops_per_s(measured)),
                cpu(measured.client_cpu),
                cpu(measured.nodes_cpu),
                or_dash(measured.nodes_rss_bytes.map(text::bytes)),
                or_dash(disk_per_user_byte(measured).map(|ratio| format!("{ratio:.2}"))),
                measured.stats.errors().to_string(),
                measured.stats.siblings.to_string(),
            ]
        });
        costs.collect()
    }

    /// What the user should know about failed, late and missing operations.
    pub fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        for Measured { phase, stats, .. } in &self.measured {
            if let Some(error) = &stats.first_error {
                remarks.push(format!(
                    "phase {phase}: {} failed, the first one with: {}",
                    text::count(stats.errors(), "operation"),
                    text::one_line(&error.to_string())
                ));
            }
            if stats.not_started > 0 {
                remarks.push(format!(
                    "phase {phase}: {} could not start in time: the cluster is slower than --rate, or --in-flight is too small",
                    text::count(stats.not_started, "operation")
                ));
            }
            if stats.absent > 0 {
                remarks.push(format!(
                    "phase {phase}: {} found no value: load as many keys as --keys says",
                    text::count(stats.absent, "get")
                ));
            }
        }
        remarks
    }
}

fn settings_json(settings: &Settings) -> Value {
    json!({
        "bucket": settings.bucket,
        "keys": settings.keys,
        "value_bytes": settings.value_bytes.to_string(),
        "popularity": settings.popularity,
        "connections": settings.connections,
        "in_flight": settings.in_flight,
        "seconds": settings.time.as_secs_f64(),
        "warm_up_seconds": settings.warm_up().as_secs_f64(),
        "rate": settings.rate,
        "r": settings.r,
        "pr": settings.pr,
        "w": settings.w,
        "dw": settings.dw,
        "pw": settings.pw,
        "quorum": settings.quorum,
        "seed": settings.seed,
    })
}

fn phase_json(measured: &Measured) -> Value {
    let stats = &measured.stats;
    let latencies: Map<String, Value> = stats
        .latencies()
        .map(|(operation, latency)| (operation.name().to_owned(), latency_json(latency)))
        .collect();
    json!({
        "name": measured.phase.name(),
        "seconds": measured.elapsed.as_secs_f64(),
        "ops": stats.done,
        "ops_per_s": tenth(ops_per_s(measured)),
        "latency_us": latencies,
        "cpu_us_per_op": {
            "client": us_per_op(measured.client_cpu, measured),
            "nodes": us_per_op(measured.nodes_cpu, measured),
        },
        "rss_bytes": measured.nodes_rss_bytes,
        "client_rss_bytes": measured.client_rss_bytes,
        "disk_bytes": measured.disk_bytes,
        "user_bytes": measured.user_bytes,
        "disk_bytes_per_user_byte": disk_per_user_byte(measured).map(hundredth),
        "errors": stats.errors(),
        "errors_not_done": stats.not_done,
        "errors_unknown": stats.unknown,
        "errors_not_started": stats.not_started,
        "first_error": stats.first_error.as_ref().map(ToString::to_string),
        "siblings": stats.siblings,
        "siblings_max": stats.siblings_max,
        "absent": stats.absent,
        "contexts_read": stats.contexts_read,
    })
}

fn latency_json(latency: &Latency) -> Value {
    json!({
        "count": latency.count(),
        "mean": latency.mean_us(),
        "p50": latency.quantile_us(0.5),
        "p99": latency.quantile_us(0.99),
        "p999": latency.quantile_us(0.999),
        "max": latency.max_us(),
    })
}

fn show_us(us: f64) -> String {
    if us < 1000.0 { format!("{us:.0} us") } else { format!("{:.2} ms", us / 1000.0) }
}

fn ops_per_s(measured: &Measured) -> f64 {
    measured.stats.done as f64 / measured.elapsed.as_secs_f64().max(1e-9)
}

fn us_per_op(time: Option<Duration>, measured: &Measured) -> Option<f64> {
    let done = measured.stats.done;
    time.filter(|_| done > 0).map(|time| hundredth(time.as_secs_f64() * 1e6 / done as f64))
}

/// With three replicas of incompressible data, the least is three.
fn disk_per_user_byte(measured: &Measured) -> Option<f64> {
    let user_bytes = measured.user_bytes.filter(|bytes| *bytes > 0)?;
    Some(measured.disk_bytes? as f64 / user_bytes as f64)
}

fn tenth(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

fn hundredth(number: f64) -> f64 {
    (number * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::{Operation, Stats};
    use crate::values::ValueBytes;
    use crate::workload::Phase;

    const SCHEMA: &str = include_str!("../bench.schema.json");

    fn settings() -> Settings {
        Settings {
            bucket: "bench".into(),
            phases: vec![Phase::A],
            keys: 500,
            value_bytes: ValueBytes::Fixed(1024),
            popularity: None,
            connections: 1,
            in_flight: 64,
            time: Duration::from_millis(500),
            warm_up: Some(Duration::ZERO),
            rate: None,
            r: None,
            pr: None,
            w: Some(2),
            dw: None,
            pw: None,
            quorum: None,
            seed: 1,
            pids: Vec::new(),
        }
    }

    fn measured() -> Measured {
        let mut stats = Stats::default();
        stats.done(Operation::Get, Duration::from_micros(800));
        stats.done(Operation::Put, Duration::from_micros(1200));
        Measured {
            phase: Phase::A,
            elapsed: Duration::from_millis(500),
            stats,
            client_cpu: Some(Duration::from_micros(30)),
            client_rss_bytes: Some(1 << 20),
            nodes_cpu: Some(Duration::from_micros(101)),
            nodes_rss_bytes: Some(3 << 20),
            disk_bytes: Some(3100),
            user_bytes: Some(1000),
        }
    }

    /// Results without the values that are unknown for remote nodes or other systems.
    fn measured_from_afar() -> Measured {
        Measured {
            stats: Stats::default(),
            client_cpu: None,
            client_rss_bytes: None,
            nodes_cpu: None,
            nodes_rss_bytes: None,
            disk_bytes: None,
            user_bytes: None,
            ..measured()
        }
    }

    fn report() -> Report {
        let cluster = json!({"name": "bench", "nodes": 3, "replicas": 3, "temporary": true});
        Report { settings: settings(), cluster, measured: vec![measured(), measured_from_afar()] }
    }

    fn check(report: &Value) -> Result<(), String> {
        let mut schemas = boon::Schemas::new();
        let mut compiler = boon::Compiler::new();
        let name = "mem:///bench.schema.json";
        compiler.add_resource(name, serde_json::from_str(SCHEMA).unwrap()).unwrap();
        let schema = compiler.compile(name, &mut schemas).unwrap();
        schemas.validate(report, schema).map_err(|error| error.to_string())
    }

    #[test]
    fn reports_follow_the_schema() {
        let report = report().json();
        check(&report).unwrap();
        let phase = &report["phases"][0];
        assert_eq!(phase["ops_per_s"], 4.0);
        assert_eq!(phase["cpu_us_per_op"], json!({"client": 15.0, "nodes": 50.5}));
        assert_eq!(phase["disk_bytes_per_user_byte"], 3.1);
        assert_eq!(phase["latency_us"]["get"]["count"], 1);

        // The schema requires these members.
        for member in
            ["name", "ops_per_s", "cpu_us_per_op", "latency_us", "errors", "siblings", "rss_bytes"]
        {
            let mut broken = report.clone();
            broken["phases"][0].as_object_mut().unwrap().remove(member);
            assert!(check(&broken).is_err(), "{member}");
        }
        let mut broken = report.clone();
        broken["phases"][0]["latency_us"]["get"]["p99"] = "slow".into();
        assert!(check(&broken).is_err());
    }

    #[test]
    fn tables_have_a_row_per_operation_and_phase() {
        let latencies = report().latencies();
        assert_eq!(latencies.len(), 2);
        assert_eq!(latencies[0][..2], ["a", "get"]);
        assert_eq!(latencies[1][3], "1.20 ms");
        let costs = report().costs();
        assert_eq!(costs.len(), 2);
        assert_eq!([&costs[0][3], &costs[0][5], &costs[1][3]], ["50.5 us", "3.10", "-"]);
    }
}

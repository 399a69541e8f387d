//! The alerts and the dashboard of `ops`, with a real Prometheus and a real cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use dynkv_tests::{
    http::request,
    process::{Process, command},
    wait::eventually,
};
use serde_json::Value;

use crate::DYN;

fn ops() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../ops")
}

/// Whether Prometheus is installed. Without it, a test does nothing.
fn has_prometheus() -> bool {
    let is_installed = |name| Command::new(name).arg("--version").output().is_ok();
    let installed = is_installed("prometheus") && is_installed("promtool");
    if !installed {
        dynkv_tests::skip("install Debian's package prometheus");
    }
    installed
}

/// The expressions of all panels, for the cluster `job`, over the latest seconds.
fn panels(job: &str) -> Vec<String> {
    let dashboard = fs::read(ops().join("grafana/dynkv.json")).unwrap();
    let dashboard: Value = serde_json::from_slice(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let expressions = targets.map(|target| {
        let expression = target["expr"].as_str().unwrap();
        expression.replace("$job", job).replace("$__rate_interval", "20s")
    });
    expressions.collect()
}

/// The names in an expression that belong to dynkv.
fn metrics_in(expression: &str) -> impl Iterator<Item = &str> {
    let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("dynkv_"))
}

/// The names of all samples that the metrics of a process can have.
fn samples(metrics: &str) -> BTreeSet<String> {
    let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let names = types.flat_map(|(name, kind)| {
        let endings: &[&str] = match kind {
            "counter" => &["_total"],
            "histogram" => &["_bucket", "_count", "_sum"],
            _ => &[""],
        };
        endings.iter().map(move |ending| format!("{name}{ending}"))
    });
    names.collect()
}

/// A running Prometheus.
struct Prometheus {
    address: SocketAddr,
    _process: Process,
}

impl Prometheus {
    /// Reads the metrics at `target`, and evaluates the alerts.
    fn start(home: &Path, target: &str) -> Prometheus {
        let rules = ops().join("prometheus/alerts.yml");
        let config = format!(
            "global: {{scrape_interval: 200ms, evaluation_interval: 200ms}}\n\
             rule_files: [{:?}]\n\
             scrape_configs:\n- job_name: shop\n  static_configs: [{{targets: [{target:?}]}}]\n",
            rules.canonicalize().unwrap()
        );
        let file = home.join("prometheus.yml");
        fs::write(&file, config).unwrap();
        // Its log goes to stderr.
        let script = "exec prometheus --config.file=\"$0\" --storage.tsdb.path=\"$1\" \
                      --web.listen-address=127.0.0.1:0 2>&1";
        let mut command = command("sh", home);
        command.args(["-c", script]).arg(file).arg(home.join("data"));
        let mut process = Process::start(&mut command);
        let line = process.wait_for("Listening on");
        let address = line.rsplit("address=").next().unwrap().trim();
        Prometheus { address: address.parse().unwrap(), _process: process }
    }

    async fn get(&self, target: &str) -> Value {
        let answer = request(self.address, "GET", target, &[], "").await.json();
        assert_eq!(answer["status"], "success", "{target}: {answer}");
        answer["data"].clone()
    }

    async fn query(&self, expression: &str) -> Vec<Value> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data = self.get(&format!("/api/v1/query?query={encoded}")).await;
        data["result"].as_array().cloned().unwrap_or_default()
    }

    /// Each alert with its state: `inactive`, `pending` or `firing`.
    async fn alerts(&self) -> BTreeMap<String, String> {
        let data = self.get("/api/v1/rules").await;
        let groups = data["groups"].as_array().unwrap().iter();
        let rules = groups.flat_map(|group| group["rules"].as_array().unwrap());
        let alert = |rule: &Value| {
            assert!(rule["health"] != "err", "{rule}");
            let text = |name: &str| rule[name].as_str().unwrap().to_owned();
            (text("name"), text("state"))
        };
        rules.map(alert).collect()
    }
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn prometheus_sees_a_healthy_cluster() {
    if !has_prometheus() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut dev = Process::start(command(DYN, home.path()).args(["dev", "--json"]));
    let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
    let target = ready["http"].as_str().unwrap().trim_start_matches("http://").to_owned();
    let http: SocketAddr = target.parse().unwrap();
    let prometheus = Prometheus::start(home.path(), &target);
    eventually("Prometheus is ready", async || {
        (request(prometheus.address, "GET", "/-/ready", &[], "").await.status == 200).then_some(())
    })
    .await;
    // Some metrics appear with the first request, or the first quota.
    request(http, "PUT", "/v1/buckets/b", &[], r#"{"quota":"1GiB"}"#).await;
    request(http, "PUT", "/v1/kv/b/k", &[], "v").await;
    let metrics = request(http, "GET", "/metrics", &[], "").await.text();

    let rules = fs::read_to_string(ops().join("prometheus/alerts.yml")).unwrap();
    let rules = rules.lines().filter(|line| !line.trim_start().starts_with('#'));
    let (mut known, panels) = (samples(&metrics), panels("shop"));
    // It appears only beside a credential that ends soon. `ageing.rs` has one.
    known.insert("dynkv_credential_expiry_time_seconds".into());
    assert!(known.len() > 90 && panels.len() > 20, "{known:?} {panels:?}");
    for expression in rules.chain(panels.iter().map(String::as_str)) {
        for metric in metrics_in(expression) {
            assert!(known.contains(metric), "there is no {metric}: {expression}");
        }
    }

    // How full the disk of this machine is, is not the cluster's fault.
    let is_calm = |alert: &str, state: &str| state == "inactive" || alert.contains("Disk");
    eventually("all alerts are evaluated, and none is raised", async || {
        let nodes = prometheus.query("sum(dynkv_serving)").await;
        let alerts = prometheus.alerts().await;
        assert!(alerts.len() > 15, "{alerts:?}");
        let are_calm = alerts.iter().all(|(alert, state)| is_calm(alert, state));
        (nodes.first()?["value"][1] == "3" && are_calm).then_some(())
    })
    .await;

    for panel in panels {
        eventually(&format!("there is data for {panel}"), async || {
            // Requests of all kinds, also one that fails.
            for (method, target) in
                [("PUT", "/v1/kv/b/k"), ("GET", "/v1/kv/b/k"), ("GET", "/v1/kv/b/k?r=9")]
            {
                request(http, method, target, &[], "v").await;
            }
            (!prometheus.query(&panel).await.is_empty()).then_some(())
        })
        .await;
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn sick_cluster_raises_each_alert() {
    if has_prometheus() {
        let test = ops().join("prometheus/alerts_test.yml");
        // Beside other tests, this can compute for longer than `process::run` waits.
        let words = ["10m", "promtool", "test", "rules"];
        let ran = Command::new("timeout").args(words).arg(test).output().unwrap();
        assert!(
            ran.status.success(),
            "{}",
            String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat())
        );
    }
}

#[test]
fn alerts_name_commands_that_exist() {
    let rules = fs::read_to_string(ops().join("prometheus/alerts.yml")).unwrap();
    let words = rules.split_whitespace().collect::<Vec<_>>().join(" ");
    let commands: BTreeSet<&str> =
        words.split('`').filter(|text| text.starts_with("dyn ")).collect();
    assert!(commands.len() > 10, "{commands:?}");
    for text in commands {
        let mut command = dynkv_cli::command();
        for word in text.split(' ').skip(1) {
            if let Some(option) = word.strip_prefix("--") {
                let known = command.get_arguments().any(|known| known.get_long() == Some(option));
                assert!(known, "{text}: there is no option {word}");
            } else if command.has_subcommands() {
                let subcommand = command.find_subcommand(word).cloned();
                command = subcommand.unwrap_or_else(|| panic!("{text}: there is no {word}"));
            }
        }
        assert!(!command.is_subcommand_required_set(), "{text} is no complete command");
    }
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn json_logs_have_request_ids() {
    let home = tempfile::tempdir().unwrap();
    let mut dev = command(DYN, home.path());
    dev.args(["dev", "--json", "--log-format", "json"]).env("DYN_LOG", "debug");
    let mut dev = Process::start(&mut dev);
    let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
    let http = ready["http"].as_str().unwrap().trim_start_matches("http://").parse().unwrap();
    let headers = [("x-request-id", "of-a-proxy")];
    let written = request(http, "PUT", "/v1/kv/b/k", &headers, "v").await.json();
    let put_id = written["put_id"].as_str().unwrap();
    dev.terminate();

    let (_, log) = dev.wait_for_exit();
    let is_json = |line: &&str| serde_json::from_str::<Value>(line).is_ok_and(|l| l.is_object());
    assert_eq!(log.lines().find(|line| !is_json(line)), None);
    for (part, id) in [
        ("dynkv_http", "of-a-proxy"),
        ("dynkv_http", put_id),
        ("dynkv_node::coordinator", put_id),
        // Another replica.
        ("dynkv_node::server", put_id),
    ] {
        let is_wanted = |line: &str| line.contains(part) && line.contains(id);
        assert!(log.lines().any(is_wanted), "no line of {part} has {id}: {log}");
    }
}

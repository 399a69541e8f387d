//! The reference of metrics, from a running node and gateway, and from their declarations.
//!
//! Both are needed, because a metric with labels is not shown before its first sample.

use std::collections::BTreeMap;

use dynkv_http::Options;
use dynkv_net::Role;
use dynkv_node::Node;
use dynkv_tests::{
    cluster::Cluster,
    http::{request, start_gateway},
};

use super::{
    page::{Page, code, escaped, sentence},
    source::{before, between, literals, members, name_at, read_all},
};

const INTRODUCTION: &str = "
# Metrics

Nodes and gateways show their metrics in the OpenMetrics text format, which Prometheus reads.
[Monitoring](../monitoring.md) says how to collect them, and which ones to watch. To look at them
while `dyn dev` runs:

```sh
dyn metrics n1                 # one node
curl localhost:7480/metrics    # a gateway, and the nodes in its process
```

A *counter* only grows, and starts at 0 when its process starts. A *gauge* is a present value. A
*histogram* is a distribution, whose samples have the endings `_bucket`, `_sum` and `_count`. A
metric with labels appears with its first sample. The client libraries have no metrics of their own:
nodes and gateways count their requests.

The [glossary](../glossary.md) explains terms such as state, hint and fallback.
";

const NODE: &str = "
## Metrics of a node

At `/metrics`, each of these also has the label `node`, with the id of the node.
";

const GATEWAY: &str = "
## Metrics of a gateway

These metrics count the requests over HTTP, gRPC and the Redis port.
";

#[derive(Default)]
struct Metric {
    kind: String,
    help: String,
    labels: Vec<String>,
}

pub(super) async fn page() -> Page {
    let sources = ["crates/node/src", "crates/http/src"].map(read_all);
    let mut metrics = shown().await;
    metrics.extend(declared(&sources[0]));
    let mut node = Vec::new();
    let mut gateway = Vec::new();
    for (name, Metric { kind, help, labels }) in metrics {
        let rows = if name.starts_with("dynkv_http_") { &mut gateway } else { &mut node };
        let name = if kind == "counter" { name + "_total" } else { name };
        let labels = labels.iter().map(|label| code(label)).collect::<Vec<_>>().join(", ");
        rows.push([code(&name), kind, labels, sentence(&escaped(&help))]);
    }
    let titles = ["metric", "type", "labels", "meaning"];
    let mut page = Page::default();
    page.add(INTRODUCTION);
    for (text, rows, source) in [(NODE, node, &sources[0]), (GATEWAY, gateway, &sources[1])] {
        page.add(text);
        page.table(titles, &rows);
        page.paragraph("The labels have these values:");
        page.table(["label", "value", "meaning"], &label_values(source));
    }
    page
}

/// The metrics at `/metrics` after a put and a get.
async fn shown() -> BTreeMap<String, Metric> {
    let cluster = Cluster::start(3).await;
    let nodes = cluster.running().map(Node::id).collect::<Vec<_>>();
    let gateway = start_gateway(cluster.client(Role::Admin).await, Options::default()).await;
    for (method, body) in [("PUT", "v"), ("GET", "")] {
        request(gateway, method, "/v1/kv/b/k", &[], body).await;
    }
    let mut text = request(gateway, "GET", "/metrics", &[], "").await.text();
    text.extend(nodes.iter().map(|node| cluster.node(*node).metrics()));

    let mut metrics = BTreeMap::new();
    for block in text.split("# HELP ").skip(1) {
        let metric: &mut Metric = metrics.entry(name_at(block).to_owned()).or_default();
        metric.help = between(block, " ", "\n").into();
        metric.kind = between(between(block, "# TYPE ", "\n"), " ", "\n").into();
        if let Some((_, labels)) =
            before(block, "}").split_once("{").filter(|_| block.contains("=\""))
        {
            let names = labels.split(',').map(name_at).filter(|name| *name != "le");
            metric.labels = names.map(Into::into).collect();
        }
    }
    assert!(metrics.len() > 100, "the metrics were not found");
    metrics
}

/// The metrics with labels in the macro `metrics!` of the node.
fn declared(source: &str) -> Vec<(String, Metric)> {
    let lines = between(source, "\nmetrics! {\n", "\n}").lines();
    let metrics = lines.filter(|line| line.contains(": Family<")).map(|line| {
        let (labels, kind) = between(line, "Family<", " = ").split_once(", ").expect("two types");
        let labels =
            members(source, &format!("struct {}", labels.rsplit(':').next().unwrap_or("")));
        assert!(!labels.is_empty(), "the labels were not found: {line}");
        let metric = Metric {
            kind: name_at(kind).to_lowercase(),
            help: literals(line).last().expect("a help text").into(),
            labels: labels.into_iter().map(|label| label.name).collect(),
        };
        (format!("dynkv_{}", name_at(line.trim())), metric)
    });
    metrics.collect()
}

/// The values of each label: the variants of its enum, or else the comment on the label.
fn label_values(source: &str) -> Vec<[String; 3]> {
    let after = |derive: &'static str| source.split(derive).skip(1);
    let sets = after("EncodeLabelSet)]");
    let labels =
        sets.flat_map(|it| members(it, &format!("struct {}", between(it, "struct ", " "))));
    let labels: BTreeMap<_, _> =
        labels.map(|it| ((it.name.clone(), it.kind.clone()), it)).collect();
    let mut rows = Vec::new();
    for label in labels.values() {
        let (name, head) = (code(&label.name), format!("enum {}", label.kind));
        let declaration = after("EncodeLabelValue)]").find(|it| before(it, " {").ends_with(&head));
        let Some(values) = declaration.map(|it| members(it, &head)) else {
            let value = format!("the name of a {}", label.name);
            rows.push([name, value, label.paragraph(0).unwrap_or_default().into()]);
            continue;
        };
        let (explained, plain): (Vec<_>, Vec<_>) =
            values.iter().partition(|value| value.paragraph(0).is_some());
        if !plain.is_empty() {
            let values: Vec<_> = plain.iter().map(|value| code(&value.name)).collect();
            rows.push([name.clone(), values.join(", "), String::new()]);
        }
        rows.extend(explained.iter().map(|it| [name.clone(), code(&it.name), it.meaning().into()]));
    }
    rows
}

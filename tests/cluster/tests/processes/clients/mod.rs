//! All clients give each operation the same meaning. `operations.txt` lists the operations.
//!
//! A client gets a step as JSON: `op`, `bucket`, `key`, `arguments`, and the step's options. Its
//! answer has one of `error`, `number`, `values` and `fields`, or none of them. The answer to a
//! read also has `ttl_ms`, `context`, `tag` and `concurrent_delete`, as far as they apply.

mod command;
mod gateway;
mod library;

use std::{path::Path, process::Command, thread, time::Instant};

use dynkv_tests::{
    http::request,
    process::{Process, command},
    wait::{POLL_INTERVAL, WAIT_MAX},
};
use serde_json::{Value, json};

use crate::{DYN, load::connect, survival::runtime};

const BUCKETS: [(&str, &str); 3] = [
    ("daily", r#"{"ttl":"1d"}"#),
    ("logins", r#"{"ttl":"1d","delete_wins":true,"require_context":true}"#),
    ("lives", r#"{"ttl":"1d","one_life":true}"#),
];

const HOUR_MS: u64 = 3_600_000;

#[test]
fn operations_mean_the_same_in_all_clients() {
    let home = tempfile::tempdir().unwrap();
    let mut dev = Process::start(command(DYN, home.path()).args(["dev", "--json"]));
    let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
    let (http, runtime) = (text(&ready["http"]), runtime());
    for (bucket, properties) in BUCKETS {
        let path = format!("/v1/buckets/{bucket}");
        let set = runtime.block_on(request(http.parse().unwrap(), "PUT", &path, &[], properties));
        assert_eq!(set.status, 200, "{}", set.text());
    }

    let client = runtime.block_on(connect(Path::new(text(&ready["cluster_file"]))));
    let mut wrong = compare("rust", |step| runtime.block_on(library::run(&client, step)));
    wrong.extend(compare("dyn", |step| command::run(home.path(), step)));
    let import = Command::new("python3").args(["-c", "import grpc_tools, httptools"]).output();
    if import.is_ok_and(|output| output.status.success()) {
        for name in ["http", "grpc", "python"] {
            let mut script = gateway::Script::start(name, http);
            wrong.extend(compare(name, |step| script.run(step)));
        }
    } else {
        dynkv_tests::skip("Python lacks grpcio-tools or httptools, so only Rust and dyn have run");
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

/// Runs the list through one client. Returns the steps that have another result.
fn compare(client: &str, mut run: impl FnMut(&Value) -> Value) -> Vec<String> {
    let lines: Vec<(usize, &str)> = (1..)
        .zip(include_str!("operations.txt").lines())
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .collect();
    let mut wrong = Vec::new();
    for section in lines.chunk_by(|_, (_, next)| !next.starts_with("@ ")) {
        let (number, head) = section[0];
        let head = head.strip_prefix("@ ").expect("the list begins with a bucket");
        let (bucket, lacking) = head.split_once(" without ").unwrap_or((head, ""));
        if lacking.split(' ').any(|name| name == client) {
            continue;
        }
        let address = json!({"bucket": bucket, "key": format!("{client}-{number}")});
        wrong.extend(run_section(client, &section[1..], &address, &mut run));
    }
    wrong
}

/// Runs the steps of one key. Returns those with another result.
fn run_section(
    client: &str,
    lines: &[(usize, &str)],
    address: &Value,
    run: &mut impl FnMut(&Value) -> Value,
) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut read = Value::Null;
    for (number, line) in lines {
        let (words, expected) = line.split_once(" -> ").expect("a step and its result");
        let step = parse(words.trim_start_matches("until "), address.clone(), &read);
        let (mut answer, give_up) = (run(&step), Instant::now() + WAIT_MAX);
        while words.starts_with("until ") && show(&answer) != expected && Instant::now() < give_up {
            thread::sleep(POLL_INTERVAL);
            answer = run(&step);
        }
        if show(&answer) != expected {
            wrong.push(format!("line {number}, {line}: {client} says {}", show(&answer)));
        }
        if answer["context"].is_string() {
            read = answer;
        }
    }
    wrong
}

/// Adds the words of a line to `step`. `read` is the answer to the latest read.
fn parse(words: &str, mut step: Value, read: &Value) -> Value {
    let mut words = words.split(' ');
    step["op"] = words.next().into();
    let mut arguments = Vec::new();
    for word in words {
        match word.split_once('=') {
            None => arguments.push(word),
            Some(("context", "read")) => step["context"] = text(&read["context"]).into(),
            Some(("if", "read")) => step["if_tag"] = text(&read["tag"]).into(),
            Some(("if", "absent")) => step["if_absent"] = true.into(),
            Some((name, value)) => step[name] = value.into(),
        }
    }
    step["arguments"] = arguments.into();
    step
}

/// An answer as the list writes it.
fn show(answer: &Value) -> String {
    let mut words: Vec<String> = if let Some(values) = answer["values"].as_array() {
        values.iter().map(|value| text(value).into()).collect()
    } else if let Some(fields) = answer["fields"].as_object() {
        let shown = |field: &Value| match field["quantity"].as_i64() {
            Some(quantity) => quantity.to_string(),
            None => text(&field["value"]).into(),
        };
        fields.iter().map(|(name, field)| format!("{name}={}", shown(field))).collect()
    } else if let Some(number) = answer.get("number") {
        return number.as_i64().map_or_else(|| "no number".into(), |number| number.to_string());
    } else {
        // The exit codes of `dyn` distinguish no more than this.
        return match answer["error"].as_str().unwrap_or("done") {
            "condition_failed" => "condition".into(),
            "overflow" => "refused".into(),
            "context" | "context_required" => "invalid".into(),
            other => other.into(),
        };
    };
    if words.is_empty() {
        return "absent".into();
    }
    words.sort();
    let hours = answer["ttl_ms"].as_u64().map(|ms| (ms + HOUR_MS / 2) / HOUR_MS);
    words.extend(hours.map(|hours| format!("for {hours}h")));
    words.extend((answer["concurrent_delete"] == true).then(|| "(deleted)".into()));
    words.join(" ")
}

/// The answer to a get, from the JSON that `dyn` prints for it.
fn values(mut printed: Value) -> Value {
    let siblings = printed["siblings"].take();
    printed["ttl_ms"] = siblings[0]["ttl_ms"].clone();
    printed["values"] = siblings.as_array().unwrap().iter().map(|it| it["value"].clone()).collect();
    printed
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

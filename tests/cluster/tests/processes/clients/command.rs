//! The steps as commands of `dyn`.

use std::path::Path;

use dynkv_tests::process::{self, command};
use serde_json::{Value, json};

use super::{text, values};
use crate::DYN;

pub(super) fn run(home: &Path, step: &Value) -> Value {
    let op = text(&step["op"]);
    let mut command = command(DYN, home);
    match op {
        "get" | "put" | "delete" | "touch" => command.arg(op),
        "add" | "reset" => command.args(["counter", op]),
        "count" => command.args(["counter", "get"]),
        "fields" => command.args(["map", "get"]),
        "insert" => command.args(["map", "add"]),
        _ => command.args(["map", op]),
    };
    command.arg(format!("{}/{}", text(&step["bucket"]), text(&step["key"]))).arg("--json");
    command.args(step["arguments"].as_array().unwrap().iter().map(text));
    for name in ["ttl", "window", "touch", "context", "if_tag"] {
        let flag = name.replace('_', "-");
        command.args(step[name].as_str().map(|value| format!("--{flag}={value}")));
    }
    command.args(step.get("blind").map(|_| "--blind"));
    command.args(step.get("if_absent").map(|_| "--if-absent"));

    let ran = process::run(&mut command);
    let printed = serde_json::from_slice(&ran.stdout).unwrap_or(Value::Null);
    match (op, ran.code) {
        ("get", Some(0 | 1 | 4)) => values(printed),
        ("fields", Some(0 | 1)) => printed,
        ("add" | "count", Some(0)) => json!({"number": printed["value"]}),
        ("count", Some(3)) => json!({"number": null}),
        ("increment", Some(0)) => {
            json!({"number": printed["quantities"][text(&step["arguments"][0])]})
        }
        (_, Some(0)) => json!({}),
        (_, Some(1)) => json!({"error": "absent"}),
        (_, Some(2)) => json!({"error": "invalid"}),
        (_, Some(3)) => json!({"error": "refused"}),
        (_, Some(8)) => json!({"error": "condition"}),
        _ => json!({"error": ran.stderr}),
    }
}

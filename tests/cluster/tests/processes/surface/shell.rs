//! Runs command lines in a temporary folder, and notes the fields of their JSON.

use std::{process::Command, thread, time::Instant};

use dynkv_tests::{
    process::{CommandOutput, Process, command, run},
    wait::{POLL_INTERVAL, WAIT_MAX},
};
use serde_json::Value;
use tempfile::TempDir;

use super::facts::Facts;
use crate::DYN;

pub(super) struct Shell {
    pub(super) facts: Facts,
    pub(super) dir: TempDir,
}

/// The arguments in `line`. A bar ends the part that names the output in the pins.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split_whitespace().filter(|word| *word != "|")
}

impl Shell {
    pub(super) fn new() -> Shell {
        Shell { facts: Facts::default(), dir: tempfile::tempdir().unwrap() }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command(DYN, self.dir.path());
        command.current_dir(&self.dir).args(words(line));
        if self.dir.path().join("admin.toml").exists() {
            command.env("DYN_CLUSTER", "admin.toml");
        }
        command
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.path().join(name), text).unwrap();
    }

    pub(super) fn run(&self, line: &str) -> CommandOutput {
        run(&mut self.command(line))
    }

    /// Notes lines of JSON as the output of a command. Returns the last one.
    pub(super) fn note(&mut self, line: &str, printed: &str) -> Value {
        let topic = format!("dyn {}", line.split(" |").next().unwrap_or(line));
        let mut last = Value::Null;
        for text in printed.lines() {
            last = serde_json::from_str(text).unwrap_or_else(|error| panic!("{line}: {error}"));
            self.facts.json(&topic, "", &last);
        }
        last
    }

    /// Runs a command with `--json`, and checks its exit code.
    #[track_caller]
    pub(super) fn exits(&mut self, code: i32, line: &str) -> Value {
        let ran = self.run(&format!("{line} --json"));
        assert_eq!(ran.code, Some(code), "{line}: {ran:?}");
        self.note(line, &String::from_utf8_lossy(&ran.stdout))
    }

    #[track_caller]
    pub(super) fn json(&mut self, line: &str) -> Value {
        self.exits(0, line)
    }

    /// Repeats a command with `--json` until its output is as wanted, and notes only that output.
    #[track_caller]
    pub(super) fn until(&mut self, line: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let give_up = Instant::now() + WAIT_MAX;
        loop {
            let ran = self.run(&format!("{line} --json"));
            if serde_json::from_slice(&ran.stdout).is_ok_and(|value| is_wanted(&value)) {
                return self.note(line, &String::from_utf8_lossy(&ran.stdout));
            }
            assert!(Instant::now() < give_up, "{line}: {ran:?}");
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Makes the copy of a quarter of the partitions outlast the test. A node receives its first
    /// 2 MiB whatever the limit, so this stores 20 MB.
    pub(super) fn slow_down_transfers(&self) {
        let load = "bench --bucket x --keys 200 --value-bytes 100000 --phases load --in-flight 4";
        self.run(load).ok();
        self.run("transfers limit 1KiB").ok();
    }

    /// Starts a command with `--json`, and notes the first line that contains `text`.
    pub(super) fn start(&mut self, line: &str, text: &str) -> (Process, Value) {
        let mut process = Process::start(&mut self.command(&format!("{line} --json")));
        let printed = self.note(line, &process.wait_for(text));
        (process, printed)
    }
}

/// The elements of an array; none for any other value.
pub(super) fn each(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Whether each node in a status has heard from all its peers.
pub(super) fn is_settled(status: &Value) -> bool {
    let is_known = |peer: &Value| peer["connected"] == true && peer["load"].is_object();
    each(&status["nodes"]).all(|node| node["serving"] == true && each(&node["peers"]).all(is_known))
}

/// Whether a report of transfers shows a node that receives partitions.
pub(super) fn is_moving(report: &Value) -> bool {
    let mut transfers = each(&report["nodes"]).flat_map(|node| each(&node["transfers"]));
    transfers.any(|transfer| transfer["state"] == "receiving")
}

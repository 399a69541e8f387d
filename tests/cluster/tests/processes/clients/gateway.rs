//! Passes the steps to `gateway.py`.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdout, Command, Stdio},
};

use serde_json::Value;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// The running script. Dropping it kills the process.
pub(super) struct Script {
    child: Child,
    answers: BufReader<ChildStdout>,
}

impl Script {
    pub(super) fn start(client: &str, gateway: &str) -> Script {
        let mut child = Command::new("python3")
            .args(["-B", "-c", include_str!("gateway.py"), client, gateway])
            .env("PYTHONPATH", format!("{ROOT}/clients/python/src:{ROOT}/crates/http/proto"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        Script { answers: BufReader::new(child.stdout.take().unwrap()), child }
    }

    pub(super) fn run(&mut self, step: &Value) -> Value {
        writeln!(self.child.stdin.as_mut().unwrap(), "{step}").unwrap();
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("the script has failed at {step}"))
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        // This fails only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

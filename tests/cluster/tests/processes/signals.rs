//! Signals that arrive more often than their senders meant, or at the first process of a container.

use std::process::Command;

use dynkv_tests::process::{Process, command, run};

use crate::namespaces::{Isolation, run_isolated};
use crate::{DYN, fleet::Fleet};

#[test]
#[ignore = "`.ci/run clusters`"]
fn repeated_signals_stop_a_node_in_order() {
    let mut fleet = Fleet::waiting();
    let node = fleet.process(0);
    // A lost terminal, and a service manager that signals the process and its group.
    for signal in ["HUP", "HUP", "TERM", "TERM"] {
        node.signal(signal);
    }
    let (status, errors) = node.wait_for_exit();
    assert_eq!(status.code(), Some(0), "{errors}");
}

#[test]
fn hangup_does_not_stop_a_gateway() {
    let fleet = Fleet::start();
    let mut command = command(DYN, fleet.dir.path());
    command.args(["gateway", "--http", "127.0.0.1:0", "--cluster"]).arg(fleet.cluster_file());
    let mut gateway = Process::start(&mut command);
    gateway.wait_for("answers at");
    gateway.signal("HUP");
    gateway.terminate();
    let (status, errors) = gateway.wait_for_exit();
    assert_eq!(status.code(), Some(0), "{errors}");
}

/// Starts `dyn` as process 1 of a new namespace. Also returns its process id outside of that.
fn start_as_first_process(fleet: &Fleet, words: &str) -> (Process, String) {
    // /proc still belongs to the outer namespace.
    let script = r#"read -r pid rest < /proc/self/stat && echo "$pid" && exec "$@""#;
    let mut unshare = command("unshare", fleet.dir.path());
    unshare.args(["--pid", "--kill-child", "sh", "-c", script, "sh", DYN]).args(words.split(' '));
    let mut process = Process::start(unshare.env("DYN_CLUSTER", fleet.cluster_file()));
    let pid = process.wait_for("");
    (process, pid)
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn signals_end_the_first_process() {
    if !run_isolated("signals::signals_end_the_first_process", Isolation::FileSystems) {
        return;
    }
    let mut fleet = Fleet::start();
    fleet.kill(2);
    for (signal, code) in [("INT", 130), ("TERM", 143)] {
        let (mut waiting, pid) = start_as_first_process(&fleet, "node removable n1 --wait");
        waiting.wait_for_log("waiting");
        run(Command::new("kill").args(["-s", signal, &pid])).ok();
        let (status, errors) = waiting.wait_for_exit();
        assert_eq!(status.code(), Some(code), "SIG{signal}: {errors}");
    }

    // A command that handles the signal still stops gracefully.
    let (mut gateway, pid) = start_as_first_process(&fleet, "gateway --http 127.0.0.1:0");
    gateway.wait_for("answers at");
    run(Command::new("kill").args(["-s", "TERM", &pid])).ok();
    let (status, errors) = gateway.wait_for_exit();
    assert_eq!(status.code(), Some(0), "{errors}");
}

//! Signals that arrive more often than their senders meant.

use dynkv_tests::process::{Process, command};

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

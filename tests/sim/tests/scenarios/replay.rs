//! A failure is repeated from its plan file, and node logs are printed.

use std::{
    process::{Command, Output},
    time::Duration,
};

use dynkv_sim::{
    buckets::Bucket,
    history::Key,
    plan::{Fault, Plan},
    plan_file,
    run::run_plan,
    shrink::shrink,
    workload::{Action, Step},
};

fn dynkv_sim(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dynkv-sim"));
    command.args(arguments).output().expect("the simulator was built with its tests")
}

/// One put.
fn plan() -> Plan {
    let key = Key::shared(Bucket::Plain, "k0");
    Plan::quiet(1, 3, 5_000).session(vec![Step::new(1_000, Action::BlindPut, &key)])
}

#[test]
fn node_log_is_printed() {
    let path = plan_file::save(&plan()).expect("the directory for temporary files is writable");
    let path = path.to_str().expect("a path in UTF-8");
    let output = dynkv_sim(&["--plan", path, "--log", "dynkv_node=debug", "--trace"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    for expected in ["DEBUG node{id=n1}: dynkv_node::", "s0 put plain/k0", "every promise held"] {
        assert!(text.contains(expected), "no {expected:?} in {text}");
    }
}

#[test]
fn failure_is_repeated_by_the_printed_command() {
    // The put reaches two disks, and both are lost. `lost_at_once` wrongly claims that only one is.
    let plan = plan()
        .fault(0, 4_000, Fault::Split(vec![2]))
        .fault(0, 500, Fault::Clock(2, 1_000))
        .fault(3_000, 500, Fault::Wipe(0))
        .fault(3_000, 500, Fault::Wipe(1));
    let shrunk = shrink(run_plan(&plan), Duration::from_secs(5)).report;
    let broken = shrunk.verdict.as_ref().expect_err("the put is lost").to_string();
    let text = shrunk.failure();
    let (_, arguments) = text.split_once("-p dynkv-sim -- ").expect("a command");
    let output = dynkv_sim(&arguments.split_whitespace().collect::<Vec<_>>());
    let repeated = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{repeated}");
    assert!(repeated.contains(&broken), "{broken} is missing in {repeated}");
}

//! Nodes with a low limit on open files.

use std::net::TcpStream;

use dynkv_tests::process::{Process, command};
use serde_json::Value;

use crate::{DYN, fleet::Fleet};

#[test]
#[ignore = "`.ci/run clusters`"]
fn idle_connections_leave_files_for_the_store() {
    const FILES: usize = 128;
    let mut fleet = Fleet::start();
    fleet.kill(0);
    let start = fleet.node_command("n1", &fleet.path("data-n1"), fleet.address(0));
    let mut limited = command("sh", fleet.dir.path());
    limited.args(["-c", &format!("ulimit -n {FILES} && exec \"$@\""), "sh", DYN]);
    let mut node = Process::start(limited.args(start.get_args()).args(["--http", "127.0.0.1:0"]));
    let event: Value = serde_json::from_str(&node.wait_for("http")).unwrap();
    node.wait_for("serving");
    let connect = |_| TcpStream::connect(event["http"].as_str().unwrap()).unwrap();
    let _idle: Vec<TcpStream> = (0..FILES).map(connect).collect();
    fleet.run(&["snapshot", "create", "s"]).ok();
}

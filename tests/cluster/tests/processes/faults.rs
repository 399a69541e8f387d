//! Processes that are killed, stopped or hang under load.

use dynkv_ring::NodeId;
use dynkv_tests::cluster::id;
use dynkv_tests::limits::keep_real_limits;

use crate::{
    fleet::Fleet,
    load::{Load, connect, wait_until_back, wait_until_missed},
    survival::runtime,
};

/// Number of puts that must succeed while a node is down.
pub(crate) const PUTS: usize = 100;

pub(crate) fn ids() -> [NodeId; 3] {
    ["n1", "n2", "n3"].map(id)
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn failing_nodes_lose_no_write_under_load() {
    keep_real_limits();
    let mut fleet = Fleet::start();
    let nodes = ids();
    let load = Load::start(fleet.cluster_file());
    let runtime = runtime();
    let client = runtime.block_on(connect(&fleet.cluster_file()));
    runtime.block_on(load.wait_for_puts(PUTS));

    // The node is killed, and restarts at another port.
    fleet.kill(0);
    runtime.block_on(load.wait_for_puts(PUTS));
    fleet.start_node(0);
    runtime.block_on(wait_until_back(&client, &nodes, nodes[0]));

    // The node hangs for so long that the others take it for down.
    fleet.process(1).signal("STOP");
    runtime.block_on(async {
        wait_until_missed(&client, &nodes, nodes[1]).await;
        load.wait_for_puts(PUTS).await;
    });
    fleet.process(1).signal("CONT");
    runtime.block_on(wait_until_back(&client, &nodes, nodes[1]));

    // The node shuts down.
    fleet.process(2).terminate();
    let (status, errors) = fleet.process(2).wait_for_exit();
    assert_eq!(status.code(), Some(0), "{errors}");
    fleet.nodes[2] = None;
    runtime.block_on(load.wait_for_puts(PUTS));
    fleet.start_node(2);
    runtime.block_on(wait_until_back(&client, &nodes, nodes[2]));

    // The node is killed again while it receives its hints. Then a node with the remaining hints is
    // killed.
    fleet.kill(0);
    runtime.block_on(load.wait_for_puts(PUTS));
    fleet.start_node(0);
    fleet.process(0).wait_for("serving");
    fleet.kill(0);
    runtime.block_on(load.wait_for_puts(PUTS));
    fleet.start_node(0);
    runtime.block_on(wait_until_back(&client, &nodes, nodes[0]));
    fleet.kill(1);
    runtime.block_on(load.wait_for_puts(PUTS));
    fleet.start_node(1);
    runtime.block_on(wait_until_back(&client, &nodes, nodes[1]));

    let written = load.stop();
    runtime.block_on(written.check(&client, &nodes));
}

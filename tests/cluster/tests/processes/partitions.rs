//! Network links that are cut and restored under load.

use dynkv_tests::limits::keep_real_limits;

use crate::{
    faults::{PUTS, ids},
    fleet::Fleet,
    load::{Load, connect, wait_until_back, wait_until_missed, wait_until_seen},
    namespaces::{self, Isolation},
    survival::runtime,
};

#[test]
#[ignore = "`.ci/run clusters`"]
fn cut_links_lose_no_write_under_load() {
    keep_real_limits();
    if !namespaces::run_isolated(
        "partitions::cut_links_lose_no_write_under_load",
        Isolation::Networks,
    ) {
        return;
    }
    let fleet = Fleet::start_in(namespaces::create(3));
    let nodes = ids();
    let load = Load::start(fleet.cluster_file());
    runtime().block_on(async {
        let client = connect(&fleet.cluster_file()).await;
        load.wait_for_puts(PUTS).await;

        // The node is out of reach.
        fleet.namespace(0).unplug();
        wait_until_missed(&client, &nodes, nodes[0]).await;
        load.wait_for_puts(PUTS).await;
        fleet.namespace(0).plug();
        wait_until_back(&client, &nodes, nodes[0]).await;

        // Two nodes cannot reach each other, first in one direction, then in both. All others reach
        // both.
        let (two, three) = (fleet.namespace(1), fleet.namespace(2));
        two.lose_to(three);
        wait_until_seen(&client, nodes[1], nodes[2], false).await;
        load.wait_for_puts(PUTS).await;
        three.lose_to(two);
        wait_until_seen(&client, nodes[2], nodes[1], false).await;
        load.wait_for_puts(PUTS).await;
        two.restore_to(three);
        three.restore_to(two);
        wait_until_back(&client, &nodes, nodes[1]).await;

        // The node receives datagrams from the others, but its own are lost.
        let one = fleet.namespace(0);
        one.lose_to(two);
        one.lose_to(three);
        wait_until_missed(&client, &nodes, nodes[0]).await;
        load.wait_for_puts(PUTS).await;
        one.restore_to(two);
        one.restore_to(three);
        wait_until_back(&client, &nodes, nodes[0]).await;

        let written = load.stop();
        written.check(&client, &nodes).await;
    });
}

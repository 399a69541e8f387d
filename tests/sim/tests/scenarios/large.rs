//! Clusters with so many members that their nodes ping and compare less often.

use std::time::Duration;

use dynkv_sim::{hosts::Hosts, members::Members, world::simulate};
use tokio::time::sleep;

#[test]
fn larger_cluster_is_as_quiet_and_as_quick() {
    let [small, large] = [8, 16].map(|nodes| Members { nodes, down: 1, turns: 2 }.run());
    for figures in [&small, &large] {
        assert!(figures.requests > 1_000 && figures.failures.is_empty(), "{figures}");
        assert!(figures.slowest <= Duration::from_millis(300), "{figures}");
        assert_eq!(figures.collected_meanwhile, 0, "{figures}");
        assert!(figures.collected_after.is_some(), "{figures}");
    }
    assert!(large.batches < 12, "the nodes pool their keys: {large}");
    assert!(large.idle_per_s < 1.25 * small.idle_per_s, "{small}\n{large}");
}

#[test]
fn moves_reach_the_nodes_that_take_no_part() {
    simulate(async {
        let mut world = Hosts { hosts: 13, each: 1 }.world(1);
        world.create_cluster(64, 3, 1).await;
        let newcomer = world.node(12).expect("it runs");
        newcomer.join_beside(world.member(12), &[]).await.expect("no faults");
        sleep(Duration::from_secs(15)).await;
        for (id, node) in world.running() {
            assert_eq!((node.membership().members().len(), node.misplaced()), (13, None), "{id}");
        }
    });
}

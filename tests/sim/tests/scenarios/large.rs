//! Clusters with so many members that their nodes ping and compare less often.

use std::time::Duration;

use dynkv_sim::members::Members;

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

//! Load-balancing efficiency (mean over greatest load) as in section 6.2 of the paper: S = 30
//! nodes, N = 3 replicas, uniform popularity. The expected values were computed beforehand.

use dynkv_ring::{Member, PartitionCount, Ring};

#[allow(dead_code)]
#[path = "../../examples/load_balance/strategies.rs"]
mod strategies;

use strategies::{RandomPartitions, RandomTokens, efficiency};

fn nodes() -> Vec<Member> {
    (0..30).map(|n| Member::new(format!("n{n}").parse().unwrap())).collect()
}

fn mean(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = values.len() as f64;
    values.sum::<f64>() / count
}

fn check(what: &str, found: f64, expected: f64, tolerance: f64) {
    assert!(
        (found - expected).abs() <= tolerance,
        "{what}: {found:.4}, expected {expected} ± {tolerance}"
    );
}

/// Each case has tokens per node, expected efficiency and number of drawings. The efficiency of a
/// single drawing has a standard deviation of 0.07 with one token per node, and of 0.01 with 500.
#[test]
fn strategy_1_improves_with_more_tokens() {
    for (tokens, expected, drawings) in
        [(1, 0.44, 100), (10, 0.73, 40), (100, 0.89, 10), (500, 0.95, 4)]
    {
        let efficiencies = (0..drawings).map(|seed: u32| {
            efficiency(RandomTokens::new(3, &nodes(), tokens, seed.into()).loads())
        });
        check(&format!("T = {tokens}"), mean(efficiencies), expected, 0.03);
    }
}

#[test]
fn strategy_2_is_no_better_than_strategy_1() {
    let partitions = PartitionCount::new(16_384).unwrap();
    for (tokens, expected, drawings) in [(1, 0.44, 50), (10, 0.73, 20), (100, 0.89, 6)] {
        let efficiencies = (0..drawings).map(|seed: u32| {
            let tokens = RandomTokens::new(3, &nodes(), tokens, seed.into());
            efficiency(RandomPartitions::new(partitions, tokens).loads())
        });
        check(&format!("T = {tokens}"), mean(efficiencies), expected, 0.04);
    }
}

/// Nothing is random here, so the tolerance only covers the rounding of the expected values.
#[test]
fn strategy_3_is_limited_by_rounding_only() {
    for (partitions, expected) in [(128, 0.85), (256, 0.95), (1024, 0.975), (4096, 0.997)] {
        let mut ring = Ring::empty(PartitionCount::new(partitions).unwrap(), 3);
        nodes().into_iter().for_each(|node| ring.join(node).unwrap());
        let found = efficiency(ring.members().map(|m| f64::from(ring.load(&m.id).partitions)));
        assert!(found >= expected, "Q = {partitions}: {found:.4}, expected {expected}");
    }
}

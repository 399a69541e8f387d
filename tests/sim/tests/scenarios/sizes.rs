//! The sizes and quotas of buckets. Each random plan also ends with a recount of the disks.

use dynkv_sim::{data, plan::Plan};

use crate::{assert_some, check, first_seeds};

#[test]
fn sizes_outlast_faults() {
    for seed in first_seeds(3) {
        data::sizes_outlast_faults(seed).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
    }
}

#[test]
#[ignore = "a long search: `.ci/run searches`"]
fn sizes_match_a_recount_after_random_faults() {
    assert_some(&check(|seed| Plan::draw(data::FIRST_SEED + seed)), "nodes recounted");
}

#[test]
fn quota_refuses_only_growth() {
    for seed in first_seeds(3) {
        let ended = data::quota_refuses_only_growth(seed);
        ended.unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
    }
}

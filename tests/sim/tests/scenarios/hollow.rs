//! Replicas free the bytes of expired values by themselves.

use dynkv_sim::{data, founding::Scenario};

use crate::seeds_of;

fn passes(scenario: Scenario, seeds: u64) {
    for seed in seeds_of(0..seeds) {
        if let Err(violation) = scenario(seed) {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn expired_bytes_go_while_a_member_is_sick() {
    passes(data::expired_bytes_go_while_a_member_is_sick, 5);
}

#[test]
fn expired_map_outlasts_a_lost_disk() {
    passes(data::expired_map_outlasts_a_lost_disk, 3);
}

#[test]
fn minority_of_clocks_frees_nothing() {
    passes(data::minority_of_clocks_frees_nothing, 1);
}

#[test]
fn touched_copy_fills_hollow_ones() {
    passes(data::touched_copy_fills_hollow_ones, 2);
}

#[test]
fn touch_leaves_hollow_copies_alone() {
    passes(data::touch_leaves_hollow_copies_alone, 1);
}

//! A cluster is founded at most once, also if commands, faults and wrong clocks coincide.

use dynkv_sim::founding::SCENARIOS;

#[test]
fn each_scenario_keeps_its_promises() {
    for (name, scenario) in SCENARIOS {
        for seed in crate::first_seeds(30) {
            if let Err(violation) = scenario(seed) {
                panic!("{name}, seed {seed}: {violation}");
            }
        }
    }
}

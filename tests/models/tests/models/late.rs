//! No late attempt undoes a later write.

use dynkv_models::{
    engine::search::{Search, search},
    late::{Design, Kind, Late, REMEMBERED, Step, UNASKED},
};

const KINDS: [Kind; 4] = [Kind::WithoutContext, Kind::IfAbsent, Kind::Lww, Kind::BlindLogin];

fn explore(kind: Kind, design: Design, restarts_max: u8) -> Search<Step> {
    search(&Late { kind, design, restarts_max }, 20, 1_000_000)
}

#[test]
fn deadline_and_memory_keep_the_later_write() {
    for kind in KINDS {
        let search = explore(kind, Design::Both, 1);
        assert!(search.failed.is_none() && search.complete, "{kind:?}: {:?}", search.failed);
        assert!(search.coverage.count(UNASKED) > 0 && search.coverage.count(REMEMBERED) > 0);
    }
}

#[test]
fn each_simpler_rule_loses_the_later_write() {
    use Design::{ChecksFirst, OnlyDeadline, OnlyMemory, OwnClock, RepeatsAtOnce, TrustsRestarted};
    for design in [OnlyDeadline, OnlyMemory, RepeatsAtOnce, OwnClock, ChecksFirst, TrustsRestarted]
    {
        for kind in KINDS {
            assert!(explore(kind, design, 1).failed.is_some(), "{design:?} keeps {kind:?}");
        }
    }
}

#[test]
fn early_repetition_needs_a_replica_that_remembers() {
    assert!(explore(Kind::WithoutContext, Design::Both, 2).failed.is_some());
}

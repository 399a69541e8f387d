//! A change counts once, with or without its id, and each rule is needed for that.

use dynkv_models::{
    changes::{BUSY_IN_DOUBT, Bug, DONE_WITHOUT_ID, GATEWAY_FAILS, ID_APPLIED_AGAIN, World},
    engine::{search::search, shrink::shrink},
};

const STATES_MAX: usize = 1_000_000;

const DESIGN: World = World { retries: 2, bug: None };

#[test]
fn change_counts_once_in_all_schedules() {
    let search = search(&DESIGN, 200, STATES_MAX);
    if let Some(failure) = search.failed {
        panic!("{}", shrink(&DESIGN, failure).show(&DESIGN));
    }
    assert!(search.complete, "{} states were not enough", search.states);
    for what in [DONE_WITHOUT_ID, ID_APPLIED_AGAIN, GATEWAY_FAILS, BUSY_IN_DOUBT] {
        assert!(search.coverage.count(what) > 0, "never: {what}");
    }
}

#[test]
fn simpler_rules_count_wrongly() {
    for bug in [
        Bug::RetryWithoutId,
        Bug::ForwarderTriesNext,
        Bug::LateBusyDropsId,
        Bug::RetryMayDropId,
        Bug::GatewayDropsId,
        Bug::RefusalEndsDoubt,
    ] {
        let failed = search(&World { bug: Some(bug), ..DESIGN }, 200, STATES_MAX).failed;
        assert!(failed.is_some(), "{bug:?} breaks no promise");
    }
}

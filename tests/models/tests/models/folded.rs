//! A put without a context needs two requests.

use dynkv_models::{
    engine::search::search,
    folded::{Design, LATE_WRITE},
};

const STATES_MAX: usize = 10_000;

#[test]
fn two_requests_keep_the_later_value() {
    let search = search(&Design::TwoRequests, 20, STATES_MAX);
    assert!(search.failed.is_none() && search.complete);
    assert!(search.coverage.count(LATE_WRITE) > 0);
}

#[test]
fn one_request_loses_the_later_value() {
    for design in [Design::Folded, Design::AsksForId, Design::NeedsDenial] {
        assert!(search(&design, 20, STATES_MAX).failed.is_some(), "{design:?} loses nothing");
    }
}

//! The commands of the README and of `docs/tour.md`, while `dyn dev` runs.

use dynkv_tests::limits::keep_real_limits;

use crate::DYN;
use crate::dev::{Home, stop};
use crate::documents::check_examples;

#[test]
fn tour_shows_what_happens() {
    let home = Home::new();
    let dev = home.dev();
    let prepare = format!("exec 2>&1; dyn() {{ '{DYN}' \"$@\"; }}");
    check_examples(include_str!("../../../../docs/tour.md"), &home.path(""), &prepare);
    stop(dev);
}

#[test]
fn readme_works_when_typed_in_order() {
    let home = Home::new();
    let dev = home.dev();
    // A put does not wait for its hint, which a reader's next command always finds.
    let await_hint = format!(
        "for _ in $(seq 600); do '{DYN}' hints list | grep -q '^1 hint' && break; sleep 0.1; done"
    );
    let prepare =
        format!("exec 2>&1; dyn() {{ [ $1 != hints ] || {await_hint}; '{DYN}' \"$@\"; }}");
    check_examples(include_str!("../../../../README.md"), &home.path(""), &prepare);
    stop(dev);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn tour_and_readme_work_with_real_limits() {
    keep_real_limits();
    tour_shows_what_happens();
    readme_works_when_typed_in_order();
}

//! Buckets in which a delete wins, on the command line.

use serde_json::json;

use crate::{
    data::{report, run},
    fleet::Fleet,
};

#[test]
#[ignore = "`.ci/run clusters`"]
fn logout_outlasts_an_edit_of_dyn() {
    let fleet = Fleet::start();
    let (run, report) = (|line: &str| run(&fleet, line), |line: &str| report(&fleet, line));
    run("bucket set s delete_wins=yes").fails(2, "true or false");
    assert!(run("bucket set s delete_wins=true").ok().ends_with("\ndelete_wins=true\n"));
    assert_eq!(report("bucket show s")["delete_wins"], true);
    assert_eq!(report("bucket show other")["delete_wins"], false);
    let list = run("bucket list").ok();
    assert!(list.contains("DELETE_WINS\n") && list.ends_with("true\n"), "{list}");
    assert!(run("cluster history").ok().contains("bucket s: delete_wins=true"));

    run("bucket set s conflict=lww").fails(2, "cannot have both");
    run("bucket set times conflict=lww delete_wins=true").fails(2, "cannot have both");
    run("bucket set times conflict=lww").ok();
    run("bucket set times delete_wins=true").fails(2, "cannot have both");

    let context = || report("get s/k")["context"].as_str().unwrap().to_owned();
    run("put s/k first").ok();
    let late = format!("put s/k late --context {}", context());
    run("delete s/k").ok();
    run(&late).ok();
    run("get s/k").fails(1, "does not exist");
    run("put s/k second").ok();
    run(&late).ok();
    assert_eq!(run("get s/k").ok(), "second");

    run("bucket set s require_context=true").ok();
    run("put s/k third").fails(2, "--if-absent");
    run("put s/k third --blind").fails(2, "context");
    run(&format!("put s/k third --context {}", context())).ok();
    run("put s/new v --if-absent").ok();
    assert_eq!(run("get s/k").ok(), "third");

    for bucket in ["s", "times"] {
        run(&format!("bucket drop {bucket} --confirm {bucket}")).ok();
    }
    assert_eq!(report("bucket show s")["delete_wins"], false);
    assert_eq!(report("bucket list"), json!([]));
}

//! Named quorums on the command line.

use serde_json::json;

use crate::{
    data::{report, run},
    fleet::Fleet,
};

#[test]
fn quorum_is_set_exported_imported_and_dropped() {
    let fleet = Fleet::start();
    let (run, report) = (|line: &str| run(&fleet, line), |line: &str| report(&fleet, line));
    run("put b/k v --quorum majority").ok();
    run("get b/k --quorum most").fails(2, "none, majority, local or remote");
    run("get b/k --quorum local --region eu").fails(2, "need regions");
    run("get b/k --region e.u").fails(2, "cannot name a region");
    run("bucket set b quorum=local").fails(2, "need regions");
    assert!(run("bucket set b quorum=majority").ok().ends_with("\nquorum=majority\n"));
    let list = run("bucket list").ok();
    assert!(list.contains("QUORUM\n") && list.ends_with("majority\n"), "{list}");

    let exported = run("export").ok();
    assert!(exported.starts_with(r#"{"dynkv_export":4,"#), "{exported}");
    run("bucket drop b --confirm b").ok();
    assert_eq!(report("bucket list"), json!([]));
    // This cluster has no regions, so it takes the keys of a `local` bucket without the quorum.
    for (quorum, here) in [("majority", "majority"), ("local", "none")] {
        std::fs::write(fleet.path("export"), exported.replace("majority", quorum)).unwrap();
        let imported = run(&format!("import {} --bucket {quorum}", fleet.text("export")));
        assert_eq!(
            imported.stderr.contains("has quorum=none here"),
            quorum != here,
            "{imported:?}"
        );
        assert_eq!(report(&format!("bucket show {quorum}"))["quorum"], here);
        assert_eq!(run(&format!("get {quorum}/k")).ok(), "v");
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn export_of_format_4_is_imported() {
    let fleet = Fleet::start();
    fleet.run(&["import", concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/export-4.ndjson")]).ok();
    assert_eq!(report(&fleet, "bucket show b")["quorum"], "majority");
    assert_eq!(run(&fleet, "get b/k").ok(), "v");
}

//! The bucket property `local_decisions`, on the command line and in an export.

use std::fs;

use crate::{
    data::{report, run},
    fleet::Fleet,
};

#[test]
#[ignore = "`.ci/run clusters`"]
fn property_is_set_exported_and_dropped() {
    let fleet = Fleet::start();
    let dyn_ = |line: &str| run(&fleet, line);
    let property =
        |bucket| report(&fleet, &format!("bucket show {bucket}"))["local_decisions"].take();
    assert_eq!(property("b"), false);
    dyn_("bucket set b local_decisions=yes").fails(2, "true or false");
    dyn_("bucket set b --local-decisions").fails(2, "write local_decisions=true");
    assert!(dyn_("bucket set b local_decisions=true").ok().ends_with("\nlocal_decisions=true\n"));
    assert!(dyn_("bucket list").ok().contains("LOCAL_DECISIONS\n"));
    assert!(dyn_("cluster history").ok().contains("bucket b: local_decisions=true"));

    dyn_("put b/k v").ok();
    let export = dyn_("export b").ok();
    assert!(export.starts_with(r#"{"dynkv_export":6,"#), "{export}");
    fs::write(fleet.path("export"), export).unwrap();
    dyn_("bucket set chosen local_decisions=false").ok();
    for (bucket, expected) in [("copy", true), ("chosen", false)] {
        fleet.run(&["import", &fleet.text("export"), "--bucket", bucket]).ok();
        assert_eq!(property(bucket), expected, "{bucket}");
    }

    dyn_("bucket drop b --confirm b").ok();
    assert_eq!(property("b"), false);
}

//! Buckets whose maps have one life, on the command line and in an export.

use std::fs;

use crate::{
    data::{report, run},
    fleet::Fleet,
};

/// The time that a map has left, to the nearest hour.
fn hours(fleet: &Fleet, key: &str) -> Option<u64> {
    let left_ms = report(fleet, &format!("get {key}"))["siblings"][0]["ttl_ms"].as_u64();
    left_ms.map(|ms| (ms + 1_800_000) / 3_600_000)
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn map_is_shortened_deleted_and_exported() {
    let fleet = Fleet::start();
    let dyn_ = |line: &str| run(&fleet, line);
    dyn_("bucket set m one_life=yes").fails(2, "true or false");
    assert!(dyn_("bucket set m one_life=true ttl=9h").ok().ends_with("\none_life=true\n"));
    assert!(dyn_("bucket list").ok().contains("ONE_LIFE\n"));
    assert!(dyn_("cluster history").ok().contains("bucket m: one_life=true"));

    for key in ["own", "default", "ended"] {
        dyn_(&format!("map assign m/{key} user ada")).ok();
    }
    dyn_("map assign m/own seen now --ttl 2h").ok();
    dyn_("map increment m/own visits").ok();
    assert_eq!([hours(&fleet, "m/own"), hours(&fleet, "m/default")], [Some(2), Some(9)]);
    assert_eq!(dyn_("map get m/own").ok(), "seen\tnow\nuser\tada\nvisits\t1\n");

    let context = report(&fleet, "map get m/ended")["context"].as_str().unwrap().to_owned();
    dyn_("delete m/ended").ok();
    dyn_(&format!("map assign m/ended seen late --context {context}")).ok();
    dyn_("get m/ended").fails(1, "does not exist");

    let export = dyn_("export m").ok();
    assert!(export.starts_with(r#"{"dynkv_export":5,"#), "{export}");
    assert_eq!(export.matches(r#""own_lifetime":true"#).count(), 1);
    assert_eq!(export.matches(r#""changed_ms":1"#).count(), 1);
    fs::write(fleet.path("export"), export).unwrap();
    fleet.run(&["import", &fleet.text("export"), "--bucket", "copy"]).ok();
    assert_eq!(report(&fleet, "bucket show copy")["one_life"], true);
    dyn_("bucket set copy ttl=20h").ok();
    for key in ["own", "default"] {
        dyn_(&format!("map increment copy/{key} visits")).ok();
    }
    assert_eq!([hours(&fleet, "copy/own"), hours(&fleet, "copy/default")], [Some(2), Some(20)]);

    dyn_("map remove m/own absent --ttl 1h").ok();
    fleet.run(&["import", &fleet.text("export")]).ok();
    assert_eq!(hours(&fleet, "m/own"), Some(1));

    dyn_("bucket drop m --confirm m").ok();
    assert_eq!(report(&fleet, "bucket show m")["one_life"], false);
}

//! The sizes and quotas of buckets, on the command line.

use std::fs;

use dynkv_tests::wait::eventually;
use serde_json::{Value, json};

use crate::{
    advice::{proposed, until_gone},
    data::{report, run},
    fleet::Fleet,
    shell::sh,
};

async fn wait_for_size(fleet: &Fleet, expected: Value) {
    eventually(&format!("the size is {expected}"), async || {
        let list = run(fleet, "bucket list q --json").stdout;
        let list: Value = serde_json::from_slice(list.as_ref()).unwrap();
        let found = ["keys", "bytes", "tombstones", "accuracy"].map(|name| &list[0][name]);
        (json!(found) == expected).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn quota_stops_an_import_while_a_node_is_down() {
    let mut fleet = Fleet::start();
    for wrong in ["--quota 0", "--quota much", "--quota 1.5", "quota=99999EiB"] {
        run(&fleet, &format!("bucket set q {wrong}")).fails(2, "from 1 byte to 1 EiB");
    }
    assert!(run(&fleet, "bucket set q --quota 1KiB").ok().ends_with("\nquota=1KiB\n"));
    assert!(run(&fleet, "cluster history").ok().contains("bucket q: quota=1KiB"));
    run(&fleet, "put q/gone v -w 3").ok();
    run(&fleet, "delete q/gone -w 3").ok();
    wait_for_size(&fleet, json!([0, 0, 1, "exact"])).await;
    fleet.kill(2);

    let line = |key| json!({"key": format!("k{key:02}"), "value": "v".repeat(97)}).to_string();
    let file = fleet.text("keys.ndjson");
    fs::write(&file, (0..99).map(line).collect::<Vec<_>>().join("\n")).unwrap();
    let import = fleet.run(&["import", &file, "--bucket", "q", "--concurrency", "1"]);
    assert_eq!(import.stderr.matches("of its quota of 1.0 KiB").count(), 1, "{}", import.stderr);
    assert!(import.code == Some(3) && import.stderr.contains("stopped at line 11"), "{import:?}");
    wait_for_size(&fleet, json!([10, 1000, 1, "exact"])).await;
    let warning = "bucket 'q' holds 1000 B, which is 97 % of its quota";
    let list = run(&fleet, "bucket list");
    assert!(list.stderr.contains(warning), "{}", list.stderr);
    assert!(list.ok().contains("QUOTA  TOMBSTONES  EXPIRED"));
    assert!(String::from_utf8_lossy(run(&fleet, "diag").stdout.as_ref()).contains(warning));

    sh(&fleet, &proposed(&fleet, "quota")[0].replace("BUCKET", "q").replace("SIZE", "2KiB"));
    until_gone(&fleet, "quota");
    run(&fleet, "bucket set q --quota none").ok();
    run(&fleet, &format!("put q/more {}", "v".repeat(100))).ok();
}

#[tokio::test]
#[ignore = "`.ci/run clusters`"]
async fn import_sets_the_quota_after_the_keys() {
    let fleet = Fleet::start();
    for key in ["a", "b"] {
        run(&fleet, &format!("put q/{key} {} -w 3", "v".repeat(99))).ok();
    }
    wait_for_size(&fleet, json!([2, 200, 0, "exact"])).await;
    let set = run(&fleet, "bucket set q siblings_max=7 --quota 50");
    assert!(set.stderr.contains("holds 200 B, which is 400 % of its quota"), "{set:?}");
    assert!(set.ok().ends_with("\nquota=50B\n"));
    let set = run(&fleet, "bucket set misspelled --quota 50B");
    assert!(set.stderr.contains("bucket 'misspelled' has no keys yet"), "{set:?}");

    let (export, file) = (run(&fleet, "export q").ok(), fleet.text("q.ndjson"));
    let import = |bucket| fleet.run(&["import", &file, "--bucket", bucket, "--json"]);
    let quota_of = |bucket| report(&fleet, &format!("bucket show {bucket}"))["quota_bytes"].clone();
    // The first run sets the other properties, and fails for one key.
    fs::write(&file, export.replace(r#""key":"b""#, r#""key":"""#)).unwrap();
    let failed = import("copy");
    assert!(failed.code == Some(3) && failed.stderr.contains("has no quota yet"), "{failed:?}");
    assert_eq!(quota_of("copy"), Value::Null);
    fs::write(&file, export).unwrap();
    let repeated: Value = serde_json::from_str(&import("copy").ok()).unwrap();
    assert_eq!([&repeated["stored"], &repeated["unchanged"], &quota_of("copy")], [1, 1, 50]);

    // An operator has removed a quota, has configured a bucket, or has chosen to have no quota.
    let choices =
        [("copy", "quota=none"), ("own", "siblings_max=8"), ("free", "siblings_max=7 quota=none")];
    for (bucket, property) in choices {
        run(&fleet, &format!("bucket set {bucket} {property}")).ok();
        let imported = import(bucket);
        assert!(imported.stderr.contains("quota=none here, and 50B in the export"), "{imported:?}");
        imported.ok();
        assert_eq!(quota_of(bucket), Value::Null);
    }
}

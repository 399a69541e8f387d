//! An import gives each value its lifetime, brings nothing back, and reports what it leaves out.

use std::fs;

use dynkv_client::{Client, ClusterFile};
use dynkv_proto::{ChangeId, Lifetime};
use dynkv_tests::{process::CommandOutput, wait::eventually};
use serde_json::{Value, json};

use crate::{
    data::{report, run},
    fleet::Fleet,
    shell::sh,
    survival::runtime,
};

fn import(fleet: &Fleet, lines: &str, options: &str) -> CommandOutput {
    fs::write(fleet.path("in"), lines).unwrap();
    run(fleet, format!("import {} {options}", fleet.text("in")).trim_end())
}

/// Checks the exit code, and that stderr contains `text`.
#[track_caller]
fn says(ran: &CommandOutput, code: i32, text: &str) {
    assert!(ran.code == Some(code) && ran.stderr.contains(text), "no {text:?} in {ran:?}");
}

fn only(fleet: &Fleet, key: &str) -> Value {
    let read = report(fleet, &format!("get {key}"));
    assert_eq!(read["siblings"].as_array().map(Vec::len), Some(1), "{read}");
    read["siblings"][0].clone()
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn lines_have_the_lifetime_of_a_put() {
    let fleet = Fleet::start();
    let (tea, expiry) =
        (r#"{"key":"tea","value":"4.20"}"#, |key| only(&fleet, key)["expires_ms"].as_u64());
    says(&import(&fleet, tea, "--bucket b"), 0, "stored 1");
    says(&import(&fleet, tea, "--bucket b"), 0, "unchanged 1");
    run(&fleet, "bucket set b ttl=1h").ok();
    says(&import(&fleet, tea, "--bucket b --verify"), 0, "verified 1");
    let first = expiry("b/tea");
    says(&import(&fleet, tea, "--bucket b --verify"), 0, "stored 1");
    assert!(first.is_some() && expiry("b/tea") > first);
    run(&fleet, "bucket set b ttl=none").ok();
    says(&import(&fleet, tea, "--bucket b"), 0, "stored 1");
    assert_eq!(expiry("b/tea"), None);
    let typed = r#"{"key":"tea","value":"4.20","content_type":"text/plain"}"#;
    says(&import(&fleet, typed, "--bucket b"), 0, "stored 1");

    run(&fleet, "bucket set b ttl=30d").ok();
    let line = |members: &str| format!(r#"{{"bucket":"b","key":"k",{members}}}"#);
    for members in [
        r#""siblings":[{"value":"x","ttl_ms":600000}]"#,
        r#""value":"x","ttl":"10m""#,
        r#""value":"x","ttl":600"#,
    ] {
        says(&import(&fleet, &line(members), "--verify"), 0, "stored 1");
        let left_ms = only(&fleet, "b/k")["ttl_ms"].as_u64().unwrap();
        assert!((300_000..700_000).contains(&left_ms), "{members}: {left_ms}");
    }
    for (members, expected) in [
        (r#""value":"x","expires_ms":4102444800000.0"#, Some(4_102_444_800_000)),
        (r#""siblings":[{"value":"x","ttl_ms":5,"expires_ms":4e12}]"#, Some(4_000_000_000_000)),
        (r#""value":"x","ttl":"none""#, None),
    ] {
        says(&import(&fleet, &line(members), "--verify"), 0, "stored 1");
        assert_eq!(expiry("b/k"), expected, "{members}");
    }
    for (members, advice) in [
        (r#""value":"y","expires_ms":4102444800"#, "not in seconds"),
        (r#""siblings":[{"value":"y","expires_ms":4102444800}]"#, "not in seconds"),
        (r#""value":"y","ttl":"10M""#, "for example 30m"),
        (r#""value":"y","ttl":5,"expires_ms":4e12"#, "either"),
        (r#""ttl":5,"siblings":[{"value":"y"}]"#, "belong in them"),
    ] {
        says(&import(&fleet, &line(members), ""), 3, advice);
    }
    assert_eq!(only(&fleet, "b/k")["value"], "x");
    says(&import(&fleet, &line(r#""value":"y","ttl":"1ms""#), "--verify"), 0, "verified 1");
    let half = line(r#""siblings":[{"value":"old","expires_ms":1e12},{"value":"new"}]"#);
    says(&import(&fleet, &half, ""), 0, "siblings expired 1");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn copy_keeps_properties_or_says_why_not() {
    let fleet = Fleet::start();
    for line in [
        "map add b/set member",
        "bucket set b ttl=1h r=3 w=2 dw=1 siblings_max=7",
        "bucket set empty r=1",
        "bucket set last conflict=lww",
        "put b/k first --blind",
        "put b/k second --blind",
    ] {
        run(&fleet, line).ok();
    }
    let export = run(&fleet, "export").ok();
    let properties = |bucket: &str| run(&fleet, &format!("bucket show {bucket}")).ok();
    says(&import(&fleet, &export, "--bucket copy --verify"), 0, "stored 2");
    assert_eq!(properties("copy"), properties("b"));

    let merged = import(&fleet, &export, "--bucket last --verify");
    for text in ["has ttl=none here, and 1h in", "has r=2 here", "siblings dropped 1", "verified 2"]
    {
        says(&merged, 3, text);
    }
    assert_eq!(only(&fleet, "last/k")["value"], "second");

    let (ca, writer, seed) = (fleet.text("ca"), fleet.text("writer.toml"), fleet.address(0));
    run(&fleet, &format!("cert client app --role writer --ca {ca} --out {writer} --seed {seed}"))
        .ok();
    let unset = import(&fleet, &export, &format!("--bucket other --cluster {writer}"));
    says(&unset, 0, "bucket other has ttl=none here");
    run(&fleet, "bucket set third ttl=1h").ok();
    let limited = import(&fleet, &export, &format!("--bucket third --cluster {writer}"));
    says(&limited, 0, "stored 2");
    assert!(report(&fleet, "map get third/set")["expires_ms"].is_null());
    run(&fleet, "map add b/parts ends").ok();
    run(&fleet, "map add b/parts stays").ok();
    // Concurrent changes, and those of release 0.1.3, can leave different expiries.
    let lines = run(&fleet, "export b").ok();
    let lines = lines.lines().map(|line| {
        let mut line: Value = serde_json::from_str(line).unwrap();
        if line["key"] == "parts" {
            line["siblings"][1].as_object_mut().unwrap().remove("expires_ms").unwrap();
        }
        line.to_string() + "\n"
    });
    let export = lines.collect::<String>();
    let limited = import(&fleet, &export, &format!("--bucket third --cluster {writer}"));
    says(&limited, 3, "expire at different times, so only an admin can import it");
}

#[test]
fn simultaneous_imports_count_once() {
    let fleet = Fleet::start();
    sh(&fleet, "for key in $(seq 20); do dyn counter add views/$key 5; done; dyn export > in");
    let import = "dyn import in --bucket copy";
    sh(&fleet, &format!("{import} & {import}; wait $!"));
    let sums = sh(&fleet, "dyn ls copy | dyn get --stdin | cut -f 3");
    assert_eq!(sums, "5\n".repeat(20));
}

#[test]
fn later_export_wins_or_the_import_fails() {
    let from = Fleet::start();
    let to = Fleet::start();
    sh(&from, "dyn put b/k monday; dyn put b/same v; dyn put b/two 1; dyn put b/two 2 --blind");
    sh(&from, "dyn counter add maps/count; dyn map add maps/set stays goes");
    let monday = ["b", "maps"].map(|bucket| run(&from, &format!("export {bucket}")).ok());
    sh(&from, "dyn put b/k tuesday; dyn put b/two 2");
    sh(&from, "dyn counter add maps/count; dyn map remove maps/set goes");
    let tuesday = ["b", "maps"].map(|bucket| run(&from, &format!("export {bucket}")).ok());
    let values = "dyn get b/k b/same b/two";
    let maps = "dyn get maps/count maps/set";

    says(&import(&to, &monday[0], ""), 0, "stored 3");
    says(&import(&to, &tuesday[0], "--verify"), 0, "unchanged 1; siblings replaced 2; verified 3");
    assert_eq!(sh(&to, values), sh(&from, values));
    says(&import(&to, &monday[0], "--verify"), 0, "since the export 2; verified 1");
    assert_eq!(sh(&to, values), sh(&from, values));

    says(&import(&to, &monday[1], ""), 0, "stored 2");
    says(&import(&to, &tuesday[1], "--verify"), 5, "in doubt 2; verified 0");
    says(&import(&to, &tuesday[1], "--verify --replace-newer"), 0, "verified 2");
    assert_eq!(sh(&to, maps), sh(&from, maps));

    // The changes of clients stay.
    sh(&from, "dyn put b/k wednesday; dyn put b/same wednesday");
    let wednesday = run(&from, "export b").ok();
    sh(&to, "dyn put b/k own; dyn delete b/same");
    says(&import(&to, &wednesday, ""), 5, "in doubt 2");
    assert_eq!(sh(&to, "dyn get b/k; dyn get b/same || echo $?"), "own1\n");
}

/// Waits until garbage collection has removed every trace of a key.
fn wait_until_forgotten(fleet: &Fleet, key: &str) {
    runtime().block_on(eventually(&format!("no node has {key}"), async || {
        let place = report(fleet, &format!("ring locate {key} --versions"));
        let mut nodes = place["nodes"].as_array().unwrap().iter();
        nodes.all(|node| node["states"] == json!([])).then_some(())
    }));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn forgotten_changes_are_not_undone() {
    let fleet = Fleet::start();
    let file = ClusterFile::load(fleet.cluster_file()).unwrap();
    // Garbage collection has to wait a minute for none of these ids and expiries.
    runtime().block_on(async {
        let client = Client::connect(&file).await.unwrap();
        let change = client.change("b", "map").id(ChangeId::new(1_000_000_000_000, 0));
        change.insert("milk").w(3).await.unwrap();
    });
    run(&fleet, "put b/session first -w 3").ok();
    let export = run(&fleet, "export").ok();
    run(&fleet, "delete b/map -w 3").ok();
    runtime().block_on(async {
        let client = Client::connect(&file).await.unwrap();
        let (read, lifetime) =
            (client.get("b", "session").await.unwrap(), Lifetime::UntilMs(1 << 40));
        let put = client.put("b", "session", "second").context(&read.context).lifetime(lifetime);
        put.w(3).await.unwrap();
    });
    // The shortest grace period sets the pace of garbage collection in all buckets.
    run(&fleet, "bucket set quick grace_ms=0").ok();
    wait_until_forgotten(&fleet, "b/session");
    for key in (0..8).map(|number| format!("quick/{number}")) {
        run(&fleet, &format!("put {key} v")).ok();
        run(&fleet, &format!("delete {key}")).ok();
    }
    (0..8).for_each(|number| wait_until_forgotten(&fleet, &format!("quick/{number}")));

    // The tombstone of the map is left, which also stops a line without the export around it.
    let line = export.lines().find(|line| line.contains("milk")).unwrap();
    says(&import(&fleet, line, ""), 0, "changed or deleted since the export 1");
    let skipped = import(&fleet, &export, "--verify");
    says(&skipped, 0, "changed or deleted since the export 2");
    says(&skipped, 0, "verified 0");
    says(&skipped, 0, "1 key not restored");
    says(&skipped, 0, "add --replace-newer");
    assert_eq!(run(&fleet, "ls b").stdout, b"");
    says(&import(&fleet, &export, "--restore-missing"), 0, "stored 1");
    assert_eq!(run(&fleet, "ls b").ok(), "b/session\n");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn increments_wait_for_a_member_and_other_keys_do_not() {
    let mut fleet = Fleet::start();
    let counter = |key| {
        json!({"key": format!("c{key}"), "siblings": [{"value": "2", "field": "f", "amount": 2}]})
            .to_string()
            + "\n"
    };
    says(&import(&fleet, &counter(0), "--bucket b"), 0, "stored 1");
    fleet.kill(2);
    // More than the failures in a row that stop an import.
    let lines = String::from_iter((0..100).map(counter)) + r#"{"key":"tea","value":"4"}"#;
    let ran = import(&fleet, &lines, "--bucket b --verify --json");
    says(&ran, 3, "line 100: not imported: b/c99 waits for n3");
    assert!(!ran.stderr.contains("--pr"), "{ran:?}");
    let told: Value = serde_json::from_slice(&ran.stdout).unwrap();
    let counts = ["stored", "unchanged", "waiting", "waiting_for"].map(|name| &told[name]);
    assert_eq!(json!(counts), json!([1, 1, 99, ["n3"]]));

    fleet.start_node(2);
    fleet.write_cluster_file();
    run(&fleet, "node removable n1 --wait").ok();
    runtime().block_on(eventually("all keys are imported", async || {
        (import(&fleet, &lines, "--bucket b").code == Some(0)).then_some(())
    }));
    says(&import(&fleet, &lines, "--bucket b"), 0, "unchanged 101");
}

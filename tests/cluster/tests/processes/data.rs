//! Expiry, conditions, maps and emptying on the command line, and through export and import.

use std::fs;

use dynkv_tests::{
    limits::keep_real_limits,
    process::{CommandOutput, Process, command},
    wait::eventually,
};
use serde_json::{Value, json};

use crate::{DYN, dev::Home, fleet::Fleet, survival::runtime};

pub(crate) fn run(fleet: &Fleet, line: &str) -> CommandOutput {
    fleet.run(&line.split(' ').collect::<Vec<_>>())
}

pub(crate) fn report(fleet: &Fleet, line: &str) -> Value {
    let ran = run(fleet, &format!("{line} --json"));
    serde_json::from_slice(&ran.stdout).unwrap_or_else(|error| panic!("{error}: {ran:?}"))
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn commands_know_expiry_conditions_and_maps() {
    let fleet = Fleet::start();
    let run = |line: &str| run(&fleet, line);
    run("put s/k v --ttl 101y").fails(2, "100y");
    run("bucket set s r=1 ttl=0").fails(2, "ttl cannot be '0'");
    assert!(run("bucket set s ttl=90m").ok().ends_with("\nttl=90m\n"));
    assert!(run("bucket list").ok().ends_with("90m\n"));
    assert!(run("cluster history").ok().contains("bucket s: ttl=90m"));
    run("put s/k v --if-absent").ok();
    run("put s/k w --if-absent").fails(8, "s/k");
    assert!(run("get s/k").stderr.contains("s/k expires in 1h "));
    assert!(run("ring locate s/k --versions").ok().contains(" until 20"));
    let tag = |value: &Value| value["tag"].as_str().unwrap().to_owned();
    let first = tag(&report(&fleet, "get s/k"));
    let second = tag(&report(&fleet, &format!("put s/k w --ttl none --if-tag {first}")));
    assert_eq!(run("get s/k").stderr, "");
    run(&format!("delete s/k --if-tag {first}")).fails(8, "s/k");
    run(&format!("delete s/k --if-tag {second}")).ok();
    run("put s/k late --blind").ok();
    assert!(run("get s/k").stderr.contains("was also deleted"));
    assert_eq!(report(&fleet, "get s/k")["concurrent_delete"], true);

    run("map add c/k gift old").ok();
    run("map assign c/k milk 3").ok();
    let context = report(&fleet, "map get c/k")["context"].as_str().unwrap().to_owned();
    run("map increment c/k milk -1").ok();
    run(&format!("map remove c/k old --context {context}")).ok();
    let id = report(&fleet, "map increment c/k eggs 6")["id"].as_str().unwrap().to_owned();
    run(&format!("map increment c/k eggs 6 --retry-of {id}")).ok();
    run(&format!("map remove c/k gift --retry-of {id}")).fails(5, "with the context that it had");
    assert_eq!(run("map get c/k").ok(), "eggs\t6\ngift\nmilk\t2\n");
    assert_eq!(run("get c/k").ok(), "eggs\t6\ngift\nmilk\t2\n");
    assert!(run("ring locate c/k --versions").ok().contains("of \"milk\""));
    run("map get s/k").fails(2, "ordinary value");
    run("map clear c/k").ok();
    run("map get c/k").fails(1, "no fields");

    run("bucket empty s").fails(2, "--confirm");
    run("bucket drop s --confirm c").fails(2, "nothing was deleted");
    assert_eq!(report(&fleet, "bucket empty s --prefix x --confirm s")["deleted"], 0);
    assert!(run("bucket drop s --confirm s").stderr.starts_with("complete: deleted 1 key "));
    assert_eq!(report(&fleet, "bucket list"), json!([]));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn export_preserves_expiry_and_maps() {
    let (mut from, to) = (Fleet::start(), Fleet::start());
    for line in [
        "put plain/k v",
        "put s/never v",
        "map assign s/cart note a",
        "map increment s/cart milk 2",
        "map increment s/cart milk 2",
        "put s/later v --meta by=me --ttl 2d",
        "put s/gone v --ttl 1ms",
    ] {
        run(&from, &format!("{line} -w 3 --dw 3")).ok();
    }
    let context = report(&from, "map get s/cart")["context"].as_str().unwrap().to_owned();
    for value in ["b", "c"] {
        run(&from, &format!("map assign s/cart note {value} -w 3 --dw 3 --context {context}")).ok();
    }
    // A logout that races with an edit.
    let context = report(&from, "get s/never")["context"].as_str().unwrap().to_owned();
    for write in ["delete s/never", "put s/never edited"] {
        run(&from, &format!("{write} -w 3 --dw 3 --context {context}")).ok();
    }
    run(&from, "bucket set s ttl=1d siblings_max=2").ok();
    runtime().block_on(eventually("it expires", async || {
        (run(&from, "get s/gone").code == Some(1)).then_some(())
    }));
    let state = |fleet: &Fleet| {
        let expiry =
            |key| report(fleet, &format!("get s/{key}"))["siblings"][0]["expires_ms"].clone();
        let (fields, bucket) = (report(fleet, "map get s/cart"), report(fleet, "bucket show s"));
        assert_eq!(report(fleet, "get s/never")["concurrent_delete"], true);
        json!([expiry("never"), expiry("later"), fields["fields"], bucket])
    };
    let expected = state(&from);
    assert!(expected[0].is_null() && expected[1].is_u64() && expected[3]["ttl_ms"] == 86_400_000);
    assert!(expected[2]["milk"]["quantity"] == 4 && expected[2]["note"]["values"][1].is_string());
    assert!(run(&from, "export plain").ok().starts_with(r#"{"dynkv_export":1,"#));
    let online = run(&from, "export").ok();
    from.kill(0);
    let offline = from.run(&["export", "--from", &from.text("data-n1")]).stdout;
    let offline = String::from_utf8(offline).unwrap();
    let keys = |export: &str| {
        assert!(export.starts_with(r#"{"dynkv_export":2,"#), "{export}");
        assert!(!export.contains("gone") && !export.contains("\\u0000"), "{export}");
        let mut keys: Vec<_> = export.lines().filter(|line| line.contains("\"key\"")).collect();
        keys.sort_unstable();
        keys.join("\n")
    };
    assert_eq!(keys(&online), keys(&offline));

    let gone =
        r#"{"bucket":"s","key":"gone","siblings":[{"value":"v","time_ms":5,"expires_ms":1e12}]}"#;
    fs::write(to.path("export"), online.replacen('\n', &format!("\n{gone}\n"), 1)).unwrap();
    let import = |options: &str| {
        let done = report(&to, &format!("import {} {options}", to.text("export")));
        assert!(done["expired"] == 1 && done["refused"] == 0 && done["different"] == 0, "{done}");
        ["stored", "unchanged", "newer"].map(|name| done[name].as_u64().unwrap())
    };
    assert_eq!(import("--verify"), [4, 0, 0]);
    assert_eq!(import("--replace-newer"), [0, 4, 0]);
    assert_eq!(state(&to), expected);
    run(&to, "get s/gone").fails(1, "does not exist");
    run(&to, "map clear s/cart").ok();
    let skipped = run(&to, &format!("import {} --verify", to.text("export")));
    let counts = "unchanged 3; in doubt 1; expired 1; verified 3";
    assert!(skipped.code == Some(5) && skipped.stderr.contains(counts), "{skipped:?}");
    run(&to, "put s/cart value").ok();
    run(&to, "bucket drop plain --confirm plain").ok();
    assert_eq!(import("--replace-newer"), [2, 2, 0]);
    assert_eq!(state(&to), expected);
}

/// All members answer, and no home replica has the key: the fallback cannot deliver its hints.
#[test]
#[ignore = "`.ci/run clusters`"]
fn emptying_waits_for_a_put_in_hints() {
    keep_real_limits();
    let home = Home::new();
    let args = ["dev", "--json", "--nodes", "4"];
    let mut dev = Process::start(command(DYN, home.dir.path()).args(args));
    dev.wait_for("ready");
    let place = home.json(&["ring", "locate", "b/k"]);
    let fallback = place["fallbacks"][0]["node"].as_str().unwrap();
    let replicas = [0, 1, 2].map(|at| place["home_replicas"][at]["node"].as_str().unwrap());
    for replica in replicas {
        home.json(&["dev", "stop", replica, "--graceful"]);
    }
    home.run(&["put", "b/k", "v", "--blind", "-w", "1", "--timeout", "30s"]).ok();
    for replica in replicas {
        home.json(&["dev", "cut", fallback, replica]);
    }
    for replica in replicas {
        home.json(&["dev", "start", replica]);
    }
    let empty = || home.json(&["bucket", "empty", "b", "--confirm", "b"]);
    let stalled = runtime().block_on(eventually("all members count", async || {
        let is_early =
            |reason: String| reason.contains("did not answer") || reason.contains("just started");
        Some(empty()).filter(|run| !is_early(run["reason"].to_string()))
    }));
    assert!(stalled["reason"].to_string().contains("still keeps hints"), "{stalled}");
    home.json(&["dev", "heal"]);
    runtime().block_on(eventually("a run is complete", async || {
        (empty()["complete"] == true).then_some(())
    }));
    home.run(&["hints", "drain"]).ok();
    home.run(&["get", "b/k", "-r", "3"]).fails(1, "does not exist");
}

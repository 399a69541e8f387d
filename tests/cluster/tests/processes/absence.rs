//! Commands and the console, for a key whose home replicas are all down.

use std::thread;

use dynkv_tests::browser::Browser;
use dynkv_tests::process::{Process, command, run};
use serde_json::Value;

use crate::DYN;

#[test]
#[ignore = "`.ci/run clusters`"]
fn key_out_of_reach_is_not_called_absent() {
    let home = tempfile::tempdir().unwrap();
    let dyn_ = |words: &str| run(command(DYN, home.path()).args(words.split(' ')));
    let mut dev = Process::start(command(DYN, home.path()).args(["dev", "--nodes", "5", "--json"]));
    let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
    let homes = |key: &str| -> Vec<String> {
        let place = dyn_(&format!("ring locate {key} --json")).ok();
        let place: Value = serde_json::from_str(&place).unwrap();
        let homes = place["home_replicas"].as_array().unwrap().iter();
        homes.map(|home| home["node"].as_str().unwrap().into()).collect()
    };
    let down = homes("b/k");
    let has_other_home = |key: &String| homes(key).iter().any(|home| !down.contains(home));
    let absent = (0..100).map(|number| format!("b/{number}")).find(has_other_home).unwrap();
    for node in &down {
        dyn_(&format!("dev stop {node} --graceful")).ok();
    }

    // At the same time, because the commands wait for the stopped nodes.
    thread::scope(|scope| {
        for read in ["get", "get --touch 1h", "map get", "counter get"] {
            scope.spawn(move || dyn_(&format!("{read} b/k")).fails(3, "A blind put still works"));
        }
        scope.spawn(|| dyn_("put b/k mine --if-absent").fails(3, "home replicas"));
        for change in ["touch --ttl 1h", "delete", "counter delete", "map clear"] {
            scope.spawn(move || dyn_(&format!("{change} b/k")).fails(3, "home replica"));
        }
        dyn_(&format!("get {absent}")).fails(1, "does not exist");
        let ran = dyn_(&format!("get b/k {absent}"));
        assert!(ran.code == Some(5) && ran.stderr.contains("1 not found, 1 failed"), "{ran:?}");
    });

    let added = dyn_("counter add b/k 1");
    assert!(added.stderr.contains("to tell the sum"), "{added:?}");
    assert_eq!(added.ok(), "");
    dyn_("counter get b/k").fails(3, "home replicas");

    let Some(browser) = Browser::start(1280) else {
        return dynkv_tests::skip("chromium and chromedriver are not installed");
    };
    browser.open(&format!("http://{}/#keys/b/k", ready["http"].as_str().unwrap()));
    let shown = browser.until_shown("what the key holds");
    assert!(!shown.contains("has no value"), "{shown}");
}

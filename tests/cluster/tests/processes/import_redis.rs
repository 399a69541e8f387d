//! The manual's script for Redis, with a real server.

use std::fs;
use std::process::Command;

use dynkv_tests::process::{self, Process, command};
use serde_json::{Value, json};

use crate::DYN;

const MANUAL: &str = include_str!("../../../../docs/import.md");

/// The key expires while the script runs, so Redis still lists it.
const EXPIRING: &str = "redis.call('SET', 'gone', 'x', 'PX', 1) for _ = 1, 3e6 do end\n";

#[test]
fn keys_of_redis_keep_their_expiry() {
    if Command::new("redis-server").arg("--version").output().is_err() {
        dynkv_tests::skip("redis-server is not installed");
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut server = command("redis-server", home.path());
    server.current_dir(home.path()).args(["--port", "0", "--unixsocket", "socket", "--save", ""]);
    let mut server = Process::start(&mut server);
    server.wait_for("eady to accept connections");
    let shell = |line: &str| {
        let line = line.replace("redis-cli", "redis-cli -s socket").replace("dyn ", "\"$0\" ");
        process::run(command("sh", home.path()).current_dir(home.path()).args(["-c", &line, DYN]))
    };
    let script = MANUAL.split("```lua\n").nth(1).unwrap().split("```").next().unwrap();
    fs::write(home.path().join("strings.lua"), format!("{EXPIRING}{script}")).unwrap();
    let import = MANUAL.lines().find(|line| line.starts_with("redis-cli")).unwrap();
    let import = format!("{import} --dry-run --json");
    shell("redis-cli set kept é && redis-cli set later 2 exat 4102444800").ok();

    let check = |import: &str| {
        let report: Value = serde_json::from_str(&shell(import).ok()).unwrap();
        assert_eq!(report["keys"], 2, "{report}");
        let entries = report["first"].as_array().unwrap();
        let entry = |key: &str| entries.iter().find(|entry| entry["key"] == key).unwrap();
        assert_eq!((&entry("kept")["value"], entry("kept").get("expires_ms")), (&json!("é"), None));
        let expires_ms = entry("later")["expires_ms"].as_u64().unwrap();
        assert!(expires_ms.abs_diff(4_102_444_800_000) < 60_000, "{report}");
    };
    check(&import);
    shell("redis-cli hset user name Al").ok();
    let refused = shell(&import);
    assert!(refused.code == Some(2) && refused.stderr.contains("user is a hash"), "{refused:?}");
    check(&import.replace("strings.lua", "strings.lua , skip"));
}

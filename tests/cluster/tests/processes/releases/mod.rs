//! Opens the files that released versions have written. `ops/releases/fixtures.py` makes them.

mod migration;
mod safety;

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use dynkv_client::{Client, ClusterFile, Context, Sibling};
use dynkv_net::{PeerName, Role, https::TokenVerifier};
use dynkv_proto::ContextToken;
use dynkv_tests::{
    process::{Process, command, run},
    wait::eventually,
};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::{DYN, fleet::Fleet, redis_client::RedisClient, survival::runtime};

const RELEASES: [&str; 9] =
    ["0.1.0", "0.1.1", "0.1.2", "0.1.3", "0.1.4", "0.1.5", "0.1.6", "0.1.7", "0.1.8"];

/// The fixtures that a checkout has written between two releases.
const FORMATS: [&str; 8] = [
    "format-2", "format-3", "format-4", "format-5", "format-6", "format-7", "format-8", "format-9",
];

/// The format of a fixture's data directories. It also tells what they contain: from 2 on the
/// traces of recoveries, from 3 on blob files, from 4 on expiring values and maps, and from 5 on
/// lives, tallies, and touched and hollow versions. Format 7 has sums of tallies, format 8 maps
/// with one life, and format 9 marks of puts and optional lives.
fn format_of(fixture: &str) -> u64 {
    match fixture {
        "0.1.0" | "0.1.1" => 1,
        "0.1.2" => 4,
        "0.1.3" => 5,
        "0.1.4" => 6,
        "0.1.5" => 7,
        "0.1.6" | "0.1.7" | "0.1.8" => 8,
        _ => fixture.strip_prefix("format-").expect("the format of a release").parse().unwrap(),
    }
}

/// Whether a fixture has a quota, a backup folder, and second nodes on the hosts n1 and n5.
fn has_hosts(fixture: &str) -> bool {
    format_of(fixture) >= 5 && fixture != "format-5"
}

/// Whether a fixture has keys that were written through the Redis port.
fn has_redis(fixture: &str) -> bool {
    format_of(fixture) >= 7 && fixture != "format-7"
}

/// The releases that have snapshots, exports and tokens.
fn with_backups() -> impl Iterator<Item = &'static str> {
    RELEASES.into_iter().skip(1)
}

/// The index of n2, for which the other nodes keep hints.
const HINTED: usize = 1;

/// The format of a directory that this version has written, until `safety` is enabled.
const FORMAT_OF_FLOOR: u64 = 8;

/// Unpacks a fixture for one test at a time, because two copies would accept each other's nodes.
fn unpack(release: &str) -> (MutexGuard<'static, ()>, Fleet) {
    static TURNS: Mutex<BTreeMap<String, &Mutex<()>>> = Mutex::new(BTreeMap::new());
    let turn = *TURNS.lock().entry(release.into()).or_insert_with(|| Box::leak(Box::default()));
    let turn = turn.lock();
    let fleet = Fleet::stopped(if release.ends_with("keepers") { 11 } else { 5 });
    let archive = format!("{}/fixtures/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    run(Command::new("tar").args(["xzf", &archive]).current_dir(fleet.dir.path())).ok();
    (turn, fleet)
}

fn data_dir(fleet: &Fleet, node: usize) -> String {
    fleet.text(&format!("data-n{}", node + 1))
}

/// Migrates the nodes of a host. Returns whether they needed that.
fn migrate(fleet: &Fleet, node: usize) -> bool {
    fleet.run(&["node", "migrate", "--data-dir", &data_dir(fleet, node)]).ok().contains("migrated")
}

/// Migrates and starts hosts.
fn upgrade(fleet: &mut Fleet, nodes: &[usize]) {
    for node in nodes {
        migrate(fleet, *node);
    }
    start(fleet, nodes);
}

/// Checks that a host does not start, names both ways on, and keeps its format.
fn check_start_is_refused(fleet: &Fleet, node: usize) {
    let name = format!("n{}", node + 1);
    let format = || file(fleet, &format!("data-{name}/node.json"))["format"].clone();
    let before = format();
    let data = data_dir(fleet, node);
    let refused = run(&mut fleet.node_command(&name, data.as_ref(), "127.0.0.1:0"));
    let said = String::from_utf8_lossy(&refused.stdout) + &*refused.stderr;
    assert_eq!(refused.code, Some(3), "{refused:?}");
    assert!(said.contains("`dyn cluster enable`") && said.contains("`dyn node migrate`"), "{said}");
    assert_eq!(format(), before);
}

/// Starts nodes. The release's cluster file gets their addresses, and keeps its certificate.
///
/// The first process has no seeds, so it must have one node: a second one would stay unknown.
fn start(fleet: &mut Fleet, nodes: &[usize]) {
    nodes.iter().for_each(|node| fleet.start_node(*node));
    for node in nodes {
        let certificates = fs::read_to_string(fleet.path(&format!("certs/n{}.pem", node + 1)));
        for _ in certificates.unwrap().matches("BEGIN CERTIFICATE") {
            fleet.process(*node).wait_for("serving");
        }
    }
    let running = (0..fleet.nodes.len()).filter(|node| fleet.nodes[*node].is_some());
    let seeds = running.map(|node| fleet.address(node).to_owned()).collect();
    set_seeds(&fleet.cluster_file(), seeds);
}

fn set_seeds(path: &Path, seeds: Vec<String>) {
    ClusterFile { seeds, ..ClusterFile::load(path).unwrap() }.save(path).unwrap();
}

fn file(fleet: &Fleet, name: &str) -> Value {
    serde_json::from_slice(&fs::read(fleet.path(name)).unwrap()).unwrap()
}

fn report(fleet: &Fleet, args: &[&str]) -> Value {
    let ran = fleet.run(&[args, &["--json"]].concat());
    serde_json::from_slice(&ran.stdout).unwrap_or_else(|error| panic!("{error}: {ran:?}"))
}

/// Waits until no partition moves and no hint waits.
fn settle(fleet: &Fleet) {
    for (args, done) in [(&["hints", "list"][..], "no hints:"), (&["transfers"], "nothing moves:")]
    {
        runtime().block_on(eventually(done, async || {
            fleet.run(args).stdout.starts_with(done.as_bytes()).then_some(())
        }));
    }
}

/// Compares bucket settings and every key with what the release itself has read. Returns the number
/// of keys whose context is the same, too.
fn compare(fleet: &Fleet, keys: &Value, r: u8) -> usize {
    let keys = keys.as_array().unwrap();
    assert!(keys.len() > 130);
    runtime().block_on(async {
        let cluster_file = ClusterFile::load(fleet.cluster_file()).unwrap();
        let client = Client::connect(&cluster_file).await.unwrap();
        let view = client.view();
        assert_eq!(view.buckets().get("times").conflict.to_string(), "lww");
        assert_eq!(view.buckets().get("plain").siblings_max, 7);
        let mut same_contexts = 0;
        for key in keys {
            let text = |name: &str| key[name].as_str().unwrap().to_owned();
            // Nodes that have just started may refuse. Their first answer counts.
            let fetched = eventually("a key is read", async || {
                client.get(text("bucket"), text("key")).r(r).pr(r).await.ok()
            })
            .await;
            let now = |s: &Sibling| {
                let (value, element) = (str::from_utf8(&s.value).ok(), s.element.as_ref());
                let amount = element.filter(|it| it.value.is_none()).map(|it| it.amount);
                json!([
                    value,
                    s.content_type,
                    s.meta,
                    s.expires_ms,
                    element.map(|it| &it.field),
                    amount
                ])
            };
            let names = ["value", "content_type", "meta", "expires_ms", "field", "amount"];
            let then = |s: &Value| json!(names.map(|name| &s[name]));
            let mut found: Vec<_> = fetched.siblings.iter().map(now).collect();
            let mut expected: Vec<_> =
                key["siblings"].as_array().unwrap().iter().map(then).collect();
            found.sort_by_key(Value::to_string);
            expected.sort_by_key(Value::to_string);
            assert_eq!(found, expected, "{key}");
            let dots = |token: Context| ContextToken::decode(token.as_bytes()).unwrap().context;
            let before = dots(text("context").parse().unwrap());
            same_contexts += usize::from(dots(fetched.context) == before);
        }
        same_contexts
    })
}

/// Checks that lifetimes and maps are there and go on working. Changes a map.
fn use_data(fleet: &Fleet) {
    assert_eq!(report(fleet, &["bucket", "show", "sessions"])["ttl_ms"], 3_153_600_000_000_u64);
    assert!(report(fleet, &["get", "plain/late-first"])["siblings"][0]["ttl_ms"].is_u64());
    assert_eq!(fleet.run(&["get", "plain/expired-first"]).code, Some(1));
    fleet.run(&["map", "increment", "maps/first", "milk"]).ok();
    assert_eq!(fleet.run(&["get", "maps/first"]).ok(), "gift\nmilk\t6\n");
}

/// Checks that `delete_wins`, a counter and lifetimes go on working. Changes the counter.
fn use_counters(fleet: &Fleet, name: &str) {
    assert_eq!(report(fleet, &["bucket", "show", "logins"])["delete_wins"], true);
    assert_eq!(fleet.run(&["get", &format!("logins/{name}")]).ok(), "second");
    assert_eq!(fleet.run(&["counter", "add", &format!("views/{name}"), "4"]).ok(), "6\n");
    for key in [format!("maps/expiring-{name}"), format!("plain/touched-{name}")] {
        let touched = report(fleet, &["touch", &key, "--ttl", "100y"]);
        assert!(touched["ttl_ms"].as_u64() > Some(99 * 365 * 86_400_000), "{touched}");
    }
}

/// Checks that a counter with a sum of tallies has the value 5, counts on, and can be reset.
fn use_sum(fleet: &Fleet, key: &str) {
    assert_eq!(fleet.run(&["counter", "get", key]).ok(), "5\n");
    assert_eq!(fleet.run(&["counter", "add", key, "1"]).ok(), "6\n");
    runtime().block_on(eventually("the tallies are joined", async || {
        (report(fleet, &["get", key])["siblings"].as_array()?.len() == 3).then_some(())
    }));
    fleet.run(&["counter", "reset", key]).ok();
    assert_eq!(fleet.run(&["counter", "get", key]).ok(), "0\n");
}

/// Checks that the ttl of the bucket prolongs only the map without a lifetime of its own.
fn use_lives(fleet: &Fleet, name: &str) {
    fleet.run(&["bucket", "set", "lives", "ttl=99y"]).ok();
    for (kind, is_prolonged) in [("own", false), ("default", true)] {
        let key = format!("lives/{kind}-{name}");
        fleet.run(&["map", "increment", &key, "visits"]).ok();
        let left_ms = report(fleet, &["get", &key])["siblings"][0]["ttl_ms"].as_u64().unwrap();
        assert_eq!(left_ms > 98 * 365 * 86_400_000, is_prolonged, "{key}");
    }
}

/// Reads and changes the keys that the release has written through its Redis port.
fn use_redis(fleet: &Fleet, names: &[&str]) {
    let ca = fleet.text("ca");
    let certs = fleet.text("gateway");
    fleet
        .run(&["cert", "node", "gateway", "--ca", &ca, "--out", &certs, "--host", "127.0.0.1"])
        .ok();
    let mut gateway = command(DYN, fleet.dir.path());
    gateway.args(["gateway", "--json", "--http", "127.0.0.1:0", "--redis", "127.0.0.1:0"]);
    gateway.arg("--cluster").arg(fleet.cluster_file());
    gateway.arg("--http-certificate").arg(fleet.path("gateway/gateway.pem"));
    gateway.arg("--http-key").arg(fleet.path("gateway/gateway.key"));
    let mut gateway = Process::start(&mut gateway);
    let listening: Value = serde_json::from_str(&gateway.wait_for("listening")).unwrap();
    let address = listening["redis"].as_str().unwrap();
    let mut client = RedisClient::tls(address, &fleet.path("ca/ca.pem"));
    let token = fleet.run(&["cert", "token", "redis", "--role", "writer", "--ca", &ca]).ok();
    assert_eq!(client.run(&format!("AUTH {}", token.trim())), "+OK");

    for name in names {
        for key in ["expiring", "touched", "counter", "hash"] {
            let reply = client.run(&format!("TTL {name}:{key}"));
            let left_s: i64 = reply.trim_start_matches(':').parse().expect(&reply);
            assert!(left_s > 86_400, "{name}:{key} has {left_s} s");
        }
        for (command, reply) in [
            ("MGET @string @expiring @touched", r#"["Käse" "soon" "touched"]"#),
            ("TTL @string", ":-1"),
            ("EXISTS @deleted @moved", ":0"),
            ("GET @renamed", r#""renamed""#),
            // The other sibling is later, but has a lower rank.
            ("GET @ranked", r#""winner""#),
            ("HGETALL @hash", r#"["user" "alice" "visits" "3"]"#),
            ("HINCRBY @hash visits 1", ":4"),
            ("INCR @number", ":43"),
            ("INCR @counter", ":5"),
            ("SET @deleted again NX", "+OK"),
            ("SELECT 3", "+OK"),
            ("GET @string", r#""third""#),
            ("SELECT 0", "+OK"),
        ] {
            let command = command.replace('@', &format!("{name}:"));
            assert_eq!(client.run(&command), reply, "{command}");
        }
    }
}

/// The number of hints in the first report that all running nodes have answered.
fn hints_without_n2(fleet: &Fleet) -> Value {
    runtime().block_on(eventually("all nodes but n2 tell their hints", async || {
        let listed = report(fleet, &["hints", "list"]);
        let is_counted = |row: &Value| row["answers"] == true || row["node"] == "n2";
        listed["nodes"].as_array()?.iter().all(is_counted).then(|| listed["hints"].clone())
    }))
}

/// Checks that `dyn diag` finds the hollow versions that wait for n2.
fn check_hollow_versions(fleet: &Fleet) {
    runtime().block_on(eventually("hollow versions wait for n2", async || {
        let waiting = report(fleet, &["diag"])["waiting"].as_array()?.clone();
        let has_hollow = |kept: &Value| kept["hollow_versions"].as_u64() > Some(0);
        waiting.iter().any(|kept| kept["absent"] == json!(["n2"]) && has_hollow(kept)).then_some(())
    }));
}

/// Checks that the quota is there, and refuses what would exceed it.
fn check_quota(fleet: &Fleet) {
    assert_eq!(report(fleet, &["bucket", "show", "limited"])["quota_bytes"], 1024);
    fleet.run(&["put", "limited/large", &"x".repeat(2000)]).fails(3, "quota");
}

/// Checks that the second nodes are members, and still share their hosts.
fn check_hosts(fleet: &Fleet) {
    for host in ["n1", "n5"] {
        let said = fleet.run(&["node", "removable", host, "--wait"]).ok();
        assert!(said.contains(&format!("{host} with its 2 nodes")), "{said}");
    }
}

/// Checks that the client which the fixture has revoked is still refused.
fn check_revocation(fleet: &Fleet) {
    let seeds = ClusterFile::load(fleet.cluster_file()).unwrap().seeds;
    set_seeds(&fleet.path("revoked.toml"), seeds);
    fleet
        .run(&["get", "carts/first", "--cluster", &fleet.text("revoked.toml")])
        .fails(6, "revoked");
}

#[test]
fn latest_release_opens_whole() {
    data_directories_open_whole(&RELEASES[RELEASES.len() - 1..]);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn earlier_releases_open_whole() {
    data_directories_open_whole(&RELEASES[..RELEASES.len() - 1]);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn formats_between_releases_open_whole() {
    data_directories_open_whole(&FORMATS[..FORMATS.len() - 1]);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn latest_format_opens_whole() {
    data_directories_open_whole(&FORMATS[FORMATS.len() - 1..]);
}

fn data_directories_open_whole(fixtures: &[&str]) {
    for &release in fixtures {
        let format = format_of(release);
        let (_turn, mut fleet) = unpack(release);
        let keys = file(&fleet, "keys.json");
        let all = keys.as_array().unwrap();
        for name in ["data-n3", "data-n4"] {
            let said = fleet.run(&["node", "convert", "--data-dir", &fleet.text(name)]).ok();
            assert_eq!(said.contains("already"), format >= 3, "{said}");
            assert_eq!(
                file(&fleet, &format!("{name}/node.json"))["format"],
                if format >= 3 { format } else { FORMAT_OF_FLOOR }
            );
        }
        // The fixtures of earlier formats lack features that this version needs.
        if format < FORMAT_OF_FLOOR {
            check_start_is_refused(&fleet, HINTED);
            upgrade(&mut fleet, &[2, 0, 3, 4]);
        } else {
            start(&mut fleet, &[2, 0, 3, 4]);
        }
        // Garbage collection needs all members, so even the tombstones are as they were.
        assert_eq!(compare(&fleet, &keys, 2), all.len());
        let hints = file(&fleet, "hints.json")["hints"].clone();
        assert!(hints.as_u64() > Some(0));
        assert_eq!(hints_without_n2(&fleet), hints);
        if format >= 5 {
            check_hollow_versions(&fleet);
        }
        if format >= 9 {
            safety::check_fixture(&fleet);
        }

        assert_eq!(migrate(&fleet, HINTED), format < FORMAT_OF_FLOOR);
        start(&mut fleet, &[HINTED]);
        settle(&fleet);
        compare(&fleet, &keys, 3);
        let history = fleet.run(&["cluster", "history"]).ok();
        assert_eq!(history.contains("comes from the snapshots"), format >= 6, "{history}");
        for entry in ["as generation 1", "are given up", "has returned"] {
            assert_eq!(history.contains(entry), format >= 2, "{history}");
        }
        let founding = |dir| file(&fleet, &format!("data-{dir}/node.json"))["founding"].clone();
        let mut others = vec!["n2", "n3", "n4"];
        others.extend(if has_hosts(release) {
            &["n1/n1-2", "n5/n5", "n5/n5-2"][..]
        } else {
            &["n5"]
        });
        assert!(founding("n1").is_string());
        assert!(others.into_iter().all(|dir| founding(dir) == founding("n1")));
        if has_hosts(release) {
            check_hosts(&fleet);
            check_quota(&fleet);
        }

        if format >= 4 && release != "format-4" {
            check_revocation(&fleet);
        }
        if format >= 4 {
            use_data(&fleet);
            fleet.run(&["map", "increment", "maps/hinted", "milk"]).ok();
            assert_eq!(fleet.run(&["get", "maps/hinted"]).ok(), "gift\nmilk\t6\n");
        }
        for name in ["first", "hinted"].into_iter().filter(|_| format >= 5) {
            use_counters(&fleet, name);
            let context = fs::read_to_string(fleet.path(&format!("context-{name}"))).unwrap();
            let ended = format!("logins/ended-{name}");
            fleet.run(&["put", &ended, "late", "--context", &context]).ok();
            fleet.run(&["get", &ended]).fails(1, "does not exist");
        }
        if format >= 7 {
            use_sum(&fleet, "views/joined");
            use_sum(&fleet, "views/joining");
        }
        if has_redis(release) {
            use_redis(&fleet, &["first", "hinted"]);
        }
        for name in ["first", "hinted"].into_iter().filter(|_| format >= 8) {
            use_lives(&fleet, name);
            let context = fs::read_to_string(fleet.path(&format!("map-context-{name}"))).unwrap();
            let ended = format!("lives/ended-{name}");
            fleet.run(&["map", "assign", &ended, "seen", "late", "--context", &context]).ok();
            fleet.run(&["get", &ended]).fails(1, "does not exist");
        }

        let cart = all.iter().find(|key| key["bucket"] == "carts").unwrap();
        let context = cart["context"].as_str().unwrap();
        fleet.run(&["put", "carts/first", "merged", "--context", context]).ok();
        assert_eq!(fleet.run(&["get", "carts/first"]).ok(), "merged");
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn folders_of_dyn_dev_open() {
    for release in RELEASES {
        let (_turn, fleet) = unpack(release);
        let args = ["dev", "--json", "--dir", &fleet.text("dev")];
        let mut dev = Process::start(command(DYN, fleet.dir.path()).args(args));
        dev.wait_for("ready");
        let cluster = fleet.text("dev/cluster.toml");
        for number in 0..20 {
            let read = fleet.run(&["get", &format!("b/k{number}"), "--cluster", &cluster]);
            assert_eq!(read.ok(), format!("v{number}"));
        }
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn backups_and_token_are_accepted() {
    with_backups().for_each(restore_snapshots);
}

#[test]
fn backup_without_a_host_is_read() {
    let (_turn, fleet) = unpack("format-6");
    let keys = |name| {
        let export = fleet.run(&["export", "--from", &fleet.text(name)]).ok();
        export.lines().skip(1).map(String::from).collect::<Vec<_>>()
    };
    let all = keys("backups/s");
    assert!(all.len() > 10 && keys("backups/without-n2") == all);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn regions_and_a_changed_n_are_opened() {
    let (_turn, mut fleet) = unpack("regions");
    let keys = file(&fleet, "keys.json");
    upgrade(&mut fleet, &[0, 1, 2]);
    compare(&fleet, &keys, 3);
    for (bucket, quorum) in [("carts", "local"), ("orders", "remote"), ("times", "majority")] {
        assert_eq!(report(&fleet, &["bucket", "show", bucket])["quorum"], quorum);
    }
    fleet.run(&["put", "carts/new", "v", "--region", "eu"]).ok();

    upgrade(&mut fleet, &[3, 4]);
    settle(&fleet);
    let ring = report(&fleet, &["ring", "show"]);
    let regions = [0, 1, 2, 3, 4].map(|node| &ring["members"][node]["region"]);
    assert_eq!(json!([ring["replicas"], regions]), json!([4, ["eu", "eu", "eu", "us", "us"]]));
    assert_eq!(fleet.run(&["get", "carts/new", "-r", "1", "--region", "us"]).ok(), "v");
    compare(&fleet, &keys, 4);
    use_data(&fleet);
}

/// The sum of the metrics of a node whose lines begin with `name`.
fn metric(fleet: &Fleet, node: usize, name: &str) -> u64 {
    let text = fleet.run(&["metrics", &format!("n{}", node + 1)]).ok();
    let lines = text.lines().filter(|line| line.starts_with(name));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn roles_and_lists_of_keepers_are_opened() {
    let (_turn, mut fleet) = unpack("0.1.4-keepers");
    let (keys, kept) = (file(&fleet, "keys.json"), file(&fleet, "kept.json"));
    let others: Vec<usize> = (0..11).filter(|node| *node != HINTED).collect();
    // A lone node cannot enrol, so these roles come from its disk.
    upgrade(&mut fleet, &others[..1]);
    let has_roles =
        async || (metric(&fleet, 0, "dynkv_partitions_kept ") == kept["n1"]).then_some(());
    runtime().block_on(eventually("n1 has its roles", has_roles));
    upgrade(&mut fleet, &others[1..]);
    compare(&fleet, &keys, 2);
    let hints = file(&fleet, "hints.json")["hints"].clone();
    assert!(hints.as_u64() > Some(0));
    assert_eq!(report(&fleet, &["hints", "list"])["hints"], hints);

    // A list that was not read would be open, and its rounds would wait for n2.
    let is_unrelated =
        |key: &String| !report(&fleet, &["ring", "locate", key]).to_string().contains("\"n2\"");
    let key = (0..32).map(|number| format!("doomed/{number}")).find(is_unrelated).unwrap();
    fleet.run(&["put", &key, "v", "-w", "3"]).ok();
    fleet.run(&["delete", &key, "-w", "3"]).ok();
    runtime().block_on(eventually("the tombstone is collected without n2", async || {
        let dropped = |node: &usize| metric(&fleet, *node, "dynkv_tombstones_dropped_total");
        (others.iter().map(dropped).sum::<u64>() >= 3).then_some(())
    }));

    upgrade(&mut fleet, &[HINTED]);
    settle(&fleet);
    compare(&fleet, &keys, 3);
    use_data(&fleet);
}

fn restore_snapshots(release: &str) {
    let (_turn, mut fleet) = unpack(release);
    for node in 1..=5 {
        let (host, data) = (format!("n{node}"), fleet.text(&format!("data-n{node}")));
        let (backup, snapshot) = (fleet.text("backups/s"), fleet.text("s.snapshot"));
        let mut restore = vec!["snapshot", "restore", "--data-dir", &data, "--whole-cluster"];
        restore.push("--revoked=none");
        if has_hosts(release) {
            restore.extend([backup.as_str(), "--node", &host]);
        } else {
            let name = if release == "0.1.1" { "s".into() } else { format!("s.{host}") };
            fs::rename(format!("{data}/snapshots/{name}.snapshot"), &snapshot).unwrap();
            restore.push(&snapshot);
        }
        fs::remove_dir_all(&data).unwrap();
        let restored = fleet.run(&restore);
        let has_warned = restored.stderr.contains("the restore has enabled");
        assert_eq!(has_warned, format_of(release) < FORMAT_OF_FLOOR, "{restored:?}");
        restored.ok();
    }
    start(&mut fleet, &[2, 0, 1, 3, 4]);
    compare(&fleet, &file(&fleet, "keys-of-backups.json"), 3);
    if format_of(release) >= 4 {
        use_data(&fleet);
        check_revocation(&fleet);
    }
    if has_hosts(release) {
        fleet.run(&["snapshot", "verify", &fleet.text("backups/s")]).ok();
        use_counters(&fleet, "first");
        check_hosts(&fleet);
        check_quota(&fleet);
    }
    if format_of(release) >= 7 {
        use_sum(&fleet, "views/joined");
    }
    if format_of(release) >= 8 {
        use_lives(&fleet, "first");
    }
    if has_redis(release) {
        use_redis(&fleet, &["first"]);
    }

    let identity = ClusterFile::load(fleet.cluster_file()).unwrap().identity().unwrap();
    let token = fs::read_to_string(fleet.path("token")).unwrap();
    // It is valid until 2036, the longest that the release allows.
    let (name, _) = TokenVerifier::new(&identity).unwrap().verify(token.trim()).unwrap();
    assert_eq!(name, PeerName::client("shop", "app", Role::Reader).unwrap());
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn export_is_imported() {
    for release in with_backups().chain(["format-5", "format-8"]) {
        let (_turn, old) = unpack(release);
        let fleet = Fleet::start();
        fleet.run(&["import", &old.text("export.ndjson")]).ok();
        compare(&fleet, &file(&old, "keys-of-backups.json"), 3);
        if format_of(release) >= 4 {
            use_data(&fleet);
        }
        if format_of(release) >= 5 {
            let export = fs::read(old.path("export.ndjson")).unwrap();
            let format = if format_of(release) >= 8 { 5 } else { 3 };
            assert!(export.starts_with(format!(r#"{{"dynkv_export":{format},"#).as_bytes()));
            use_counters(&fleet, "first");
        }
        if format_of(release) >= 8 {
            use_lives(&fleet, "first");
        }
        if has_hosts(release) {
            check_quota(&fleet);
        }
        if has_redis(release) {
            use_redis(&fleet, &["first"]);
        }
    }
}

#[test]
fn snapshot_of_a_later_format_is_refused() {
    let (_turn, fleet) = unpack("0.1.1");
    let snapshot = fs::read(fleet.path("data-n1/snapshots/s.snapshot")).unwrap();
    for (before, format) in [(&b"dynkv snapshot "[..], "9"), (b"\"format\":", "10")] {
        let mut later = snapshot.clone();
        let at = later.windows(before.len()).position(|at| at == before).unwrap();
        let digit = at + before.len();
        later.splice(digit..=digit, format.bytes());
        fs::write(fleet.path("later"), later).unwrap();
        let args = ["snapshot", "restore", &fleet.text("later"), "--data-dir", &fleet.text("new")];
        fleet.run(&args).fails(3, &format!("has format {format}, and dynkv"));
        assert!(!fleet.path("new").exists());
    }
}

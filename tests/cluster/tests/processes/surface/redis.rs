//! The commands, replies, logins, events and metrics of the Redis port.

use dynkv_tests::http::request;
use serde_json::Value;

use super::shell::{Shell, is_settled};
use crate::{redis_client::RedisClient, survival::runtime};

/// Each scene begins with an empty bucket. The pins have the reply to each of its commands, after
/// the scene's name and the command's place. So add commands only at the end of a scene.
const SCENES: [(&str, &str); 12] = [
    (
        "strings",
        "GET k; SET k a; GET k; SET k b NX; SET k b XX; SET k c GET; SET other a XX; SETNX k d; \
         SETNX other d; MSET k e third f; MGET k none third; GETEX k; GETDEL k; GETDEL k",
    ),
    (
        "lifetimes",
        "TTL k; PTTL k; SET k v; TTL k; PTTL k; SET k v EX 900; PERSIST k; SET k v PX 900000; \
         SET k w KEEPTTL; PERSIST k; SET k v EXAT 9000000000; PERSIST k; \
         SET k v PXAT 9000000000000; PERSIST k; SETEX k 900 v; PERSIST k; PSETEX k 900000 v; \
         GETEX k PERSIST; PERSIST k; GETEX k EX 900; GETEX k PX 1800000; GETEX k EXAT 9000000000; \
         GETEX k PXAT 9100000000000; PERSIST k",
    ),
    (
        "expiry",
        "EXPIRE k 900; SET k v; EXPIRE k 900 XX; EXPIRE k 900 NX; EXPIRE k 600 GT; \
         EXPIRE k 600 LT; PEXPIRE k 1800000; EXPIREAT k 9000000000; PEXPIREAT k 9100000000000; \
         EXPIRE k -1; EXISTS k",
    ),
    (
        "counters",
        "INCR k; INCRBY k 5; DECR k; DECRBY k 2; GET k; TYPE k; HGET k value; SET text 40; \
         INCR text; SET text x; INCR text",
    ),
    (
        "keys",
        "SET a 1; HSET b f 1; EXISTS a b c; TYPE a; TYPE b; TYPE c; KEYS a*; SCAN 0 MATCH a*; \
         SCAN 0 COUNT 10 TYPE hash; RENAME a c; RENAME a c; GET c; DEL a c; UNLINK b; SET a 1; \
         FLUSHDB; FLUSHDB SYNC; FLUSHDB ASYNC; EXISTS a",
    ),
    (
        "hashes",
        "HSET k a 1 b 2; HMSET k c 3; HGET k a; HGET k none; HMGET k a none; HEXISTS k a; HLEN k; \
         HINCRBY k a 4; HSCAN k 0 MATCH a COUNT 10; HDEL k b c none; HGETALL k; HKEYS k; HVALS k; \
         GET k; EXPIRE k 900",
    ),
    (
        "groups",
        "MULTI; INCR k; EXPIRE k 900; EXEC; MULTI; INCR k; DISCARD; MULTI; INCR k; GET; EXEC; \
         GET k; EXEC; DISCARD",
    ),
    ("databases", "SET k 0; SELECT 15; GET k; SELECT 16; SELECT 0; GET k"),
    ("RESP3", "HELLO 3; GET k; HSET k f v; HGETALL k; HELLO 2 SETNAME app; HGETALL k; HELLO 4"),
    ("refusals", "GET; SET k v SOON; SET k v EX 0; UNHEARD k; CONFIG GET k; SETEX k 9999999999 v"),
    (
        "scripts",
        "EVAL return(redis.call('incr',KEYS[1])) 1 k; EVAL redis.call('get','other') 1 k; \
         SCRIPT LOAD return; SCRIPT EXISTS 0; EVALSHA 0 0",
    ),
    (
        "connection",
        "PING; PING hello; ECHO hello; CLIENT SETNAME app; CLIENT SETINFO lib-name app; AUTH any; \
         AUTH default any; QUIT",
    ),
];

#[test]
#[ignore = "`.ci/run clusters`"]
fn redis_port_keeps_its_replies() {
    let mut shell = Shell::new();
    let ports = "--http-port 0 --redis 127.0.0.1:0";
    // Regions add fields. The scenes run without them, so that each read sees the latest write.
    shell.start(&format!("dev | {ports} --dir regions --regions eu,us"), "ready");
    let (_process, ready) = shell.start(&format!("dev | {ports}"), "ready");
    shell.until("status", is_settled);
    let address = text(&ready["redis"]);
    for (scene, commands) in SCENES {
        let mut client = RedisClient::plain(address);
        assert_eq!(client.run("FLUSHDB"), "+OK");
        play(&mut shell, &mut client, scene, commands);
    }
    read_other_replies(&mut shell, address);
    read_stored_keys(&mut shell, address);
    read_metrics(&mut shell, text(&ready["http"]));
    log_in_with_tls(&mut shell);
    // The other tests pin this command.
    shell.facts.forget(&["dyn status:"]);
    shell.facts.check("redis");
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn play(shell: &mut Shell, client: &mut RedisClient, scene: &str, commands: &str) {
    for (place, command) in commands.split("; ").enumerate() {
        shell.facts.add(&format!("{scene} {place:02}, {command}"), &client.run(command));
    }
}

/// Notes the replies that change with the time or the version, and the reply to an inline command.
fn read_other_replies(shell: &mut Shell, address: &str) {
    let mut client = RedisClient::plain(address);
    shell.facts.add("inline PING", &client.send("PING\r\n"));
    client.run("SET k v EX 9000");
    for command in ["TTL k", "PTTL k"] {
        let digits = client.run(command).trim_start_matches(':').len();
        shell.facts.add(&format!("{command} after EX 9000"), &format!("{digits} digits"));
    }
    for line in client.run("INFO").split("\\r\\n") {
        match line.split_once(':') {
            Some((name @ "dynkv_version", _)) => shell.facts.add("INFO", name),
            Some(_) => shell.facts.add("INFO", line),
            None => {}
        }
    }
}

/// Notes where the other interfaces find the keys of the port.
fn read_stored_keys(shell: &mut Shell, address: &str) {
    let mut client = RedisClient::plain(address);
    let writes = "SET string v; AUTH app any; HSET hash f v; SELECT 3; INCR counter";
    play(shell, &mut client, "buckets", writes);
    for line in ["get redis/string", "map get app/hash", "counter get app-3/counter"] {
        let printed = shell.run(line).ok();
        shell.facts.add(&format!("dyn {line}"), &format!("{printed:?}"));
    }
}

fn read_metrics(shell: &mut Shell, http: &str) {
    let answer = runtime().block_on(request(http.parse().unwrap(), "GET", "/metrics", &[], ""));
    for line in answer.text().lines() {
        let series = line.split(' ').next().unwrap();
        if series.contains("operation=\"Redis") && !series.contains("le=") {
            shell.facts.add("metric", series);
        }
    }
}

/// Notes the events of a node and a gateway that open the port, and the replies to logins.
fn log_in_with_tls(shell: &mut Shell) {
    const PORTS: &str = "--http 127.0.0.1:0 --redis 127.0.0.1:0";
    shell.run("cert ca --cluster shop --dir ca").ok();
    shell.run("cert node n --ca ca --out . --host 127.0.0.1").ok();
    let node = format!(
        "node start | --listen 127.0.0.1:0 --data-dir n --ca ca.pem --certificate n.pem \
         --key n.key {PORTS}"
    );
    let (mut node, listening) = shell.start(&node, "listening");
    let port = shell.note("node start", &node.wait_for("\"redis\""));
    let seed = text(&listening["address"]);
    shell.run(&format!("cert client ops --role admin --ca ca --out admin.toml --seed {seed}")).ok();
    shell.run(&format!("cluster create --partitions 16 --replicas 1 --member n={seed}")).ok();
    node.wait_for("serving");
    shell.run("bucket set full --quota 1KiB").ok();
    shell.start(&format!("gateway | {PORTS}"), "listening");

    let address = text(&port["redis"]);
    shell.facts.add("PING without TLS", &RedisClient::plain(address).run("PING"));
    let mut client = RedisClient::tls(address, &shell.dir.path().join("ca.pem"));
    play(shell, &mut client, "without a token", "GET k; HELLO 3; AUTH app wrong");
    for (role, login, commands) in [
        ("reader", "AUTH app", "GET k; SET k v"),
        ("writer", "HELLO 2 AUTH app", "SET k v; SELECT 1; SET k v; SELECT 0"),
    ] {
        let token = shell.run(&format!("cert token {role} --role {role} --ca ca")).ok();
        let reply = client.run(&format!("{login} {}", token.trim()));
        shell.facts.add(&format!("{login} TOKEN"), &reply);
        play(shell, &mut client, role, commands);
    }
    let token = shell.run("cert token full --role writer --ca ca").ok();
    assert_eq!(client.run(&format!("AUTH full {}", token.trim())), "+OK");
    shell.facts.add("SET beyond a quota", &client.run(&format!("SET k {}", "x".repeat(2000))));
}

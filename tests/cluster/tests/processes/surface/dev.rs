//! The JSON of the HTTP interface, and of the commands that `cluster.rs` leaves out.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    time::Instant,
};

use dynkv_tests::{
    http::{HttpAnswer, request},
    wait::WAIT_MAX,
};
use serde_json::Value;

use super::shell::{Shell, each, is_moving, is_settled};
use crate::survival::runtime;

const ID: &str = "0123456789abcdef0123456789abcdef";

struct Dev {
    shell: Shell,
    http: SocketAddr,
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn gateway_keeps_its_fields_and_statuses() {
    let mut shell = Shell::new();
    let (_process, ready) = shell.start("dev | --nodes 4", "ready");
    shell.until("status", is_settled);
    let mut dev = Dev { shell, http: ready["http"].as_str().unwrap().parse().unwrap() };
    dev.use_keys();
    dev.use_data();
    dev.use_counters();
    dev.run_commands();
    dev.use_data_commands();
    dev.use_counter_commands();
    dev.read_reports();
    dev.follow_events();
    dev.watch_bucket();
    dev.change_members();
    dev.miss_a_node();
    let metrics = dev.http(200, "GET /metrics", "").text();
    dev.shell.facts.metrics("dynkv_http_", &metrics);
    dev.shell.facts.metrics("dynkv_serving", &metrics);
    // The other test pins these. Here they only prepare the cluster.
    dev.shell.facts.forget(&["dyn status:", "dyn transfers:"]);
    dev.shell.facts.check("gateway");
}

impl Dev {
    /// Sends `METHOD TARGET HEADER:VALUE...`, checks the status, and notes headers and fields.
    #[track_caller]
    fn http(&mut self, status: u16, line: &str, body: &str) -> HttpAnswer {
        let words: Vec<&str> = line.split(' ').collect();
        let headers: Vec<_> = words[2..].iter().filter_map(|word| word.split_once(':')).collect();
        let answer = runtime().block_on(request(self.http, words[0], words[1], &headers, body));
        assert_eq!(answer.status, status, "{line}: {}", answer.text());
        let topic = format!("{} {} {status}", words[0], words[1].split('?').next().unwrap());
        for (name, value) in &answer.headers {
            if name == "content-type" {
                self.shell.facts.add(&topic, value);
            } else if name == "dynkv-time" {
                // Any single answer may lack it, while the gateway has not learned the time.
                self.shell.facts.add("some answer", "header dynkv-time");
            } else if name.starts_with("dynkv-") || name == "etag" {
                self.shell.facts.add(&topic, &format!("header {name}"));
            }
        }
        if answer.header("content-type").ends_with("json") {
            answer.json_lines().iter().for_each(|line| self.shell.facts.json(&topic, "", line));
        }
        answer
    }

    fn use_keys(&mut self) {
        self.http(200, "PUT /v1/buckets/b", r#"{"r":3,"w":3}"#);
        self.http(200, "GET /v1/buckets/b", "");
        self.http(200, "GET /v1/buckets/b?defaults", "");
        self.http(200, "GET /v1/caller", "");
        self.http(404, "GET /v1/kv/b/k", "");
        self.http(404, "DELETE /v1/kv/b/k", "");
        self.http(400, "GET /v1/kv/b/k?r=9", "");
        let put = "PUT /v1/kv/b/k?w=3&dw=1&pw=3&timeout=10s dynkv-meta-by:me";
        self.http(200, &format!("{put} dynkv-put-id:{ID}"), "v");
        self.http(200, &format!("{put} idempotency-key:{ID}"), "v");
        let read = self.http(200, "GET /v1/kv/b/k?r=3&pr=3&timeout=10s", "");
        let etag = read.header("etag");
        self.http(304, &format!("GET /v1/kv/b/k?wait=1ms if-none-match:{etag}"), "");
        self.http(412, "PUT /v1/kv/b/k if-none-match:*", "v");
        self.http(200, &format!("POST /v1/kv/b/k?w=3 if-match:{etag} dynkv-meta-by:me"), "v");
        self.http(200, "POST /v1/kv/b/k?blind", "w");
        self.http(300, "GET /v1/kv/b/k", "");
        self.http(200, "GET /v1/locate/b/k?versions", "");
        let batch = [
            r#"{"op":"put","bucket":"b","key_hex":"ff","value_base64":"/w==","w":3,"dw":1,"pw":3}"#,
            r#"{"op":"get","bucket":"b","key_hex":"ff","r":3,"pr":3,"timeout_ms":9000}"#,
            r#"{"op":"put","key":"m","value":"v","content_type":"a/b","meta":{"by":"me"}}"#,
            r#"{"op":"get","key":"m"}"#,
            r#"{"op":"delete","key":"none"}"#,
        ];
        self.http(200, "POST /v1/batch", &batch.join("\n"));
        self.http(200, "GET /v1/kv/b?prefix=&limit=9&timeout=10s", "");
        self.http(200, "GET /v1/kv/b?after=k", "");
        self.http(200, "DELETE /v1/kv/b/k", "");
    }

    fn use_data(&mut self) {
        self.http(200, "PUT /v1/buckets/s", r#"{"ttl":"1h","r":3,"w":3}"#);
        self.http(200, "GET /v1/buckets", "");
        let old = self.http(200, "PUT /v1/kv/s/k?ttl=30m", "v");
        let (tag, context) = (old.header("dynkv-tag"), old.header("dynkv-context"));
        self.http(200, &format!("PUT /v1/kv/s/k?expires_ms=99999999999999&if_tag={tag}"), "v");
        self.http(200, &format!("DELETE /v1/kv/s/k dynkv-context:{context}"), "");
        self.http(200, "GET /v1/kv/s/k", "");
        self.http(200, "PUT /v1/kv/s/k?blind", "w");
        self.http(300, "GET /v1/kv/s/k", "");
        let edits = r#"{"edits":[{"op":"assign","field":"f","value":"1"},
            {"op":"increment","field":"f","amount":1}]}"#;
        self.http(200, "POST /v1/map/b/m", edits);
        self.http(200, "GET /v1/map/b/m", "");
        self.http(300, "GET /v1/kv/b/m", "");
        self.http(200, "DELETE /v1/kv/b/m", "");
    }

    fn use_counters(&mut self) {
        self.http(200, "POST /v1/counter/s/c", r#"{"add":1,"window":"1h"}"#);
        self.http(200, "POST /v1/counter/s/c", r#"{"reset":true,"add":1,"ttl":"1h"}"#);
        self.http(200, "GET /v1/counter/s/c?touch=1h", "");
        self.http(200, "POST /v1/touch/s/c?ttl=2h&r=3&w=3", "");
        self.http(404, "POST /v1/touch/s/none", "");
        self.http(300, "GET /v1/kv/s/c?touch=bucket", "");
        let edits = r#"{"edits":[{"op":"increment","field":"f","amount":1}],"without_id":true}"#;
        self.http(200, "POST /v1/map/s/m", edits);
        self.http(200, "GET /v1/map/s/m?touch=1h", "");
    }

    fn run_commands(&mut self) {
        let shell = &mut self.shell;
        let export = shell.run("export").ok();
        shell.note("export", &export);
        for line in ["put --trace | t v", "get --trace | t", "delete --trace | t"] {
            shell.json(line);
        }
        shell.json("watch | --count 1");
        shell.json("snapshot create | s");
        shell.json("snapshot list");
        shell.json("transfers pace | 50");
        shell.json("dev load | 50");
        shell.start("top | --interval 500ms", "nodes");
        shell.json("dev load | 0");
        shell.start("gateway | --http 127.0.0.1:0", "listening");
        shell.run("cert ca --cluster other --dir ca").ok();
        shell.run("cert node m --ca ca --out .").ok();
        let node = "node start | --listen 127.0.0.1:0 --http 127.0.0.1:0 --data-dir m \
                    --ca ca.pem --certificate m.pem --key m.key";
        shell.start(node, "\"http\"");
        shell.run("repair start --wait");
    }

    fn use_data_commands(&mut self) {
        let shell = &mut self.shell;
        shell.json("map assign | m/k milk 1");
        shell.json("map increment | m/k milk");
        shell.json("map get | m/k");
        shell.json("bucket set m | ttl=1h");
        shell.json("put --ttl 1h | m/v v --if-absent");
        shell.json("get | m/v");
        let export = shell.run("export m").ok();
        shell.note("export m", &export);
        shell.json("bucket empty | m --prefix v --confirm m");
        self.http(200, "DELETE /v1/buckets/m?confirm=m&prefix=x&timeout=30s", "");
        self.shell.json("bucket drop | m --confirm m");
    }

    fn use_counter_commands(&mut self) {
        for line in [
            "counter add | c/k 2 --ttl 1h",
            "counter get | c/k",
            "touch | c/k --ttl 2h",
            "counter reset | c/k",
            "counter add | c/k 1",
            "counter delete | c/k",
        ] {
            self.shell.json(line);
        }
    }

    fn read_reports(&mut self) {
        for path in ["", "livez", "readyz", "v1/status", "v1/ring", "v1/repairs", "v1/dev"] {
            self.http(200, &format!("GET /{path}"), "");
        }
    }

    /// Only `load` has fields of its own. The other events repeat reports.
    fn follow_events(&mut self) {
        let mut stream = TcpStream::connect(self.http).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        // HTTP/1.0 has no chunks.
        write!(stream, "GET /v1/events HTTP/1.0\r\nhost: {}\r\n\r\n", self.http).unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        let mut awaited: BTreeSet<&str> =
            "ring status hints transfers repairs problems playground load".split(' ').collect();
        let give_up = Instant::now() + WAIT_MAX;
        while !awaited.is_empty() {
            assert!(Instant::now() < give_up, "no events {awaited:?}");
            let line = lines.next().unwrap();
            let Some(name) = line.strip_prefix("event: ") else { continue };
            let data = lines.next().unwrap();
            let data: Value = serde_json::from_str(data.trim_start_matches("data: ")).unwrap();
            if name == "load" {
                self.shell.facts.json("GET /v1/events load", "", &data);
            }
            if name != "load" || each(&data["nodes"]).count() > 0 {
                awaited.remove(name);
            }
        }
    }

    fn watch_bucket(&mut self) {
        let mut stream = TcpStream::connect(self.http).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        let target = "/v1/watch/default?prefix=m&cursor=&skip_existing=false";
        write!(stream, "GET {target} HTTP/1.0\r\nhost: {}\r\n\r\n", self.http).unwrap();
        let mut topic = String::new();
        for line in BufReader::new(stream).lines().map(Result::unwrap) {
            match line.split_once(": ") {
                Some(("event", name)) => topic = format!("GET /v1/watch {name}"),
                Some(("id", _)) => self.shell.facts.add(&topic, "id"),
                Some(("data", _)) if topic.ends_with("synced") => return,
                Some(("data", data)) => {
                    self.shell.facts.json(&topic, "", &serde_json::from_str(data).unwrap());
                }
                _ => {}
            }
        }
    }

    fn change_members(&mut self) {
        self.shell.slow_down_transfers();
        self.http(200, "POST /v1/cluster/plan", r#"{"remove":["n4"]}"#);
        let plan = self.http(200, "POST /v1/cluster/plan", r#"{"weight":["n1=3"]}"#).json();
        self.http(200, "POST /v1/cluster/apply", &plan["apply"].to_string());
        self.shell.until("transfers", is_moving);
        self.http(200, "GET /v1/transfers", "");
    }

    fn miss_a_node(&mut self) {
        self.http(200, "POST /v1/dev", r#"{"action":"slow","node":"n2","by_ms":1}"#);
        self.http(200, "POST /v1/dev", r#"{"action":"cut","from":"n1","to":"n4","one_way":true}"#);
        self.http(200, "POST /v1/dev", r#"{"action":"stop","node":"n4","graceful":true}"#);
        self.http(409, "POST /v1/dev", r#"{"action":"pause","node":"n4"}"#);
        self.shell.json("dev status");
        for key in 0..10 {
            self.shell.run(&format!("put b/{key} v --blind")).ok();
        }
        self.http(200, "GET /v1/hints", "");
        self.http(200, "GET /v1/problems", "");
        self.shell.exits(7, "diag | --timeout 2s");
    }
}

//! The settings for nginx in `docs/http.md`, with a real nginx in front of a node.

use std::{fs, net::SocketAddr, process::Command};

use dynkv_tests::{
    http::{HttpAnswer, exchange, request_bytes},
    process::{Process, command},
    wait::eventually,
};
use serde_json::Value;
use tokio::net::UnixStream;

use crate::fleet::Fleet;

#[tokio::test]
async fn documented_nginx_settings_reach_a_node() {
    if Command::new("nginx").arg("-v").output().is_err() {
        return dynkv_tests::skip("nginx is not installed");
    }
    let mut fleet = Fleet::start();
    let (ca, certs) = (fleet.text("ca"), fleet.text("certs"));
    let host = ["--host", "db1.example.com", "--force"];
    fleet.run(&[&["cert", "node", "n1", "--ca", &ca, "--out", &certs][..], &host].concat()).ok();
    fleet.kill(0);
    let listen = fleet.address(0).to_owned();
    fleet.start_node_with(0, &listen, &["--http", "127.0.0.1:0"]);
    let event: Value = serde_json::from_str(&fleet.process(0).wait_for("http")).unwrap();
    let node: SocketAddr = event["http"].as_str().unwrap().parse().unwrap();
    fleet.run(&["node", "removable", "n1", "--wait"]).ok();

    let blocks = include_str!("../../../../docs/http.md").split("```nginx\n").skip(1);
    let blocks: Vec<&str> = blocks.map(|rest| rest.split("```").next().unwrap()).collect();
    let [upstream, location, buffers] = blocks[..] else { panic!("{blocks:?}") };
    let upstream = upstream.replace("db1.example.com:7480", &node.to_string());
    let location = location.replace("/etc/nginx/shop.pem", &fleet.text("ca/ca.pem"));
    let socket = fleet.text("nginx.socket");
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let folders = folders.map(|kind| format!("{kind}_temp_path {kind};")).concat();
    let settings = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{ access_log off; {folders} {upstream}
            server {{ listen unix:{socket}; {buffers} {location} }} }}"
    );
    fs::write(fleet.path("nginx.conf"), settings).unwrap();
    let mut nginx = command("nginx", fleet.dir.path());
    let _nginx =
        Process::start(nginx.args(["-e", "stderr", "-p", &fleet.text(""), "-c", "nginx.conf"]));

    let token = fleet.run(&["cert", "token", "app", "--role", "writer", "--ca", &ca]).ok();
    let token = format!("Bearer {}", token.trim());
    let send = async |method: &str, body: &[u8]| {
        let headers = [("authorization", &token[..])];
        let bytes = request_bytes("localhost", method, "/db/v1/kv/b/..%2Ft%2Fq", &headers, body);
        let stream = eventually("nginx listens", async || UnixStream::connect(&socket).await.ok());
        HttpAnswer::parse(&exchange(stream.await, &bytes).await).expect("an answer")
    };
    let put = send("PUT", b"milk").await;
    assert!(put.status < 300, "{}", put.text());
    assert_eq!(send("GET", b"").await.text(), "milk");
    assert_eq!(fleet.run(&["get", "b/../t/q"]).ok(), "milk");
}

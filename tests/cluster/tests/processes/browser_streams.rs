//! Streams in a browser, from a node with TLS and tokens that restarts behind a proxy.

use std::{io, net::SocketAddr, sync::Arc, thread};

use dynkv_tests::{browser::Browser, cluster::loopback};
use parking_lot::Mutex;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
    runtime::Builder,
    sync::oneshot,
};
use tokio_rustls::TlsConnector;

use crate::fleet::Fleet;

/// What the proxy does with new connections.
#[derive(Clone, Copy)]
enum Upstream {
    Node(SocketAddr),
    /// Answers with status 502.
    Down,
    /// Never answers.
    Silent,
}

/// The state of a proxy that serves a blank page at `/page`, and passes all else on over TLS.
struct Proxy {
    upstream: Upstream,
    /// The requests for a stream that it has not passed on.
    failed: usize,
}

async fn relay(tcp: TcpStream, proxy: Arc<Mutex<Proxy>>, tls: TlsConnector) -> io::Result<()> {
    let mut browser = BufReader::new(tcp);
    let head = String::from_utf8_lossy(browser.fill_buf().await?).into_owned();
    let upstream = proxy.lock().upstream;
    let status = match upstream {
        _ if head.starts_with("GET /page ") => "200 OK",
        Upstream::Node(address) => {
            let name = ServerName::from(address.ip());
            let mut node = tls.connect(name, TcpStream::connect(address).await?).await?;
            return copy_bidirectional(&mut browser, &mut node).await.map(drop);
        }
        Upstream::Down | Upstream::Silent => {
            proxy.lock().failed += usize::from(head.contains(" /v1/"));
            if matches!(upstream, Upstream::Silent) {
                return tokio::io::copy(&mut browser, &mut tokio::io::sink()).await.map(drop);
            }
            "502 Bad Gateway"
        }
    };
    let headers = "connection: close\r\ncontent-type: text/html\r\ncontent-length: 4";
    browser.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n<hr>").as_bytes()).await
}

/// A cluster whose first node serves HTTP behind a proxy, and a browser.
struct Site {
    browser: Browser,
    fleet: Fleet,
    proxy: Arc<Mutex<Proxy>>,
    url: String,
    /// The proxy ends when this is dropped.
    _stop: oneshot::Sender<()>,
}

impl Site {
    /// Returns `None` and says so if there is no browser.
    fn start() -> Option<Site> {
        let Some(browser) = Browser::start(1280) else {
            dynkv_tests::skip("chromium and chromedriver are not installed");
            return None;
        };
        let fleet = Fleet::start();
        let (ca, out) = (fleet.text("ca"), fleet.text("certs"));
        let issue = ["cert", "node", "n1", "--force", "--host", "127.0.0.1"];
        fleet.run(&[&issue[..], &["--ca", &ca, "--out", &out]].concat()).ok();

        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(fleet.path("certs/ca.pem")).unwrap()).unwrap();
        let config = dynkv_tests::tls::client().with_root_certificates(roots);
        let tls = TlsConnector::from(Arc::new(config.with_no_client_auth()));
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind(loopback())).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let proxy = Arc::new(Mutex::new(Proxy { upstream: Upstream::Down, failed: 0 }));
        let shared = proxy.clone();
        runtime.spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                tokio::spawn(relay(tcp, shared.clone(), tls.clone()));
            }
        });
        let (stop, stopped) = oneshot::channel();
        thread::spawn(move || runtime.block_on(stopped));

        let mut site = Site { browser, fleet, proxy, url, _stop: stop };
        site.fleet.kill(0);
        site.start_node();
        Some(site)
    }

    fn start_node(&mut self) {
        let address = self.fleet.address(0).to_owned();
        self.fleet.start_node_with(0, &address, &["--http", "127.0.0.1:0"]);
        let event: Value = serde_json::from_str(&self.fleet.process(0).wait_for("http")).unwrap();
        self.proxy.lock().upstream =
            Upstream::Node(event["http"].as_str().unwrap().parse().unwrap());
    }

    /// Lets the proxy fail in this way, and waits until the page has run into that.
    fn fail(&self, upstream: Upstream) {
        *self.proxy.lock() = Proxy { upstream, failed: 0 };
        self.browser.until("a failed request", |_| self.proxy.lock().failed > 0);
    }

    fn token(&self, rights: &[&str]) -> Value {
        let issue = ["cert", "token", "page", "--ca", &self.fleet.text("ca")];
        json!(self.fleet.run(&[&issue[..], rights].concat()).ok().trim())
    }

    /// Runs the example of the manual on a blank page, which shows its output and its error.
    fn run_example(&self, token: &Value) {
        let blocks = include_str!("../../../../docs/watch.md").split("```js\n").skip(1);
        let example: String = blocks.filter_map(|rest| rest.split("```").next()).collect();
        self.browser.open(&format!("{}/page", self.url));
        self.browser.run(&format!(
            "console.log = (...words) => document.body.append(`[${{words.join(' ')}}]`);
             const token = {token};
             (async () => {{ {example} }})().catch((error) => console.log('status', error.status));"
        ));
    }
}

#[test]
fn documented_watch_survives_a_restart() {
    let Some(mut site) = Site::start() else { return };
    site.fleet.run(&["put", "devices/lamp-1", "on", "-w", "3"]).ok();
    site.run_example(&site.token(&["--role", "reader", "--bucket", "devices"]));
    site.browser.until_shown("[lamp-1 on]");
    // It arrives in several pieces, and has a character that JavaScript takes for a line's end.
    let long = format!("{}\u{2028}end", "ü".repeat(50_000));
    site.fleet.run(&["put", "devices/lamp-2", &long]).ok();
    site.browser.until_shown(&format!("[lamp-2 {long}]"));

    site.fleet.kill(0);
    site.fail(Upstream::Down);
    site.fleet.run(&["put", "devices/lamp-1", "off"]).ok();
    site.start_node();
    site.browser.until_shown("[lamp-1 off]");

    site.run_example(&site.token(&["--role", "reader", "--bucket", "other"]));
    site.browser.until_shown("[status 403]");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn console_survives_a_restart() {
    let Some(mut site) = Site::start() else { return };
    site.browser.open(&site.url);
    let log_in = |text: String| {
        site.browser.until_shown("This cluster asks for a token");
        site.browser
            .run(&format!("document.querySelector('[name=token]').value = {}", json!(text)));
        site.browser.click("Continue");
    };
    log_in("wrong \u{2026}".into());
    site.browser.until_shown("dyn cert token` printed".replace('`', "").as_str());
    let token = site.token(&["--role", "admin"]);
    let (first, rest) = token.as_str().unwrap().split_at(70);
    log_in(format!("{first}\n  {rest}\n"));
    site.browser.until_shown("All 3 nodes are up");

    site.fleet.kill(0);
    site.fail(Upstream::Down);
    site.fail(Upstream::Silent);
    site.browser.until("the loss of the gateway", |shown| !shown.contains("All 3 nodes are up"));
    site.start_node();
    site.browser.until_shown("All 3 nodes are up");
}

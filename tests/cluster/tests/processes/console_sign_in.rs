//! Signing in to the console of a node with TLS, with a token and with a client certificate.

use std::{fs, process::Command};

use dynkv_client::ClusterFile;
use dynkv_tests::{browser::Browser, process::run};
use serde_json::{Value, json};

use crate::fleet::Fleet;

/// The browser's database of certificates, below the folder of the fleet.
const DATABASE: &str = "sql:.pki/nssdb";

/// Runs a command in the folder of the fleet. Its words have no blanks.
fn run_in(fleet: &Fleet, line: &str) {
    let mut words = line.split_whitespace();
    run(Command::new(words.next().unwrap()).args(words).current_dir(fleet.dir.path())).ok();
}

/// Restarts the first node with HTTPS, and returns the address of its console.
fn serve_console(fleet: &mut Fleet) -> String {
    let issue = ["cert", "node", "n1", "--force", "--host", "127.0.0.1"];
    let files = ["--ca", &fleet.text("ca"), "--out", &fleet.text("certs")];
    fleet.run(&[&issue[..], &files].concat()).ok();
    let address = fleet.address(0).to_owned();
    fleet.kill(0);
    fleet.start_node_with(0, &address, &["--http", "127.0.0.1:0"]);
    let event: Value = serde_json::from_str(&fleet.process(0).wait_for("http")).unwrap();
    format!("https://{}/#keys/b/k", event["http"].as_str().unwrap())
}

/// Issues a certificate for a writer, and imports it as `docs/operations.md` describes.
fn import_certificate(fleet: &Fleet) {
    let issue = ["cert", "client", "carol", "--role", "writer", "--seed", fleet.address(0)];
    let files = ["--ca", &fleet.text("ca"), "--out", &fleet.text("carol.toml")];
    fleet.run(&[&issue[..], &files].concat()).ok();
    let file: ClusterFile = fs::read_to_string(fleet.path("carol.toml")).unwrap().parse().unwrap();
    fs::write(fleet.path("carol.pem"), file.certificate + &file.key).unwrap();
    run_in(fleet, "openssl pkcs12 -export -in carol.pem -out carol.p12 -passout pass:secret");
    run_in(fleet, &format!("pk12util -d {DATABASE} -i carol.p12 -W secret"));
}

fn enter_token(browser: &Browser, token: &str) {
    browser.select("[name=token]");
    browser.run(&format!("document.querySelector('[name=token]').value = {}", json!(token)));
    browser.click("Continue");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn users_sign_in_with_tokens_and_certificates() {
    let tools = ["openssl", "certutil", "pk12util"];
    if tools.iter().any(|tool| Command::new(tool).arg("--version").output().is_err()) {
        return dynkv_tests::skip("openssl and libnss3-tools are not installed");
    }
    let mut fleet = Fleet::start();
    fleet.run(&["put", "b/k", "secret", "-w", "3"]).ok();
    let url = serve_console(&mut fleet);
    fs::create_dir_all(fleet.path(".pki/nssdb")).unwrap();
    run_in(&fleet, &format!("certutil -d {DATABASE} -N --empty-password"));
    run_in(&fleet, &format!("certutil -d {DATABASE} -A -n fleet -t C,, -i ca/ca.pem"));
    let Some(browser) = Browser::start_with_certificates(1280, fleet.dir.path()) else {
        return dynkv_tests::skip("chromium and chromedriver are not installed");
    };
    let ca = fleet.text("ca");
    let token = |name| fleet.run(&["cert", "token", name, "--role", "reader", "--ca", &ca]).ok();

    browser.open(&url);
    enter_token(&browser, &format!("Authorization: Bearer {}", token("alice")));
    browser.until_shown("Signed in as alice (reader)");
    browser.click("Save");
    browser.until_shown("Not saved");

    fleet.run(&["cert", "revoke", "alice"]).ok();
    browser.until_shown("revoked");
    browser.run(
        "window.leaks = 0;
         const count = () => (leaks += !document.querySelector('.login'));
         new MutationObserver(count).observe(document.body, {childList: true, subtree: true});",
    );
    // A token that is cut short is still Base64.
    enter_token(&browser, &token("bob")[..100]);
    browser.until_shown("it is not the text that");
    assert_eq!(browser.run("return leaks"), 0);

    enter_token(&browser, &token("bob"));
    browser.until_shown("Signed in as bob (reader)");
    browser.click("Discard my changes");
    browser.click("Sign out");
    browser.until_shown("This cluster asks for a token");
    assert_eq!(browser.run("return sessionStorage.length"), 0);
    drop(browser);

    import_certificate(&fleet);
    let browser = Browser::start_with_certificates(1280, fleet.dir.path()).unwrap();
    browser.open(&url);
    let shown = browser.until_shown("Signed in as carol (writer) with a certificate");
    assert!(!shown.contains("Sign out"), "{shown}");
    browser.select("#value");
    browser.press("changed");
    browser.click("Save");
    browser.until_shown("Saved.");
    assert_eq!(fleet.run(&["get", "b/k"]).ok(), "changed");
}

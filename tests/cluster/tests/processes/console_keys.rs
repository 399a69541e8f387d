//! The console as a browser of keys: lists, names, numbers, lifetimes, downloads and deletes.

use std::fs;

use dynkv_tests::browser::keys::ENTER;
use serde_json::{Value, json};

use crate::console::Console;

/// The text of each element that matches a CSS selector.
fn texts(console: &Console, selector: &str) -> Value {
    let all = format!("[...document.querySelectorAll({})]", json!(selector));
    console.browser.run(&format!("return {all}.map(it => it.innerText)"))
}

fn look_at(console: &Console, name: &str) {
    console.browser.select("[name=key]");
    console.browser.press(&format!("{name}{ENTER}"));
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn every_key_of_a_bucket_can_be_found() {
    let Some(console) = Console::start() else { return };
    let browser = &console.browser;
    let put = |key: &str| json!({"op": "put", "bucket": "s", "key": key, "value": "v"});
    let sessions: Vec<_> = (0..101).map(|number| format!("session:&+{number:0200}")).collect();
    console.batch(sessions.iter().map(|key| put(key)));
    console.batch(["u a", "u a ", "u  a", "u\u{a0}a"].map(put));
    browser.run(r#"await fetch('v1/buckets/s', {method: 'PUT', body: '{"w":3,"ttl":"1h"}'})"#);

    console.go("#keys");
    browser.until_shown("or a BUCKET to list its keys");
    look_at(&console, "s/");
    browser.until_shown("100 keys, and there are more.");
    assert_eq!(texts(&console, ".keys a"), json!(sessions[..100]));
    let overflows = "return document.documentElement.scrollWidth > innerWidth";
    assert_eq!(browser.run(overflows), false);
    assert_eq!(texts(&console, ".properties .set th"), json!(["w", "ttl"]));
    assert_eq!(texts(&console, ".properties th").as_array().unwrap().len(), 17);
    browser.click("Next page");
    browser.until_shown("5 further keys.");
    let last = [&sessions[100], r"u \u{20}a", "u a", "'u a '", r"u\u{a0}a"];
    assert_eq!(texts(&console, ".keys a"), json!(last));

    browser.select("[name=prefix]");
    browser.press(&format!("session:&+{}{ENTER}", "0".repeat(198)));
    let shown = browser.until_shown("100 keys with the prefix");
    assert!(!shown.contains("there are more") && !shown.contains("Next page"), "{shown}");

    console.go("#keys/100%");
    browser.until_shown("No keys.");
    console.dyn_(&["put", "100%/new", "v"]).ok();
    browser.click("Look");
    browser.until_shown("1 key.");
    look_at(&console, "/k");
    browser.until_shown("The name has no bucket");
    console.go("#ring/s/u%20a%20");
    browser.until_shown("'s/u a ' is in partition");
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn key_is_downloaded_given_a_lifetime_and_deleted() {
    let Some(console) = Console::start() else { return };
    let browser = &console.browser;
    console.batch([json!({"op": "put", "bucket": "b", "key": "logo", "value_base64": "/wAB"})]);
    console.go("#keys/b/logo");
    browser.download_to(console.home());
    browser.click("Download");
    let file = console.home().join("logo");
    browser.until("the file", |_| fs::read(&file).is_ok_and(|bytes| bytes == [0xff, 0, 1]));

    browser.select("[name=ttl]");
    browser.press(&format!("40d{ENTER}"));
    browser.until_shown("It expires in");
    let saved = console.stored("b/logo");
    assert_eq!(saved["value_base64"], "/wAB");
    assert!(saved["ttl_ms"].as_u64().unwrap() > 39 * 86_400_000, "{saved}");

    // The question concerns the value that the page has shown.
    browser.click("Delete…");
    browser.until_shown("Delete b/logo with its 1 value?");
    console.dyn_(&["put", "b/logo", "日本語"]).ok();
    browser.click("Delete the key");
    browser.until_shown("Not deleted");
    browser.click("Read it again");
    browser.until_shown("one value (9 B)");
    browser.click("Delete…");
    browser.click("Delete the key");
    browser.until_shown("Deleted.");
    assert_eq!(console.dyn_(&["ls", "b"]).ok(), "");

    // A double would round the first number, and the second field has no quantity.
    console.dyn_(&["map", "increment", "b/map", "big", "9007199254740993"]).ok();
    console.dyn_(&["map", "assign", "b/map", "name", "Bob"]).ok();
    console.dyn_(&["map", "increment", "b/map", "name", "1"]).ok();
    console.go("#keys/b/map");
    browser.until_shown("Field big: +9007199254740993");
    assert_eq!(texts(&console, ".map td"), json!(["–", "9007199254740993", "Bob", "(+1)"]));
    browser.select("[name=ttl]");
    browser.press(&format!("40d{ENTER}"));
    browser.until_shown("The map now expires in 39 d");
    assert!(console.stored("b/map")["ttl_ms"].as_u64().unwrap() > 39 * 86_400_000);
    browser.select("[name=ttl]");
    browser.press(&format!("5m{ENTER}"));
    browser.until_shown("The lifetime is unchanged");
    browser.click("Delete…");
    console.dyn_(&["map", "increment", "b/map", "big", "1"]).ok();
    browser.click("Delete the key");
    browser.until_shown("Not deleted");
    browser.click("Read it again");
    browser.until_shown("9007199254740994");
    browser.click("Delete…");
    browser.click("Delete the key");
    browser.until_shown("Deleted.");
    assert_eq!(console.dyn_(&["ls", "b"]).ok(), "");
    assert_eq!(browser.errors(), Vec::<String>::new());
}

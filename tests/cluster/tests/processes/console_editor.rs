//! The console's editor, while other clients change the key and while its requests fail.

use serde_json::json;

use crate::console::Console;

/// Passes the page's operations through `window.network`, which a test can replace.
const NETWORK: &str = "
    const direct = window.fetch;
    window.cut = () => Promise.reject(new TypeError('Failed to fetch'));
    window.loseAnswer = (send) => send().then((answer) => answer.text()).then(cut);
    window.network = (op, send) => send();
    window.fetch = (path, request) => {
        const send = () => direct(path, request);
        return path === 'v1/batch' ? network(JSON.parse(request.body).op, send) : send();
    };";

/// Keeps puts back until `release` is called, and counts them.
const DELAY: &str = "
    const { promise, resolve } = Promise.withResolvers();
    Object.assign(window, { release: resolve, puts: 0 });
    network = (op, send) => (op === 'put' ? (puts++, promise.then(send)) : send());";

fn start() -> Option<Console> {
    let console = Console::start()?;
    console.browser.run(NETWORK);
    Some(console)
}

/// Stores `old` under the key, opens it, and types `mine` instead.
fn edit(console: &Console, key: &str, options: &[&str]) {
    console.dyn_(&[&["put", key, "old"], options].concat()).ok();
    console.go(&format!("#keys/{key}"));
    console.browser.until_shown(&format!("{key}\n"));
    console.until_field_has("old");
    console.browser.select("#value");
    console.browser.press("mine");
}

/// Saves, and lets `dyn` run between the click and the arrival of the put.
fn save_after(console: &Console, args: &[&str]) {
    console.browser.run(DELAY);
    console.browser.click("Save");
    console.dyn_(args).ok();
    console.browser.run("release()");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn save_respects_what_other_clients_did() {
    let Some(console) = start() else { return };
    let browser = &console.browser;
    browser.run(
        r#"await fetch('v1/buckets/logins', {method: 'PUT', body: '{"delete_wins":true}'});
           await fetch('v1/buckets/cache', {method: 'PUT', body: '{"conflict":"lww"}'});"#,
    );

    edit(&console, "b/touched", &["--ttl", "10m"]);
    save_after(&console, &["touch", "b/touched", "--ttl", "40d"]);
    browser.until_shown("Saved.");
    browser.until_shown("It expires in 39 d");
    assert_eq!(console.stored("b/touched")["value"], "mine");

    edit(&console, "logins/ended", &[]);
    save_after(&console, &["delete", "logins/ended"]);
    let shown = browser.until_shown("the delete wins");
    assert!(shown.contains("Not saved") && !shown.contains("Saved"), "{shown}");
    console.until_field_has("mine");
    assert_eq!(console.dyn_(&["ls", "logins"]).ok(), "");
    browser.click("Create the key again");
    browser.until_shown("Saved.");
    assert_eq!(console.stored("logins/ended")["value"], "mine");

    edit(&console, "cache/page", &[]);
    save_after(&console, &["put", "cache/page", "theirs"]);
    assert!(browser.until_shown("theirs").contains("Not saved"));
    console.until_field_has("mine");
    // The consent concerns only the value that the page has shown.
    console.dyn_(&["put", "cache/page", "unseen"]).ok();
    browser.click("Replace it with my value");
    browser.until_shown("unseen");
    assert_eq!(console.stored("cache/page")["value"], "unseen");
    browser.click("Replace it with my value");
    browser.until_shown("Saved.");
    assert_eq!(console.stored("cache/page")["value"], "mine");
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn delayed_and_cut_saves_lose_no_text() {
    let Some(console) = start() else { return };
    let browser = &console.browser;

    edit(&console, "b/slow", &[]);
    browser.run(DELAY);
    browser.click("Save");
    browser.click("Save");
    browser.select("#value");
    browser.press("later");
    edit(&console, "b/other", &[]);
    assert_eq!(browser.run("release(); return puts"), 1);
    browser.until("the slow put", |_| console.stored("b/slow")["value"] == "mine");
    let shown = browser.until_shown("Unfinished changes: b/slow");
    assert!(!shown.contains("Saved"), "{shown}");
    console.until_field_has("mine");
    let asks = "return !dispatchEvent(new Event('beforeunload', {cancelable: true}))";
    assert_eq!(browser.run(asks), true);
    browser.click("Discard my changes");
    console.until_field_has("old");
    browser.click("b/slow");
    browser.until_shown("Your changes since the last save are unsaved");
    console.until_field_has("later");
    browser.click("Save");
    browser.until_shown("Saved.");
    assert_eq!(console.dyn_(&["get", "b/slow"]).ok(), "later");
    assert_eq!(browser.run(asks), false);

    // The put does not arrive.
    edit(&console, "b/cut", &[]);
    browser.run("network = cut");
    browser.click("Save");
    browser.until_shown("It is unknown whether the key was saved");
    // Its repetition does, but the answer is lost. A read tells the outcome.
    browser.run("network = (op, send) => (op === 'put' ? loseAnswer(send) : send())");
    browser.click("Save again");
    browser.until_shown("Saved.");
    assert_eq!(console.dyn_(&["get", "b/cut"]).ok(), "mine");

    // Only the read after the put fails.
    browser.run("network = (op, send) => (op === 'get' ? cut() : send())");
    browser.select("#value");
    browser.press("next");
    browser.until("no stale message", |shown| !shown.contains("Saved."));
    browser.click("Save");
    let shown = browser.until_shown("Saved.");
    assert!(shown.contains("The key cannot be read now"), "{shown}");
    browser.run("network = (op, send) => send()");
    browser.click("Look");
    browser.until("a read", |shown| shown.contains("one value") && !shown.contains("cannot be"));
    console.until_field_has("next");

    // A delete fails after its page was left.
    browser.run(
        "const held = new Promise((_, reject) => (window.fail = reject));
         network = (op, send) => (op === 'delete' ? held : send())",
    );
    browser.click("Delete…");
    browser.click("Delete the key");
    console.go("#keys/b");
    browser.until_shown("Bucket b");
    browser.run("fail(new TypeError('Failed to fetch'))");
    browser.click("b/cut");
    browser.until_shown("It is unknown whether the key was deleted");
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn empty_long_and_binary_values_are_merged_whole() {
    let Some(console) = Console::start() else { return };
    let browser = &console.browser;
    let long = "x".repeat(3000);
    let siblings = [
        json!({"value": "", "meta": {"a": "1"}}),
        json!({"value": format!("{long}milk"), "meta": {"b": "2"}}),
        json!({"value": format!("{long}eggs")}),
        json!({"value_base64": "/wAB"}),
        json!({"value_base64": "/wAC"}),
    ];
    console.batch(siblings.map(|mut put| {
        put["op"] = "put".into();
        put["key"] = "k".into();
        put["blind"] = true.into();
        put
    }));
    console.go("#keys/default/k");
    let shown = browser.until_shown("5 siblings");
    for difference in ["xmilk", "xeggs", "ff 00 01", "ff 00 02"] {
        assert!(shown.contains(difference), "{difference}: {shown}");
    }
    // A lifetime alone chooses no sibling.
    let is_valid = "return document.getElementById('editor').checkValidity()";
    browser.select("[name=ttl]");
    browser.press("1h");
    assert_eq!(browser.run(is_valid), false);
    browser.click("Take this: (empty)");
    browser.click("Save");
    browser.until_shown("one value replaces the 5 siblings");
    let saved = console.stored("default/k");
    assert_eq!(json!([saved["value"], saved["meta"]]), json!(["", {"a": "1", "b": "2"}]));

    console.batch([json!({"op": "put", "key": "binary", "value_base64": "/wAB"})]);
    console.go("#keys/default/binary");
    browser.click("Write text instead");
    console.until_field_has("");
    assert_eq!(browser.run(is_valid), false);
    browser.click("Discard my changes");
    browser.until_shown("ff 00 01");

    // Typed text stays in its field beyond the limit for stored texts.
    console.batch([json!({"op": "put", "key": "long", "value": "x ".repeat(50_000)})]);
    console.go("#keys/default/long");
    console.until_field_has(&"x ".repeat(50_000));
    browser.select("#value");
    browser.run("document.getElementById('value').setSelectionRange(0, 0)");
    browser.press("y");
    browser.until_shown("Discard my changes");
    console.until_field_has(&format!("y{}", "x ".repeat(50_000)));
    assert_eq!(browser.errors(), Vec::<String>::new());
}

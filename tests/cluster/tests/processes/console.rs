//! The console in a browser, against three nodes of which one stops, is cut off and returns.

use std::{fs, path::Path, process::Command};

use dynkv_tests::{
    browser::{Browser, keys},
    limits::keep_real_limits,
    process::{CommandOutput, Process, command, run},
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    DYN,
    membership::fill_up,
    namespaces::{self, Isolation},
};

/// `dyn dev`, and a browser that shows its page.
pub(crate) struct Console {
    pub(crate) browser: Browser,
    home: TempDir,
    _dev: Process,
}

impl Console {
    /// Returns `None` and says so if there is no browser.
    pub(crate) fn start() -> Option<Console> {
        Console::start_in(tempfile::tempdir().unwrap())
    }

    pub(crate) fn start_in(home: TempDir) -> Option<Console> {
        let Some(browser) = Browser::start(1280) else {
            dynkv_tests::skip("chromium and chromedriver are not installed");
            return None;
        };
        let mut dev = Process::start(command(DYN, home.path()).args(["dev", "--json"]));
        let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
        let url = format!("http://{}/", ready["http"].as_str().unwrap());
        browser.open(&url);
        browser.until_shown("All 3 nodes are up");
        Some(Console { browser, home, _dev: dev })
    }

    pub(crate) fn home(&self) -> &Path {
        self.home.path()
    }

    pub(crate) fn dyn_(&self, args: &[&str]) -> CommandOutput {
        run(command(DYN, self.home.path()).args(args))
    }

    /// Where the button with this label is on the page below the banner.
    fn place_of(&self, label: &str) -> Value {
        let selector = json!(format!("main [aria-label='{label}']"));
        let script = format!("return document.querySelector({selector})?.getBoundingClientRect()");
        let place = self.browser.run(&script);
        assert!(place.is_object(), "there is no button {label:?}");
        place
    }

    /// Does an action of the playground, without waiting for its effect.
    pub(crate) fn act(&self, action: Value) {
        let request = json!({"method": "POST", "body": action.to_string()});
        let state = self.browser.run(&format!("return (await fetch('v1/dev', {request})).json()"));
        assert!(state["nodes"].is_array(), "{action}: {state}");
    }

    /// Shows another page of the console.
    pub(crate) fn go(&self, page: &str) {
        self.browser.run(&format!("location.hash = {}", json!(page)));
    }

    /// Waits until the editor's field has this text.
    pub(crate) fn until_field_has(&self, text: &str) {
        let script = "return document.getElementById('value')?.value";
        self.browser.until(&format!("{text} in the field"), |_| self.browser.run(script) == text);
    }

    /// The first value of a key, with all that `dyn get --json` tells about it.
    pub(crate) fn stored(&self, key: &str) -> Value {
        let read: Value = serde_json::from_str(&self.dyn_(&["get", key, "--json"]).ok()).unwrap();
        read["siblings"][0].clone()
    }

    /// Runs operations of `/v1/batch`.
    pub(crate) fn batch(&self, operations: impl IntoIterator<Item = Value>) {
        let body: String = operations.into_iter().map(|line| format!("{line}\n")).collect();
        let request = json!({"method": "POST", "body": body});
        let results =
            self.browser.run(&format!("return (await fetch('v1/batch', {request})).text()"));
        assert!(!results.as_str().unwrap().contains(r#""error":"#), "{results}");
    }
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn console_shows_a_node_that_stops_is_cut_off_and_returns() {
    keep_real_limits();
    let Some(console) = Console::start() else { return };
    let browser = &console.browser;
    let places = ["Stop n2", "Stop n3"].map(|label| console.place_of(label));
    browser.click("Stop n3");
    browser.until_shown("n3: is down");
    // A second click must not stop another node.
    assert_eq!(["Stop n2", "Start n3"].map(|label| console.place_of(label)), places);
    for number in 0..10 {
        console.dyn_(&["put", &format!("carts/{number}"), "milk"]).ok();
    }
    // A slow put is sent to both nodes, and each keeps a hint.
    let until_all = |text: &str| {
        browser
            .until(text, |shown| (10..=20).any(|count| shown.contains(&format!("{count} {text}"))));
    };
    until_all("writes wait as hints");
    browser.until("hints on the ring", |_| {
        browser.run("return document.querySelector('.ring .hints') !== null") == true
    });
    browser.click("Nodes");
    until_all("writes, kept by others");
    browser.click("Start n3");
    browser.until("no hints are left", |shown| {
        shown.contains("All 3 nodes are up") && !shown.contains("kept by others")
    });

    let place = console.place_of("Cut off n3");
    browser.click("Cut off n3");
    browser.until_shown("n3: cut off from n1, n2");
    browser.until_shown("Cut from");
    assert_eq!(console.place_of("Cut off n3"), place);
    console.go("#ring");
    browser.until("cuts on the ring", |_| {
        browser.run("return document.querySelectorAll('.ring .cut').length") == 2
    });
    browser.click("Heal the network");
    browser.until_shown("All 3 nodes are up");
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn headline_diag_and_puts_agree() {
    keep_real_limits();
    if !namespaces::run_isolated("console::headline_diag_and_puts_agree", Isolation::FileSystems) {
        return;
    }
    // A small disk for all nodes, which vanishes with the namespace.
    run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=256m", "tmpfs", "/mnt"])).ok();
    let Some(console) = Console::start_in(tempfile::tempdir_in("/mnt").unwrap()) else { return };
    let line = |key| {
        format!(
            "{}\n",
            json!({"bucket": "b", "key": format!("k{key}"), "value": "x".repeat(20_000)})
        )
    };
    fs::write("/mnt/keys.ndjson", (0..300).map(line).collect::<String>()).unwrap();
    console.dyn_(&["import", "/mnt/keys.ndjson"]).ok();
    let cut = |from, to, one_way| {
        console.act(json!({"action": "cut", "from": from, "to": to, "one_way": one_way}));
    };
    // n3 is still cut off when it gets the limit, so its refill outlasts the test.
    let refill = || {
        console.act(json!({"action": "wipe", "node": "n3"}));
        console.dyn_(&["transfers", "limit", "1KiB", "--node", "n3"]).ok();
        console.act(json!({"action": "heal"}));
    };
    let fill = || fill_up(&console.home.path().join("ballast"), 4 << 20);
    // A state, the step from the state before, the worst problem, and whether puts work.
    let table: [(_, &dyn Fn(), _, _); 5] = [
        ("one-way cut", &|| cut("n3", "n1", true), "no connection to", true),
        ("split", &|| cut("n3", "n2", false), "cut off from n1, n2", true),
        ("all cut", &|| cut("n1", "n2", false), "writes fail", false),
        ("refilling", &refill, "still copies", true),
        ("disks full", &fill, "writes fail", false),
    ];
    for (state, step, problem, is_writable) in table {
        step();
        let (severity, level) = if is_writable { ("warning", "fair") } else { ("critical", "bad") };
        console.browser.until(state, |_| {
            let diag: Value =
                serde_json::from_slice(&console.dyn_(&["diag", "--json"]).stdout).unwrap();
            let worst = &diag["problems"][0];
            let text = worst["problem"].as_str().unwrap_or_default();
            let script = format!("return document.querySelector('#health.{level} h1')?.innerText");
            let headline = console.browser.run(&script).to_string().to_lowercase();
            text.contains(problem) && worst["severity"] == severity && headline.contains(problem)
        });
        // Several keys, so that different nodes are asked first.
        for key in ["a", "b", "c"] {
            let put = console.dyn_(&[
                "put",
                key,
                state,
                "--blind",
                "--timeout",
                if is_writable { "20s" } else { "300ms" },
            ]);
            assert_eq!(put.code == Some(0), is_writable, "{state}: {put:?}");
        }
    }
}

#[test]
fn siblings_are_merged_in_the_console() {
    let Some(console) = Console::start() else { return };
    let browser = &console.browser;
    // A value that would run, and a key that would leave its place, if they were taken for HTML.
    let key = "carts/<img src=x onerror=alert(1)>/ü %20?#";
    for value in ["<script>document.title = 'broken'</script>", "2 eggs"] {
        console.dyn_(&["put", key, value, "--blind", "-w", "3"]).ok();
    }
    console.go("#keys");
    browser.click("carts");
    browser.click(key.strip_prefix("carts/").unwrap());
    let shown = browser.until_shown("2 siblings");
    assert!(shown.contains(key) && shown.contains("<script>document.title"), "{shown}");
    assert_eq!(browser.run("return document.querySelectorAll('img, body script').length"), 0);

    browser.click("Take this: 2 eggs");
    browser.until("the value in the field", |_| {
        browser.run("return document.activeElement.value") == "2 eggs"
    });
    browser.press(", milk");
    browser.click("Save");
    browser.until_shown("one value replaces the 2 siblings");
    assert_eq!(console.dyn_(&["get", key]).ok(), "2 eggs, milk");

    // Another client writes while the page shows the old value.
    console.dyn_(&["put", key, "tea"]).ok();
    browser.until_shown("The key has changed since you read it");
    browser.click("Read it again");
    browser.until("the new value", |_| {
        browser.run("return document.getElementById('value')?.value") == "tea"
    });

    // Browsers would shorten this key to `c`, and show its end reversed.
    let key = "odd/a/../c+\u{202e}\n ";
    for (value, meta) in [(r#"{"milk":1}"#, "owner=al"), (r#"{"eggs":2}"#, "shop=7")] {
        let typed = "--content-type=application/json";
        console.dyn_(&["put", key, value, "--blind", "-w3", typed, "--meta", meta]).ok();
    }
    console.go("#keys/odd");
    browser.click(r"'a/../c+\u{202e}\n '");
    browser.click("Take both");
    browser.until_shown("This is not valid JSON");
    assert_eq!(browser.run("return document.getElementById('value').form.checkValidity()"), false);
    browser.select("#value");
    browser.press("[1,2]");
    browser.until("no warning", |shown| !shown.contains("not valid JSON"));
    browser.click("Save");
    browser.until_shown("one value replaces the 2 siblings");
    let read: Value = serde_json::from_str(&console.dyn_(&["get", key, "--json"]).ok()).unwrap();
    let saved = ["value", "content_type", "meta"].map(|name| &read["siblings"][0][name]);
    assert_eq!(json!(saved), json!(["[1,2]", "application/json", {"owner": "al", "shop": "7"}]));

    // A field shows each of these line breaks as LF.
    console.dyn_(&["put", "b/lines", "a\r\nb\nc\rd"]).ok();
    console.go("#keys/b/lines");
    browser.until("the lines", |_| {
        browser.run("return document.getElementById('value')?.value") == "a\nb\nc\nd"
    });
    browser.run("const field = document.getElementById('value'); field.focus(); field.setSelectionRange(3, 3)");
    browser.press(&format!("x{}y", keys::ENTER));
    browser.click("Save");
    browser.until_shown("Saved.");
    assert_eq!(console.dyn_(&["get", "b/lines"]).ok(), "a\r\nbx\r\ny\nc\rd");
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn console_shows_expiry_deletes_and_maps() {
    let Some(console) = Console::start() else { return };
    let browser = &console.browser;
    let send = |method: &str, path: &str, body: &str| {
        let request = json!({"method": method, "body": body});
        let answer = browser.run(&format!("return (await fetch('v1/{path}', {request})).json()"));
        assert!(answer["bucket"].is_string() && answer["error"].is_null(), "{path}: {answer}");
        answer
    };
    let expiry = |key| {
        let get = json!({"op": "get", "bucket": "s", "key": key}).to_string();
        let sibling = &send("POST", "batch", &get)["siblings"][0];
        json!([sibling["value"], sibling["expires_ms"]])
    };
    send("PUT", "buckets/s", r#"{"ttl":"1h"}"#);
    console.go("#keys");
    browser.until_shown("values expire after 1 h");
    for (key, ttl, shown) in [("a", "40d", "It expires in"), ("b", "none", "It does not expire")] {
        send("PUT", &format!("kv/s/{key}?ttl={ttl}"), "old");
        let before = expiry(key);
        console.go(&format!("#keys/s/{key}"));
        browser.until_shown(shown);
        browser.select("#value");
        browser.press("new");
        browser.click("Save");
        browser.until_shown("Saved.");
        assert_eq!(expiry(key), json!(["new", before[1]]));
    }

    let context = &send("PUT", "kv/b/session", "old")["context"];
    for mut write in [json!({"op": "delete"}), json!({"op": "put", "value": "new"})] {
        (write["bucket"], write["key"]) = ("b".into(), "session".into());
        write["context"] = context.clone();
        send("POST", "batch", &write.to_string());
    }
    console.go("#keys/b/session");
    browser.until_shown("The key was also deleted");

    let edits = json!({"edits": [{"op": "increment", "field": "<img src=x>", "amount": 42}]});
    send("POST", "map/b/cart", &edits.to_string());
    console.go("#keys/b/cart");
    browser.until_shown("A map with 1 field");
    let cells = "return [...document.querySelector('.map tbody tr').cells].map(it => it.innerText)";
    assert_eq!(browser.run(cells), json!(["<img src=x>", "–", "42"]));
    assert_eq!(browser.run("return document.querySelectorAll('textarea, img').length"), 0);
    send("POST", "counter/b/views", r#"{"add":7,"window":"40d"}"#);
    console.go("#keys/b/views");
    browser.until_shown("A counter at 7");
    browser.until_shown("Field value: +7");
    browser.until_shown("It expires in");
    assert_eq!(browser.errors(), Vec::<String>::new());

    // The console's own policy forbids other sites, so a plain answer serves as the other page.
    let page = browser.run("return location.origin");
    let page = page.as_str().unwrap();
    let home = tempfile::tempdir().unwrap();
    let args = ["dev", "--json", "--http-port", "0", "--cors-origin", page];
    let mut other = Process::start(command(DYN, home.path()).args(args));
    let ready: Value = serde_json::from_str(&other.wait_for("ready")).unwrap();
    let script = format!(
        "const put = {{method: 'PUT', body: 'v', headers: {{'If-None-Match': '*'}}}};
         return fetch('http://{}/v1/kv/b/k', put)
             .then(it => it.headers.get('Dynkv-Tag').length, () => 'refused')",
        ready["http"].as_str().unwrap()
    );
    for (host, expected) in [("localhost", json!("refused")), ("127.0.0.1", json!(32))] {
        browser.open(&format!("{}/livez", page.replace("127.0.0.1", host)));
        assert_eq!(browser.run(&script), expected, "{host}");
    }
    // An image has no `Origin`, and must not prolong a key.
    let key = format!("http://{}/v1/kv/b/brief", ready["http"].as_str().unwrap());
    let expiry = format!("return fetch('{key}').then(it => it.headers.get('Dynkv-Expires-Ms'))");
    browser.run(&format!("return fetch('{key}?ttl=1h', {{method: 'PUT'}}).then(it => it.status)"));
    let before = browser.run(&expiry);
    assert!(before.is_string(), "{before}");
    browser.open(&format!("{}/livez", page.replace("127.0.0.1", "localhost")));
    browser.run(&format!(
        "const src = '{key}?touch=1d';
         return new Promise(onerror => Object.assign(new Image(), {{onerror, src}})).then(() => 0)"
    ));
    browser.open(&format!("{page}/livez"));
    assert_eq!(browser.run(&expiry), before);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn members_are_changed_with_the_keyboard() {
    let Some(console) = Console::start() else { return };
    let browser = &console.browser;
    let focused = |name: &str| {
        for _ in 0..40 {
            let script = "const at = document.activeElement; return at.ariaLabel ?? at.innerText";
            if browser.run(script) == name {
                return;
            }
            browser.press(keys::TAB);
        }
        panic!("the tabulator does not reach {name}");
    };
    focused("Members");
    browser.press(keys::ENTER);
    browser.until_shown("A plan shows what would move");
    browser.click("Change a weight");
    browser.select("[name=weight]");
    browser.press("2");
    browser.press(keys::ENTER);
    browser.until_shown("Type n1 to confirm");
    browser.select("[name=typed]");
    browser.press("n2");
    browser.press(keys::ENTER);
    browser.until_shown("That is not n1");
    let weight = || {
        let ring = console.dyn_(&["ring", "show", "--json"]).ok();
        serde_json::from_str::<Value>(&ring).unwrap()["members"][0]["weight"].clone()
    };
    assert_eq!(weight(), 1);
    browser.select("[name=typed]");
    browser.press("n1");
    browser.press(keys::ENTER);
    browser.until_shown("The change is made");
    assert_eq!(weight(), 2);
    assert_eq!(browser.errors(), Vec::<String>::new());
}

/// The rules are those of axe-core. `DYNKV_AXE` names the file `axe.min.js` of that package.
#[test]
#[ignore = "`.ci/run clusters`"]
fn console_is_accessible_on_all_screens() {
    let Some(console) = Console::start() else { return };
    let browser = &console.browser;
    let axe = std::env::var_os("DYNKV_AXE").map(|path| fs::read_to_string(path).unwrap());
    if axe.is_none() {
        dynkv_tests::skip("the rules of axe-core, because DYNKV_AXE names no file");
    }
    console.dyn_(&["put", "carts/alice", "milk", "--blind"]).ok();
    console.dyn_(&["put", "carts/alice", "eggs", "--blind"]).ok();
    axe.iter().for_each(|axe| drop(browser.run(axe)));
    for (width, is_dark) in [(360, false), (1440, true)] {
        browser.resize(width);
        browser.set_dark(is_dark);
        for (page, text) in [
            ("#ring/carts/alice", "is in partition"),
            ("#nodes", "Connections between the nodes"),
            ("#keys/carts", "local_decisions"),
            ("#keys/carts/alice", "Merge the siblings"),
            ("#changes", "Show what would move"),
        ] {
            console.go(page);
            browser.until_shown(text);
            let beside = browser.run("return document.documentElement.scrollWidth - innerWidth");
            assert!(beside.as_i64().unwrap() <= 0, "{page} is wider than {width} pixels");
            if axe.is_some() {
                let found = browser.run(
                    "return axe.run().then(({violations}) => violations.map(({id, help, nodes}) =>
                         `${id}: ${help}: ${nodes.map(({html}) => html).join(' ')}`))",
                );
                assert_eq!(found, json!([]), "{page} with {width} pixels");
            }
        }
    }
    // Without a node that answers, the page says so.
    drop(console._dev);
    console.browser.until_shown("The playground does not answer");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn large_cluster_shows_only_nodes_in_trouble() {
    let Some(console) = Console::start() else { return };
    // The pages are drawn from 100 copies of the first node, before the next event can arrive.
    let script = r#"
        const names = ["cluster", "dom", "nodes", "ring"];
        const [{ cluster, learn }, { h }, ...pages] =
            await Promise.all(names.map((name) => import(`/console/${name}.js`)));
        const copies = (it) => Array.from({ length: 100 }, (_, at) => ({ ...it, node: `n${at}` }));
        const peers = [{ node: "n77", state: "down", connected: false }];
        const nodes = copies({ ...cluster.status.nodes[0], peers });
        nodes[77] = { node: "n77", answers: false, condition: "down" };
        learn("status", { ...cluster.status, nodes });
        learn("ring", { ...cluster.ring, members: copies(cluster.ring.members[0]) });
        const drawn = pages.map((page) => h("div", {}, page.render(() => {})));
        document.body.append(...drawn);
        return drawn.map((page) => page.innerText);"#;
    let pages: [String; 2] = serde_json::from_value(console.browser.run(script)).unwrap();
    assert!(pages[0].contains("n77 is down for 99 nodes"), "{}", pages[0]);
    for page in pages {
        let (first, rest) = page.split_once("99 healthy nodes").expect(&page);
        assert!(first.contains("✕ down") && !rest.contains("n50"), "{page}");
    }
}

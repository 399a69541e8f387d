//! The console in a browser, against three nodes of which one stops, is cut off and returns.

use std::fs;

use dynkv_tests::{
    browser::{Browser, keys},
    process::{CommandOutput, Process, command, run},
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::DYN;

/// `dyn dev`, and a browser that shows its page.
struct Console {
    browser: Browser,
    home: TempDir,
    _dev: Process,
}

impl Console {
    /// Returns `None` and says so if there is no browser.
    fn start() -> Option<Console> {
        let Some(browser) = Browser::start(1280) else {
            dynkv_tests::skip("chromium and chromedriver are not installed");
            return None;
        };
        let home = tempfile::tempdir().unwrap();
        let mut dev = Process::start(command(DYN, home.path()).args(["dev", "--json"]));
        let ready: Value = serde_json::from_str(&dev.wait_for("ready")).unwrap();
        let url = format!("http://{}/", ready["http"].as_str().unwrap());
        browser.open(&url);
        browser.until_shown("All 3 nodes are up");
        Some(Console { browser, home, _dev: dev })
    }

    fn dyn_(&self, args: &[&str]) -> CommandOutput {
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

    /// Shows another page of the console.
    fn go(&self, page: &str) {
        self.browser.run(&format!("location.hash = {}", json!(page)));
    }
}

#[test]
fn console_shows_a_node_that_stops_is_cut_off_and_returns() {
    let Some(console) = Console::start() else { return };
    let browser = &console.browser;
    let places = ["Stop n2", "Stop n3"].map(|label| console.place_of(label));
    browser.click("Stop n3");
    browser.until_shown("n3 does not answer");
    // A second click must not stop another node.
    assert_eq!(["Stop n2", "Start n3"].map(|label| console.place_of(label)), places);
    for number in 0..10 {
        console.dyn_(&["put", &format!("carts/{number}"), "milk"]).ok();
    }
    browser.until_shown("10 writes wait as hints");
    browser.click("Nodes");
    browser.until_shown("10 writes, kept by others");
    browser.click("Start n3");
    browser.until("no hints are left", |shown| {
        shown.contains("All 3 nodes are up") && !shown.contains("kept by others")
    });

    let place = console.place_of("Cut off n3");
    browser.click("Cut off n3");
    browser.until_shown("n3 is cut off from n1 and n2");
    assert_eq!(console.place_of("Cut off n3"), place);
    browser.click("Heal the network");
    browser.until_shown("All 3 nodes are up");
    assert_eq!(browser.errors(), Vec::<String>::new());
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
    console.go("#keys/carts");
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
    assert_eq!(browser.errors(), Vec::<String>::new());
}

#[test]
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
    focused("Changes");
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

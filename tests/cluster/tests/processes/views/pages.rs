//! The console's pages about the cluster, in a browser.

use dynkv_tests::browser::{Browser, keys};
use serde_json::json;

use super::terminal;
use crate::console::Console;

fn start() -> Option<Console> {
    Console::start_in(tempfile::tempdir().unwrap())
}

/// Types a text into the field with this name, and sends its form.
fn submit(browser: &Browser, field: &str, text: &str) {
    browser.select(&format!("[name={field}]"));
    browser.press(text);
    browser.press(keys::ENTER);
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn member_that_never_ran_is_named_and_removed() {
    let Some(console) = start() else { return };
    let browser = &console.browser;
    let dyn_ = |words: &str| console.dyn_(&Vec::from_iter(words.split_whitespace()));
    browser.click("Members");
    submit(browser, "node", "n9");
    browser.until_shown("Type n9 to confirm");
    dyn_("bucket set b r=1").ok();
    submit(browser, "typed", "n9");
    browser.until_shown("the cluster has changed since plan");
    let is_beside_button = "
        const [button, refusal] = ['.confirm button', '#refusal'].map(
            (it) => document.querySelector(it).getBoundingClientRect());
        return button.top >= 0 && refusal.top >= button.bottom && refusal.bottom <= innerHeight + 1";
    assert_eq!(browser.run(is_beside_button), true);

    submit(browser, "node", "n9");
    browser.until("a new plan", |shown| !shown.contains("the cluster has changed"));
    submit(browser, "typed", "n9");
    browser.until_shown("n9: has never run as a member");
    let shown = browser.until_shown("The change is made. 192 partitions on the move");
    assert!(shown.contains("dyn cluster plan --remove n9"), "{shown}");
    for view in ["status", "ring show", "hints", "transfers"] {
        let shown = terminal(console.home(), None, view);
        assert!(shown.contains("never-ran"), "dyn {view}:\n{shown}");
    }
    for advice in ["diag", "node removable n1", "cluster plan --leave n9"] {
        let shown = terminal(console.home(), None, advice);
        assert!(shown.contains("has never run") && shown.contains("--remove n9"), "{shown}");
    }

    let plan = dyn_("cluster plan --remove n9").ok();
    let apply = plan.rsplit_once("dyn ").unwrap().1;
    dyn_(&apply.replace("NODE", "n9")).ok();
    browser.until_shown("All 3 nodes are up");
    browser.until_shown("The move has ended");
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn pages_follow_clicks_and_events() {
    let Some(console) = start() else { return };
    let browser = &console.browser;
    browser.click("Nodes");
    browser.until_shown("Connections between the nodes");
    let requests_of_double_click = "
        const send = fetch;
        let requests = 0;
        window.fetch = (...request) => (requests++, send(...request));
        const button = document.querySelector('main [aria-label=\"Stop n3\"]');
        for (const detail of [1, 2]) button.dispatchEvent(new MouseEvent('click', { detail }));
        window.fetch = send;
        return requests";
    assert_eq!(browser.run(requests_of_double_click), 1);
    browser.until_shown("n3: is down");

    browser.run("location.hash = '#ring/carts/alice'");
    browser.until_shown("is in partition");
    let replicas = browser.run("return document.querySelectorAll('.pairs dd')[1].innerText");
    assert!(replicas.as_str().unwrap().contains("stopped"), "{replicas}");

    // A second click on a stale page is refused.
    console.act(json!({"action": "stop", "node": "n2"}));
    let stop_again = "
        const { cluster } = await import('/console/cluster.js');
        const { mainControl } = await import('/console/playground.js');
        cluster.playground.nodes[1].state = 'running';
        mainControl('n2').click()";
    browser.run(stop_again);
    let shown = browser.until_shown("n2 does not run");
    assert!(!shown.contains("/v1/"), "{shown}");
    browser.click("Nodes");
    browser.until("no refusal", |shown| !shown.contains("does not run"));

    // These events are drawn before the next real one can arrive.
    let errors_and_cuts = "
        const names = ['cluster', 'dom', 'nodes', 'ring'];
        const [{ cluster, learn }, { h }, nodes, ring] =
            await Promise.all(names.map((name) => import(`/console/${name}.js`)));
        const find = (page, selector) =>
            h('div', {}, page.render(() => {})).querySelectorAll(selector);
        const load = { node: 'n1', requests_per_second: 3, errors_per_second: 2.7, errors: 8 };
        for (const time_ms of [1, 1]) learn('load', { time_ms, nodes: [load] });
        const errors = find(nodes, '.figures dd.bad')[0].textContent;
        const cuts = [true, false].map((serving) => {
            const peers = [{ node: 'n3', connected: false }];
            const status = { ...cluster.status.nodes[0], uptime_ms: 9000, peers };
            const alone = { ...status, node: 'n3', serving, peers: [] };
            learn('status', { ...cluster.status, nodes: [status, alone] });
            return find(ring, '.cut').length;
        });
        return [errors, ...cuts]";
    assert_eq!(browser.run(errors_and_cuts), json!(["8", 1, 0]));
}

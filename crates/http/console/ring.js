// The ring: which node stores which partition, and where a key is.

import { request } from "./api.js";
import { circle } from "./circle.js";
import { cluster, hosts, members, moving, stateOf, transfers } from "./cluster.js";
import { h } from "./dom.js";
import { count, duration, list, percent, sentence } from "./format.js";
import { keyForm, locate, nameOf } from "./address.js";
import { badge, failure, nodeName, troubleFirst } from "./parts.js";
import { mainControl } from "./playground.js";

const view = {
    chosen: null,
    isGrouped: true,
    pointed: null,
    /** The key to find, where it is, and in which state of the ring. */
    path: "",
    place: null,
    ring: null,
    problem: null,
};

export const title = "Ring";

/** Takes the key from the address of the page. */
export function open(path) {
    Object.assign(view, { path, place: null, ring: null, problem: null });
}

/** Finds the key, again whenever the ring has changed. */
async function find(redraw) {
    const { path, ring } = view;
    if (!path || ring === cluster.ring.view) return;
    view.ring = cluster.ring.view;
    try {
        const place = await request("GET", locate(path));
        if (view.path === path) Object.assign(view, { place, problem: null });
    } catch (problem) {
        if (view.path === path) view.problem = problem;
    }
    redraw();
}

/** Whether the copies of a member are out of reach. */
const isOut = (member) => stateOf(member)[0] === "bad" || member.seen.condition === "cut_off";

export function render(redraw) {
    find(redraw);
    const all = members();
    const down = all.filter(isOut).map(({ node }) => node);
    const mark = view.pointed ?? view.place?.partition;
    const choose = (host) => () => {
        view.chosen = view.chosen === host ? null : host;
        redraw();
    };
    const pointed = (partition) => {
        if (partition === view.pointed) return;
        view.pointed = partition;
        redraw();
    };
    const { isGrouped } = view;
    const chosen = hosts().find(({ host }) => host === view.chosen)?.nodes;
    const group = (event) => {
        view.isGrouped = event.target.checked;
        redraw();
    };
    const { partitions, replicas } = cluster.ring;
    const nodes = count(all.length, "node");
    const label = `The ring: ${partitions} partitions, each on ${replicas} of ${nodes}`;
    const byName = new Map(all.map((member) => [member.node, member]));
    const rows = hosts().map((it) => ({ ...it, members: it.nodes.map((id) => byName.get(id)) }));
    const noun = rows.length < all.length ? "host" : "node";
    const draw = (shown, name) => table(rows, shown, { choose, noun }, name);
    return [
        h(
            "div",
            { class: "columns" },
            h(
                "div",
                {},
                circle({ down, chosen, mark, isGrouped, label, pointed }),
                h("p", { class: "soft centred" }, caption(mark)),
                h(
                    "label",
                    { class: "option centred" },
                    h("input", { type: "checkbox", checked: isGrouped, onchange: group }),
                    "Sort partitions by replicas, not by position",
                ),
            ),
            h("div", {}, troubleFirst(rows, draw, noun), shortages(), moves(), finder()),
        ),
    ];
}

function caption(mark) {
    const { partitions, home_replicas: homes } = cluster.ring;
    // The ring is only the plan. It does not tell which disks have a partition now.
    if (mark != null) return `The ring assigns partition ${mark} to ${list(homes[mark])}.`;
    return `${partitions} partitions. The outer band shows their first replicas.`;
}

/** A row for each host. If no host runs several nodes, the rows have the names of the nodes. */
function table(all, shown, { choose, noun }, label = sentence(`${noun}s of the ring`)) {
    const zones = new Set(all.map(({ zone }) => zone)).size > 1;
    const regions = all.some(({ region }) => region);
    const row = (member) => {
        const { host, zone, region, members } = member;
        const [{ node }, pressed] = [members[0], view.chosen === host];
        const sum = (field) => members.reduce((total, it) => total + it[field], 0);
        return h(
            "tr",
            { "data-key": node },
            h(
                "th",
                { scope: "row" },
                h(
                    "button",
                    { class: "plain", "aria-pressed": String(pressed), onclick: choose(host) },
                    nodeName(node, noun === "host" ? host : node),
                ),
            ),
            h("td", {}, badge(stateOf(member))),
            regions && h("td", {}, region),
            zones && h("td", {}, zone),
            h("td", { class: "number" }, percent(sum("share"))),
            h("td", { class: "number wide" }, sum("partitions")),
            cluster.playground && h("td", { class: "number" }, mainControl(node)),
        );
    };
    return h(
        "div",
        { class: "scroll", tabindex: 0, role: "region", "aria-label": label },
        h(
            "table",
            {},
            h(
                "thead",
                {},
                h(
                    "tr",
                    {},
                    h("th", { scope: "col" }, noun === "host" ? "Host" : "Node"),
                    h("th", { scope: "col" }, "State"),
                    regions && h("th", { scope: "col" }, "Region"),
                    zones && h("th", { scope: "col" }, "Zone"),
                    h("th", { scope: "col", class: "number" }, "Of all copies"),
                    h("th", { scope: "col", class: "number wide" }, "Partitions"),
                    cluster.playground && h("th", { scope: "col", class: "number" }, "Try"),
                ),
            ),
            h("tbody", {}, shown.map(row)),
        ),
    );
}

function shortages() {
    const { shortages: lines = [] } = cluster.problems;
    const items = lines.map((line) => h("li", {}, line));
    return items.length > 0 && h("ul", { "aria-label": "Missing copies" }, items);
}

function moves() {
    const left = moving();
    if (left.size === 0) return null;
    const targets = [...new Set(left.values())];
    const etas = transfers()
        .map((transfer) => transfer.eta_ms)
        .filter((eta) => eta != null);
    const eta = etas.length > 0 ? `, about ${duration(Math.max(...etas))} left` : "";
    return h(
        "p",
        {},
        `${count(left.size, "partition")} ${left.size === 1 ? "moves" : "move"} to `,
        `${list(targets)}${eta}: see the marks around the ring. The old replicas serve until then.`,
    );
}

function finder() {
    return h(
        "section",
        { "aria-labelledby": "find" },
        h("h3", { id: "find" }, "Where is a key?"),
        keyForm("#ring/", "Find", view.path),
        h(
            "div",
            { "aria-live": "polite" },
            view.problem && failure(view.problem),
            view.place && place(),
        ),
    );
}

function place() {
    const { position, partition, home_replicas: homes, fallbacks } = view.place;
    const out = new Map(members().filter(isOut).map((member) => [member.node, stateOf(member)]));
    const name = (node) => [nodeName(node), out.has(node) && [" ", badge(out.get(node))]];
    const names = (nodes) => nodes.map(({ node }, index) => [index > 0 && ", ", name(node)]);
    return [
        h("p", {}, h("strong", {}, nameOf(view.place)), ` is in partition ${partition}.`),
        h(
            "dl",
            { class: "pairs" },
            h("dt", {}, "Position"),
            h("dd", {}, h("code", {}, `${position.slice(0, 8)}…`)),
            h("dt", {}, "Home replicas"),
            h("dd", {}, names(homes)),
            h("dt", {}, "Fallbacks"),
            h("dd", {}, fallbacks.length > 0 ? names(fallbacks) : "none: every node has a replica"),
        ),
        h("p", {}, h("a", { href: `#keys/${view.path}` }, "See its versions")),
    ];
}

// The versions of a key at each replica, side by side.

import { h } from "./dom.js";
import { ago, visibleName } from "./format.js";
import { nodeName } from "./parts.js";

function roleOf({ hint_for: target }, home) {
    if (target) return `hint for ${target}`;
    return home ? "home replica" : "former replica";
}

/** The columns of the table: each state of each node. */
function columns({ nodes }) {
    return nodes.flatMap(({ node, home, answers, states = [], damaged = [] }) => {
        if (!answers) return { node, role: home ? "home replica" : "fallback", state: "no answer" };
        const shown = states.map((state) => ({
            node,
            role: roleOf(state, home),
            state: state.state,
            dots: new Set(state.versions.map(({ dot }) => dot)),
        }));
        if (home && !states.some((state) => !state.hint_for)) {
            shown.unshift({
                node,
                role: "home replica",
                state: damaged.length > 0 ? "damaged" : "nothing",
                dots: new Set(),
            });
        }
        return shown;
    });
}

/** The table of versions and nodes. `read` has the values, `place` the versions of each node. */
export function versions({ read, place }) {
    if (!place) return h("p", { class: "soft" }, "Asking the replicas for their versions…");
    const [places, rows] = [columns(place), stored(place, read.siblings)];
    if (rows.length === 0) return null;
    const cell = ({ dots, state }, dot) => {
        if (dots?.has(dot)) return h("td", {}, h("span", { class: "tick" }, "✓ "), "stored");
        const text = state === "latest" ? "replaced" : "missing";
        return h("td", { class: "soft" }, dots ? text : "?");
    };
    return h(
        "section",
        { "aria-labelledby": "versions" },
        h("h3", { id: "versions" }, "At each replica"),
        h(
            "div",
            { class: "scroll", tabindex: 0, role: "region", "aria-label": "Versions and nodes" },
            h(
                "table",
                { class: "matrix versions" },
                h(
                    "thead",
                    {},
                    h(
                        "tr",
                        {},
                        h("th", { scope: "col" }, "Version"),
                        places.map(({ node, role, state }) =>
                            h(
                                "th",
                                { scope: "col" },
                                nodeName(node),
                                h("small", {}, role),
                                h("small", { class: state === "latest" ? null : "fair" }, state),
                            ),
                        ),
                    ),
                ),
                h(
                    "tbody",
                    {},
                    rows.map((version) =>
                        h(
                            "tr",
                            { "data-key": version.dot },
                            h("th", { scope: "row" }, describe(version, read.siblings)),
                            places.map((place) => cell(place, version.dot)),
                        ),
                    ),
                ),
            ),
        ),
    );
}

function describe(version, siblings) {
    const sibling = siblings.find(({ dot }) => dot === version.dot);
    const name = siblings.length > 1 ? `Sibling ${siblings.indexOf(sibling) + 1}` : "The value";
    const sign = sibling?.amount >= 0 ? "+" : "";
    const amount = sibling?.amount === undefined ? "" : `: ${sign}${sibling.amount}`;
    const field = sibling?.field && `Field ${visibleName(sibling.field)}${amount}`;
    const value = sibling ? (field ?? name) : "an older, newer or expired value";
    const text = version.tombstone ? "deleted" : value;
    return [
        h("span", { class: "value" }, text),
        h(
            "small",
            { title: new Date(version.time_ms).toISOString() },
            `${ago(version.time_ms)}, ${writer(version)}`,
        ),
    ];
}

function writer({ writer }) {
    return writer ? `written by ${writer}` : "writer no longer known";
}

/** All versions that a node stores: first the siblings, in their order, then the newest. */
function stored({ nodes }, siblings) {
    const all = new Map();
    for (const { states = [] } of nodes) {
        for (const { versions } of states) versions.forEach((each) => all.set(each.dot, each));
    }
    const current = siblings.map(({ dot }) => all.get(dot)).filter(Boolean);
    current.forEach(({ dot }) => all.delete(dot));
    const others = [...all.values()].sort((one, other) => other.time_ms - one.time_ms);
    return [...current, ...others];
}

/** Whether a replica with the latest state has other values than those that were read. */
export function hasChanged({ read, place }) {
    if (!place) return false;
    const known = read.siblings
        .map(({ dot }) => dot)
        .sort()
        .join();
    const states = place.nodes.flatMap(({ states = [] }) => states);
    const dots = ({ versions }) =>
        versions.filter(({ tombstone }) => !tombstone).map(({ dot }) => dot);
    return states.some((state) => state.state === "latest" && dots(state).sort().join() !== known);
}

// The nodes: load, disk, hints, repairs and transfers of each, and how they see each other.

import { cluster, colourOf, hintsFor, members, stateOf, strangers, transfers } from "./cluster.js";
import { h } from "./dom.js";
import { bytes, count, duration, latency, number } from "./format.js";
import { graph, spanOf } from "./graph.js";
import { badge, nodeName, progress, troubleFirst } from "./parts.js";
import { controls, panel } from "./playground.js";

/** The largest cluster for which all pairs of nodes are shown. */
const MATRIX_NODES_MAX = 12;

export const title = "Nodes";

export function render() {
    const all = members();
    // The graphs of all nodes have one scale, so that they can be compared.
    const rates = [...cluster.history.values()].flat().map((sample) => sample.requests_per_second);
    const top = rates.reduce((most, rate) => Math.max(most, rate), 10);
    const cards = (shown) =>
        h(
            "div",
            { class: "cards" },
            shown.map((member) => card(member, top)),
        );
    return [cluster.playground && panel(), troubleFirst(all, cards), sight(all)];
}

/** The names of a few nodes, or the number of many. */
const some = (nodes) =>
    nodes.length > MATRIX_NODES_MAX ? count(nodes.length, "node") : nodes.join(", ");

function card(member, top) {
    const { node, address, zone, region, seen } = member;
    const cuts = strangers(node);
    const delay = cluster.playground?.slow.find((other) => other.node === node);
    return h(
        "section",
        { class: "card", "data-key": node, "aria-labelledby": `node-${node}` },
        h("header", {}, h("h3", { id: `node-${node}` }, nodeName(node)), badge(stateOf(member))),
        cluster.playground && controls(node),
        h(
            "p",
            { class: "soft" },
            [
                address,
                region && `region ${region}`,
                zone !== "default" && `zone ${zone}`,
                seen.answers && `up for ${duration(seen.uptime_ms)}`,
                delay && `delayed by ${delay.by_ms} ms`,
            ]
                .filter(Boolean)
                .join(" · "),
        ),
        seen.answers && seen.reason && h("p", {}, seen.reason),
        load(node, top),
        h(
            "dl",
            { class: "pairs" },
            seen.answers && [
                h("dt", {}, "Data"),
                h("dd", {}, `${count(seen.records, "record")}, ${bytes(seen.disk_bytes)} on disk`),
            ],
            cuts.length > 0 && [h("dt", {}, "Cut from"), h("dd", { class: "bad" }, some(cuts))],
            hints(node),
            transfer(node),
            repair(node),
        ),
    );
}

function load(node, top) {
    const samples = cluster.history.get(node) ?? [];
    const last = samples.at(-1);
    const isCurrent = cluster.load?.nodes.some((other) => other.node === node);
    const errors = samples.reduce((sum, sample) => sum + sample.errors, 0);
    const shown = isCurrent && last ? last : {};
    const rate = shown.requests_per_second;
    const highest = Math.max(0, ...samples.map((sample) => sample.requests_per_second));
    const label = `Requests: at most ${number(highest)} a second`;
    const cell = (name, value, isBad) =>
        h("div", {}, h("dt", {}, name), h("dd", { class: isBad ? "bad" : null }, value));
    return [
        h(
            "div",
            { class: `load ${colourOf(node)}` },
            h(
                "p",
                {},
                h("strong", {}, rate === undefined ? "–" : number(rate)),
                " requests/s",
                samples.length > 1 &&
                    h("span", { class: "soft" }, `last ${duration(spanOf(samples))}`),
            ),
            graph(samples, (sample) => sample.requests_per_second, top, label),
        ),
        h(
            "dl",
            { class: "figures" },
            cell("p50", latency(shown.p50_ms)),
            cell("p99", latency(shown.p99_ms)),
            cell("p99.9", latency(shown.p999_ms)),
            cell("errors", number(errors), errors > 0),
        ),
    ];
}

function hints(node) {
    const kept = hintsFor().filter(({ from }) => from === node);
    const awaited = hintsFor(node).reduce((sum, { hints }) => sum + hints, 0);
    const text = kept.map(
        ({ target, hints, oldest_ms: age }) =>
            `${number(hints)} for ${target}, up to ${duration(age)} old`,
    );
    return [
        kept.length > 0 && [h("dt", {}, "Hints"), h("dd", {}, text.join("; "))],
        awaited > 0 && [
            h("dt", {}, "Missed"),
            h("dd", {}, `${count(awaited, "write")}, kept by others`),
        ],
    ];
}

function transfer(node) {
    const incoming = transfers().filter(({ to }) => to === node);
    if (incoming.length === 0) return null;
    const row = cluster.transfers.nodes.find((other) => other.node === node);
    const { records, records_estimated: all, eta_ms: eta } = row;
    const text = `${number(records)} of about ${number(all)} records`;
    return [
        h("dt", {}, "Receives"),
        h(
            "dd",
            {},
            `${text}${eta == null ? "" : `, ${duration(eta)} left`}`,
            progress(records, all, `Transfers to ${node}`),
        ),
    ];
}

function repair(node) {
    const run = cluster.repairs?.nodes.find((other) => other.node === node)?.run;
    if (run?.state !== "running") return null;
    const { compared, comparisons, differences } = run;
    return [
        h("dt", {}, "Repair"),
        h(
            "dd",
            {},
            `${compared} of ${comparisons} compared, ${count(differences, "difference")}`,
            progress(compared, comparisons, `Repair of ${node}`),
        ),
    ];
}

const SIGHT = { up: "good", suspect: "fair", down: "bad", expired: "bad" };

/** How the nodes see each other. In a large cluster, only nodes without a good connection. */
function sight(all) {
    const answers = all.filter(({ seen }) => seen.answers);
    if (all.length < 2 || answers.length === 0) return null;
    const peer = (member, node) => member.seen.peers.find((other) => other.node === node);
    const text = ({ state, rtt_us: rtt }) => (state === "up" ? latency(rtt / 1000) : state);
    const cell = (member, { node }) => {
        if (member.node === node) return h("td", { class: "soft" }, "–");
        const seen = peer(member, node);
        return h("td", {}, seen ? badge([SIGHT[seen.state], text(seen)]) : "unknown");
    };
    const heading = h("h3", { id: "sight" }, "Connections between the nodes");
    if (all.length > MATRIX_NODES_MAX) {
        const seers = new Map();
        for (const member of answers) {
            for (const { node, state } of member.seen.peers.filter((it) => it.state !== "up")) {
                const fact = `${node} is ${state}`;
                if (!seers.has(fact)) seers.set(fact, []);
                seers.get(fact).push(member.node);
            }
        }
        const bad = [...seers].map(([fact, nodes]) => h("li", {}, `${fact} for ${some(nodes)}`));
        return h(
            "section",
            { "aria-labelledby": "sight" },
            heading,
            bad.length > 0 ? h("ul", {}, bad) : h("p", {}, "All nodes see each other."),
        );
    }
    return h(
        "section",
        { "aria-labelledby": "sight" },
        heading,
        h(
            "p",
            { class: "soft" },
            "Each row is a node, with the time of a round trip to the others.",
        ),
        h(
            "div",
            { class: "scroll", tabindex: 0, role: "region", "aria-label": "Pairs of nodes" },
            h(
                "table",
                { class: "matrix" },
                h(
                    "thead",
                    {},
                    h(
                        "tr",
                        {},
                        h("td", {}),
                        all.map(({ node }) => h("th", { scope: "col" }, nodeName(node))),
                    ),
                ),
                h(
                    "tbody",
                    {},
                    answers.map((member) =>
                        h(
                            "tr",
                            { "data-key": member.node },
                            h("th", { scope: "row" }, nodeName(member.node)),
                            all.map((other) => cell(member, other)),
                        ),
                    ),
                ),
            ),
        ),
    );
}

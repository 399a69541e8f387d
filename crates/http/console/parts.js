// Small parts that several pages use.

import { cluster, colourOf, stateOf } from "./cluster.js";
import { h } from "./dom.js";
import { count, sentence } from "./format.js";

const SIGNS = { good: "●", fair: "▲", bad: "✕" };

/** The most nodes that are all shown at once. */
const NODES_MAX = 20;

/**
 * Shows members or hosts with `draw(members, label)`. In a large cluster, those in trouble come
 * first, and the others are a line that the reader can open.
 */
export function troubleFirst(all, draw, noun = "node") {
    if (all.length <= NODES_MAX) return draw(all);
    const named = new Set(cluster.problems.problems.map(({ node }) => node));
    const levels = { bad: [], fair: [], good: [] };
    for (const member of all) {
        const [level] = stateOf(member);
        const isNamed = (member.members ?? [member]).some(({ node }) => named.has(node));
        levels[level === "good" && isNamed ? "fair" : level].push(member);
    }
    const troubled = [...levels.bad, ...levels.fair];
    const further = troubled.splice(NODES_MAX);
    const folded = (key, members, label) =>
        members.length > 0 &&
        h("details", { "data-key": key }, h("summary", {}, label), draw(members, label));
    return [
        troubled.length > 0 && draw(troubled),
        folded("further", further, `${count(further.length, `further ${noun}`)} in trouble`),
        folded("healthy", levels.good, count(levels.good.length, `healthy ${noun}`)),
    ];
}

/** A state in words, with a sign for readers who do not see its colour. */
export function badge([level, words]) {
    return h(
        "span",
        { class: `badge ${level}` },
        h("span", { "aria-hidden": "true" }, SIGNS[level]),
        ` ${words}`,
    );
}

/** The name of a node or of its host, with its colour on the ring. */
export function nodeName(node, name = node) {
    return h("span", { class: "node" }, h("span", { class: `swatch ${colourOf(node)}` }), name);
}

/** A request that has failed: why, and what to do. */
export function failure(problem) {
    return h(
        "p",
        { class: "failure", role: "alert" },
        h("strong", {}, prose(`${sentence(problem.message)}.`)),
        " ",
        prose(problem.advice ?? ""),
    );
}

/** A command for the shell. */
export function command(text) {
    return h("code", { class: "command" }, text);
}

/** A text with commands between backquotes. */
export function prose(text) {
    return text.split("`").map((part, index) => (index % 2 === 1 ? command(part) : part));
}

/** A part of a whole, as a bar. */
export function progress(value, max, label) {
    return h("progress", { value, max: Math.max(max, 1), "aria-label": label });
}

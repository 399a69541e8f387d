// The controls of `dyn dev`: stop, pause, cut off and slow down nodes.

import { request } from "./api.js";
import { cluster, isCut, members } from "./cluster.js";
import { h } from "./dom.js";

const SLOW_MS = 100;
const LOADS = [0, 20, 200];

const view = { problem: null, redraw: () => {} };

/** Why the latest action was refused; `null` if it was not. */
export const refusal = () => view.problem;

export function init(redraw) {
    view.redraw = redraw;
    addEventListener("hashchange", () => {
        view.problem = null;
    });
}

/** Runs actions one after the other. */
async function act(...actions) {
    view.problem = null;
    try {
        for (const action of actions) cluster.playground = await request("POST", "v1/dev", action);
    } catch (problem) {
        // The gateway's advice is for programs: it names a route.
        view.problem = { message: problem.message };
    }
    view.redraw();
}

const stateOf = (node) => cluster.playground.nodes.find((other) => other.node === node)?.state;

/** A button that keeps its place while it has nothing to do. */
function button(text, isUseful, actions, attributes = {}) {
    const isOff = !isUseful || cluster.isLost;
    const click = (event) => {
        // The second click of a double click would repeat the action, or undo it.
        if (event.detail < 2) act(...actions);
    };
    return h(
        "button",
        {
            ...attributes,
            "aria-disabled": isOff ? "true" : null,
            onclick: isOff ? null : click,
        },
        text,
    );
}

const control = (text, node, isUseful, ...actions) =>
    button(text, isUseful, actions, { "aria-label": `${text} ${node}` });

/** Whether the network has been broken on purpose. */
const isFaulty = () => cluster.playground.cuts.length + cluster.playground.slow.length > 0;

const heal = () => button("Heal the network", isFaulty(), [{ action: "heal" }]);

/** The buttons that undo what was broken on purpose. */
export function remedies() {
    const nodes = members().map(({ node }) => node);
    const stopped = nodes.filter((node) => ["stopped", "paused"].includes(stateOf(node)));
    const start = (node) => button(`Start ${node}`, true, [{ action: "start", node }]);
    return h("span", { class: "buttons" }, stopped.map(start), isFaulty() && heal());
}

const MAIN = { running: ["Stop", "stop"], paused: ["Continue", "start"] };

/** The button that stops a node, or starts it again. All its texts have the same width. */
export function mainControl(node) {
    const [text, action] = MAIN[stateOf(node)] ?? ["Start", "start"];
    const attributes = { "aria-label": `${text} ${node}`, class: "steady" };
    return button(text, true, [{ action, node }], attributes);
}

/** All buttons for one node. */
export function controls(node) {
    const others = members().filter((other) => other.node !== node);
    const isRunning = stateOf(node) === "running";
    const isWhole = !others.every((other) => isCut(node, other.node));
    const isSlow = cluster.playground.slow.some((other) => other.node === node);
    const cut = others.map((other) => ({ action: "cut", from: node, to: other.node }));
    const slow = { action: "slow", node, by_ms: SLOW_MS };
    return h(
        "div",
        {
            "data-key": node,
            class: "buttons",
            role: "group",
            "aria-label": `Try something with ${node}`,
        },
        mainControl(node),
        control("Pause", node, isRunning, { action: "pause", node }),
        control("Cut off", node, isRunning && isWhole, ...cut),
        control("Slow", node, isRunning && !isSlow, slow),
        control("Wipe", node, stateOf(node) === "stopped", { action: "wipe", node }),
    );
}

/** The controls of the whole cluster. They are above all that can change its height. */
export function panel() {
    const rate = cluster.playground.load?.per_second ?? 0;
    const load = (each) =>
        button(each === 0 ? "No load" : `${each}/s`, true, [{ action: "load", per_second: each }], {
            "aria-pressed": String(each === rate),
        });
    return h(
        "section",
        { class: "playground", "aria-label": "Playground" },
        h(
            "div",
            { class: "buttons" },
            button("Add a node", true, [{ action: "add" }]),
            heal(),
            h(
                "span",
                { class: "choice", role: "group", "aria-label": "Requests a second" },
                LOADS.map(load),
            ),
        ),
    );
}

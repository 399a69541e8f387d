// Changes of the members: plans a change, shows what would move, and applies it.

import { request } from "./api.js";
import { cluster, members } from "./cluster.js";
import { h } from "./dom.js";
import { bytes, count, duration, number, sentence } from "./format.js";
import { command, failure, nodeName } from "./parts.js";

const MOVE_POLL_MS = 1000;

const view = {
    kind: "join",
    /** The node that the plan is about. */
    node: "",
    plan: null,
    /** Whether the name of a host stands only for its first node. */
    onlyNodes: false,
    applied: null,
    problem: null,
    isBusy: false,
};

export const title = "Members";

/** The kinds of changes, with their fields. Each makes the members of a request. */
const KINDS = {
    join: {
        text: "Add a node",
        fields: () => [
            text("node", "Id of the new node", `for example ${freeName()}`),
            text("address", "Address, if it does not run yet", "for example 10.0.0.9:7400", false),
            text("zone", "Zone", "default", false),
        ],
        change: ({ node, address, zone }) => ({
            join: [address ? `${node}=${address}` : node],
            ...(zone && { zone: [`${node}=${zone}`] }),
        }),
    },
    leave: {
        text: "Let a node leave",
        fields: () => [nodeChoice()],
        change: ({ node }) => ({ leave: [node] }),
    },
    weight: {
        text: "Change a weight",
        fields: () => [nodeChoice(), text("weight", "Weight, 1 to 100", "for example 2")],
        change: ({ node, weight }) => ({ weight: [`${node}=${weight}`] }),
    },
    zone: {
        text: "Change a zone",
        fields: () => [nodeChoice(), text("zone", "Zone", "for example b")],
        change: ({ node, zone }) => ({ zone: [`${node}=${zone}`] }),
    },
};

/** An id that no member has. */
function freeName() {
    const taken = members().map(({ node }) => node);
    let number = taken.length + 1;
    while (taken.includes(`n${number}`)) number += 1;
    return `n${number}`;
}

function text(name, label, placeholder, required = true) {
    const field = {
        name,
        placeholder,
        required,
        autocomplete: "off",
        autocapitalize: "off",
        spellcheck: "false",
    };
    return h("label", { "data-key": name }, label, h("input", field));
}

function nodeChoice() {
    const option = ({ node, weight, zone }) =>
        h("option", { value: node }, `${node} (weight ${weight}, zone ${zone})`);
    return h(
        "label",
        { "data-key": "choice" },
        "Node",
        h("select", { name: "node" }, members().map(option)),
    );
}

function onlyNodesChoice() {
    const onchange = (event) => Object.assign(view, { onlyNodes: event.target.checked });
    const box = h("input", { type: "checkbox", checked: view.onlyNodes, onchange });
    const label = "Only this node, even if its host has the same name";
    return h("p", {}, h("label", { class: "option" }, box, label));
}

export function render(redraw) {
    return [
        view.applied && applied(),
        h(
            "p",
            { class: "soft" },
            "A plan shows what would move. Nothing changes until you apply it.",
        ),
        form(redraw),
        view.plan ? plan(redraw) : refusal(),
    ];
}

/** Why the latest request has failed. It follows its button, and the focus scrolls it into view. */
function refusal() {
    return view.problem && h("div", { id: "refusal", tabindex: -1 }, failure(view.problem));
}

function form(redraw) {
    const kind = ([name, { text }]) =>
        h(
            "label",
            { class: "option" },
            h("input", {
                type: "radio",
                name: "kind",
                value: name,
                checked: name === view.kind,
                onchange: () => {
                    Object.assign(view, { kind: name, plan: null, problem: null });
                    redraw();
                },
            }),
            text,
        );
    return h(
        "form",
        { onsubmit: (event) => makePlan(event, redraw) },
        h(
            "fieldset",
            { class: "options" },
            h("legend", {}, "Change"),
            Object.entries(KINDS).map(kind),
        ),
        h("div", { class: "fields", "data-key": view.kind }, KINDS[view.kind].fields()),
        members().some(({ host }) => host) && onlyNodesChoice(),
        h("button", { class: "main" }, "Show what would move"),
    );
}

async function makePlan(event, redraw) {
    event.preventDefault();
    const fields = Object.fromEntries(new FormData(event.target));
    const change = { ...KINDS[view.kind].change(fields), only_nodes: view.onlyNodes };
    Object.assign(view, { node: fields.node, plan: null, applied: null, problem: null });
    try {
        view.plan = await request("POST", "v1/cluster/plan", change);
    } catch (problem) {
        view.problem = problem;
    }
    redraw(view.problem ? "refusal" : "plan");
}

const time = (ms) => duration(Math.max(ms, 1000));

function plan(redraw) {
    const { replicas_moved: moved, bytes_estimated: size, warnings, command: line } = view.plan;
    const { time_estimated_ms: idle, time_busy_estimated_ms: busy } = view.plan;
    return h(
        "section",
        { class: "plan", "aria-labelledby": "plan" },
        h(
            "h3",
            { id: "plan", tabindex: -1 },
            moved === 0 ? "Nothing would move" : `${count(moved, "replica")} would move`,
        ),
        moved > 0 &&
            h(
                "p",
                {},
                `About ${bytes(size)}. That takes about ${time(idle)}`,
                time(busy) !== time(idle) && `, or ${time(busy)} if the cluster is busy`,
                ". Requests go on meanwhile.",
            ),
        warnings.length > 0 &&
            h(
                "ul",
                { class: "warnings" },
                warnings.map((warning) => h("li", {}, sentence(warning))),
            ),
        shares(),
        moves(),
        confirmation(redraw),
        refusal(),
        h("p", { class: "soft" }, "The same in a shell: ", command(line)),
    );
}

function shares() {
    const partitions = (load) => load?.partitions ?? 0;
    const most = Math.max(
        1,
        ...view.plan.shares.flatMap(({ before, after }) => [partitions(before), partitions(after)]),
    );
    const bar = (load, name) => [
        number(partitions(load)),
        h("meter", { min: 0, max: most, value: partitions(load), "aria-label": name }),
    ];
    return h(
        "div",
        {
            class: "scroll shares",
            tabindex: 0,
            role: "region",
            "aria-label": "Replicas of each node before and after",
        },
        h(
            "table",
            {},
            h(
                "thead",
                {},
                h(
                    "tr",
                    {},
                    ["Node", "Replicas now", "Afterwards"].map((name) =>
                        h("th", { scope: "col" }, name),
                    ),
                ),
            ),
            h(
                "tbody",
                {},
                view.plan.shares.map(({ node, state, before, after }) =>
                    h(
                        "tr",
                        { "data-key": node },
                        h(
                            "th",
                            { scope: "row" },
                            nodeName(node),
                            state !== "stays" && h("small", {}, state),
                        ),
                        h("td", { class: "bar" }, bar(before, "now")),
                        h("td", { class: "bar" }, bar(after, "afterwards")),
                    ),
                ),
            ),
        ),
    );
}

function moves() {
    if (view.plan.moves.length === 0) return null;
    const move = ({ from, to, partitions, bytes_estimated: size }) =>
        h(
            "li",
            {},
            nodeName(from),
            " → ",
            nodeName(to),
            `: ${count(partitions, "partition")}, about ${bytes(size)}`,
        );
    return h(
        "details",
        {},
        h("summary", {}, "Between which nodes"),
        h("ul", { class: "moves" }, view.plan.moves.map(move)),
    );
}

function confirmation(redraw) {
    return h(
        "form",
        { class: "line confirm", onsubmit: (event) => apply(event, redraw) },
        h(
            "label",
            {},
            `Type ${view.node} to confirm`,
            h("input", {
                name: "typed",
                required: true,
                autocomplete: "off",
                autocapitalize: "off",
                spellcheck: "false",
            }),
        ),
        h("button", { class: "main", "aria-disabled": String(view.isBusy) }, "Apply"),
    );
}

async function apply(event, redraw) {
    event.preventDefault();
    if (view.isBusy) return;
    view.problem = null;
    if (new FormData(event.target).get("typed").trim() !== view.node) {
        view.problem = { message: `That is not ${view.node}`, advice: "Nothing was changed." };
        return redraw("refusal");
    }
    view.isBusy = true;
    redraw();
    try {
        view.applied = await request("POST", "v1/cluster/apply", view.plan.apply);
        view.plan = null;
        followMove(view.applied, redraw);
    } catch (problem) {
        // The gateway advises to repeat a refused request, but an outdated plan stays outdated.
        view.problem = problem.code === "refused" ? { message: problem.message } : problem;
    }
    view.isBusy = false;
    redraw(view.problem ? "refusal" : "applied");
}

/** Waits for the end of the move. It asks for itself, because events may predate the change. */
async function followMove(change, redraw) {
    const isAtRest = (node) => !node.misplaced && node.to_receive + node.to_give_up === 0;
    while (view.applied === change && !change.hasMoved) {
        await new Promise((resolve) => setTimeout(resolve, MOVE_POLL_MS));
        if (cluster.problems.movement || document.hidden) continue;
        const report = await request("GET", "v1/transfers").catch(() => ({ nodes: [] }));
        const answers = report.nodes.filter((node) => node.answers);
        change.hasMoved = answers.length > 0 && answers.every(isAtRest);
    }
    redraw();
}

function stateOfMove() {
    if (view.applied.replicas_to_move === 0) return "No data has to move.";
    if (view.applied.hasMoved) return "The move has ended.";
    return `${cluster.problems.movement ?? "Its data is on the move"}.`;
}

function applied() {
    return h(
        "p",
        { class: "notice good", role: "status", id: "applied", tabindex: -1 },
        `The change is made. ${stateOfMove()} `,
        h("a", { href: "#ring" }, "Watch the ring"),
    );
}

// Draws the ring: a band for each home replica, with the partitions in the colours of their nodes.

import { cluster, colourOf, hintsFor, moving, strangers } from "./cluster.js";
import { s } from "./dom.js";
import { count as counted } from "./format.js";

const CENTRE = 200;

/** The radii between which the first replicas are drawn, and the space for the others. */
const [FIRST_OUTER, FIRST_INNER, OTHERS_OUTER, OTHERS_INNER] = [186, 164, 161, 137];

/** The radius on which the nodes are, their own radius, and how many of them fit. */
const [NODES_RADIUS, NODE_RADIUS, NODES_MAX] = [100, 17, 16];

const point = (turn, radius) => {
    const angle = turn * 2 * Math.PI;
    const [x, y] = [CENTRE + radius * Math.sin(angle), CENTRE - radius * Math.cos(angle)];
    return `${x.toFixed(2)} ${y.toFixed(2)}`;
};

/** A part of a band, from one turn to another; 1 is the whole circle. */
function sector(from, to, inner, outer) {
    // An arc cannot be a full circle.
    const end = Math.min(to, from + 0.9999);
    const large = end - from > 0.5 ? 1 : 0;
    return (
        `M${point(from, outer)}A${outer} ${outer} 0 ${large} 1 ${point(end, outer)}` +
        `L${point(end, inner)}A${inner} ${inner} 0 ${large} 0 ${point(from, inner)}Z`
    );
}

function band(replica) {
    if (replica === 0) return [FIRST_INNER, FIRST_OUTER];
    const width = (OTHERS_OUTER - OTHERS_INNER) / Math.max(2, cluster.ring.replicas - 1);
    const outer = OTHERS_OUTER - (replica - 1) * width;
    return [outer - width + 3, outer];
}

/** Joins neighbours with the same value: `[value, from, to]`, where `to` is excluded. */
function runs(values) {
    const found = [];
    values.forEach((value, index) => {
        if (index > 0 && found.at(-1)[0] === value) found.at(-1)[2] = index + 1;
        else found.push([value, index, index + 1]);
    });
    return found;
}

/** `order` has the partitions as they are drawn, clockwise. */
const drawn = { ring: null, isGrouped: true, order: [], paths: [] };

/** One path for each node and replica. They only change with the ring. */
function paths(isGrouped) {
    if (drawn.ring === cluster.ring && drawn.isGrouped === isGrouped) return drawn.paths;
    const { home_replicas: all, replicas } = cluster.ring;
    const [order, names] = [[...all.keys()], all.map(String)];
    if (isGrouped) order.sort((one, other) => names[one].localeCompare(names[other]));
    const partitions = order.map((partition) => all[partition]);
    const shapes = new Map();
    for (let replica = 0; replica < replicas; replica++) {
        for (const [node, from, to] of runs(partitions.map((homes) => homes[replica]))) {
            if (node === undefined) continue;
            const key = `${replica} ${node}`;
            const shape = sector(
                from / partitions.length,
                to / partitions.length,
                ...band(replica),
            );
            shapes.set(key, (shapes.get(key) ?? "") + shape);
        }
    }
    drawn.paths = [...shapes].map(([key, shape]) => [key.split(" ")[1], shape]);
    Object.assign(drawn, { ring: cluster.ring, isGrouped, order });
    return drawn.paths;
}

/** The partition under the pointer; `null` beside the bands. */
function partitionAt(event) {
    const box = event.currentTarget.getBoundingClientRect();
    const scale = (2 * CENTRE) / box.width;
    const x = (event.clientX - box.left) * scale - CENTRE;
    const y = (event.clientY - box.top) * scale - CENTRE;
    const radius = Math.hypot(x, y);
    if (radius < OTHERS_INNER || radius > FIRST_OUTER) return null;
    const turn = (Math.atan2(x, -y) / (2 * Math.PI) + 1) % 1;
    return drawn.order[Math.floor(turn * cluster.ring.partitions)];
}

/** The nodes inside the ring, with lines for missing connections and arrows for hints. */
function network(down) {
    const nodes = cluster.ring.members.map(({ node }) => node);
    if (nodes.length > NODES_MAX) return null;
    const place = (node) => point((nodes.indexOf(node) + 0.5) / nodes.length, NODES_RADIUS);
    const link = (kind, from, to, text) => {
        if (!nodes.includes(from) || !nodes.includes(to)) return null;
        const [x, y, toX, toY] = `${place(from)} ${place(to)}`.split(" ").map(Number);
        const length = Math.hypot(toX - x, toY - y);
        const angle = (Math.atan2(toY - y, toX - x) * 180) / Math.PI;
        // Hints run beside the cut between the same nodes, and beside those of the other direction.
        const [side, head] = kind === "hints" ? [13, "m-7 -4l7 4l-7 4"] : [0, ""];
        const upright = Math.abs(angle) > 90 ? 180 : 0;
        return s(
            "g",
            { class: kind, transform: `translate(${x} ${y}) rotate(${angle}) translate(0 ${side})` },
            s("path", { d: `M${NODE_RADIUS + 3} 0H${length - NODE_RADIUS - 3}${head}` }),
            s("text", { transform: `translate(${length * 0.42}) rotate(${upright})` }, text),
        );
    };
    const pairs = nodes.flatMap((node) => strangers(node).map((it) => [node, it].sort().join(" ")));
    return [
        [...new Set(pairs)].map((pair) => link("cut", ...pair.split(" "), "cut")),
        hintsFor().map((it) => link("hints", it.from, it.target, counted(it.hints, "hint"))),
        nodes.map((node) =>
            s(
                "g",
                { class: colourOf(node), transform: `translate(${place(node)})` },
                s("circle", { r: NODE_RADIUS, class: down.includes(node) ? "pale" : null }),
                s("text", {}, down.includes(node) ? `✕ ${node}` : node),
            ),
        ),
    ];
}

/**
 * The ring. `down` nodes are pale, and so are all but `chosen`, if there is one. `mark` is a
 * partition to point at, and `isGrouped` puts those with equal replicas side by side.
 * `pointed(partition)` is called when the pointer moves.
 */
export function circle({ down, chosen, mark, isGrouped, label, pointed }) {
    const count = cluster.ring.partitions;
    const pale = (node) => down.includes(node) || (chosen && chosen !== node);
    const targets = moving();
    const shapes = paths(isGrouped);
    const at = drawn.order.indexOf(mark);
    const moves = runs(drawn.order.map((partition) => targets.get(partition)));
    return s(
        "svg",
        {
            class: count > 512 ? "ring dense" : "ring",
            viewBox: `0 0 ${2 * CENTRE} ${2 * CENTRE}`,
            role: "img",
            "aria-label": label,
            onpointermove: (event) => pointed(partitionAt(event)),
            onpointerleave: () => pointed(null),
        },
        shapes.map(([node, shape]) =>
            s("path", { class: `${colourOf(node)}${pale(node) ? " pale" : ""}`, d: shape }),
        ),
        moves
            .filter(([node]) => node !== undefined)
            .map(([node, from, to]) =>
                s("path", {
                    class: `${colourOf(node)} moving`,
                    d: sector(from / count, to / count, FIRST_OUTER + 4, FIRST_OUTER + 10),
                }),
            ),
        mark != null &&
            s("path", {
                class: "mark",
                d: sector(at / count, (at + 1) / count, OTHERS_INNER - 4, FIRST_OUTER + 4),
            }),
        network(down),
    );
}

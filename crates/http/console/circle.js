// Draws the ring: a band for each home replica, with the partitions in the colours of their hosts.

import { areApart, cluster, colourOf, hintsFor, hosts, moving, strangers } from "./cluster.js";
import { s } from "./dom.js";
import { count as counted } from "./format.js";

const CENTRE = 200;

/** The radii between which the first replicas are drawn, and the space for the others. */
const [FIRST_OUTER, FIRST_INNER, OTHERS_OUTER, OTHERS_INNER] = [186, 164, 161, 137];

/** The radius on which the hosts are, their own radius, and how many of them fit. */
const [NODES_RADIUS, NODE_RADIUS, HOSTS_MAX] = [100, 17, 24];

/** The radius of the arcs of the zones, and that of their names. */
const [ZONES_RADIUS, ZONE_NAMES_RADIUS] = [124, 129];

/** With more hosts, the texts of the lines between them would cover each other. */
const LABELLED_MAX = 6;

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
    // In the order of the hosts, so that each host lies beside its first replicas.
    const places = new Map(hosts().flatMap(({ nodes }, at) => nodes.map((node) => [node, at])));
    const place = (node) => String(places.get(node)).padStart(4, "0");
    const [order, names] = [[...all.keys()], all.map((homes) => homes.map(place) + homes)];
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

/** The space between the nodes of a region, and between them and its frame. */
const GAP = 4;

/**
 * What is drawn inside the ring: each region as a framed block of its nodes, or else each host by
 * itself. A group has its centre, and `reach`, which is half its width and half its height.
 */
function groups() {
    const { regions = [] } = cluster.ring;
    const centre = (index, count, radius) =>
        point((index + 0.5) / count, radius)
            .split(" ")
            .map(Number);
    if (regions.length < 2) {
        const all = hosts();
        if (all.length > HOSTS_MAX) return [];
        const hasNames = all.some(({ nodes }) => nodes.length > 1);
        return all.map(({ host, nodes }, index) => ({
            host: hasNames ? host : nodes[0],
            nodes,
            at: centre(index, all.length, NODES_RADIUS),
            radius: Math.min(NODE_RADIUS, (NODES_RADIUS * 2.7) / all.length),
            columns: 1,
        }));
    }
    const [width, height] = regions.length === 2 ? [72, 124] : [66, 48];
    return regions.map(({ region, nodes }, index) => {
        const cell = (columns) =>
            Math.min(width / columns, height / Math.ceil(nodes.length / columns), 42);
        const columns = nodes.reduce((best, _, at) => (cell(at + 1) > cell(best) ? at + 1 : best), 1);
        const rows = Math.ceil(nodes.length / columns);
        return {
            region,
            nodes,
            columns,
            at: centre(regions.length - 1 - index, regions.length, regions.length === 2 ? 76 : 84),
            radius: cell(columns) * 0.4,
            reach: [columns, rows].map((cells) => (cells * cell(columns)) / 2 + GAP),
        };
    });
}

/** A line from the edge of one group to that of another, with a text beside it. */
function link(kind, from, to, texts) {
    const [[x, y], [toX, toY]] = [from.at, to.at];
    const [length, turn] = [Math.hypot(toX - x, toY - y), Math.atan2(toY - y, toX - x)];
    const edge = ({ reach, radius }) =>
        reach
            ? Math.min(reach[0] / Math.abs(Math.cos(turn)), reach[1] / Math.abs(Math.sin(turn)))
            : radius + 3;
    const angle = (turn * 180) / Math.PI;
    const head = kind === "hints" ? "m-7 -4l7 4l-7 4" : "";
    const upright = `translate(${length / 2}) rotate(${Math.abs(angle) > 90 ? 180 : 0})`;
    return s(
        "g",
        { class: kind, transform: `translate(${x} ${y}) rotate(${angle})` },
        s("path", { d: `M${edge(from)} 0H${length - edge(to)}${head}` }),
        texts.map((text, line) => s("text", { transform: upright, y: line * 18 - 9 }, text)),
    );
}

/** The one line between two groups, if connections are missing or hints wait. */
function between(one, other, hasTexts) {
    const hints = (from, to) =>
        hintsFor()
            .filter((it) => from.nodes.includes(it.from) && to.nodes.includes(it.target))
            .reduce((sum, it) => sum + it.hints, 0);
    const misses = (from, to) =>
        from.nodes.some((node) => strangers(node).some((it) => to.nodes.includes(it)));
    const [there, back] = [hints(one, other), hints(other, one)];
    const waiting = there + back > 0 ? [counted(there + back, "hint")] : [];
    if (misses(one, other) || misses(other, one)) {
        const isWhole = !one.region || areApart(one.nodes, other.nodes);
        const texts = [isWhole ? "cut" : "partly cut", ...waiting];
        return link("cut", one, other, hasTexts ? texts : []);
    }
    const ends = there >= back ? [one, other] : [other, one];
    return waiting.length > 0 && link("hints", ...ends, hasTexts ? waiting : []);
}

function block({ region, host, nodes: all, at, radius, columns, reach = [0, 0] }, down) {
    // One circle stands for all nodes of a host.
    const nodes = host ? all.slice(0, 1) : all;
    const [cell, rows] = [radius / 0.4, Math.ceil(nodes.length / columns)];
    const member = (node, index) => {
        const x = ((index % columns) - (columns - 1) / 2) * cell;
        const y = (Math.floor(index / columns) - (rows - 1) / 2) * cell;
        const isDown = (host ? all : [node]).some((it) => down.includes(it));
        const [name, scale] = [host ?? node, radius / NODE_RADIUS];
        return s(
            "g",
            { class: colourOf(node), transform: `translate(${x} ${y}) scale(${scale})` },
            s("circle", { r: NODE_RADIUS, class: isDown ? "pale" : null }),
            s("text", {}, isDown ? `✕ ${name}` : name),
        );
    };
    const [x, y] = reach;
    return s(
        "g",
        { transform: `translate(${at})` },
        region && [
            s("rect", { class: "region", x: -x, y: -y, width: 2 * x, height: 2 * y, rx: 10 }),
            s("text", { y: -y - 8 }, region),
        ],
        nodes.map(member),
    );
}

/** An arc with a name around the hosts of each zone, if there are several zones. */
function zones() {
    const all = runs(hosts().map(({ zone }) => zone));
    const arc = ([zone, ...ends]) => {
        const [from, to] = [ends[0] + 0.1, ends[1] - 0.1].map((end) => end / hosts().length);
        const [middle, large] = [(from + to) / 2, to - from > 0.5 ? 1 : 0];
        const [start, end] = [point(from, ZONES_RADIUS), point(to, ZONES_RADIUS)];
        const upright = middle * 360 + (middle > 0.25 && middle < 0.75 ? 180 : 0);
        const place = `translate(${point(middle, ZONE_NAMES_RADIUS)}) rotate(${upright})`;
        return [
            s("path", { d: `M${start}A${ZONES_RADIUS} ${ZONES_RADIUS} 0 ${large} 1 ${end}` }),
            s("text", { transform: place }, zone),
        ];
    };
    return all.length > 1 && s("g", { class: "zones" }, all.map(arc));
}

/** The hosts inside the ring, with lines for missing connections and arrows for hints. */
function network(down) {
    const all = groups();
    const hasTexts = all.length <= LABELLED_MAX;
    return [
        all[0]?.host && zones(),
        all.map((one, index) => all.slice(index + 1).map((it) => between(one, it, hasTexts))),
        all.map((group) => block(group, down)),
    ];
}

/**
 * The ring. `down` nodes are pale, and so are all but the `chosen`, if any are. `mark` is a
 * partition to point at, and `isGrouped` puts those with equal replicas side by side.
 * `pointed(partition)` is called when the pointer moves.
 */
export function circle({ down, chosen, mark, isGrouped, label, pointed }) {
    const count = cluster.ring.partitions;
    const pale = (node) => down.includes(node) || (chosen && !chosen.includes(node));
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

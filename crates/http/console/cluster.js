// The latest state of the cluster, as the gateway's events tell it.

/** How long the graphs reach back. */
export const HISTORY_MS = 5 * 60 * 1000;

/** How long a node may take to connect to the others after its start. */
const CONNECT_MS = 3000;

/**
 * `ring`, `status`, `hints`, `transfers`, `repairs` and `load` are the latest events, and
 * `playground` in `dyn dev`. `isLost` says that the gateway does not answer: all the rest is old.
 */
export const cluster = { playground: null, history: new Map(), isLost: false };

/** Takes over an event. */
export function learn(event, data) {
    // A new stream begins with the latest sample, which the page may have counted already.
    if (event === "load" && data.time_ms !== cluster.load?.time_ms) remember(data.nodes);
    cluster[event] = data;
    if (cluster.ring && cluster.status && ["ring", "status"].includes(event)) findHosts();
    if (event !== "status") return;
    // Found once, because each drawing asks about each pair of nodes.
    for (const status of data.nodes) {
        status.lost = new Set(status.peers?.filter((it) => !it.connected).map((it) => it.node));
    }
}

/** The hosts by region, zone and name, and the index of each node's host. */
const known = { hosts: [], index: new Map() };

function findHosts() {
    const pairs = cluster.status.hosts.flatMap(({ host, nodes }) => nodes.map((it) => [it, host]));
    const [names, found] = [new Map(pairs), new Map()];
    for (const { node, zone, region } of cluster.ring.members) {
        const host = names.get(node) ?? node;
        if (!found.has(host)) found.set(host, { host, zone, region, nodes: [] });
        found.get(host).nodes.push(node);
    }
    const place = ({ region, zone, host }) => [region, zone, host].join(" ");
    const { compare } = new Intl.Collator("en", { numeric: true });
    known.hosts = [...found.values()].sort((one, other) => compare(place(one), place(other)));
    known.index = new Map(known.hosts.flatMap(({ nodes }, at) => nodes.map((node) => [node, at])));
}

/** The hosts, each with its `nodes`, `zone` and `region`. A node without a host is its own. */
export const hosts = () => known.hosts;

function remember(nodes) {
    const time = Date.now();
    for (const load of nodes) {
        const samples = cluster.history.get(load.node) ?? [];
        samples.push({ time, ...load });
        while (samples[0].time < time - HISTORY_MS) samples.shift();
        cluster.history.set(load.node, samples);
    }
}

/** Whether enough is known to show the page. */
export const isKnown = () => Boolean(cluster.ring && cluster.status && cluster.problems);

/** The members of the ring, each with its own answer as `seen`. */
export function members() {
    const statuses = new Map(cluster.status.nodes.map((status) => [status.node, status]));
    return cluster.ring.members.map((member) => ({
        ...member,
        // The ring may know a new member sooner.
        seen: statuses.get(member.node) ?? { answers: false, isNew: true },
    }));
}

/** The colour of a node, which is that of its host: the class `c0` to `c7`. */
export function colourOf(node) {
    return known.index.has(node) ? `c${known.index.get(node) % 8}` : "none";
}

/** The levels of a state, the worst first. */
const LEVELS = ["bad", "fair", "good"];

/** The conditions that the gateway reports, which are those of `dyn status`. */
const CONDITIONS = {
    up: ["good", "up"],
    joining: ["fair", "joining"],
    leaving: ["fair", "leaving"],
    slow: ["fair", "slow"],
    refilling: ["fair", "refilling"],
    disk_fault: ["fair", "disk fault"],
    cut_off: ["fair", "cut off"],
    not_serving: ["bad", "does not serve"],
    never_ran: ["bad", "never ran"],
    down: ["bad", "down"],
};

/**
 * The state of a member, or of a host with its `members`, as `[level, words]`. The levels are
 * `good`, `fair` for a node that needs attention, and `bad` for one that serves no requests.
 */
export function stateOf({ node, seen, members }) {
    if (members) return worstOf(members.map(stateOf));
    // The page knows at once what `dyn dev` has done.
    const simulated = cluster.playground?.nodes.find((other) => other.node === node)?.state;
    if (simulated === "paused") return ["bad", "paused"];
    if (simulated === "stopped") return ["bad", "stopped"];
    if (seen.isNew) return ["fair", "new"];
    return CONDITIONS[seen.condition] ?? ["fair", seen.condition];
}

function worstOf(states) {
    states.sort(([one], [other]) => LEVELS.indexOf(one) - LEVELS.indexOf(other));
    const [level, words] = states[0];
    const alike = states.filter((state) => state[1] === words).length;
    return [level, alike < states.length ? `${alike} of ${states.length} ${words}` : words];
}

/**
 * The nodes that serve, and have had the time to connect to the others. A node that does not serve
 * may refuse connections although the network works, for example after a missed restore.
 */
const settled = () =>
    cluster.status.nodes.filter(({ serving, uptime_ms: up }) => serving && up > CONNECT_MS);

/** Whether `dyn dev` has cut the connection between two nodes. */
export const isCut = (one, other) =>
    Boolean(
        cluster.playground?.cuts.some(
            ({ from, to }) => (from === one && to === other) || (from === other && to === one),
        ),
    );

/**
 * The nodes that have no connection to `node`, although both serve. The nodes notice a cut after
 * some seconds. The page knows at once what `dyn dev` has cut.
 */
export function strangers(node) {
    if (!settled().some((status) => status.node === node)) return [];
    return settled()
        .filter((other) => other.lost.has(node) || isCut(node, other.node))
        .map((status) => status.node);
}

/** Whether no node of one list has a connection to a node of the other. */
export function areApart(some, others) {
    const up = (nodes) => settled().flatMap(({ node }) => (nodes.includes(node) ? [node] : []));
    const far = up(others);
    return up(some).every((node) => {
        const lost = strangers(node);
        return far.every((other) => lost.includes(other));
    });
}

/** The hints that other nodes keep for `node`, or for all nodes. */
export function hintsFor(node) {
    const rows = cluster.hints?.nodes.filter((row) => row.answers) ?? [];
    const totals = rows.flatMap((row) =>
        row.targets.map((target) => ({ from: row.node, ...target })),
    );
    return totals.filter(({ target }) => node === undefined || target === node);
}

/** The transfers in progress, each once. */
export function transfers() {
    const rows = cluster.transfers?.nodes.filter((row) => row.answers) ?? [];
    return rows.flatMap((row) => row.transfers).filter(({ state }) => state === "receiving");
}

/** The partitions that are on their way to a new replica, as a map to that node. */
export function moving() {
    const partitions = new Map();
    for (const { to, partitions: all, partitions_read: read } of transfers()) {
        const arrived = new Set(read);
        for (const partition of all) if (!arrived.has(partition)) partitions.set(partition, to);
    }
    return partitions;
}

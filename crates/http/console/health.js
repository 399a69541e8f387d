// Shows the problems that the gateway reports, which are those of `dyn diag`. It decides none.

import { cluster, hintsFor } from "./cluster.js";
import { count, number, printable, sentence } from "./format.js";

/** The severities of `dyn diag`. */
const LEVELS = { critical: "bad", warning: "fair", advice: "good" };

/** The problems with their `nodes`. Equal ones of one host, or with one remedy, count once. */
function causes() {
    const hostOf = (node) => cluster.status.hosts.find(({ nodes }) => nodes.includes(node));
    const found = [];
    for (const it of cluster.problems.problems) {
        const isSame = ({ problem, help, node }) =>
            problem === it.problem && (help === it.help || hostOf(node) === hostOf(it.node));
        const same = found.find(isSame);
        if (same) same.nodes.push(it.node);
        else found.push({ ...it, nodes: [it.node] });
    }
    return found;
}

/** The problems, worst first: `{level, title, detail, advice}`. Commands are between backquotes. */
export function problems() {
    return causes().map(({ severity, node, nodes, problem, help }) => {
        const names = nodes.length > 8 ? count(nodes.length, "node") : nodes.join(", ");
        const [title, ...rest] = printable(problem).split(": ");
        const detail = rest.length > 0 && `${sentence(rest.join(": "))}.`;
        return {
            level: LEVELS[severity],
            title: node ? `${names}: ${title}` : sentence(title),
            detail: [detail, node && backlog(nodes)].filter(Boolean).join(" "),
            advice: sentence(printable(help)),
        };
    });
}

/** Before the cluster is created, there is no ring, and this is all there is to say. */
export const UNFOUNDED = {
    level: "fair",
    title: "The cluster has not been created yet",
    detail: "Its nodes run and wait for that.",
    advice: "Name its members: `dyn cluster create --help`",
};

/** The writes that the other nodes keep for these. */
function backlog(nodes) {
    const hints = nodes.flatMap((node) => hintsFor(node)).reduce((sum, { hints }) => sum + hints, 0);
    const how = hints === 1 ? "waits as a hint" : "wait as hints";
    return hints > 0 && `${count(hints, "write")} ${how}.`;
}

/** One line about a healthy cluster. */
export function summary() {
    const rates = (cluster.load?.nodes ?? []).map((load) => load.requests_per_second);
    const rate = rates.reduce((sum, each) => sum + each, 0);
    const atRest = `Every partition has its ${count(cluster.ring.replicas, "replica")}`;
    const parts = [cluster.problems.movement ?? atRest];
    if (rates.length > 0) parts.push(`${number(rate)} requests a second`);
    return parts.join(" · ");
}

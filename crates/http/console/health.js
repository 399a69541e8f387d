// Shows the problems that the gateway reports, which are those of `dyn diag`. It decides none.

import { cluster, hintsFor, moving } from "./cluster.js";
import { count, number, printable, sentence } from "./format.js";

/** The severities of `dyn diag`. */
const LEVELS = { critical: "bad", warning: "fair", advice: "good" };

/** The problems, worst first: `{level, title, detail, advice}`. Commands are between backquotes. */
export function problems() {
    return cluster.problems.problems.map(({ severity, node, problem, help }) => {
        const [title, ...rest] = printable(problem).split(": ");
        const detail = rest.length > 0 && `${sentence(rest.join(": "))}.`;
        return {
            level: LEVELS[severity],
            title: node ? `${node}: ${title}` : sentence(title),
            detail: [detail, node && backlog(node)].filter(Boolean).join(" "),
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

/** The writes that the other nodes keep for this one. */
function backlog(node) {
    const hints = hintsFor(node).reduce((sum, { hints }) => sum + hints, 0);
    return hints > 0 && `${count(hints, "write")} ${hints === 1 ? "waits" : "wait"} as hints.`;
}

/** One line about a healthy cluster. */
export function summary() {
    const rates = (cluster.load?.nodes ?? []).map((load) => load.requests_per_second);
    const rate = rates.reduce((sum, each) => sum + each, 0);
    const moved = moving().size;
    const parts = [`Every partition has its ${count(cluster.ring.replicas, "replica")}`];
    if (moved > 0)
        parts[0] = `${count(moved, "partition")} ${moved === 1 ? "moves" : "move"} to new replicas`;
    if (rates.length > 0) parts.push(`${number(rate)} requests a second`);
    return parts.join(" · ");
}

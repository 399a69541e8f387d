#!/usr/bin/env python3
"""Shows how a process with many nodes divides the work of HTTP requests among its threads.

ops/bench/threads.py [DYN]

It starts a cluster of three nodes in one process, and one of eight nodes in another process. wrk
loads their gateways in turns: with gets, with puts that read first, and with half of each. The
table has medians of the process' CPU time for a request, and of each thread's share of that time.
"""

import argparse
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

from http_load import cpu_s, wrk
from nodes import HTTP, Nodes, binary, cluster

LOADS = {"gets": 0.0, "half and half": 0.5, "puts": 1.0}
# Threads with a smaller share under each load are left out.
SHOWN_PERCENT = 2
CPU, RATE, BUSIEST = "CPU for a request, µs", "requests a second", "busiest thread, %"
SWITCHES = "switches of threads for 100 requests"


def threads(pid: int) -> dict[str, float]:
    """The CPU time of each thread, and the switches to all. Threads of one name are numbered."""
    found, names = {SWITCHES: 0.0}, Counter[str]()
    for task in sorted(Path(f"/proc/{pid}/task").iterdir(), key=lambda task: int(task.name)):
        # A thread may end meanwhile.
        with suppress(OSError):
            name = (task / "comm").read_text().strip()
            names[name] += 1
            used_ns, _, turns = map(int, (task / "schedstat").read_text().split())
            found[f"thread {name} #{names[name]}, %"] = used_ns / 1e9
            found[SWITCHES] += turns
    return found


def figures(
    nodes: Nodes, args: argparse.Namespace, puts: float, in_flight: int
) -> dict[str, float]:
    """Runs one load."""
    pid, address = nodes.processes["n1"].pid, nodes.event("n1", "http")["http"]
    marks = []

    def mark() -> None:
        marks.append((threads(pid), cpu_s(pid)))

    requests = f"{nodes.token()} bench {args.keys} {puts}"
    cost = wrk(address, requests, args.seconds, [pid], mark, in_flight)
    (before, begun), (after, ended) = marks
    answered = (ended - begun) * 1e6 / cost.servers
    switches = 100 * (after.pop(SWITCHES) - before[SWITCHES]) / answered
    shares = {name: 100 * (after[name] - before.get(name, 0)) / (ended - begun) for name in after}
    busiest = max(shares.values())
    return {CPU: cost.servers, RATE: cost.rate, SWITCHES: switches, BUSIEST: busiest, **shares}


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path, nargs="?", help="default: DYN, or else a new build")
    parser.add_argument("--nodes", type=int, nargs=2, default=[3, 8], help="in the two processes")
    parser.add_argument("--in-flight", type=int, nargs=2, default=[64, 64], help="for each process")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--seconds", type=int, default=10, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    dyn = args.dyn or Path(binary())

    rounds: dict[tuple[int, str], list[dict[str, float]]] = defaultdict(list)
    with ExitStack() as stack:
        clusters = {n: stack.enter_context(cluster(dyn, 1, HTTP, together=n)) for n in args.nodes}
        for nodes in clusters.values():
            nodes.bench(f"--phases load --keys {args.keys}")
        for load, puts in LOADS.items():
            for _ in range(args.rounds):
                for (count, nodes), in_flight in zip(clusters.items(), args.in_flight):
                    rounds[count, load].append(figures(nodes, args, puts, in_flight))

    def middle(count: int, load: str, name: str) -> float:
        return median(one.get(name, 0) for one in rounds[count, load])

    for count in args.nodes:
        print(f"| {count} nodes in one process | {' | '.join(LOADS)} |\n|---|---:|---:|---:|")
        for name in dict.fromkeys(name for load in LOADS for name in rounds[count, load][-1]):
            row = [middle(count, load, name) for load in LOADS]
            if max(row) >= SHOWN_PERCENT:
                print(f"| {name} | {' | '.join(f'{figure:,.1f}' for figure in row)} |")
        print()
    few, many = args.nodes
    ratios = (f"{load} {middle(many, load, CPU) / middle(few, load, CPU):.2f}" for load in LOADS)
    print(f"CPU for a request with {many} nodes, compared with {few}: {'; '.join(ratios)}")


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Prints the CPU time of an idle node, and that to collect a tombstone, as the cluster grows.

ops/bench/members.py target/release/dyn --nodes 4 16 48

Each node is a process on loopback. The machine must be quiet, and needs Linux.
"""

import argparse
import json
import time
from contextlib import suppress
from pathlib import Path

from nodes import Nodes, cluster

SETTLE_S = 20
IDLE_S = 30
POLL_S = 5
COLLECT_S = 300


def cpu_s(nodes: Nodes) -> float:
    """The time that the threads of all nodes have computed. `stat` would round it to 10 ms."""
    total_ns = 0
    for process in nodes.processes.values():
        for thread in Path(f"/proc/{process.pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                total_ns += int((thread / "schedstat").read_text().split()[0])
    return total_ns / 1e9


def records(nodes: Nodes) -> int:
    """The records of all nodes. A node that does not answer counts as one."""
    rows = json.loads(nodes.run("status --json"))["nodes"]
    return sum(1 if row.get("records") is None else row["records"] for row in rows)


def idle_cores(nodes: Nodes, polls: bool) -> float:
    """The cores that all nodes use without clients. With `polls`, they also report records."""
    begun, before = time.monotonic(), cpu_s(nodes)
    for _ in range(IDLE_S // POLL_S):
        time.sleep(POLL_S)
        if polls:
            records(nodes)
    return (cpu_s(nodes) - before) / (time.monotonic() - begun)


def collection_s(nodes: Nodes, keys: int) -> tuple[float, float]:
    """The duration of the collection of tombstones, and its CPU time beyond that of idle nodes."""
    lines = (json.dumps({"key": f"k{number}", "value": "v"}) + "\n" for number in range(keys))
    (nodes.folder / "keys.jsonl").write_text("".join(lines))
    nodes.run("import keys.jsonl --bucket gone")
    nodes.run("bucket empty gone --confirm gone")
    time.sleep(POLL_S)
    idle = idle_cores(nodes, polls=True)
    begun, before = time.monotonic(), cpu_s(nodes)
    nodes.run("bucket set gone grace_ms=1000")
    while time.monotonic() < begun + COLLECT_S:
        time.sleep(POLL_S)
        if records(nodes) == 0:
            took = time.monotonic() - begun
            return took, cpu_s(nodes) - before - idle * took
    raise RuntimeError(f"tombstones are left after {COLLECT_S} s")


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path)
    parser.add_argument("--nodes", type=int, nargs="+", default=[4, 16, 48])
    parser.add_argument("--tombstones", type=int, default=10_000)
    args = parser.parse_args()
    options = "--data-dir {node} --memory-bytes 256MiB"
    print("nodes  idle node, % of a core  all nodes, µs a tombstone  collected within, s")
    for count in args.nodes:
        with cluster(args.dyn, count, options, "--partitions 512 --timeout 60s") as nodes:
            time.sleep(SETTLE_S)
            idle = idle_cores(nodes, polls=False) / count * 100
            took, used = collection_s(nodes, args.tombstones)
            each_us = used / args.tombstones * 1e6
            print(f"{count:5}  {idle:22.2f}  {each_us:25.0f}  {took:19.0f}", flush=True)


if __name__ == "__main__":
    main()

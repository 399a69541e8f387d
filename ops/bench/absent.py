#!/usr/bin/env python3
"""Writes values with a lifetime while one of three nodes is down, and prints the disk use.

ops/bench/absent.py target/release/dyn --keys 1000000
"""

import argparse
import json
import time
from pathlib import Path

from expiry import disk_mb
from nodes import Nodes, cluster

RUNNING = ("n1", "n2")
PERIOD_S = 15
# After the last expiry: the margin of a minute, a pass, and the beginning of a sweep.
WAIT_S = 120
# The measurement ends when the disks have not changed for this long, or at the limit.
STEADY_S = 75
LIMIT_S = 1800


def enable_resilience(nodes: Nodes) -> None:
    """Enables the feature, if the binary knows it and the founding has left it off."""
    for state in json.loads(nodes.run("cluster features --json"))["features"]:
        if state["feature"] == "resilience" and state["state"] != "on":
            nodes.run("cluster enable resilience")


def watch_disks(nodes: Nodes, wait_s: int) -> list[float]:
    """Prints the disk use until it is steady, at least for `wait_s`. Returns the last sizes."""
    begun = changed = time.monotonic()
    sizes: list[float] = []
    print("seconds  " + "  ".join(f"MB on {node}" for node in RUNNING))
    while True:
        now, before = time.monotonic(), sum(sizes)
        sizes = [disk_mb(nodes.folder / node) for node in RUNNING]
        print(f"{now - begun:7.0f}  " + "  ".join(f"{size:8.0f}" for size in sizes), flush=True)
        if abs(sum(sizes) - before) >= 1:
            changed = now
        if now - begun >= LIMIT_S or (now - begun >= wait_s and now - changed >= STEADY_S):
            return sizes
        time.sleep(PERIOD_S)


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--in-flight", type=int, default=16)
    parser.add_argument("--value-bytes", type=int, default=1024)
    parser.add_argument("--ttl-s", type=int, default=30)
    args = parser.parse_args()
    with cluster(args.dyn, 3, "--data-dir {node} --memory-bytes 536870912") as nodes:
        enable_resilience(nodes)
        nodes.run(f"bucket set sessions ttl={args.ttl_s}s")
        nodes.kill("n3")
        words = f"--keys {args.keys} --in-flight {args.in_flight} --value-bytes {args.value_bytes}"
        print(nodes.bench(f"--bucket sessions --phases load {words}"))
        sizes = watch_disks(nodes, args.ttl_s + WAIT_S)
        print(nodes.run("diag", (0, 7)))
        print(f"{args.keys} expired values: {sum(sizes):.0f} MB on both disks together")


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Compares the changes of one busy map, and of one counter, with puts.

ops/bench/counters.py target/release/dyn

It starts a temporary cluster of three nodes. One writer assigns in a map of 20 fields that has had
many changes, and is compared with a put that reads first. Then 64 writers add to one counter, and
are compared with their puts on many keys.
"""

import argparse
from pathlib import Path
from typing import Any

from nodes import Nodes, cluster


def measure(nodes: Nodes, options: str) -> Any:
    """Runs one phase, in which no request may fail."""
    phase = nodes.bench(f"--value-bytes 16 {options}")
    if phase["errors"]:
        raise RuntimeError(f"{phase['errors']} requests failed: {phase['first_error']}")
    return phase


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path)
    parser.add_argument("--changes", type=int, default=100_000, help="before the map is measured")
    parser.add_argument("--keys", type=int, default=100_000, help="for the puts")
    parser.add_argument("--seconds", type=float, default=15, help="of each measurement")
    args = parser.parse_args()
    with cluster(args.dyn, 3) as nodes:
        timed = f"--keys {args.keys} --seconds {args.seconds}"
        puts = measure(nodes, f"--phases load --in-flight 64 {timed}")["ops_per_s"]
        counts = measure(nodes, f"--phases count --in-flight 64 {timed}")["ops_per_s"]
        print(f"64 writers: {counts:.0f} additions and {puts:.0f} puts a second", end="")
        print(f", ratio {counts / puts:.2f}", flush=True)

        alone, changes = f"--in-flight 1 {timed}", 0
        while changes < args.changes:
            changes += measure(nodes, f"--phases assign {alone}")["ops"]
        assign_us = measure(nodes, f"--phases assign {alone}")["latency_us"]["change"]["mean"]
        put_us = measure(nodes, f"--phases f {alone}")["latency_us"]["rmw"]["mean"]
        print(f"1 writer, after {changes} changes: {assign_us:.0f} us for an assignment", end="")
        print(f" and {put_us:.0f} us for a put that reads first, ratio {assign_us / put_us:.2f}")


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Writes new keys with a lifetime without a pause, and prints the disk use of one node.

ops/bench/expiry.py target/release/dyn
"""

import argparse
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from nodes import Nodes, cluster

PERIOD_S = 30


def metric(nodes: Nodes, name: str) -> int:
    """A counter of the node n1."""
    lines = nodes.run("metrics n1").splitlines()
    return next(int(line.split()[-1]) for line in lines if line.startswith(f"dynkv_{name}_total"))


def disk_mb(folder: Path) -> float:
    """The space that the files below `folder` take."""
    blocks = 0
    for path in folder.rglob("*"):
        try:
            blocks += path.stat().st_blocks
        except FileNotFoundError:
            continue
    return blocks * 512 / 1e6


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--keys", type=int, default=2_000_000)
    parser.add_argument("--in-flight", type=int, default=4)
    parser.add_argument("--value-bytes", type=int, default=1024)
    parser.add_argument("--ttl", default="30s")
    args = parser.parse_args()
    options = "--data-dir {node} --memory-bytes 536870912"
    with cluster(args.dyn, args.nodes, options) as nodes, ThreadPoolExecutor(1) as pool:
        nodes.run(f"bucket set sessions ttl={args.ttl}")
        words = f"--keys {args.keys} --in-flight {args.in_flight} --value-bytes {args.value_bytes}"
        load = pool.submit(nodes.bench, f"--bucket sessions --phases load {words}")
        begun = time.monotonic()
        print("seconds  keys removed  MB on disk")
        while not load.done():
            wait([load], PERIOD_S)
            removed, size = metric(nodes, "tombstones_dropped"), disk_mb(nodes.folder / "n1")
            print(f"{time.monotonic() - begun:7.0f}  {removed:12}  {size:10.0f}", flush=True)
        print(load.result())


if __name__ == "__main__":
    main()

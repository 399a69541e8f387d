#!/usr/bin/env python3
"""Measures the latency of requests on three nodes during a backup, a repair and a join.

ops/bench/events.py [DYN]

Half of the requests are gets, and half are a get followed by a put. They start at a fixed rate. The
table has the medians of several windows, and the highest p99.9 of any window.
"""

import argparse
import json
import shutil
import sys
import time
from collections.abc import Callable
from pathlib import Path
from random import randrange
from statistics import median

from nodes import Nodes, binary, cluster

EVENT_MAX_S = 3600


def measure(nodes: Nodes, args: argparse.Namespace, name: str, lasts: Callable[[], bool]) -> None:
    """Prints the row of an event. The event ends at the earliest within the last window."""
    words = f"--phases f --keys {args.keys} --popularity uniform --in-flight 1000"
    words += f" --rate {args.rate} --seconds {args.seconds}"
    windows = []
    for _ in range(args.windows):
        windows.append(nodes.bench(f"{words} --seed {randrange(1 << 32)}"))
        if not lasts():
            break
    cells = [name, str(len(windows))]
    for request in sorted(windows[0]["latency_us"]):
        times = [window["latency_us"][request] for window in windows]
        figures = [median(it[rank] for it in times) for rank in ("p50", "p99", "p999")]
        figures.append(max(it["p999"] for it in times))
        cells.append(f"{request}: " + "; ".join(f"{us / 1000:.1f}" for us in figures))
    failed = sum(window["errors"] + window["absent"] for window in windows)
    print(f"| {' | '.join(cells)} | {failed} |", flush=True)


def finish(lasts: Callable[[], bool]) -> None:
    """Waits for the end of an event, which is faster without requests."""
    give_up = time.monotonic() + EVENT_MAX_S
    while lasts():
        if time.monotonic() > give_up:
            sys.exit(f"the event has not ended within {EVENT_MAX_S} s")
        time.sleep(1)


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path, nargs="?", help="default: DYN, or else a new build")
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--rate", type=int, default=1000, help="requests per second")
    parser.add_argument("--seconds", type=int, default=4, help="of each window")
    parser.add_argument("--windows", type=int, default=5, help="the most for each event")
    args = parser.parse_args()
    if args.windows < 1:
        parser.error("--windows must be at least 1")

    def backs_up() -> bool:
        if code := nodes.processes["backup"].poll():
            sys.exit(f"the backup has ended with exit code {code}")
        return code is None

    def repairs() -> bool:
        status = json.loads(nodes.run("status --json", (0, 5)))
        return any((node.get("records") or 0) < args.keys for node in status["nodes"])

    def moves() -> bool:
        return not nodes.run("transfers", (0, 5)).startswith("nothing moves")

    with cluster(args.dyn or Path(binary()), 3) as nodes:
        nodes.bench(f"--phases load --keys {args.keys}")
        times = "p50; p99; p99.9; highest p99.9, in ms"
        print(f"| event | windows | {times} | {times} | failed or absent |\n" + "|---" * 5 + "|")
        measure(nodes, args, "none", lambda: True)

        nodes.spawn("backup", "snapshot backup --to backups --cluster admin.toml")
        measure(nodes, args, "backup", backs_up)
        finish(backs_up)

        nodes.kill("n3")
        shutil.rmtree(nodes.folder / "n3")
        nodes.start("n3")
        nodes.event("n3", "serving")
        measure(nodes, args, "repair of an empty disk", repairs)
        finish(repairs)

        nodes.start("n4", "--join")
        nodes.event("n4", "serving")
        measure(nodes, args, "join of a fourth node", moves)


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Prints the results of compare.sh as Markdown: table.py FOLDER.

Each file FOLDER/*.rounds has the name of a side in its first line, and then a line for each round.
"""

import json
import sys
from pathlib import Path
from statistics import median
from typing import Any

PHASES = {"load": "load (puts)", "a": "half gets, half puts", "c": "gets"}
SHARES = {"p50": "p50", "p99": "p99", "p999": "p99.9"}
NOTES = """\
Figures are medians of the rounds. "Load busy" is the share of one core that the load generator
uses: far below 100 %, the generator is not the limit. Memory is of all three nodes together.
The traffic of dynkv is always encrypted, and that of the others only in the row with TLS. At the
Redis port and over HTTP, a put reads its key first.

| | a put is acknowledged by | a get is answered by |
|---|---|---|
| dynkv, dw 1 | 2 of 3 nodes, 1 of them fsynced | 2 of 3 nodes |
| dynkv, dw 2, the default | 2 of 3 nodes, both fsynced | the same |
| etcd | a majority, fsynced (Raft) | the leader, after asking a majority |
| Valkey or Redis, fsync everysec | 2 of 3 nodes, in memory | the primary alone |
| Valkey or Redis, fsync always | 2 of 3 nodes, fsynced on the primary | the same |"""


def row(name: str, rounds: list[Any], kinds: list[str], etcd_rate: float) -> str:
    """The line of one side in the table of one phase."""
    rates = [one["ops_per_s"] for one in rounds]
    cpu = {of: median(one["cpu_us_per_op"][of] for one in rounds) for of in ("nodes", "client")}
    busy = median(one["cpu_us_per_op"]["client"] * one["ops_per_s"] / 1e6 for one in rounds)
    cells = [name, f"{median(rates):,.0f}", f"{min(rates):,.0f} to {max(rates):,.0f}"]
    cells += [f"{median(rates) / etcd_rate:.2f}", f"{cpu['nodes']:.0f} µs"]
    cells += [f"{cpu['client']:.1f} µs", f"{busy * 100:.0f} %"]
    for kind in kinds:
        for share in SHARES:
            cells.append(f"{median(one['latency_us'][kind][share] for one in rounds) / 1e3:.2f} ms")
    cells.append(f"{median(one['rss_bytes'] for one in rounds) / 2**20:.0f} MiB")
    cells.append(str(sum(one["errors"] for one in rounds)))
    return f"| {' | '.join(cells)} |"


def main() -> None:
    """Prints a table for each phase."""
    sides = {}
    for path in sorted(Path(sys.argv[1]).glob("*.rounds")):
        name, *lines = path.read_text().splitlines()
        if lines:
            sides[name] = [phase for line in lines for phase in json.loads(line)["phases"]]
    if "etcd" not in sides:
        sys.exit(f"{sys.argv[1]} has no round of etcd to compare with")
    for phase, title in PHASES.items():
        results = {name: [it for it in of if it["name"] == phase] for name, of in sides.items()}
        kinds = sorted(results["etcd"][0]["latency_us"])
        columns = [title, "ops/s", "range", "to etcd", "servers' CPU", "load's CPU", "load busy"]
        columns += [f"{kind} {share}" for kind in kinds for share in SHARES.values()]
        columns += ["memory", "errors"]
        print(f"| {' | '.join(columns)} |\n|---|" + "---:|" * (len(columns) - 1))
        etcd_rate = median(one["ops_per_s"] for one in results["etcd"])
        for name, rounds in results.items():
            print(row(name, rounds, kinds, etcd_rate))
        print()
    print(NOTES)


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Runs sessions, a cache and a queue whose keys turn over many times, and prints their costs.

ops/bench/aging.py target/release/dyn [--regions]

The number of live keys stays the same. A turnover stands for a session's 30 minutes, and the grace
period of two minutes shrinks alike. Each row has the means of the last two of five turnovers, for
one node. CPU times are those of all nodes together, with HTTPS. --regions needs what regions.py
needs, and runs six nodes in two regions.
"""

import argparse
import http.client
import json
import os
import ssl
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import regions
from nodes import HTTP, Nodes, cluster

TURNOVERS_PER_ROW = 5
TICK_S = 0.1
#: New keys in each tick, by bucket.
NEW_KEYS = {"sessions": 20, "cache": 20, "queue": 10}
IDLE_S = 30
GONE_WITHIN_S = 300
GOAL = 1.5
#: As the manual advises. Without a limit, the caches of a node take many minutes to fill.
MEMORY_BYTES = 512 * 1024 * 1024

Row = dict[str, float]


def disk_mb(folder: Path) -> float:
    """The space that the files below `folder` take."""
    blocks = 0
    for path in folder.rglob("*"):
        try:
            blocks += path.stat().st_blocks
        except FileNotFoundError:
            continue
    return blocks * 512 / 1e6


@dataclass
class Site:
    """A running cluster, in which each node has all keys."""

    dyn: Callable[[str], str]
    connect: Callable[[], http.client.HTTPSConnection]
    token: str
    pids: list[int]
    folder: Path

    def cpu_us(self) -> float:
        """The CPU time of all nodes, with that of ended threads."""
        # The clock of a process has this id on Linux.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids) * 1e6

    def buckets(self) -> Any:
        """The sizes of the buckets."""
        return {size["bucket"]: size for size in json.loads(self.dyn("bucket list --json"))}

    def records(self) -> int:
        """The records of the first node, also those of dead keys."""
        return int(json.loads(self.dyn("status --json"))["nodes"][0]["records"])

    def sizes(self) -> Row:
        """The space that the first node takes."""
        live = sum(size["keys"] for size in self.buckets().values())
        pages = int(Path(f"/proc/{self.pids[0]}/statm").read_text().split()[1])
        return {
            "live keys": live,
            "garbage keys": self.records() - live,
            "disk MB": disk_mb(self.folder),
            "memory MB": pages * os.sysconf("SC_PAGESIZE") / 1e6,
        }


class Load:
    """The three applications, on one connection."""

    def __init__(self, site: Site, turnover_s: int, value_bytes: int) -> None:
        self.site = site
        self.connection = site.connect()
        self.turnover_s = turnover_s
        self.value_bytes = value_bytes
        self.ticks = 0

    def send(self, method: str, path: str, body: str | None = None) -> bytes:
        """Sends a request that must succeed, or find no key."""
        self.connection.request(method, path, body, {"Authorization": f"Bearer {self.site.token}"})
        response = self.connection.getresponse()
        answer = response.read()
        errors = [line for line in answer.splitlines() if b'"error":' in line]
        errors = [line for line in errors if b'"code":"absent"' not in line]
        if errors or response.status >= 400 and response.status != 404:
            raise RuntimeError(f"{method} {path}: {errors[0] if errors else answer!r}")
        return answer

    def keys(self, bucket: str, tick: int) -> list[str]:
        """The keys that a tick writes. Jobs are in order, and other keys are scattered."""
        numbers = range(tick * NEW_KEYS[bucket], (tick + 1) * NEW_KEYS[bucket]) if tick >= 0 else []
        factor = 1 if bucket == "queue" else 0x9E3779B97F4A7C15
        return [f"{number * factor % 2**64:032x}" for number in numbers]

    def tick(self, writes: bool = True) -> None:
        """Writes new keys, logs a fifth of the sessions out, and deletes the oldest jobs."""
        life = round(self.turnover_s / TICK_S)
        lines: list[dict[str, object]] = []
        for bucket in NEW_KEYS if writes else []:
            ttl = {"ttl": f"{self.turnover_s}s"} if bucket == "cache" else {}
            for key in self.keys(bucket, self.ticks):
                value = os.urandom(self.value_bytes // 2).hex()
                put = {"op": "put", "bucket": bucket, "key": key, "value": value, "blind": True}
                lines.append(put | ttl)
        logouts = self.keys("sessions", self.ticks - life // 2)[::5] if writes else []
        lines += [{"op": "delete", "bucket": "sessions", "key": key} for key in logouts]
        jobs = self.keys("queue", self.ticks - life)
        lines += [{"op": "delete", "bucket": "queue", "key": key} for key in jobs]
        self.send("POST", "/v1/batch", "".join(json.dumps(line) + "\n" for line in lines))
        self.ticks += 1

    def run(self, seconds: float, writes: bool = True) -> None:
        """Runs the ticks of this time."""
        begun = time.monotonic()
        for number in range(round(seconds / TICK_S)):
            time.sleep(max(0.0, begun + number * TICK_S - time.monotonic()))
            self.tick(writes)

    def cost_us(self, times: int, method: str, path: str, body: str | None = None) -> float:
        """The CPU time of a request."""
        before = self.site.cpu_us()
        for _ in range(times):
            self.send(method, path, body)
        return (self.site.cpu_us() - before) / times

    def listings(self) -> Row:
        """The cost of the first keys of each bucket."""
        paths = {name: f"/v1/kv/{name}?ordered&limit=10" for name in NEW_KEYS}
        return {f"list {name} us": self.cost_us(3, "GET", path) for name, path in paths.items()}

    def costs(self) -> Row:
        """The cost of each kind of request."""
        path = f"/v1/kv/sessions/{self.keys('sessions', self.ticks - 1)[1]}"
        return {
            "get us": self.cost_us(20, "GET", path),
            "put us": self.cost_us(10, "PUT", path, "v" * self.value_bytes),
        } | self.listings()


def summary(rows: list[Row], center: Callable[[list[float]], float]) -> Row:
    """One number for each column."""
    return {name: center([row[name] for row in rows]) for name in rows[0]}


def period(load: Load) -> Row:
    """Runs five turnovers. Costs are medians, because background work disturbs single samples."""
    load.run((TURNOVERS_PER_ROW - 2) * load.turnover_s)
    sizes, costs = [], []
    for _ in range(20):
        load.run(load.turnover_s / 10)
        sizes.append(load.site.sizes())
        costs.append(load.costs())
    return summary(sizes, statistics.fmean) | summary(costs, statistics.median)


def at_rest(load: Load) -> Row:
    """The costs of a cluster without keys."""
    load.connection = load.site.connect()
    listings = summary([load.listings() for _ in range(15)], statistics.median)
    before = load.site.cpu_us()
    time.sleep(IDLE_S)
    load.connection = load.site.connect()
    return listings | {"idle us/s": (load.site.cpu_us() - before) / IDLE_S}


def show(label: object, row: Row, digits: int = 0, has_header: bool = False) -> None:
    """Prints a row of a table."""
    if has_header:
        print(f"\n{'':9}", *row, sep="  ")
    cells = (f"{value:{len(name)}.{digits}f}" for name, value in row.items())
    print(f"{label!s:>9}", *cells, sep="  ", flush=True)


def ratios(first: Row, later: Row) -> Row:
    """Each figure as a multiple of the first one."""
    return {name: later[name] / first[name] for name in first}


def measure(site: Site, args: argparse.Namespace) -> None:
    """Prints the costs over time, and those after all keys have gone."""
    grace = f"grace_ms={args.turnover_s * 1000 * 2 // 30}"
    quorum = "quorum=local" if args.regions else ""
    site.dyn(f"bucket set sessions ttl={args.turnover_s}s delete_wins=true {grace} {quorum}")
    site.dyn(f"bucket set cache {grace} {quorum}")
    site.dyn(f"bucket set queue {grace} {quorum}")
    load = Load(site, args.turnover_s, args.value_bytes)
    new = at_rest(load)
    rows: list[Row] = []
    for turnovers in range(TURNOVERS_PER_ROW, args.turnovers + 1, TURNOVERS_PER_ROW):
        rows.append(period(load))
        show(turnovers, rows[-1], has_header=len(rows) == 1)
    show("ratio", ratios(rows[0], rows[-1]), digits=2)
    print(f"The goal for each ratio is at most {GOAL}.")
    load.run(args.turnover_s, writes=False)
    if regions.until(lambda: site.records() == 0, GONE_WITHIN_S) is None:
        print(f"{site.records()} records are left.")
    time.sleep(IDLE_S)
    emptied = at_rest(load)
    show("new", new, has_header=True)
    show("emptied", emptied)
    show("ratio", ratios(new, emptied), digits=2)


def site_of(nodes: Nodes) -> Site:
    """The site of nodes on loopback, which have gateways."""
    address = nodes.event("n1", "http")["http"]
    tls = ssl.create_default_context(cafile=nodes.folder / "ca/ca.pem")
    return Site(
        dyn=lambda words: nodes.run(words, (0, 7)),
        connect=lambda: http.client.HTTPSConnection(address, context=tls, timeout=60),
        token=nodes.token(),
        pids=[process.pid for process in nodes.processes.values()],
        folder=nodes.folder / "n1",
    )


@contextmanager
def two_regions(dyn: Path, limit_s: int) -> Iterator[Site]:
    """Three nodes in each of two regions that are 80 ms apart."""
    regions.isolate(str(dyn), limit_s)
    network = regions.Network()
    network.links.far_ms = 80
    nodes = regions.Cluster(network, "2x3:6")
    nodes.name_regions()
    yield Site(
        dyn=lambda words: nodes.dyn(words).stdout,
        connect=lambda: regions.Gateway(nodes, "a1").connection,
        token=nodes.token,
        pids=[process.pid for process in nodes.processes.values()],
        folder=Path("a1/data"),
    )
    nodes.end()


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path)
    parser.add_argument("--regions", action="store_true")
    parser.add_argument("--turnovers", type=int, default=50)
    parser.add_argument("--turnover-s", type=int, default=20)
    parser.add_argument("--value-bytes", type=int, default=4096)
    args = parser.parse_args()
    if args.turnovers < TURNOVERS_PER_ROW or args.turnover_s < 1:
        parser.error(f"give at least {TURNOVERS_PER_ROW} turnovers of at least a second")
    if args.regions:
        limit_s = 3 * args.turnovers * args.turnover_s + 2 * GONE_WITHIN_S
        with two_regions(args.dyn, limit_s) as site:
            measure(site, args)
    else:
        with cluster(args.dyn, 3, f"{HTTP} --memory-bytes {MEMORY_BYTES}") as nodes:
            measure(site_of(nodes), args)


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Measures single costs of deleted and expired keys, each in a new cluster of three nodes.

ops/bench/dead_keys.py target/release/dyn queue erase

The part `regions` needs what regions.py needs, and must be the only part.
"""

import argparse
import json
import os
import socket
import ssl
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

from aging import Load, Site, site_of, two_regions
from nodes import HTTP, Nodes, cluster
from regions import until

WAIT_S = 900


def fill(site: Site, bucket: str, keys: int, value_bytes: int = 16) -> None:
    """Writes keys of 16 bytes."""
    words = f"--bucket {bucket} --phases load --keys {keys} --value-bytes {value_bytes}"
    site.dyn(f"bench --warm-up 0 --in-flight 256 {words}")


def empty(site: Site, bucket: str) -> None:
    """Leaves a tombstone for each key."""
    site.dyn(f"bucket empty {bucket} --confirm {bucket} --concurrency 256")


def batch(site: Site, lines: list[dict[str, object]]) -> None:
    """Runs operations through the gateway."""
    load = Load(site, 1, 0)
    for at in range(0, len(lines), 500):
        load.send("POST", "/v1/batch", "".join(json.dumps(it) + "\n" for it in lines[at:][:500]))


def collect_all(site: Site, bucket: str, keys: int) -> float:
    """Ends the grace period. Returns the seconds from the first removal until `keys` have gone."""
    load = Load(site, 1, 0)

    def removed() -> int:
        lines = load.send("GET", "/metrics").decode().splitlines()
        return next(int(it.split()[-1]) for it in lines if it.startswith("dynkv_tombstones_drop"))

    before = removed()
    site.dyn(f"bucket set {bucket} grace_ms=0")
    until(lambda: removed() > before, WAIT_S)
    seconds = until(lambda: removed() >= before + keys, WAIT_S)
    if seconds is None:
        raise RuntimeError(f"{site.records()} records are left")
    return seconds


def mixed(site: Site, more: str) -> Any:
    """Runs gets and puts on the bucket `live`."""
    words = f"bench --json --warm-up 0 --bucket live --phases a --keys 2000 {more}"
    return json.loads(site.dyn(words))["phases"][0]


def collection(site: Site) -> Iterator[str]:
    """The rate of collection beside a quiet client, and the tail beside one at half load."""
    fill(site, "live", 2000)
    half = round(mixed(site, "--seconds 3")["ops_per_s"] / 2)
    for keys, rate in (16_000, 5), (32_000, half):
        fill(site, f"dead{keys}", keys)
        empty(site, f"dead{keys}")
        before = mixed(site, f"--rate {rate} --seconds 5")
        with ThreadPoolExecutor(1) as pool:
            during = pool.submit(mixed, site, f"--rate {rate} --seconds 12")
            time.sleep(1)
            seconds = collect_all(site, f"dead{keys}", keys)
        tails = [it["latency_us"]["put"]["p99"] / 1000 for it in (before, during.result())]
        yield (
            f"beside {rate} requests a second, {keys / seconds:.0f} keys a second go;"
            f" p99 of puts: {tails[0]:.1f} ms before, {tails[1]:.1f} ms meanwhile"
        )


def full_load(nodes: Nodes) -> Iterator[str]:
    """Two clients write and delete keys as fast as they can."""
    site = site_of(nodes)
    site.dyn("bucket set b grace_ms=1000")
    end = time.monotonic() + 60

    def churn(client: int) -> int:
        count = 0
        while time.monotonic() < end:
            names = (f"{client}-{count + it}" for it in range(500))
            keys: list[dict[str, object]] = [{"bucket": "b", "key": name} for name in names]
            puts = [it | {"op": "put", "value": "v", "blind": True} for it in keys]
            batch(site, puts + [{**it, "op": "delete"} for it in keys])
            count += len(keys)
        return count

    with ThreadPoolExecutor(2) as pool:
        counts, waiting = pool.map(churn, range(2)), []
        for _ in range(6):
            time.sleep(10)
            waiting.append(site.records())
    yield f"{sum(counts) / 60:.0f} deletes a second; records after each 10 s: {waiting}"


class Port:
    """A connection to the Redis port, for the bucket `b`."""

    def __init__(self, nodes: Nodes) -> None:
        host, port = nodes.event("n1", "redis")["redis"].split(":")
        tls = ssl.create_default_context(cafile=nodes.folder / "ca/ca.pem")
        connection = socket.create_connection((host, int(port)), 60)
        self.stream = tls.wrap_socket(connection, server_hostname=host).makefile("rwb")
        self.call("AUTH", "b", nodes.token())

    def call(self, *words: str) -> Any:
        """Sends a command, and returns its reply. An error is returned as text."""
        parts = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        self.stream.write(f"*{len(words)}\r\n{parts}".encode())
        self.stream.flush()
        return self.reply()

    def reply(self) -> Any:
        """Reads a reply without line breaks in its strings."""
        line = self.stream.readline().decode().strip()
        if line[0] == "*":
            return [self.reply() for _ in range(int(line[1:]))]
        return self.stream.readline().decode().strip() if line[0] == "$" else line[1:]


def flush(nodes: Nodes) -> Iterator[str]:
    """FLUSHDB of 500,000 keys, and listings behind a million tombstones."""
    site = site_of(nodes)
    site.dyn("bucket set b delete_wins=true")
    fill(site, "b", 500_000)
    port, left = Port(nodes), [500_000]
    while (reply := port.call("FLUSHDB")) != "OK" and len(left) < 200:
        left.append(site.buckets()["b"]["keys"])
    left.append(site.buckets()["b"]["keys"])
    yield f"FLUSHDB ends with {reply}; its calls delete {[a - b for a, b in pairwise(left)]}"
    fill(site, "b", 1_000_000)
    empty(site, "b")
    port = Port(nodes)
    port.call("SET", "z", "v")
    begun, cursor, found, calls = time.monotonic(), "0", [], 0
    while calls == 0 or cursor != "0":
        cursor, keys = port.call("SCAN", cursor)
        found += keys
        calls += 1
    yield f"SCAN finds {found} with {calls} calls in {time.monotonic() - begun:.1f} s"
    listings: dict[str, Callable[[], object]] = {
        "dyn ls": lambda: site.dyn("ls b"),
        "dyn ls --ordered": lambda: site.dyn("ls b --ordered"),
        "HTTP": lambda: Load(site, 1, 0).send("GET", "/v1/kv/b"),
        "FLUSHDB": lambda: Port(nodes).call("FLUSHDB"),
    }
    for name, listing in listings.items():
        begun = time.monotonic()
        yield f"{name} gives {listing()!r} in {time.monotonic() - begun:.1f} s"
    yield site.dyn("diag")


def queue(nodes: Nodes) -> Iterator[str]:
    """A worker asks for the first key of a queue that has had 40,000 jobs."""
    site = site_of(nodes)

    def costs_ms() -> list[float]:
        load, found = Load(site, 1, 0), []
        for _ in range(60):
            found.append(load.cost_us(1, "GET", "/v1/kv/b?ordered&limit=1") / 1000)
            time.sleep(0.1)
        return found

    batch(site, [{"op": "put", "bucket": "b", "key": "z", "value": "v"}])
    yield f"new: {statistics.median(costs_ms()):.1f} ms of CPU time"
    fill(site, "b", 40_000)
    site.dyn("bucket empty b --confirm b --prefix user --concurrency 256")
    yield f"with the tombstones: {statistics.median(costs_ms()):.1f} ms"
    collect_all(site, "b", 40_000)
    costs = costs_ms()
    yield f"collected: {costs[0]:.1f} ms at first, {statistics.median(costs):.1f} ms as a median"


def outage(nodes: Nodes) -> Iterator[str]:
    """Sessions with keys of 32 bytes expire or log out while a node is down."""
    site = site_of(nodes)
    site.dyn("bucket set b ttl=30s delete_wins=true grace_ms=2m")
    nodes.kill("n3")

    def stored() -> list[int]:
        rows = json.loads(nodes.run("status --json", (0, 5, 7)))["nodes"]
        return [row["live_bytes"] for row in rows if row["answers"]]

    count = 100_000
    keys = [{"bucket": "b", "key": os.urandom(16).hex()} for _ in range(count)]
    batch(site, [{**it, "op": "put", "value": "v" * 1000, "blind": True} for it in keys])
    yield f"live: {[it // count for it in stored()]} bytes of records and hints for each key"
    time.sleep(135)
    yield f"expired: {[it // count for it in stored()]} bytes for each key"
    yield nodes.run("diag", (0, 7))
    nodes.run("compact", (5,))
    files = [sum(it.stat().st_size for it in tables(nodes, node)) for node in ("n1", "n2")]
    yield f"in tables and blob files: {[it // count for it in files]} bytes for each key"
    nodes.start("n3")
    yield f"all gone {until(lambda: site.records() == 0, WAIT_S):.0f} s after the node's return"


def tables(nodes: Nodes, node: str) -> list[Path]:
    """The files of a node's key spaces."""
    return [it for it in (nodes.folder / node).glob("**/keyspaces/**/*") if it.is_file()]


def read_all(folder: Path) -> bytes:
    """The bytes of all files below a folder, of which a merge may delete some meanwhile."""
    contents = []
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError):
            contents.append(path.read_bytes())
    return b"".join(contents)


def erase(nodes: Nodes) -> Iterator[str]:
    """300 of 30,000 values are deleted and collected. Then `dyn compact` runs beside clients."""
    site = site_of(nodes)
    marks = [f"{'secret' if it % 100 == 0 else 'public'}-{it:05}" for it in range(30_000)]
    keys = [{"bucket": "b", "key": mark} for mark in marks]
    values = (it["key"] + os.urandom(at // 100 % 2 * 500 + 50).hex() for at, it in enumerate(keys))
    batch(site, [{**it, "op": "put", "value": value} for it, value in zip(keys, values)])
    batch(site, [{**it, "op": "delete"} for it in keys[::100]])
    collect_all(site, "b", 300)
    fill(site, "live", 2000)

    def found() -> list[int]:
        contents = (read_all(nodes.folder / node) for node in nodes.listens)
        return [sum(mark.encode() in it for mark in marks[::100]) for it in contents]

    yield f"keys or values in the files of each node: {found()}"
    before = mixed(site, "--rate 1000 --seconds 5")
    with ThreadPoolExecutor(1) as pool:
        during = pool.submit(mixed, site, "--rate 1000 --seconds 5")
        begun = time.monotonic()
        yield site.dyn("compact") + f"after {time.monotonic() - begun:.1f} s"
    tails = [it["latency_us"]["put"]["p99"] / 1000 for it in (before, during.result())]
    yield f"p99 of puts: {tails[0]:.1f} ms before, {tails[1]:.1f} ms meanwhile"
    yield f"keys or values in the files of each node: {found()}"
    yield f"live keys: {site.buckets()['b']['keys']}"


def tenants(nodes: Nodes) -> Iterator[str]:
    """100 buckets get a quota and a ttl, and are dropped."""

    def bytes_of_a_get() -> float:
        def count() -> int:
            return int(Path("/sys/class/net/lo/statistics/rx_bytes").read_text())

        samples = []
        for _ in range(21):
            before = count()
            nodes.run("get b/k")
            samples.append(count() - before)
        return statistics.median(samples)

    batch(site_of(nodes), [{"op": "put", "bucket": "b", "key": "k", "value": "v"}])
    before = bytes_of_a_get()
    for _ in range(100):
        name = f"tenant-{os.urandom(4).hex()}"
        nodes.run(f"bucket set {name} ttl=1h --quota 10MiB")
        nodes.run(f"bucket drop {name} --confirm {name}")
    yield f"{(bytes_of_a_get() - before) / 100:.0f} bytes on loopback for each, in a `dyn get`"


PARTS: dict[str, Callable[[Nodes], Iterator[str]]] = {
    "collection": lambda nodes: collection(site_of(nodes)),
    "full-load": full_load,
    "flush": flush,
    "queue": queue,
    "outage": outage,
    "erase": erase,
    "tenants": tenants,
}


def main() -> None:
    """Runs the parts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path)
    parser.add_argument("parts", nargs="+", choices=[*PARTS, "regions"])
    args = parser.parse_args()
    if args.parts == ["regions"]:
        with two_regions(args.dyn, WAIT_S) as site:
            print(*collection(site), sep="\n")
        return
    if "regions" in args.parts:
        parser.error("run the part regions by itself")
    for part in args.parts:
        with cluster(args.dyn, 3, f"{HTTP} --redis 127.0.0.1:0") as nodes:
            for line in PARTS[part](nodes):
                print(f"{part}: {line}", flush=True)


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Upgrades a cluster of the last release to this checkout, back, and up for good.

The nodes restart one by one, beside clients and gateways of both versions.
Fails if a request fails, or if a read differs from the last acknowledged write.
"""

import argparse
import random
import shutil
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

from buckets import LIVES, Bucket, import_client, of_dyn, of_python
from cluster import NODES, RELEASE, REPLICAS, Cluster, build, expect, released_sources, wait
from features import read_kept, use_features
from nodes import ROOT
from port import Hashes, Port, Strings, refuses_hashes

# The writes of each client before the next step.
WRITES_PER_STEP = 20


class Writer:
    """The only writer of its keys, which therefore knows what each read must return."""

    def __init__(self, name: str, buckets: list[Bucket]) -> None:
        self.name = name
        self.buckets = buckets
        self.random = random.Random(name)
        self.expected: dict[str, str | None] = {}
        self.writes = 0

    def bucket(self, key: str) -> Bucket:
        """The way in which this key is used."""
        return self.buckets[int(key.rpartition("-")[2]) % len(self.buckets)]

    def check(self, key: str) -> None:
        """Reads a key, and compares it."""
        expect(key, self.bucket(key).get(key), self.expected.get(key))

    def run(self, stop: threading.Event) -> None:
        """Reads, replaces and deletes keys."""
        while not stop.wait(0.01):
            key = f"{self.name}-{self.random.randrange(10 + self.writes // 2)}"
            self.check(key)
            if self.expected.get(key) and self.writes % 4 == 0:
                self.bucket(key).delete(key)
                self.expected[key] = None
            else:
                self.bucket(key).put(key, f"v{self.writes}")
                self.expected[key] = f"v{self.writes}"
            self.writes += 1


@contextmanager
def load(writers: list[Writer]) -> Iterator[Callable[[], None]]:
    """Runs the writers. Yields a function that waits until each has written some more."""
    stop = threading.Event()
    with ThreadPoolExecutor(len(writers)) as pool:
        runs = [pool.submit(writer.run, stop) for writer in writers]

        def step() -> None:
            goals = {writer: writer.writes + WRITES_PER_STEP for writer in writers}

            def is_done() -> bool:
                for run in runs:
                    if run.done():
                        run.result()
                return all(writer.writes >= goal for writer, goal in goals.items())

            wait("writes", is_done)

        try:
            step()
            yield step
        finally:
            stop.set()
        for run in runs:
            run.result()


def start_clients(cluster: Cluster, new: Path) -> list[Writer]:
    """Starts a separate gateway of each version. Returns the writers for all ways to the nodes."""
    old_python = import_client("old_dynkv", released_sources())
    new_python = import_client("new_dynkv", ROOT)
    port = Port(cluster, cluster.names)
    writers = [
        Writer("old-dyn", of_dyn(cluster, cluster.dyn)),
        Writer("new-dyn", of_dyn(cluster, new)),
        Writer("old-python", of_python(cluster, old_python, cluster.names)),
        Writer("new-python", of_python(cluster, new_python, cluster.names)),
        Writer("redis", [Strings(port), Hashes(port)]),
    ]
    for name, dyn in ("old-gateway", cluster.dyn), ("new-gateway", new):
        cluster.start_gateway(name, dyn)
        buckets: list[Bucket] = [Strings(Port(cluster, [name]))]
        for package in old_python, new_python:
            buckets += of_python(cluster, package, [name])
        writers.append(Writer(name, buckets))
    return writers


def restart_all(cluster: Cluster, dyn: Path, version: str, step: Callable[[], None]) -> None:
    """Restarts the nodes in turn with `dyn`. Clients write while each is down, and afterwards."""
    for node in cluster.names:
        cluster.stop(node)
        step()
        cluster.start(node, dyn)
        cluster.settle()
        step()
        print(f"{node} runs {version}", flush=True)


def compare_kept(cluster: Cluster, kept: dict[str, object]) -> None:
    """Checks the data that the features have left."""
    for name, found in read_kept(cluster).items():
        expect(name, found, kept[name])


def up_and_back(cluster: Cluster, new: Path) -> None:
    """Upgrades all nodes, goes back, upgrades again with the new level, and compares all data."""
    balancer = Port(cluster, ["old-gateway", "new-gateway"])
    writers = [*start_clients(cluster, new), Writer("hashes", [Hashes(balancer)])]
    with load(writers) as step:
        restart_all(cluster, new, "this checkout", step)
        use_features(cluster, new)
        kept = read_kept(cluster)
        print("the features work", flush=True)
        step()
        restart_all(cluster, cluster.dyn, RELEASE, step)
        compare_kept(cluster, kept)
        restart_all(cluster, new, "this checkout again", step)
        balancer.turns.remove("old-gateway")
        step()
        cluster.run("cluster enable safety", new)
        cluster.run("bucket set other local_decisions=true", new)
        restart_all(cluster, new, "with the feature safety", step)
    expect("the refusal of the old gateway", refuses_hashes(Port(cluster, ["old-gateway"])), True)
    compare_kept(cluster, kept)
    for writer in writers:
        for key in writer.expected:
            writer.check(key)
        print(f"{writer.name}: {writer.writes} writes, all {len(writer.expected)} keys right")


def main() -> None:
    """Runs one upgrade."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--old", type=Path, help="`dyn` of the release, instead of building it")
    parser.add_argument("--new", type=Path, help="`dyn` of this checkout, instead of building it")
    parser.add_argument("--hosts", type=int, default=len(NODES), help="default: %(default)s")
    args = parser.parse_args()
    if args.hosts < REPLICAS:
        parser.error(f"--hosts must be at least {REPLICAS}, the number of replicas")
    names = [f"n{number + 1}" for number in range(args.hosts)]
    old = args.old.resolve() if args.old else build(released_sources())
    new = args.new.resolve() if args.new else build(ROOT)
    folder = Path(tempfile.mkdtemp(prefix="dynkv-upgrade-"))
    print(f"after a failure, data and logs stay in {folder}", flush=True)
    with closing(Cluster(old, folder, "127.0.0.1", names)) as cluster:
        cluster.create(names)
        cluster.run("bucket set b pr=2 pw=2")
        cluster.run(f"bucket set {LIVES} one_life=true pr=2 pw=2")
        cluster.run("bucket set redis delete_wins=true one_life=true pr=2 pw=2")
        cluster.settle()
        up_and_back(cluster, new)
    shutil.rmtree(folder)
    print("no write is lost, and no request has failed except those shown as repeated")


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Upgrades the nodes of a release to this checkout, under checked reads and writes.

The nodes restart one by one, and one of them goes back once. Those of 0.1.0 restart together.
Then the features that the release lacks are enabled and used.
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

from buckets import LIVES, Bucket, MapsWithOneLife, of_dyn, of_python
from cluster import (
    COMMITS,
    EARLY,
    NODES,
    REPLICAS,
    WITHOUT_ONE_LIFE,
    Cluster,
    build,
    checkout,
    expect,
    wait,
)
from features import use_features
from nodes import ROOT
from port import of_redis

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


def one_by_one(cluster: Cluster, new: Path) -> list[Writer]:
    """Restarts the nodes in turn, beside old and new clients."""
    old, release = cluster.dyn, cluster.release
    writers = [
        Writer("old-dyn", of_dyn(cluster, old)),
        Writer("new-dyn", of_dyn(cluster, new)),
        Writer("old-python", of_python(cluster)),
    ]
    if release not in WITHOUT_ONE_LIFE:
        cluster.run(f"bucket set {LIVES} one_life=true pr=2 pw=2")
        for writer, dyn in zip(writers, (old, new), strict=False):
            writer.buckets.append(MapsWithOneLife(cluster, dyn))
    if cluster.redis_ports:
        cluster.run("bucket set redis delete_wins=true pr=2 pw=2")
        if release not in WITHOUT_ONE_LIFE:
            cluster.run("bucket set redis one_life=true")
        writers.append(Writer("redis", of_redis(cluster)))
    steps = [("n1", new), ("n2", new), ("n2", old), *((node, new) for node in cluster.names[1:])]
    with load(writers) as step:
        for node, dyn in steps:
            cluster.stop(node)
            step()
            cluster.start(node, dyn)
            cluster.settle()
            step()
            print(f"{node} runs {release if dyn == old else 'this checkout'}", flush=True)
        for node in cluster.names if release in EARLY else []:
            cluster.stop(node)
            cluster.run(f"node convert --data-dir data-{node}", new)
            cluster.start(node, new)
            cluster.settle()
            step()
            print(f"{node} is converted", flush=True)
    return writers


def all_at_once(cluster: Cluster, new: Path) -> list[Writer]:
    """Restarts all nodes together. The load goes on while the partitions move."""
    writers = [Writer(f"dyn{number}", of_dyn(cluster, cluster.dyn)) for number in range(3)]
    with load(writers) as step:
        step()
    for node in cluster.names:
        cluster.stop(node)
    cluster.start("n1", new)
    cluster.start("n2", cluster.dyn)
    for dyn, node in (cluster.dyn, "n1"), (new, "n2"):
        check_refusal(cluster, dyn, node)
    cluster.stop("n2")
    for node in cluster.names[1:]:
        cluster.start(node, new)
    for writer in writers:
        writer.buckets = of_dyn(cluster, new)
    with load(writers):
        cluster.settle(new)
    return writers


def check_refusal(cluster: Cluster, dyn: Path, node: str) -> None:
    """Checks that a client names the reason for which it cannot use this node."""
    seed = cluster.nodes.addresses[node]
    cluster.run(f"cert client c --role reader --ca ca --out {node}.toml --seed {seed}")
    try:
        said = cluster.run(f"get b/k --cluster {node}.toml", dyn)
    except RuntimeError as error:
        said = str(error).strip()
    print(f"as expected, {said}")
    if "dynkv 0.1.0" not in said or "upgrade" not in said:
        raise RuntimeError("the refusal does not name the versions")


def main() -> None:
    """Runs one upgrade."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", choices=COMMITS, nargs="?", default=list(COMMITS)[-1])
    parser.add_argument("--old", type=Path, help="`dyn` of that release, instead of building it")
    parser.add_argument("--new", type=Path, help="`dyn` of this checkout, instead of building it")
    parser.add_argument("--hosts", type=int, default=len(NODES), help="default: %(default)s")
    args = parser.parse_args()
    if args.hosts < REPLICAS:
        parser.error(f"--hosts must be at least {REPLICAS}, the number of replicas")
    names = [f"n{number + 1}" for number in range(args.hosts)]
    old = args.old.resolve() if args.old else build(checkout(args.release))
    new = args.new.resolve() if args.new else build(ROOT)
    rolls = args.release != "0.1.0"
    folder = Path(tempfile.mkdtemp(prefix="dynkv-upgrade-"))
    print(f"after a failure, data and logs stay in {folder}", flush=True)
    with closing(Cluster(args.release, old, folder, "127.0.0.1", names)) as cluster:
        cluster.create(names)
        cluster.run("bucket set b pr=2 pw=2")
        cluster.settle()
        writers = one_by_one(cluster, new) if rolls else all_at_once(cluster, new)
        with load(writers) as step:
            use_features(cluster, new)
            step()
        for writer in writers:
            for key in writer.expected:
                writer.check(key)
            print(f"{writer.name}: {writer.writes} writes, all {len(writer.expected)} keys right")
    shutil.rmtree(folder)
    print("no write is lost, and no request has failed except those shown as repeated")


if __name__ == "__main__":
    main()

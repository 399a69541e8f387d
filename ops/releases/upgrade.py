#!/usr/bin/env python3
"""Upgrades five nodes of a release to this checkout, under checked reads and writes.

The nodes restart one by one, and one of them goes back once. Those of 0.1.0 restart together.
Then all features are enabled and used.
Fails if a request fails, or if a read differs from the last acknowledged write.
"""

import argparse
import importlib
import json
import random
import shutil
import ssl
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Protocol

from cluster import COMMITS, NODES, ROOT, Cluster, build, checkout, wait

# The writes of each client before the next step.
WRITES_PER_STEP = 20


class Bucket(Protocol):
    """What the checks need of a client."""

    def get(self, key: str) -> str | None:
        """The value of a key."""

    def put(self, key: str, value: str) -> object:
        """Replaces the value."""

    def delete(self, key: str) -> object:
        """Deletes the value."""


class Command:
    """A bucket, reached through the command `dyn`."""

    def __init__(self, cluster: Cluster, dyn: Path) -> None:
        self.cluster = cluster
        self.dyn = dyn

    def get(self, key: str) -> str | None:
        """All siblings, so that a surplus one is a difference."""
        siblings = self.cluster.get(f"b/{key}", self.dyn)["siblings"]
        return " and ".join(sibling["value"] for sibling in siblings) or None

    def put(self, key: str, value: str) -> object:
        """Replaces the value."""
        return self.cluster.run(f"put b/{key} {value}", self.dyn)

    def delete(self, key: str) -> object:
        """Deletes the value."""
        return self.cluster.run(f"delete b/{key}", self.dyn)


class Writer:
    """The only writer of its keys, which therefore knows what each read must return."""

    def __init__(self, name: str, bucket: Bucket) -> None:
        self.name = name
        self.bucket = bucket
        self.random = random.Random(name)
        self.expected: dict[str, str | None] = {}
        self.writes = 0

    def check(self, key: str) -> None:
        """Reads a key, and compares it."""
        found, expected = self.bucket.get(key), self.expected.get(key)
        if found != expected:
            raise RuntimeError(f"{key} is {found!r} instead of {expected!r}")

    def run(self, stop: threading.Event) -> None:
        """Reads, replaces and deletes keys."""
        while not stop.wait(0.01):
            key = f"{self.name}-{self.random.randrange(10 + self.writes // 2)}"
            self.check(key)
            if self.expected.get(key) and self.writes % 4 == 0:
                self.bucket.delete(key)
                self.expected[key] = None
            else:
                self.bucket.put(key, f"v{self.writes}")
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


def python_client(cluster: Cluster, release: str) -> Bucket:
    """The Python client of the release, with all nodes as gateways."""
    sys.path.insert(0, str(checkout(release) / "clients" / "python" / "src"))
    store = importlib.import_module("dynkv").connect(
        *(f"https://{address}" for address in cluster.gateways.values()),
        token=cluster.run("cert token app --role writer --ca ca").strip(),
        tls=ssl.create_default_context(cafile=cluster.folder / "ca" / "ca.pem"),
    )
    bucket: Bucket = store.bucket("b")
    return bucket


def one_by_one(cluster: Cluster, release: str, new: Path) -> list[Writer]:
    """Restarts the nodes in turn, beside old and new clients."""
    old = cluster.dyn
    writers = [
        Writer("old-dyn", Command(cluster, old)),
        Writer("new-dyn", Command(cluster, new)),
        Writer("old-python", python_client(cluster, release)),
    ]
    steps = [("n1", new), ("n2", new), ("n2", old), *((node, new) for node in NODES[1:])]
    with load(writers) as step:
        for node, dyn in steps:
            cluster.stop(node)
            step()
            cluster.start(node, dyn)
            cluster.settle()
            step()
            print(f"{node} runs {release if dyn == old else 'this checkout'}", flush=True)
        for node in NODES:
            cluster.stop(node)
            cluster.run(f"node convert --data-dir data-{node}", new)
            cluster.start(node, new)
            cluster.settle()
            step()
            print(f"{node} is converted", flush=True)
    return writers


def all_at_once(cluster: Cluster, new: Path) -> list[Writer]:
    """Restarts all nodes together. The load goes on while the partitions move."""
    client = Command(cluster, cluster.dyn)
    writers = [Writer(f"dyn{number}", client) for number in range(3)]
    with load(writers) as step:
        step()
    for node in NODES:
        cluster.stop(node)
    cluster.start("n1", new)
    cluster.start("n2", cluster.dyn)
    for dyn, node in (cluster.dyn, "n1"), (new, "n2"):
        check_refusal(cluster, dyn, node)
    cluster.stop("n2")
    for node in NODES[1:]:
        cluster.start(node, new)
    client.dyn = new
    with load(writers):
        cluster.settle(new)
    return writers


def check_refusal(cluster: Cluster, dyn: Path, node: str) -> None:
    """Checks that a client names the reason for which it cannot use this node."""
    seed = cluster.addresses[node]
    cluster.run(f"cert client c --role reader --ca ca --out {node}.toml --seed {seed}")
    try:
        said = cluster.run(f"get b/k --cluster {node}.toml", dyn)
    except RuntimeError as error:
        said = str(error).strip()
    print(f"as expected, {said}")
    if "dynkv 0.1.0" not in said or "upgrade" not in said:
        raise RuntimeError("the refusal does not name the versions")


def use_features(cluster: Cluster, new: Path) -> None:
    """Checks the refusals, enables all features, and uses them."""

    def run(words: str, *codes: int) -> str:
        return cluster.run(words, new, codes or (0,))

    def expect(what: str, found: object, wanted: object) -> None:
        if found != wanted:
            raise RuntimeError(f"{what} is {found!r} instead of {wanted!r}")

    uses = [
        "bucket set sessions ttl=1h",
        "put sessions/short v --ttl 1s",
        "put sessions/once v --if-absent",
        "map increment carts/alice milk 2",
        "bucket empty nothing --confirm nothing",
    ]
    for words in uses:
        try:
            said = run(words)
        except RuntimeError as error:
            said = str(error)
        if "dyn cluster enable data" not in said:
            raise RuntimeError(f"dyn {words} does not name the feature: {said}")
    for feature in json.loads(run("cluster features --json"))["features"]:
        print(run(f"cluster enable {feature['feature']}").strip(), flush=True)
    for words in uses:
        run(words)
    run("put sessions/once w --if-absent", 3)
    run("map increment carts/alice milk 3")
    expect("the cart", run("map get carts/alice"), "milk\t5\n")
    expect("the ttl", "ttl_ms" in cluster.get("sessions/once", new)["siblings"][0], wanted=True)
    wait("expiry", lambda: not cluster.get("sessions/short", new)["siblings"])
    expect("the drop", json.loads(run("bucket drop carts --confirm carts --json"))["deleted"], 1)
    print("expiry, conditions, maps and emptying work", flush=True)


def main() -> None:
    """Runs one upgrade."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", choices=COMMITS, nargs="?", default=list(COMMITS)[-1])
    parser.add_argument("--old", type=Path, help="`dyn` of that release, instead of building it")
    parser.add_argument("--new", type=Path, help="`dyn` of this checkout, instead of building it")
    args = parser.parse_args()
    old = args.old.resolve() if args.old else build(checkout(args.release))
    new = args.new.resolve() if args.new else build(ROOT)
    rolls = args.release != "0.1.0"
    folder = Path(tempfile.mkdtemp(prefix="dynkv-upgrade-"))
    print(f"after a failure, data and logs stay in {folder}", flush=True)
    with closing(Cluster(old, folder, "127.0.0.1", http=rolls)) as cluster:
        cluster.create(NODES)
        cluster.run("bucket set b pr=2 pw=2")
        cluster.settle()
        writers = one_by_one(cluster, args.release, new) if rolls else all_at_once(cluster, new)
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

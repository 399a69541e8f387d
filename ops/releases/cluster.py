"""Builds released commits, and runs clusters of them on the loopback interface."""

import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from nodes import ROOT, CommandError, Nodes

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
COMMITS = {
    "0.1.0": "f46f597",
    "0.1.1": "14acea5",
    "0.1.2": "564d461",
    "0.1.3": "830bb09",
    "0.1.4": "be465a4",
    "0.1.5": "58adac9",
    "0.1.6": "e0ca06b",
    "0.1.7": "d1dd18d",
    "0.1.8": "83a70aa4",
}
# These lack expiry, conditions, maps and revocations, and their stores have the old layout.
EARLY = ("0.1.0", "0.1.1")
# These lack counters, touches, quotas, backup folders and hosts with several nodes.
WITHOUT_COUNTERS = (*EARLY, "0.1.2")
# These lack sums of tallies and the Redis port.
WITHOUT_REDIS = (*WITHOUT_COUNTERS, "0.1.3", "0.1.4")
# These lack maps with one life.
WITHOUT_ONE_LIFE = (*WITHOUT_REDIS, "0.1.5")
NODES = ["n1", "n2", "n3", "n4", "n5"]
PARTITIONS = 64
REPLICAS = 3
WAIT_S = 120
# `dyn` of 0.1.1 can end with this code while a seed stops, and must be repeated:
# docs/upgrading-old-releases.md.
UNREACHABLE = 6
ATTEMPTS_MAX = 5
# The exit codes of a get that has an answer: a value, none, siblings.
ANSWERED = (0, 1, 4)


def checkout(release: str) -> Path:
    """The sources of a release."""
    folder = TARGET / "releases" / release
    if not (folder / "Cargo.toml").exists():
        archive = subprocess.check_output(["git", "archive", COMMITS[release]], cwd=ROOT)
        folder.mkdir(parents=True, exist_ok=True)
        subprocess.run(["tar", "xm"], input=archive, cwd=folder, check=True)
    return folder


def build(sources: Path) -> Path:
    """Builds `dyn`, and returns its path."""
    target = TARGET / "releases" / "checkout" if sources == ROOT else sources / "target"
    command = ["cargo", "build", "--locked", "--release", "--bin", "dyn"]
    # Without optimisation, the build takes a fraction of the time.
    for setting in "opt-level=0", "lto='off'", "debug=false", "codegen-units=16":
        command += ["--config", f"profile.release.{setting}"]
    subprocess.run([*command, "--target-dir", str(target)], cwd=sources, check=True)
    return target / "release" / "dyn"


def wait(what: str, is_done: Callable[[], bool]) -> None:
    """Waits for a condition."""
    give_up = time.monotonic() + WAIT_S
    while not is_done():
        if time.monotonic() > give_up:
            raise TimeoutError(f"waited {WAIT_S} s in vain: {what}")
        time.sleep(0.2)


def expect(what: str, found: object, wanted: object) -> None:
    """Compares a result with the right one."""
    if found != wanted:
        raise RuntimeError(f"{what} is {found!r} instead of {wanted!r}")


class Cluster:
    """The nodes `names`, with their files in `folder`. Commands use `dyn` of `release`."""

    def __init__(
        self, release: str, dyn: Path, folder: Path, host: str, names: list[str] = NODES
    ) -> None:
        http = release != "0.1.0"
        self.release = release
        self.names = names
        self.dyn = dyn
        self.folder = folder
        self.nodes = Nodes(dyn, folder, "--data-dir data-{node}", host, keeps_logs=True)
        self.gateways = dict.fromkeys(names, f"{host}:0") if http else {}
        has_redis = release not in WITHOUT_REDIS
        self.redis_ports = dict.fromkeys(names, f"{host}:0") if has_redis else {}
        #: The processes that `settle` has seen serving, and that `stop` has not signalled since.
        self.serving: set[str] = set()
        self.run("cert ca --cluster shop --dir ca --days 36500")
        self.node_counts = dict.fromkeys(names, 1)
        for node in names:
            self.certify(node)

    def certify(self, node: str, more: str = "") -> None:
        """Writes the certificate file of a process."""
        names = f"--host {self.nodes.host} --host 127.0.0.1" if self.gateways else ""
        self.run(f"cert node {node} --ca ca --out certs --days 36000 {names} {more}")

    def add_second_node(self, node: str) -> None:
        """Lets a process run two nodes from its next start on."""
        self.certify(node, "--cores 4 --force")
        self.node_counts[node] = 2

    def run(self, words: str, dyn: Path | None = None, codes: tuple[int, ...] = (0,)) -> str:
        """Runs a command of `dyn`, and returns its output."""
        may_give_up = self.release in EARLY and (dyn or self.dyn) == self.dyn
        for _ in range(ATTEMPTS_MAX - 1 if may_give_up else 0):
            try:
                return self.nodes.run(words, codes, dyn, WAIT_S)
            except CommandError as error:
                if error.code != UNREACHABLE or "it was not asked" not in str(error):
                    raise
            print("repeated: the released dyn gave up before it had asked all seeds", flush=True)
        return self.nodes.run(words, codes, dyn, WAIT_S)

    def get(self, words: str, dyn: Path | None = None) -> Any:
        """The answer of `dyn get`."""
        return json.loads(self.run(f"get --json {words}", dyn, ANSWERED))

    def start(self, node: str, dyn: Path, more: str = "") -> None:
        """Starts a node, at the addresses of its last run."""
        http = f"--http {self.gateways[node]}" if self.gateways else ""
        redis = f"--redis {self.redis_ports[node]}" if self.redis_ports else ""
        self.nodes.start(node, f"{http} {redis} {more}", self.node_counts[node], dyn)
        if self.gateways:
            self.gateways[node] = self.nodes.event(node, "http")["http"]
        if self.redis_ports:
            self.redis_ports[node] = self.nodes.event(node, "redis")["redis"]

    def create(self, nodes: list[str]) -> None:
        """Starts these nodes, and founds the cluster."""
        for node in nodes:
            self.start(node, self.dyn)
        self.nodes.create(f"--partitions {PARTITIONS}", client="--days 36000")

    def settle(self, dyn: Path | None = None) -> None:
        """Waits until all nodes serve, nothing moves and no hint waits."""
        for node in self.nodes.processes:
            self.nodes.events(node, "serving", self.node_counts[node])
            self.serving.add(node)
        wait("transfers", lambda: self.run("transfers", dyn, (0, 5)).startswith("nothing moves"))
        wait("hints", lambda: self.run("hints list", dyn, (0, 5)).startswith("no hints"))

    def stop(self, name: str) -> None:
        """Stops a process gracefully."""
        self.serving.discard(name)
        self.nodes.stop(name)

    def close(self) -> None:
        """Kills all processes."""
        self.nodes.close()

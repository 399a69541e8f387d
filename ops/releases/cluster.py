"""Builds the last release and the checkout, and runs clusters on the loopback interface."""

import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from nodes import ROOT, Nodes

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
# The last release.
RELEASE = "0.1.8"
COMMIT = "83a70aa4"
NODES = ["n1", "n2", "n3", "n4", "n5"]
PARTITIONS = 64
REPLICAS = 3
WAIT_S = 120
# The exit codes of a get that has an answer: a value, none, siblings.
ANSWERED = (0, 1, 4)


def released_sources() -> Path:
    """The sources of the last release."""
    folder = TARGET / "releases" / RELEASE
    if not (folder / "Cargo.toml").exists():
        archive = subprocess.check_output(["git", "archive", COMMIT], cwd=ROOT)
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
    """The nodes `names`, with their files in `folder`. Commands use `dyn` by default."""

    def __init__(self, dyn: Path, folder: Path, host: str, names: list[str] = NODES) -> None:
        self.names = names
        self.dyn = dyn
        self.folder = folder
        self.nodes = Nodes(dyn, folder, "--data-dir data-{node}", host, keeps_logs=True)
        #: The addresses of HTTP and of the Redis port, in nodes and in separate gateways.
        self.gateways = dict.fromkeys(names, f"{host}:0")
        self.redis_ports = dict.fromkeys(names, f"{host}:0")
        #: The processes that were seen serving, and that `stop` has not signalled since.
        self.serving: set[str] = set()
        self.run("cert ca --cluster shop --dir ca --days 36500")
        self.node_counts = dict.fromkeys(names, 1)
        for node in names:
            self.certify(node)

    def certify(self, node: str, more: str = "") -> None:
        """Writes the certificate file of a process."""
        names = f"--host {self.nodes.host} --host 127.0.0.1"
        self.run(f"cert node {node} --ca ca --out certs --days 36000 {names} {more}")

    def add_second_node(self, node: str) -> None:
        """Lets a process run two nodes from its next start on."""
        self.certify(node, "--cores 4 --force")
        self.node_counts[node] = 2

    def run(self, words: str, dyn: Path | None = None, codes: tuple[int, ...] = (0,)) -> str:
        """Runs a command of `dyn`, and returns its output."""
        return self.nodes.run(words, codes, dyn, WAIT_S)

    def get(self, words: str, dyn: Path | None = None) -> Any:
        """The answer of `dyn get`."""
        return json.loads(self.run(f"get --json {words}", dyn, ANSWERED))

    def start(self, node: str, dyn: Path, more: str = "") -> None:
        """Starts a node, at the addresses of its last run."""
        ports = f"--http {self.gateways[node]} --redis {self.redis_ports[node]}"
        self.nodes.start(node, f"{ports} {more}", self.node_counts[node], dyn)
        self.gateways[node] = self.nodes.event(node, "http")["http"]
        self.redis_ports[node] = self.nodes.event(node, "redis")["redis"]

    def start_gateway(self, name: str, dyn: Path) -> None:
        """Starts a gateway in a process of its own."""
        self.certify(name)
        ports = f"--http {self.nodes.host}:0 --redis {self.nodes.host}:0"
        tls = f"--http-certificate certs/{name}.pem --http-key certs/{name}.key"
        self.nodes.spawn(name, f"gateway --json --cluster admin.toml {ports} {tls}", dyn)
        listening = self.nodes.event(name, "listening")
        self.gateways[name] = listening["http"]
        self.redis_ports[name] = listening["redis"]
        self.serving.add(name)

    def create(self, nodes: list[str]) -> None:
        """Starts these nodes, and founds the cluster."""
        for node in nodes:
            self.start(node, self.dyn)
        self.nodes.create(f"--partitions {PARTITIONS}", client="--days 36000")

    def settle(self) -> None:
        """Waits until all nodes serve, nothing moves and no hint waits."""
        for node in self.nodes.processes.keys() & self.names:
            self.nodes.events(node, "serving", self.node_counts[node])
            self.serving.add(node)
        wait("transfers", lambda: self.run("transfers", codes=(0, 5)).startswith("nothing moves"))
        wait("hints", lambda: self.run("hints list", codes=(0, 5)).startswith("no hints"))

    def stop(self, name: str) -> None:
        """Stops a process gracefully."""
        self.serving.discard(name)
        self.nodes.stop(name)

    def close(self) -> None:
        """Kills all processes."""
        self.nodes.close()

"""Nodes on loopback, for the benchmarks in Python."""

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

START_S = 300
SEEDS_MAX = 5
ROOT = Path(__file__).resolve().parents[2]
#: The options of nodes with a gateway.
HTTP = "--data-dir {node} --http 127.0.0.1:0"


def binary() -> str:
    """The program that DYN names, or else a new build as in the packages."""
    if dyn := os.environ.get("DYN"):
        return dyn
    return subprocess.check_output([ROOT / "ops/package/compile"], text=True).strip()


class Nodes:
    """Processes of the program `dyn`, with their files in `folder`."""

    def __init__(self, dyn: Path, folder: Path, options: str) -> None:
        self.dyn = dyn.resolve()
        self.folder = folder
        self.options = options
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.addresses: dict[str, str] = {}

    def run(self, words: str, codes: tuple[int, ...] = (0,)) -> str:
        """Runs a command, and returns its output."""
        done = subprocess.run(
            [str(self.dyn), *words.split()],
            cwd=self.folder,
            env={**os.environ, "DYN_CLUSTER": "admin.toml"},
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode not in codes:
            raise RuntimeError(f"dyn {words}: exit code {done.returncode}: {done.stderr}")
        return done.stdout

    def bench(self, words: str) -> Any:
        """The result of one phase of `dyn bench`, also if some requests have failed."""
        return json.loads(self.run(f"bench --json --warm-up 0 {words}", (0, 3, 5)))["phases"][0]

    def token(self) -> str:
        """A token for HTTP that may read and write."""
        return self.run("cert token bench --ca ca --role writer --days 1").strip()

    def seeds(self) -> str:
        """The options that name the first nodes."""
        seeds = list(self.addresses.values())[:SEEDS_MAX]
        return " ".join(f"--seed {address}" for address in seeds)

    def start(self, node: str, more: str = "", together: int = 1) -> None:
        """Starts a node at the address of its last run, or a new process with several nodes."""
        if node not in self.addresses:
            several = f"--nodes {together}" if together > 1 else ""
            self.run(f"cert node {node} --ca ca --out certs --host 127.0.0.1 {several}")
        words = (
            f"node start --json --log warn --listen {self.addresses.get(node, '127.0.0.1:0')}"
            f" --ca certs/ca.pem --certificate certs/{node}.pem --key certs/{node}.key"
            f" {self.seeds()} {self.options.format(node=node)} {more}"
        )
        with (self.folder / f"{node}.out").open("w") as out:
            command = [str(self.dyn), *words.split()]
            self.processes[node] = subprocess.Popen(command, cwd=self.folder, stdout=out)
        for event in self.events(node, "listening", together):
            self.addresses[event["node"]] = event["address"]

    def event(self, node: str, name: str) -> Any:
        """Waits until a node reports this event."""
        return self.events(node, name, 1)[0]

    def events(self, node: str, name: str, count: int) -> list[Any]:
        """Waits until a process has reported this event `count` times."""
        give_up = time.monotonic() + START_S
        while self.processes[node].poll() is None and time.monotonic() < give_up:
            lines = (self.folder / f"{node}.out").read_text().split("\n")[:-1]
            found = [event for event in map(json.loads, lines) if event["event"] == name]
            if len(found) >= count:
                return found[:count]
            time.sleep(0.02)
        raise RuntimeError(f"{node} is not {name}")

    def kill(self, node: str) -> None:
        """Kills a node."""
        self.processes[node].kill()
        self.processes.pop(node).wait()


@contextmanager
def cluster(
    dyn: Path, count: int, options: str = "--data-dir {node}", founding: str = "", together: int = 1
) -> Iterator[Nodes]:
    """A temporary cluster with up to three replicas, in `count` processes of `together` nodes.

    `founding` goes to `dyn cluster create`.
    """
    with tempfile.TemporaryDirectory(prefix="dyn-bench-") as folder:
        nodes = Nodes(dyn, Path(folder), options)
        try:
            nodes.run("cert ca --cluster bench --dir ca")
            for number in range(1, count + 1):
                nodes.start(f"n{number}", together=together)
            nodes.run(f"cert client ops --role admin --ca ca --out admin.toml {nodes.seeds()}")
            members = " ".join(f"--member {n}={address}" for n, address in nodes.addresses.items())
            nodes.run(f"cluster create --replicas {min(count * together, 3)} {founding} {members}")
            for node in nodes.processes:
                nodes.events(node, "serving", together)
            yield nodes
        finally:
            for node in list(nodes.processes):
                nodes.kill(node)

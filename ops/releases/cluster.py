"""Builds released commits, and runs clusters of them on the loopback interface."""

import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
COMMITS = {"0.1.0": "f46f597", "0.1.1": "14acea5", "0.1.2": "564d461"}
# These lack expiry, conditions, maps and revocations, and their stores have the old layout.
EARLY = ("0.1.0", "0.1.1")
NODES = ["n1", "n2", "n3", "n4", "n5"]
WAIT_S = 120
# `dyn` of 0.1.1 can end with this code while a seed stops, and must be repeated: docs/upgrading.md.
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
    for setting in "opt-level=0", "lto='off'", "debug=false":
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
    """Five nodes with their files in `folder`. Commands use `dyn` of `release`."""

    def __init__(self, release: str, dyn: Path, folder: Path, host: str) -> None:
        http = release != "0.1.0"
        self.release = release
        self.dyn = dyn
        self.folder = folder
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.addresses = dict.fromkeys(NODES, f"{host}:0")
        self.gateways = dict(self.addresses) if http else {}
        self.run("cert ca --cluster shop --dir ca --days 36500")
        names = f"--host {host} --host 127.0.0.1" if http else ""
        for node in NODES:
            self.run(f"cert node {node} --ca ca --out certs --days 36000 {names}")

    def run(self, words: str, dyn: Path | None = None, codes: tuple[int, ...] = (0,)) -> str:
        """Runs a command of `dyn`, and returns its output."""
        for _ in range(ATTEMPTS_MAX):
            done = subprocess.run(
                [str(dyn or self.dyn), *words.split()],
                cwd=self.folder,
                env={**os.environ, "DYN_CLUSTER": "admin.toml"},
                capture_output=True,
                text=True,
                timeout=WAIT_S,
                check=False,
            )
            gave_up = done.returncode == UNREACHABLE and "it was not asked" in done.stderr
            if not gave_up or self.release not in EARLY or (dyn or self.dyn) != self.dyn:
                break
            print("repeated: the released dyn gave up before it had asked all seeds", flush=True)
        if done.returncode not in codes:
            raise RuntimeError(f"dyn {words}: exit code {done.returncode}: {done.stderr}")
        return done.stdout

    def get(self, words: str, dyn: Path | None = None) -> Any:
        """The answer of `dyn get`."""
        return json.loads(self.run(f"get --json {words}", dyn, ANSWERED))

    def spawn(self, name: str, dyn: Path, words: str) -> None:
        """Starts a process that runs until `stop`."""
        path = self.folder / name
        with path.with_suffix(".out").open("w") as out, path.with_suffix(".log").open("a") as log:
            command = [str(dyn), *words.split()]
            self.processes[name] = subprocess.Popen(
                command, cwd=self.folder, stdout=out, stderr=log
            )

    def event(self, node: str, name: str) -> Any:
        """Waits until a node reports this event."""

        def found() -> list[Any]:
            if self.processes[node].poll() is not None:
                raise RuntimeError((self.folder / f"{node}.log").read_text())
            lines = (self.folder / f"{node}.out").read_text().split("\n")[:-1]
            return [event for event in map(json.loads, lines) if event["event"] == name]

        wait(f"{node}: {name}", lambda: bool(found()))
        return found()[0]

    def seeds(self) -> str:
        """The options that name the running nodes."""
        return " ".join(f"--seed {self.addresses[node]}" for node in self.processes)

    def start(self, node: str, dyn: Path, more: str = "") -> None:
        """Starts a node, at the addresses of its last run."""
        files = f"--ca certs/ca.pem --certificate certs/{node}.pem --key certs/{node}.key"
        listen = f"--listen {self.addresses[node]} {self.seeds()}"
        if self.gateways:
            listen += f" --http {self.gateways[node]}"
        self.spawn(node, dyn, f"node start --json --data-dir data-{node} {files} {listen} {more}")
        self.addresses[node] = self.event(node, "listening")["address"]
        if self.gateways:
            self.gateways[node] = self.event(node, "http")["http"]

    def create(self, nodes: list[str]) -> None:
        """Starts these nodes, and founds the cluster."""
        for node in nodes:
            self.start(node, self.dyn)
        client = "cert client ops --role admin --ca ca --days 36000 --out admin.toml"
        self.run(f"{client} {self.seeds()}")
        members = " ".join(f"--member {node}={self.addresses[node]}" for node in nodes)
        self.run(f"cluster create --partitions 64 {members}")

    def settle(self, dyn: Path | None = None) -> None:
        """Waits until all nodes serve, nothing moves and no hint waits."""
        for node in self.processes:
            self.event(node, "serving")
        wait("transfers", lambda: self.run("transfers", dyn, (0, 5)).startswith("nothing moves"))
        wait("hints", lambda: self.run("hints list", dyn, (0, 5)).startswith("no hints"))

    def stop(self, name: str) -> None:
        """Stops a process gracefully."""
        self.processes[name].terminate()
        self.processes[name].wait(WAIT_S)
        del self.processes[name]

    def close(self) -> None:
        """Kills all processes."""
        while self.processes:
            _, process = self.processes.popitem()
            process.kill()
            process.wait()

"""Starts clusters of node processes on loopback, for the benchmarks and the checks of releases.

Python scripts import it. Shell scripts run it through `cluster.sh`: see `serve`.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

START_S = 300
SEEDS_MAX = 5
ROOT = Path(__file__).resolve().parents[2]
#: The options of a node without a gateway, and of one with a gateway.
PLAIN = "--data-dir {node}"
HTTP = f"{PLAIN} --http 127.0.0.1:0"


def binary() -> str:
    """The program that DYN names, or else a new build as in the packages."""
    if dyn := os.environ.get("DYN"):
        return dyn
    return subprocess.check_output([ROOT / "ops/package/compile"], text=True).strip()


class Nodes:
    """Processes of the program `dyn`, with their files in `folder`.

    Each node gets `options`, in which {node} stands for its name. With `keeps_logs`, a process logs
    to the file NAME.log instead of stderr.
    """

    def __init__(
        self,
        dyn: Path,
        folder: Path,
        options: str,
        host: str = "127.0.0.1",
        keeps_logs: bool = False,
    ) -> None:
        self.dyn = dyn.resolve()
        self.folder = folder
        self.options = options
        self.host = host
        self.keeps_logs = keeps_logs
        #: Further environment variables for all commands.
        self.variables: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        #: The address of each node that has run, and that of the first node of each process.
        self.addresses: dict[str, str] = {}
        self.listens: dict[str, str] = {}

    def run(
        self,
        words: str,
        codes: tuple[int, ...] = (0,),
        dyn: Path | None = None,
        timeout_s: float | None = None,
    ) -> str:
        """Runs a command, and returns its output."""
        done = subprocess.run(
            [str(dyn or self.dyn), *words.split()],
            cwd=self.folder,
            env={**os.environ, **self.variables, "DYN_CLUSTER": "admin.toml"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout_s,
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
        """The options that name the first running processes."""
        running = [address for name, address in self.listens.items() if name in self.processes]
        return " ".join(f"--seed {address}" for address in running[:SEEDS_MAX])

    def spawn(self, name: str, words: str, dyn: Path | None = None) -> None:
        """Starts a command that runs until `stop` or `kill`."""
        path = self.folder / name
        with path.with_suffix(".out").open("w") as out, path.with_suffix(".log").open("a") as log:
            self.processes[name] = subprocess.Popen(
                [str(dyn or self.dyn), *words.split()],
                cwd=self.folder,
                env={**os.environ, **self.variables},
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=log if self.keeps_logs else None,
            )

    def start(self, node: str, more: str = "", together: int = 1, dyn: Path | None = None) -> None:
        """Starts a node at the address of its last run, or a new process with several nodes.

        The node gets a certificate, unless it has one.
        """
        if not (self.folder / f"certs/{node}.pem").exists():
            several = f"--nodes {together}" if together > 1 else ""
            names = f"--host {self.host} --host localhost"
            self.run(f"cert node {node} --ca ca --out certs {names} {several}")
        words = (
            f"node start --json --listen {self.listens.get(node, f'{self.host}:0')}"
            f" --ca certs/ca.pem --certificate certs/{node}.pem --key certs/{node}.key"
            f" {self.seeds()} {self.options.format(node=node)} {more}"
        )
        self.spawn(node, words, dyn)
        found = {it["node"]: it["address"] for it in self.events(node, "listening", together)}
        self.addresses |= found
        self.listens[node] = found.get(node) or found[f"{node}-1"]

    def create(self, founding: str = "", client: str = "") -> None:
        """Founds a cluster of the started nodes, and writes the cluster file `admin.toml`.

        `founding` goes to `dyn cluster create`, and `client` to `dyn cert client`.
        """
        self.run(f"cert client ops --role admin --ca ca --out admin.toml {self.seeds()} {client}")
        members = " ".join(f"--member {node}={it}" for node, it in self.addresses.items())
        self.run(f"cluster create --replicas {min(len(self.addresses), 3)} {founding} {members}")

    def start_cluster(self, count: int, founding: str = "", together: int = 1) -> None:
        """Starts `count` processes of `together` nodes, and waits until they serve as a cluster."""
        self.run("cert ca --cluster bench --dir ca")
        for number in range(1, count + 1):
            self.start(f"n{number}", together=together)
        self.create(founding)
        for node in self.processes:
            self.events(node, "serving", together)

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
        log = (self.folder / f"{node}.log").read_text()
        raise RuntimeError(f"{node} is not {name}\n{log}".strip())

    def stop(self, node: str, how: signal.Signals = signal.SIGTERM) -> None:
        """Stops a process, by default gracefully."""
        self.processes[node].send_signal(how)
        self.processes[node].wait(START_S)
        del self.processes[node]

    def kill(self, node: str) -> None:
        """Kills a process."""
        self.stop(node, signal.SIGKILL)

    def close(self) -> None:
        """Kills all processes."""
        for node in list(self.processes):
            self.kill(node)


@contextmanager
def cluster(
    dyn: Path, count: int, options: str = PLAIN, founding: str = "", together: int = 1
) -> Iterator[Nodes]:
    """A temporary cluster with up to three replicas, in `count` processes of `together` nodes.

    `founding` goes to `dyn cluster create`.
    """
    with (
        tempfile.TemporaryDirectory(prefix="dyn-bench-") as folder,
        closing(Nodes(dyn, Path(folder), f"--log warn {options}")) as nodes,
    ):
        nodes.start_cluster(count, founding, together)
        yield nodes


def serve(dyn: str, folder: str, *options: str) -> None:
    """Carries out the requests of a shell script, and kills all nodes when stdin ends.

    Each line of stdin is a request. Its answer is one line on stdout.
    """
    nodes = Nodes(Path(dyn), Path(folder), " ".join([PLAIN, *options]), keeps_logs=True)
    with closing(nodes):
        for line in sys.stdin:
            answer: object = ""
            match line.split():
                case ["found", count]:
                    nodes.start_cluster(int(count))
                case ["event", node, name]:
                    answer = nodes.event(node, name).get(name, "")
                case ["pids"]:
                    answer = " ".join(str(process.pid) for process in nodes.processes.values())
                case _:
                    sys.exit(f"nodes.py has no request {line.strip()!r}")
            print(answer, flush=True)


if __name__ == "__main__":
    serve(*sys.argv[1:])

"""Nodes with a disk of their own each, and a client that remembers the acknowledged writes."""

import http.client
import os
import random
import signal
import ssl
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from disk import BYTES, Disk
from nodes import Nodes

WAIT_S = 120
NODE_PORT, HTTP_PORT = 23000, 23480
OPTIONS = "--data-dir {node}/data --log warn"


class WrongError(RuntimeError):
    """A node has lost data, or does not recover."""


def wait(what: str, is_done: Callable[[], bool]) -> None:
    """Waits for a condition."""
    give_up = time.monotonic() + WAIT_S
    while not is_done():
        if time.monotonic() > give_up:
            raise WrongError(f"waited {WAIT_S} s in vain: {what}")
        time.sleep(0.05)


def value_of(key: int, size: int) -> bytes:
    """The value that is written to a key."""
    return random.Random(key).randbytes(size)


class Machines(Nodes):
    """The nodes n1, n2, ... Their ports are fixed, because the network namespace is private."""

    def __init__(self, dyn: Path, folder: Path, kind: str) -> None:
        super().__init__(dyn, folder, OPTIONS, keeps_logs=True)
        self.kind = kind
        #: The size of new disks.
        self.disk_bytes = BYTES
        #: The memory of new nodes. With little memory, a node flushes and merges often.
        self.memory_mib = 256
        self.names: list[str] = []
        self.disks: dict[str, Disk] = {}
        #: The latest command of each process.
        self.commands: dict[str, str] = {}
        #: The size of each value that was acknowledged.
        self.acknowledged: dict[int, int] = {}
        self.keys = iter(range(2**32))
        self.run("cert ca --cluster disks --dir ca")
        self.headers = {"Authorization": f"Bearer {self.token()}"}
        self.tls = ssl.create_default_context(cafile=folder / "ca/ca.pem")
        #: The connection of each thread.
        self.links: dict[int, http.client.HTTPSConnection] = {}

    def add_disk(self, name: str) -> Disk:
        """Mounts a new disk at the folder `name`."""
        self.disks[name] = Disk(self.folder / name, self.kind, self.disk_bytes)
        return self.disks[name]

    def add_nodes(self, count: int) -> None:
        """Starts nodes on new disks."""
        self.names = [f"n{number + 1}" for number in range(count)]
        for number, node in enumerate(self.names):
            self.add_disk(node)
            self.listens[node] = f"{self.host}:{NODE_PORT + number}"
            self.start(node, f"--http {self.host}:{HTTP_PORT + number}")

    def start(self, node: str, more: str = "", together: int = 1, dyn: Path | None = None) -> None:
        """Starts a node with its limit of memory."""
        super().start(node, f"--memory-bytes {self.memory_mib}MiB {more}", together, dyn)

    def found(self, count: int) -> None:
        """Founds a cluster in which every node has every key."""
        self.add_nodes(count)
        self.create("--partitions 16")
        self.write()

    def spawn(self, name: str, words: str, dyn: Path | None = None) -> None:
        """Starts a command, and remembers it."""
        self.commands[name] = words
        super().spawn(name, words, dyn)

    def boot(self) -> None:
        """Starts all nodes again. Each must come up by itself, and keep its store."""
        for node in self.names:
            self.spawn(node, self.commands[node])
        for node in self.names:
            self.event(node, "listening")
            if aside := [path.name for path in self.folder.glob(f"{node}/data/store.*")]:
                raise WrongError(f"{node} has given up its store: {aside}")

    def run_until_sync(
        self, name: str, words: str, sync: int, path: str = "", after: str = ""
    ) -> bool:
        """Starts a command, and stops it just before this sync of a file with `path` in its name.

        The count begins at the first sync of a file with `after` in its name.
        Returns False if the command has ended or has begun to listen before.
        """
        library = str(self.folder.parent / "trap.so")
        os.environ.update(LD_PRELOAD=library, TRAP_SYNC=str(sync), TRAP_PATH=path, TRAP_AFTER=after)
        try:
            self.spawn(name, words)
        finally:
            del os.environ["LD_PRELOAD"]
        wait(f"sync {sync} of {name}", lambda: self.is_trapped(name) or self.has_started(name))
        return self.is_trapped(name)

    def is_trapped(self, name: str) -> bool:
        """Whether the process is stopped."""
        process = self.processes[name]
        if process.poll() is not None:
            return False
        return Path(f"/proc/{process.pid}/stat").read_text().rpartition(") ")[2].startswith("T")

    def has_started(self, name: str) -> bool:
        """Whether the process listens or has ended."""
        output = (self.folder / f"{name}.out").read_text()
        return '"listening"' in output or self.processes[name].poll() is not None

    def failures(self) -> int:
        """How often the nodes have logged that their store has failed."""
        logs = ((self.folder / f"{node}.log").read_text() for node in self.names)
        return sum(log.count("may not be on this disk") for log in logs)

    def resume_failing(self, name: str, disk: Disk) -> None:
        """Lets a trapped process go on while its disk refuses writes, and then kills it."""
        with disk.failing():
            self.processes[name].send_signal(signal.SIGCONT)
            wait(f"{name} goes on", lambda: self.has_started(name))
            self.kill(name)

    def power_off(self, mode: int) -> None:
        """Cuts the power of all machines."""
        for process in self.processes.values():
            process.send_signal(signal.SIGSTOP)
        for disk in self.disks.values():
            disk.cut(mode)
        self.shut_down(signal.SIGKILL)

    def shut_down(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Ends all processes, and empties the caches of all disks."""
        for name in list(self.processes):
            self.stop(name, how)
        for disk in self.disks.values():
            disk.remount()

    def ask(self, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        """One attempt at the gateway of n1. The status is 0 if there is no answer."""
        new = http.client.HTTPSConnection(self.host, HTTP_PORT, context=self.tls, timeout=WAIT_S)
        link = self.links.setdefault(threading.get_ident(), new)
        try:
            link.request(method, f"/v1/kv/disks/{path}", body, self.headers)
            answer = link.getresponse()
            return answer.status, answer.read()
        except (OSError, http.client.HTTPException):
            link.close()
            return 0, b""

    def put(self, size: int, copies: int) -> bool:
        """Writes a new key. Returns whether it was acknowledged from so many disks."""
        key = next(self.keys)
        status, _ = self.ask("PUT", f"{key}?blind&w={copies}&dw={copies}", value_of(key, size))
        if status == 200:
            self.acknowledged[key] = size
        return status == 200

    def write(self, size: int = 100) -> None:
        """Writes new keys until all disks have acknowledged one."""
        wait("a write to all disks", lambda: self.put(size, len(self.names)))

    def read(self, key: int) -> bytes | None:
        """The value of a key according to all replicas."""
        path, answer = f"{key}?r={len(self.names)}&pr={len(self.names)}", (0, b"")

        def is_answered() -> bool:
            nonlocal answer
            answer = self.ask("GET", path)
            return answer[0] in (200, 404)

        wait(f"an answer for key {key}", is_answered)
        return answer[1] if answer[0] == 200 else None

    def check(self, keys: Iterable[int] | None = None) -> None:
        """Reads acknowledged keys, by default all."""
        for key in self.acknowledged if keys is None else keys:
            if self.read(key) != value_of(key, self.acknowledged[key]):
                raise WrongError(f"key {key} was acknowledged, and is lost")

    def close(self) -> None:
        """Kills all processes, and frees the disks."""
        super().close()
        for disk in self.disks.values():
            disk.close()

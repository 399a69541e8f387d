"""Network namespaces on one bridge, without a way to any other network."""

import os
import subprocess
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
WAIT_S = 300


def run(*command: str | Path, cwd: Path | None = None) -> str:
    """Runs a command that must succeed, and returns its output."""
    done = subprocess.run(
        command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        words = " ".join(map(str, command))
        raise RuntimeError(f"{words}: exit code {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def expect(what: str, found: object, wanted: object) -> None:
    """Compares, and prints what was checked."""
    if found != wanted:
        raise AssertionError(f"{what}: {found!r} instead of {wanted!r}")
    print(f"ok: {what}", flush=True)


def wait(what: str, is_done: Callable[[], object]) -> None:
    """Waits for a condition. A command that fails counts as "not yet"."""
    give_up, error = time.monotonic() + WAIT_S, ""
    while time.monotonic() < give_up:
        try:
            if is_done():
                return
        except RuntimeError as failed:
            error = str(failed)
        time.sleep(0.5)
    raise TimeoutError(f"waited {WAIT_S} s in vain: {what}. {error}")


@contextmanager
def writing(put: Callable[[str], object], keys: list[str]) -> Iterator[None]:
    """Puts new keys meanwhile, and adds them to `keys`. No put may fail."""
    stop, tried, failed = threading.Event(), [], []

    def write() -> None:
        while not stop.wait(0.1):
            key = uuid.uuid4().hex
            tried.append(key)
            try:
                put(key)
                keys.append(key)
            except RuntimeError as error:
                failed.append(str(error)[-300:])

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
            writer.result()
            print(f"{len(failed)} of {len(tried)} puts have failed", flush=True)
    expect("no put has failed", failed[:3], [])


def children(pid: int) -> list[int]:
    """The processes that `pid` has started."""
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


class Network:
    """Hosts with one address each."""

    def __init__(self) -> None:
        self.addresses: dict[str, str] = {}
        self.added = 0
        self.hub = self.namespace("hub")
        run("ip", "netns", "add", self.hub)
        run("ip", "-n", self.hub, "link", "add", "hub", "up", "type", "bridge")

    @staticmethod
    def namespace(host: str) -> str:
        return f"dynkv-{os.getpid()}-{host}"

    def add(self, host: str) -> None:
        """Adds a host, with an address that no other has had."""
        self.added += 1
        address = f"10.74.{self.added // 250}.{self.added % 250 + 1}"
        inside, port = self.namespace(host), f"port{self.added}"
        run("ip", "netns", "add", inside)
        self.addresses[host] = address
        for namespace, words in [
            (self.hub, f"link add {port} up master hub type veth peer eth0 netns {inside}"),
            (inside, f"address add {address}/16 dev eth0"),
            (inside, "link set eth0 up"),
            (inside, "link set lo up"),
        ]:
            run("ip", "-n", namespace, *words.split())

    def remove(self, host: str) -> None:
        del self.addresses[host]
        run("ip", "netns", "delete", self.namespace(host))

    def enter(self, host: str) -> list[str]:
        """What precedes a command that runs on `host`."""
        return ["nsenter", f"--net=/run/netns/{self.namespace(host)}"]

    def close(self) -> None:
        for host in list(self.addresses):
            self.remove(host)
        run("ip", "netns", "delete", self.hub)

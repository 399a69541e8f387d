"""The scene in which `dyn compact` runs on a disk with little room."""

import json
import shutil
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from disk import COMMIT_NOTHING
from machines import Machines, WrongError, wait

MIB = 1 << 20
DISK_BYTES = 1024 * MIB
KEYS, SHORT_KEYS = 330_000, 120_000
FREE_MIB = (235, 20, 220, 100, 300, 400)
DELETE_S = 30
#: What the manual asks for, besides the reserve and the size of the tables.
WORK_BYTES = 128 * MIB
#: More than the memtables of a node with these options, which are a part of its reserve.
MEMTABLE_BYTES = 16 * MIB
#: A merge syncs its table every 2 MiB.
SYNC_IN_MERGE = 20


@contextmanager
def writer(machines: Machines) -> Iterator[list[int]]:
    """Writes new keys meanwhile. Yields the free bytes after each write."""
    ended = threading.Event()
    free: list[int] = []

    def write() -> None:
        while not ended.wait(0.02):
            machines.put(700, 1)
            free.append(shutil.disk_usage(machines.disks["n1"].path).free)

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            yield free
        finally:
            ended.set()
        writing.result()


def start_compact(machines: Machines) -> None:
    """Starts the command."""
    machines.spawn("compact", "compact --json --cluster admin.toml")


def end_of_compact(machines: Machines) -> str | None:
    """Waits for the command, and then for a delete. Returns the node's error, if it has one."""
    wait("the end of dyn compact", lambda: machines.processes["compact"].poll() is not None)
    code = machines.processes.pop("compact").returncode
    give_up = time.monotonic() + DELETE_S
    key = next(iter(machines.acknowledged))
    del machines.acknowledged[key]
    while (answer := machines.ask("DELETE", f"{key}?w=1&dw=1"))[0] not in (200, 204):
        if time.monotonic() > give_up:
            raise WrongError(f"deletes still fail {DELETE_S} s after dyn compact: {answer}")
        time.sleep(0.2)
    output = (machines.folder / "compact.out").read_text()
    if not output:
        raise WrongError(f"dyn compact has ended with code {code}, and without a result")
    error: str | None = json.loads(output)["nodes"][0]["error"]
    if code != (5 if error else 0):
        raise WrongError(f"dyn compact has ended with code {code}: {output}")
    return error


def compact_with(machines: Machines, free_bytes: int) -> str | None:
    """Runs the command with so much free space. It must leave the reserve alone."""
    disk = machines.disks["n1"]
    disk.leave_free(free_bytes)
    with writer(machines) as free:
        start_compact(machines)
        error = end_of_compact(machines)
    run = f"with {free_bytes // MIB} MiB free"
    if machines.failures():
        raise WrongError(f"{run}, the store has failed")
    if min(free) < min(free_bytes, shutil.disk_usage(disk.path).total // 10) - MEMTABLE_BYTES:
        raise WrongError(f"{run}, the node has used its reserve down to {min(free) // MIB} MiB")
    return error


def room_of_manual(machines: Machines) -> int:
    """The free space that the manual asks for."""
    disk = machines.disks["n1"]
    tables = sum(path.stat().st_size for path in disk.path.glob("data/store/keyspaces/*/tables/*"))
    reserve = shutil.disk_usage(disk.path).total // 10 + MEMTABLE_BYTES
    return reserve + tables + WORK_BYTES


def fill_during_merge(machines: Machines, free_bytes: int) -> str | None:
    """Another program fills the disk in the middle of a merge, and keeps that space."""
    disk = machines.disks["n1"]
    machines.stop("n1")
    disk.leave_free(DISK_BYTES)
    machines.run_until_sync("n1", machines.commands["n1"], SYNC_IN_MERGE, "keyspaces/1/tables/")
    machines.write()
    with writer(machines):
        start_compact(machines)
        try:
            wait("a merge", lambda: machines.is_trapped("n1"))
            disk.leave_free(free_bytes)
        finally:
            machines.processes["n1"].send_signal(signal.SIGCONT)
        return end_of_compact(machines)


def full(machines: Machines, is_short: bool) -> str:
    """A node is told to compact with little room, beside a writer. Deletes must go on."""
    machines.disk_bytes = DISK_BYTES
    machines.found(1)
    keys = SHORT_KEYS if is_short else KEYS
    if machines.bench(f"--phases load --keys {keys} --value-bytes 400")["errors"]:
        raise RuntimeError("the load has failed")
    for _ in range(20):
        machines.write()
    frees = FREE_MIB[:2] if is_short else FREE_MIB
    errors = [compact_with(machines, free * MIB) for free in frees]
    if error := compact_with(machines, room_of_manual(machines)):
        raise WrongError(f"the room of the manual is too little: {error}")
    error = fill_during_merge(machines, 40 * MIB)
    if machines.failures() or "has stopped" not in str(error):
        raise WrongError(f"the run has not stopped in time: {error}")
    # The store fails, unless the file system has allocated the merge's next blocks in advance.
    if not fill_during_merge(machines, 0):
        raise RuntimeError("a run has completed on a disk without a free byte")
    if vague := [error for error in errors if error and "A run needs" not in error]:
        raise WrongError(f"an error does not name the room that a run needs: {vague[0]}")
    machines.power_off(COMMIT_NOTHING)
    machines.boot()
    machines.check()
    wait("all keys of the load", lambda: count_keys(machines) == keys)
    refused = sum(map(bool, errors))
    return f"runs: {len(frees) + 3}, refused: {refused}, failed stores: {machines.failures()}"


def count_keys(machines: Machines) -> int:
    """The keys of the load that the node has."""
    return len(machines.run("ls bench", (0, 3, 5)).splitlines())

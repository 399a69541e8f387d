"""The faults. Each scene returns what it has done, or raises a RuntimeError."""

import itertools
import os
import random
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

from disk import COMMIT_NAMES, COMMIT_NOTHING
from full import full
from machines import Machines, WrongError, wait

MODES = (COMMIT_NAMES, COMMIT_NOTHING)
#: A value of this size needs new blocks of the disk.
LARGE_BYTES = 100_000
#: More than any start has.
SYNCS_MAX = 200
#: More than the replacement of the tables, and the writing of the next part, have together.
PART_SYNCS = 24
LOAD_SIZES = (10, 700, 5000, 200_000)
WRITERS = 3


def method(machines: Machines, _is_short: bool) -> str:
    """Without a node: a cut keeps only synced bytes, and a failed write stays readable."""
    disk = machines.add_disk("proof")
    synced = b"synced" * 1000
    for mode in MODES:
        path = disk.path / str(mode)
        with path.open("wb", buffering=0) as file:
            file.write(synced)
            os.fsync(file.fileno())
            os.pwrite(file.fileno(), b"cached" * 2000, 0)
        machines.power_off(mode)
        if path.read_bytes().rstrip(b"\0") != synced:
            raise RuntimeError("a cut does not keep exactly the synced bytes")
    with disk.failing(), path.open("ab", buffering=0) as file, suppress(OSError):
        file.write(b"x" * LARGE_BYTES)
        os.fsync(file.fileno())
    cached = path.read_bytes()
    disk.remount()
    if path.read_bytes() == cached:
        raise RuntimeError("after a failed sync, the cache and the disk do not differ")
    return "cuts: 2, failed syncs: 1"


def is_stopped_at(machines: Machines, sync: int) -> bool:
    """Starts n1 up to this sync. Returns False if the start has fewer."""
    is_stopped = machines.run_until_sync("n1", machines.commands["n1"], sync)
    if sync == 1 and not is_stopped:
        raise RuntimeError("no sync was trapped: dyn must be linked dynamically")
    return is_stopped


def first(machines: Machines, is_short: bool) -> str:
    """The power fails before a sync of a node's first start. The next start must succeed."""
    machines.add_nodes(1)
    cuts = 0
    for sync, mode in zip(range(1, SYNCS_MAX, 3 if is_short else 1), itertools.cycle(MODES)):
        machines.kill("n1")
        shutil.rmtree(machines.folder / "n1/data")
        machines.shut_down()
        if not is_stopped_at(machines, sync):
            break
        machines.power_off(mode)
        machines.boot()
        cuts += 1
    return f"cuts: {cuts}"


def fail_a_write(machines: Machines) -> None:
    """Writes until each disk has refused a write, as a full shared volume does."""
    goal = machines.failures() + len(machines.names)

    def have_failed() -> bool:
        machines.put(LARGE_BYTES, len(machines.names))
        return machines.failures() >= goal

    with ExitStack() as stack:
        for disk in machines.disks.values():
            stack.enter_context(disk.failing())
        wait("all stores fail", have_failed)


def errors(machines: Machines, _is_short: bool) -> str:
    """Three nodes recover from a failed sync. Their later writes must survive a reboot."""
    machines.found(3)
    fail_a_write(machines)
    machines.write(LARGE_BYTES)
    machines.shut_down()
    machines.boot()
    machines.check()
    return "failed disks: 3"


def recovery(machines: Machines, is_short: bool) -> str:
    """After a failed sync, the next start meets a power cut or a further failure at a sync."""
    machines.found(1)
    faults = 0
    for sync, is_cut in itertools.product(range(1, SYNCS_MAX, 7 if is_short else 1), (False, True)):
        fail_a_write(machines)
        machines.kill("n1")
        if not is_stopped_at(machines, sync):
            break
        if is_cut:
            machines.power_off(MODES[sync % 2])
        else:
            machines.resume_failing("n1", machines.disks["n1"])
        machines.boot()
        machines.write(LARGE_BYTES)
        machines.power_off(COMMIT_NOTHING)
        machines.boot()
        machines.check()
        faults += 1
    return f"interrupted starts: {faults}"


def backup(machines: Machines, _is_short: bool) -> str:
    """The disk of a backup fails. The repeated backup must be intact after a power cut."""
    machines.found(1)
    for _ in range(10):
        machines.write(LARGE_BYTES)
    vault = machines.add_disk("vault")
    words = "snapshot backup one --to vault/all --cluster admin.toml"
    if not machines.run_until_sync("backup", words, 1, "snapshot.partial"):
        raise RuntimeError("the backup has not synced its file")
    machines.resume_failing("backup", vault)
    if (vault.path / "all/one/manifest.json").exists():
        raise WrongError("a backup has succeeded although its disk has refused it")
    machines.run(words)
    machines.power_off(COMMIT_NOTHING)
    machines.run("snapshot verify vault/all/one")
    return "cuts: 1, failed syncs: 1"


def load_round(machines: Machines) -> None:
    """Cuts the power while clients write, and reads their keys."""
    known, ended = set(machines.acknowledged), threading.Event()
    goal = len(known) + random.randrange(20, 150)

    def write() -> None:
        while not ended.is_set():
            if not machines.put(random.choice(LOAD_SIZES), random.choice((1, 2))):
                ended.wait(0.1)

    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(write) for _ in range(WRITERS)]
        try:
            wait("writes", lambda: len(machines.acknowledged) >= goal)
            machines.power_off(random.choice(MODES))
        finally:
            ended.set()
    for writer in writers:
        writer.result()
    machines.boot()
    machines.check(machines.acknowledged.keys() - known)


def load(machines: Machines, is_short: bool) -> str:
    """Three nodes lose power together while clients write with dw = 1 and dw = 2."""
    machines.found(3)
    rounds = 1 if is_short else 30
    for _ in range(rounds):
        load_round(machines)
    machines.check()
    return f"cuts: {rounds}, keys: {len(machines.acknowledged)}"


def compact(machines: Machines, is_short: bool) -> str:
    """The power fails while a node rewrites its files, soon after it has begun a new journal."""
    machines.found(1)
    store, rounds = machines.folder / "n1/data/store", 2 if is_short else 12
    for number in range(rounds):
        for size in LOAD_SIZES * 5:
            machines.write(size)
        known = set(store.glob("*.jnl"))
        machines.spawn("compact", "compact --cluster admin.toml")
        give_up = time.monotonic() + 60
        while set(store.glob("*.jnl")) <= known:
            if time.monotonic() > give_up:
                raise RuntimeError("the node has begun no new journal")
            machines.write()
        for _ in range(number * number):
            machines.write()
        machines.power_off(MODES[number % 2])
        machines.boot()
        machines.check()
    machines.run("compact")
    machines.check()
    return f"cuts: {rounds}, keys: {len(machines.acknowledged)}"


def parts(machines: Machines, is_short: bool) -> str:
    """The power fails at a sync of a key space, after a merge in parts has begun a draft."""
    machines.found(1)
    syncs = range(1, PART_SYNCS, 7 if is_short else 1)
    for sync, mode in itertools.product(syncs, MODES):
        for size in LOAD_SIZES:
            machines.write(size)
        machines.kill("n1")
        machines.run_until_sync("n1", machines.commands["n1"], sync, "keyspaces", "draft-")
        # A merge in parts may begin by itself, and a run of `compact` may have too few syncs.
        wait(f"sync {sync} of a merge in parts", lambda: is_trapped_by_compact(machines))
        machines.power_off(mode)
        machines.boot()
        machines.check()
    machines.run("compact")
    machines.run("verify")
    machines.check()
    return f"cuts: {len(syncs) * len(MODES)}, keys: {len(machines.acknowledged)}"


def is_trapped_by_compact(machines: Machines) -> bool:
    """Whether n1 is stopped. Keeps a `dyn compact` running until then."""
    command = machines.processes.get("compact")
    if command is None or command.poll() is not None:
        machines.spawn("compact", "compact --cluster admin.toml")
    return machines.is_trapped("n1")


SCENES = {
    it.__name__: it for it in (method, first, errors, recovery, backup, load, compact, parts, full)
}

"""The scenes in which a node fills its disk, and deletes must give the space back."""

import itertools
import json
import os
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from machines import Machines, WrongError

MIB = 1 << 20
SMALL_DISK, LARGE_DISK = 260 * MIB, 2048 * MIB
ALL, THIRD, TENTH = 1, 3, 10
MIX = (50, 400, 2000, 100_000)
#: About what a record needs on the disk besides its value.
RECORD_BYTES = 190
#: Each load fills a bucket of its own with this part of the disk.
LOADS = 100
#: How long the space may take to return, by the size of the disk.
RETURN_S = {SMALL_DISK: 240, LARGE_DISK: 1200}
#: The lifetime of expiring values lasts for so many times the estimated time of all loads.
LIFETIME_FACTOR = 2


@dataclass
class Bucket:
    """The keys of one load. If some of its puts were refused, it has `stored` of them."""

    name: str
    size: int
    keys: int
    stored: int
    #: Each key whose number is a multiple of this one is deleted; 0 for none.
    deleted_step: int = 0

    def names(self, numbers: range) -> list[str]:
        """The keys that `dyn bench` writes."""
        return [f"user{number:012}" for number in numbers]

    def deleted(self) -> list[str]:
        """The keys that are deleted."""
        return self.names(range(0, self.keys, self.deleted_step)) if self.deleted_step else []


@dataclass(frozen=True)
class Cell:
    """Fills a disk with values of `sizes`, and removes one key in `step` in the way `how`."""

    how: str
    step: int
    sizes: tuple[int, ...]
    #: "upgrade" if the latest release fills the disk, "kill" for a kill during a sweep.
    event: str = ""

    @property
    def name(self) -> str:
        """The name of its scene."""
        part = {ALL: "all", THIRD: "third", TENTH: "tenth"}[self.step]
        size = "mix" if len(self.sizes) > 1 else str(self.sizes[0])
        return "-".join(filter(None, (self.how, part, size, self.event)))

    def __call__(self, machines: Machines, _is_short: bool) -> str:
        """No delete fails, no other key is lost, and half of the deleted size can be written."""
        machines.disk_bytes = LARGE_DISK if self.step == TENTH else SMALL_DISK
        # The usual memtables, which are large for such a disk.
        machines.options = "--data-dir {node}/data --log warn"
        new = machines.dyn
        if self.event == "upgrade":
            machines.dyn = latest_release()
        machines.found(1)
        before_mib = written_mib(machines)
        buckets, expiry = self.fill(machines)
        keys = sum(bucket.stored for bucket in buckets)
        fill_mib = written_mib(machines) - before_mib
        print(f"{self.name}: full with {keys} keys, after writing {fill_mib} MiB")
        if self.event == "upgrade":
            machines.stop("n1")
            machines.dyn = new
            machines.boot()
            machines.event("n1", "serving")
        begun = time.monotonic()
        self.remove(machines, buckets, expiry)
        removed = time.monotonic()
        if self.event == "kill":
            kill_during_sweep(machines)
        self.refill(machines, sum(len(it.deleted()) * it.size for it in buckets) // 2)
        refilled = time.monotonic()
        check(machines, buckets)
        return f"removed in {removed - begun:.0f} s, refilled {refilled - removed:.0f} s later"

    def fill(self, machines: Machines) -> tuple[list[Bucket], float]:
        """Loads until puts are refused. Returns the buckets, and when their values expire."""
        buckets: list[Bucket] = []
        begun = time.monotonic()
        expiry = 0.0
        for number, size in enumerate(itertools.cycle(self.sizes)):
            name = f"old{number}"
            # The first loads only show how long the others will take.
            is_removed = number >= len(self.sizes) and number % self.step == 0
            if number == len(self.sizes):
                expiry = begun + (time.monotonic() - begun) / number * LOADS * LIFETIME_FACTOR
            if self.how == "expire" and is_removed:
                if time.monotonic() + 1 > expiry:
                    raise RuntimeError("the values have expired before the disk was full")
                machines.run(f"bucket set {name} grace_ms=1s ttl={expiry - time.monotonic():.0f}s")
            elif self.how == "empty":
                machines.run(f"bucket set {name} grace_ms=1s")
            bucket = load(machines, name, size)
            buckets.append(bucket)
            if self.how == "delete" and bucket.stored == bucket.keys:
                bucket.deleted_step = self.step
            elif self.how != "delete" and is_removed:
                bucket.deleted_step = 1
            if bucket.stored < bucket.keys:
                # A merge may have borrowed the space.
                time.sleep(3)
            if not machines.put(size, 1) or bucket.stored == 0:
                break
        return buckets, expiry

    def remove(self, machines: Machines, buckets: list[Bucket], expiry: float) -> None:
        """Removes the chosen keys. A command fails if one of its deletes does."""
        chosen = [bucket for bucket in buckets if bucket.deleted_step]
        if self.how == "expire":
            time.sleep(max(expiry - time.monotonic(), 0))
        elif self.how == "empty":
            for bucket in chosen:
                machines.run(f"bucket empty {bucket.name} --confirm {bucket.name} --concurrency 64")
        else:
            keys = (f"{bucket.name}/{key}\n" for bucket in chosen for key in bucket.deleted())
            delete(machines, keys)
            # All tombstones had to fit at once.
            for bucket in chosen:
                machines.run(f"bucket set {bucket.name} grace_ms=1s")

    def refill(self, machines: Machines, value_bytes: int) -> None:
        """Loads until the node has taken new values of this size."""
        give_up = time.monotonic() + RETURN_S[machines.disk_bytes]
        loads = enumerate(itertools.cycle(self.sizes))
        while value_bytes > 0:
            if machines.failures():
                raise WrongError("the store has failed")
            if time.monotonic() > give_up:
                raise WrongError(
                    f"the space has not returned: {value_bytes} bytes are still refused"
                )
            if machines.put(1, 1):
                number, size = next(loads)
                value_bytes -= load(machines, f"new{number}", size).stored * size
            else:
                time.sleep(0.5)


def latest_release() -> Path:
    """The program that DYN_OLD names."""
    if "DYN_OLD" not in os.environ:
        raise RuntimeError("set DYN_OLD to the program `dyn` of the latest release")
    return Path(os.environ["DYN_OLD"]).resolve()


def load(machines: Machines, name: str, size: int) -> Bucket:
    """Fills a new bucket."""
    keys = machines.disk_bytes // LOADS // (size + RECORD_BYTES)
    words = f"--phases load --bucket {name} --keys {keys} --value-bytes {size}"
    # A client repeats a refused put until its time is over.
    output = machines.run(f"bench --json {words} --in-flight 512 --timeout 1s", (0, 3, 5))
    # The command ends without a result if its first put is refused.
    return Bucket(name, size, keys, json.loads(output)["phases"][0]["ops"] if output else 0)


def delete(machines: Machines, keys: Iterator[str]) -> None:
    """Deletes keys, which all exist."""
    command = [str(machines.dyn), "delete", "--stdin", "--cluster", "admin.toml"]
    done = subprocess.run(
        command,
        input="".join(keys),
        cwd=machines.folder,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise WrongError(f"deletes have failed: {done.stderr[:500]}")


def written_mib(machines: Machines) -> int:
    """How much was written to the loop device, also for earlier disks."""
    device = machines.disks["n1"].path.stat().st_dev
    counts = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text()
    return int(counts.split()[6]) * 512 // MIB


def kill_during_sweep(machines: Machines) -> None:
    """Kills the node while a part of a merge replaces its tables, and starts it again."""
    store = machines.disks["n1"].path / "data/store"
    give_up = time.monotonic() + RETURN_S[machines.disk_bytes]
    while not any(store.glob("draft-*")):
        if time.monotonic() > give_up:
            raise WrongError("no sweep has run")
        time.sleep(0.001)
    machines.kill("n1")
    machines.boot()
    machines.event("n1", "serving")


def check(machines: Machines, buckets: list[Bucket]) -> None:
    """Compares the keys of all buckets, and the values that `machines` has written."""
    if machines.failures():
        raise WrongError("the store has failed")
    machines.check()
    for bucket in buckets:
        found = set(machines.run(f"ls --bucket {bucket.name}").split())
        kept = set(bucket.names(range(bucket.keys))) - set(bucket.deleted())
        if found - kept:
            raise WrongError(f"{bucket.name} has {len(found - kept)} keys that were removed")
        if len(found) < min(len(kept), bucket.stored):
            raise WrongError(f"{bucket.name} has lost acknowledged keys")
    # This reads every value, and fails at a pointer into a deleted file.
    machines.run("verify")


CELLS = (
    Cell("empty", THIRD, (400,)),
    Cell("delete", THIRD, MIX, "kill"),
    Cell("delete", ALL, (50,)),
    Cell("empty", THIRD, (50,)),
    Cell("expire", ALL, (400,)),
    Cell("expire", THIRD, (2000,)),
    Cell("empty", ALL, (100_000,)),
    Cell("delete", TENTH, (400,)),
    Cell("delete", TENTH, (2000,)),
    Cell("expire", TENTH, (100_000,)),
    Cell("empty", TENTH, (50, 2000, 100_000)),
    Cell("empty", TENTH, (400,), "upgrade"),
)

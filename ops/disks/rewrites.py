"""The scenes in which small requests and background work read or rewrite large records."""

import http.client
import re
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from machines import HTTP_PORT, WAIT_S, Machines, WrongError, value_of, wait

MIB = 1 << 20
#: The values that are rewritten have at most so many bytes together, and so many keys.
REWRITTEN_BYTES, REWRITTEN_KEYS = 112_000_000, 1200
FILLER_BYTES = 100_000
SESSION_BYTES = 3000
CLIENTS, BURST_CLIENTS = 8, 400
TOUCH_S = 15
#: The time from the first round of garbage collection to the last.
COLLECTION_S = 15
#: A node frees a value a minute after its expiry, in a pass every 15 s. The disks are full by then.
FREED_S = 80
#: How long the full nodes may try to take the partitions of a node that leaves.
LEAVE_S = 15
SLOW_READERS = 900


@dataclass(frozen=True)
class Rewrites:
    """Three full disks, with values of `size`. The memory is what the manual demands for those."""

    size: int
    memory_mib: int = 256
    disk_mib: int = 300

    @property
    def name(self) -> str:
        """The name of its scene."""
        return f"rewrite-{self.size}"

    def __call__(self, machines: Machines, _is_short: bool) -> str:
        """No store fails, deletes and small touches go on, and no node exceeds its memory."""
        machines.disk_bytes = self.disk_mib * MIB
        machines.memory_mib = self.memory_mib
        machines.found(3)
        machines.run("bucket set disks ttl=1d value_bytes_max=16MiB")
        keys = write(machines, self.size, min(REWRITTEN_BYTES // self.size, REWRITTEN_KEYS))
        # After a restart, a put leaves an old entry in the context, which is garbage.
        machines.shut_down()
        machines.boot()
        for key in keys:
            succeed(machines, "PUT", f"{key}?w=3", value_of(key, self.size))
        for key in keys[::2]:
            succeed(machines, "PUT", f"{key}?blind&ttl=1s", b"a small sibling")
        freed = time.monotonic() + FREED_S
        spare = write(machines, SESSION_BYTES, 8)
        fill(machines)

        machines.run("bucket set disks grace_ms=1s")
        wait("garbage collection", lambda: has_collected(machines))
        time.sleep(max(COLLECTION_S, freed - time.monotonic()))
        check(machines, spare, "garbage collection and expiry")
        touches = touch(machines, keys, CLIENTS, TOUCH_S)
        check(machines, spare, "touches")
        touch(machines, keys, BURST_CLIENTS, 0)
        check(machines, spare, "a burst of touches")
        # The touches that n3 misses reach it as hints or repairs.
        machines.kill("n3")
        touch(machines, keys, CLIENTS, TOUCH_S / 3)
        machines.spawn("n3", machines.commands["n3"])
        machines.event("n3", "serving")
        machines.run("repair start --wait", (0, 3, 5), timeout_s=300)
        check(machines, spare, "repairs")
        change(machines, keys[:2], self.size)
        check(machines, spare, "puts and deletes")
        move(machines)
        peak_mib = check(machines, spare, "moves")
        machines.check()
        return f"touches: {touches}, peak memory: {peak_mib} MiB"


def readers(machines: Machines, _is_short: bool) -> str:
    """Many clients get two siblings of 500 KB as JSON, and begin to read late."""
    machines.found(3)
    for letter in (b"a", b"b"):
        succeed(machines, "PUT", "siblings?blind", letter * 500_000)
    links = [
        http.client.HTTPSConnection(machines.host, HTTP_PORT, context=machines.tls, timeout=WAIT_S)
        for _ in range(SLOW_READERS)
    ]
    for link in links:
        link.connect()
    for link in links:
        link.request("GET", "/v1/kv/disks/siblings", headers=machines.headers)
    time.sleep(2)
    statuses: Counter[int] = Counter()
    for link in links:
        statuses[link.getresponse().status] += 1
        link.close()
    if not statuses[300]:
        raise WrongError(f"no client has got the siblings: {statuses}")
    return f"answers: {statuses[300]}, peak memory: {check_memory(machines, 'the gets')} MiB"


def succeed(machines: Machines, method: str, path: str, body: bytes | None = None) -> None:
    """Repeats a request until it is done."""
    wait(f"{method} {path}", lambda: machines.ask(method, path, body)[0] == 200)


def write(machines: Machines, size: int, count: int) -> list[int]:
    """Writes new keys to all disks, and returns them."""
    for _ in range(count):
        machines.write(size)
    return list(machines.acknowledged)[-count:]


def fill(machines: Machines) -> None:
    """Writes until puts stay refused, although a sweep has had the time to return space."""
    while machines.put(FILLER_BYTES, 3):
        while machines.put(FILLER_BYTES, 3):
            pass
        time.sleep(3)


def has_collected(machines: Machines) -> bool:
    """Whether a round of garbage collection is decided, or a store has failed."""
    metrics = "".join(machines.run(f"metrics {it}", (0, 3, 5)) for it in machines.names)
    return bool(machines.failures() or re.search(r"\ndynkv_gc_decided\S* [1-9]", metrics))


def touch(machines: Machines, keys: list[int], clients: int, seconds: float) -> int:
    """Lets each client touch keys, at least once. Returns how many touches were done."""
    end = time.monotonic() + seconds

    def client(number: int) -> int:
        done = 0
        while True:
            done += machines.ask("GET", f"{keys[number % len(keys)]}?touch=2d")[0] == 200
            number += clients
            if time.monotonic() > end:
                return done

    with ThreadPoolExecutor(clients) as pool:
        return sum(pool.map(client, range(clients)))


def change(machines: Machines, keys: list[int], size: int) -> None:
    """Lets several clients try each kind of put on some keys at once, and deletes the keys."""
    for key in keys:
        del machines.acknowledged[key]
        puts = [(f"{key}?blind", b"a small sibling"), (str(key), value_of(key, size))] * CLIENTS
        with ThreadPoolExecutor(len(puts)) as pool:
            list(pool.map(lambda put: machines.ask("PUT", *put), puts))
        succeed(machines, "DELETE", str(key))


def move(machines: Machines) -> None:
    """Lets a node join, fills the room that the others gain, and lets it try to leave."""
    machines.add_disk("n4")
    machines.start("n4", "--join")
    machines.event("n4", "serving")
    machines.names.append("n4")
    machines.run("node removable n4 --wait", timeout_s=300)
    fill(machines)
    plan = machines.run("cluster plan --leave n4")
    machines.run(plan[plan.index("cluster apply") :].splitlines()[0])
    time.sleep(LEAVE_S)
    machines.names.remove("n4")


def check(machines: Machines, spare: list[int], after: str) -> int:
    """Touches a spare key and deletes it. Returns the most memory that a node has had, in MiB."""
    if machines.failures():
        raise WrongError(f"after {after}, a store has failed")
    key = spare.pop()
    succeed(machines, "GET", f"{key}?touch=3d")
    del machines.acknowledged[key]
    if (answer := machines.ask("DELETE", str(key)))[0] != 200:
        raise WrongError(f"after {after}, a delete has failed: {answer}")
    return check_memory(machines, after)


def check_memory(machines: Machines, after: str) -> int:
    """Returns the most memory that a node has had, in MiB."""
    running = [process for process in machines.processes.values() if process.poll() is None]
    peak_mib = max(peak_bytes(process.pid) for process in running) // MIB
    if peak_mib > machines.memory_mib:
        raise WrongError(f"after {after}, a node has had {peak_mib} MiB")
    return peak_mib


def peak_bytes(pid: int) -> int:
    """The most memory that a process has had."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024


REWRITES = (Rewrites(1000), Rewrites(100_000), Rewrites(1_000_000), Rewrites(16_000_000, 1024, 600))

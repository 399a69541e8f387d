#!/usr/bin/env python3
"""Checks on real processes that a repeated put stays removed, however often it was stored.

ops/bench/copies.py target/release/dyn [--faults 100]

One of three hosts is cut off, paused, or has a disk that hangs. Python clients call its gateway
first, and then another one. They put values, and delete or replace them. After the fault, all
replicas must show what the clients have left.

It needs root, unshare, iproute2, nftables, e2fsprogs and loop devices. It runs in private
namespaces, so all its processes end with it.
"""

import argparse
import ssl
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from threading import Event

import regions
from failover_faults import disks, strike
from failover_systems import HOSTS, Dynkv, Network, address
from nodes import ROOT

sys.path.insert(0, str(ROOT / "clients/python/src"))
import dynkv

EVENTS = ["peers", "pause", "freeze", "cut"]
CLIENTS = 12
BEFORE_S = 0.2
FAULT_S = 1.0
#: The time in which the sick host carries out the attempts that it still has.
AFTER_S = 0.8
RECOVERY_MAX_S = 60


@dataclass
class Writer:
    """One client. It also rewrites a key of its own through all faults, without reading it."""

    name: str
    #: The values that each key must have after the present fault.
    expected: dict[str, list[str]] = field(default_factory=dict)
    context: str | None = None
    counts: Counter[str] = field(default_factory=Counter)

    def put(self, bucket: dynkv.Bucket[str], key: str, value: str, context: str | None) -> str:
        """Returns the context of the answer."""
        stored = bucket.put(key, value, context=context)
        self.counts.update(["puts"] + ["possible duplicates"] * stored.possible_duplicate)
        return stored.context

    def write(self, bucket: dynkv.Bucket[str], key: str, way: int) -> None:
        """Puts a value, and removes it in one of five ways."""
        if way == 4:
            self.context = self.put(bucket, self.name, key, self.context)
            self.expected[self.name] = [key]
            return
        answered = self.put(bucket, key, "first", None)
        context = answered if way % 2 else None
        if way < 2:
            bucket.delete(key, context=context)
            self.expected[key] = []
        else:
            self.put(bucket, key, "second", context)
            self.expected[key] = ["second"]

    def run(self, store: dynkv.Store, fault: int, over: Event) -> None:
        """Writes until the fault is over."""
        bucket = store.bucket("load")
        for number in count():
            self.write(bucket, f"{self.name}-{fault}-{number}", (fault + number) % 5)
            if over.is_set():
                return

    def check(self, store: dynkv.Store) -> list[str]:
        """Describes the keys that have other values on any replica."""
        found = {key: values_of(store, key) for key in self.expected}
        wrong = [f"{key} has {it}" for key, it in found.items() if it != self.expected[key]]
        self.counts["keys"] += len(found)
        self.expected.clear()
        return wrong


def values_of(store: dynkv.Store, key: str) -> list[str]:
    """Reads all replicas, as soon as they answer."""
    give_up = time.monotonic() + RECOVERY_MAX_S
    while True:
        try:
            return store.bucket("load").read(key, r=3, pr=3).values
        except dynkv.RequestError:
            if time.monotonic() > give_up:
                raise


def run(system: Dynkv, faults: int) -> int:
    """Returns the number of wrong keys."""
    token = system.nodes.token()
    tls = ssl.create_default_context(cafile=system.folder / "ca/ca.pem")
    writers = [Writer(f"w{number}") for number in range(CLIENTS)]
    wrong_keys = 0
    for fault in range(faults):
        host = HOSTS[fault % len(HOSTS)]
        event = EVENTS[fault % len(EVENTS)]
        urls = [f"https://{address(it)}:7480" for it in (host, host % len(HOSTS) + 1)]
        over = Event()
        with (
            dynkv.connect(*urls, token=token, tls=tls) as store,
            ThreadPoolExecutor(CLIENTS + 1) as pool,
        ):
            work = [pool.submit(writer.run, store, fault, over) for writer in writers]
            time.sleep(BEFORE_S)
            work.append(pool.submit(strike, system, host, event, over))
            time.sleep(FAULT_S)
            over.set()
            for done in work:
                done.result()
            time.sleep(AFTER_S)
            checks = [pool.submit(writer.check, store) for writer in writers]
            wrong = [key for check in checks for key in check.result()]
        print(f"{fault + 1}: {event} of host {host}: {len(wrong)} wrong", *wrong[:3], sep="; ")
        wrong_keys += len(wrong)
    counts: Counter[str] = sum((writer.counts for writer in writers), Counter())
    longest = max(len(writer.context or "") for writer in writers)
    print(", ".join(f"{number:,} {what}" for what, number in counts.items()))
    print(f"{wrong_keys} wrong keys. The longest context has {longest} characters.")
    if not counts["possible duplicates"]:
        sys.exit("no put was repeated, so nothing was checked")
    return wrong_keys


def main() -> None:
    """Ends with an error if a removed value has returned."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn")
    parser.add_argument("--faults", type=int, default=100)
    args = parser.parse_args()
    regions.isolate(args.dyn, RECOVERY_MAX_S + 20 * args.faults)
    network = Network()
    with (
        tempfile.TemporaryDirectory(prefix="dyn-bench-") as folder,
        disks(Path(folder), "freeze"),
        closing(Dynkv(network, Path(folder))) as system,
    ):
        system.create()
        sys.exit(1 if run(system, args.faults) else 0)


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Measures how many updates, and how many changes of a map, one key takes in a second.

PYTHONPATH=clients/python/src ops/bench/hot_key.py

It needs a running `dyn dev`, and leaves two keys in the bucket `hot`.
"""

import argparse
import secrets
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import dynkv

PERIOD_S = 30


def measure(title: str, write: Callable[[str], object], writers: int, seconds: int) -> None:
    """Calls `write` from several threads, and prints the rate in each period."""
    begun = time.monotonic()

    def run(writer: int) -> Counter[tuple[int, bool]]:
        counts: Counter[tuple[int, bool]] = Counter()
        while (elapsed := time.monotonic() - begun) < seconds:
            try:
                write(str(writer))
                counts[int(elapsed // PERIOD_S), True] += 1
            except dynkv.RequestError:
                counts[int(elapsed // PERIOD_S), False] += 1
                time.sleep(1)
        return counts

    with ThreadPoolExecutor(writers) as pool:
        counts: Counter[tuple[int, bool]] = sum(pool.map(run, range(writers)), Counter())
    for period in range(seconds // PERIOD_S):
        rate, refused = counts[period, True] / PERIOD_S, counts[period, False]
        print(f"{title}, {writers} writers: {rate:.0f} a second, {refused} failed", flush=True)


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", default="http://127.0.0.1:7480")
    parser.add_argument("--seconds", type=int, default=180, help="for the map")
    args = parser.parse_args()
    bucket, key = dynkv.connect(args.url).bucket("hot"), secrets.token_hex(4)
    for writers in (1, 8):
        measure("update", lambda _: bucket.update(key, lambda n: n + 1, default=0), writers, 30)
    cart = bucket.map(f"{key}.map")
    measure("assign", lambda field: cart.assign(field, 1), 1, args.seconds)


if __name__ == "__main__":
    main()

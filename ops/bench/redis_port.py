#!/usr/bin/env python3
"""The Redis port of `dyn dev`: beside Redis, and with many keys in a command.

ops/bench/redis_port.py [DYN]

Needs redis-server and the Python package redis.
"""

import argparse
import json
import subprocess
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from statistics import median

import redis
from app_speed import KEYS, VALUE, caller, calls, measure, start, start_redis, table
from nodes import START_S, binary


def call_port(address: str) -> None:
    """Prepares a process for the calls of the port."""
    port = redis.Redis.from_url(f"redis://{address}")
    calls["put"] = lambda i: port.set(f"k{i}", VALUE)
    calls["get"] = lambda i: port.get(f"k{i % KEYS}")


def many_keys(address: str, rounds: int) -> None:
    """Prints the time of MGET and DEL for one key and for 100."""
    port, took_us = redis.Redis.from_url(f"redis://{address}"), defaultdict(list)
    for turn, count in enumerate([*[1] * 5, 100] * rounds * 10):
        keys = [f"m{turn}-{number}" for number in range(count)]
        port.mset(dict.fromkeys(keys, VALUE))
        for name in "MGET", "DEL":
            began = time.perf_counter()
            found = port.delete(*keys) if name == "DEL" else port.mget(keys)
            took_us[name, count].append((time.perf_counter() - began) * 1e6)
            if found not in (count, [VALUE.encode()] * count):
                raise RuntimeError(f"{name} has missed keys")
    for name in "MGET", "DEL":
        one, many = (median(took_us[name, count]) for count in (1, 100))
        print(f"{name}: {one:,.0f} µs for one key, {many:,.0f} µs for 100: {many / one:.1f} times")


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", nargs="?", help="default: DYN or a build")
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="dyn-bench-"))
        words = ["dev", "--json", "--http-port", "0", "--redis", "127.0.0.1:0", "--dir", folder]
        server = start(stack, [args.dyn or binary(), *words], subprocess.PIPE)
        ready = json.loads(next(iter(server.stdout or [])))
        sides = {"port": caller(stack, call_port, ready["redis"]), "Redis": start_redis(stack)}
        for process in sides.values():
            process.submit(measure, "put", 0, START_S).result()
        table(sides, ["put", "get"], args.rounds, "Redis")
        many_keys(ready["redis"], args.rounds)


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""The Redis port of `dyn dev`: beside Redis, with many keys in a command, and with scripts.

ops/bench/redis_port.py [DYN]

Needs redis-server and the Python package redis.
"""

import argparse
import json
import os
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from statistics import median

import redis
from app_speed import KEYS, VALUE, caller, calls, measure, start, start_redis, table
from nodes import START_S, binary

LIMITER = """local hits = redis.call('incr', KEYS[1])
if hits == 1 then redis.call('expire', KEYS[1], 600) end
return hits"""
REPLACER = "return redis.call('set', KEYS[1], unpack(ARGV))"
#: Each runs until it is stopped.
HOGS = {
    "an empty loop": "while true do end",
    "a pattern": "return string.find(('a'):rep(200), ('a*'):rep(20) .. 'b')",
    "6,000 operators on 4 MB": "local a, b = ('a'):rep(4e6) while true do "
    + "b = a..1 " * 6000
    + "end",
}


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


def scripts(address: str, rounds: int) -> None:
    """Prints the time of a script, beside the command that it replaces."""
    port = redis.Redis.from_url(f"redis://{address}")
    large = "a" * 100_000
    port.set("large", large)
    cases: list[tuple[str, str, list[str], Callable[[], object]]] = [
        ("a rate limit", LIMITER, ["hits"], lambda: port.incr("hits")),
        ("SET XX", REPLACER, ["large", large, "XX"], lambda: port.set("large", large, xx=True)),
    ]
    for name, text, (key, *arguments), plain in cases:
        script = port.register_script(text)
        plain_us, script_us = [], []
        for _ in range(rounds * 200):
            began = time.perf_counter()
            plain()
            between = time.perf_counter()
            script([key], arguments)
            plain_us.append((between - began) * 1e6)
            script_us.append((time.perf_counter() - between) * 1e6)
        print(f"{name}: {median(script_us):,.0f} µs as a script, {median(plain_us):,.0f} µs plain")


def hogs(address: str, rounds: int) -> None:
    """Prints the longest GET beside endless scripts. Each thread of the gateway has a reader."""
    ports = [redis.Redis.from_url(f"redis://{address}") for _ in range(2 * (os.cpu_count() or 1))]
    for port in ports:
        port.ping()

    def read(port: redis.Redis, until: float) -> float:
        longest = 0.0
        while (began := time.perf_counter()) < until:
            port.get("k1")
            longest = max(longest, time.perf_counter() - began)
            time.sleep(0.002)
        return longest

    for name, script in HOGS.items():
        until = time.perf_counter() + rounds
        with ThreadPoolExecutor(len(ports)) as pool:
            readers = [pool.submit(read, port, until) for port in ports[1:]]
            while time.perf_counter() < until:
                with suppress(redis.ResponseError):
                    ports[0].eval(script, 1, "hog")
        print(f"beside {name}: a GET takes up to {max(it.result() for it in readers) * 1e3:.0f} ms")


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
        scripts(ready["redis"], args.rounds)
        hogs(ready["redis"], args.rounds)


if __name__ == "__main__":
    main()

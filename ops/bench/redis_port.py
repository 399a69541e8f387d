#!/usr/bin/env python3
"""The Redis port of `dyn dev`: beside our HTTP, beside Redis, and with many keys in a command.

ops/bench/redis_port.py [DYN]

Needs Linux, redis-server and the Python package redis.
"""

import argparse
import json
import os
import re
import selectors
import socket
import subprocess
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import redis
from app_speed import KEYS, VALUE, caller, calls, measure, start, start_redis, table
from nodes import START_S, binary

CONNECTIONS, LOAD_KEYS = 64, 10_000
BODY = b"v" * 1024
HEAD = b" /v1/kv/redis/%08d HTTP/1.1\r\nHost: localhost\r\n"
# Each request, and the pattern of its whole answer. Both kinds of write read the key first.
LOADS = {
    ("SET", "redis"): (
        b"*3\r\n$3\r\nSET\r\n$8\r\n%08d\r\n$1024\r\n" + BODY + b"\r\n",
        rb"\+OK\r\n",
    ),
    ("SET", "http"): (b"PUT" + HEAD + b"Content-Length: 1024\r\n\r\n" + BODY, rb"\S+ 200 .*}\n"),
    ("GET", "redis"): (b"*2\r\n$3\r\nGET\r\n$8\r\n%08d\r\n", rb"\$1024\r\nv+\r\n"),
    ("GET", "http"): (b"GET" + HEAD + b"\r\n", rb"\S+ 200 .*?\r\n\r\nv{1024}"),
}


def cpu_s(pid: int) -> float:
    """The CPU time of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def load(address: str, request: bytes, pattern: bytes, count: int) -> None:
    """Keeps one request in flight on each connection, until `count` are answered."""
    (host, port), answer = address.split(":"), re.compile(pattern, re.DOTALL)
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        for sent in range(CONNECTIONS):
            peer = stack.enter_context(socket.create_connection((host, int(port))))
            selector.register(peer, selectors.EVENT_READ, peer)
            peer.sendall(request % sent)
        while selector.get_map():
            for key, _ in selector.select():
                if not answer.fullmatch(received := key.data.recv(1 << 16)):
                    raise RuntimeError(f"{address} has answered {received[:300]!r}")
                if (sent := sent + 1) < count:
                    key.data.sendall(request % (sent % LOAD_KEYS))
                else:
                    selector.unregister(key.data)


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
        for name, count in ("SET", LOAD_KEYS), ("GET", 3 * LOAD_KEYS):
            cpu_us = defaultdict(list)
            for side in ["redis", "http"] * (args.rounds + 1):
                before = cpu_s(server.pid)
                load(ready[side], *LOADS[name, side], count)
                cpu_us[side].append((cpu_s(server.pid) - before) / count * 1e6)
            # The first round writes the keys, or fills the caches.
            port, http = (median(rounds[1:]) for rounds in cpu_us.values())
            print(f"{name}: servers' CPU {port:.0f} µs, over HTTP {http:.0f} µs: {port / http:.2f}")


if __name__ == "__main__":
    main()

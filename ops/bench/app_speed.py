#!/usr/bin/env python3
"""One Python thread, one request at a time: dynkv beside Redis with two replicas.

ops/bench/app_speed.py [DYN[=CLIENT]]...

CLIENT is a folder with the package `dynkv`, by default that of this checkout. Each side has its own
servers and its own calling process, and the sides take turns. Redis syncs each write, and waits for
one replica. The table has the median time of a call, and the CPU time that the caller spends on it.
Needs redis-server, and the Python packages redis and httptools.
"""

import argparse
import asyncio
import inspect
import json
import multiprocessing
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from nodes import HTTP, ROOT, START_S, binary, cluster

VALUE = "v" * 1000
# A measurement ends after this many calls, or this time.
CALLS_MAX, SECONDS_MAX = 400, 1.5
KEYS = 400
CASES = ["put", "get", "put, asyncio", "get, asyncio", "count on one key", "assign in one map"]
CASES += ["add to one counter"]
LISTINGS = ["get among many keys", "list 11 keys", "list 11 keys in order"]
# Ten keys of `dyn bench` have this prefix, and one more key is put.
PREFIX = "user00000000012"

# The calls of the side to which this process belongs.
calls: dict[str, Callable[[int], Any]] = {}


def call_dynkv(client: str, url: str, token: str | None, ca: Path | None) -> None:
    """Prepares a process for the calls of dynkv."""
    sys.path.insert(0, client)
    import dynkv.aio

    tls = ssl.create_default_context(cafile=ca) if ca else None
    store = dynkv.connect(url, token=token, tls=tls)
    bucket, many = store.bucket("app"), store.bucket("bench", codec=dynkv.BYTES)
    awaited = dynkv.aio.connect(url, token=token, tls=tls).bucket("app")
    many.put(PREFIX, b"")

    def eleven(keys: Iterable[object]) -> bool:
        return len(list(keys)) == 11

    calls["put"] = lambda i: bucket.put(f"k{i}", VALUE)
    calls["get"] = lambda i: bucket.get(f"k{i % KEYS}")
    calls["put, asyncio"] = lambda i: awaited.put(f"a{i}", VALUE)
    calls["get, asyncio"] = lambda i: awaited.get(f"k{i % KEYS}")
    calls["count on one key"] = lambda _: bucket.update("n", lambda n: n + 1, default=0)
    calls["assign in one map"] = lambda i: bucket.map("m").assign(str(i % 20), i)
    if hasattr(bucket, "counter"):
        calls["add to one counter"] = lambda _: bucket.counter("c").add()
    calls["get among many keys"] = lambda i: many.get(f"user{i % KEYS:012}")
    calls["list 11 keys"] = lambda _: eleven(many.keys(PREFIX))
    if "ordered" in inspect.signature(many.keys).parameters:
        ordered: dict[str, Any] = {"ordered": True}
        calls["list 11 keys in order"] = lambda _: eleven(many.keys(PREFIX, **ordered))


def call_redis(port: int) -> None:
    """Prepares a process for the calls of Redis."""
    import redis.asyncio

    peer: Any = redis.Redis("127.0.0.1", port)
    awaited: Any = redis.asyncio.Redis(host="127.0.0.1", port=port)

    def replicated(pipeline: Any) -> Any:
        return pipeline.wait(1, 9000).execute()

    calls["put"] = lambda i: replicated(peer.pipeline(False).set(f"k{i}", VALUE))
    calls["get"] = lambda i: peer.get(f"k{i % KEYS}")
    calls["put, asyncio"] = lambda i: replicated(awaited.pipeline(False).set(f"a{i}", VALUE))
    calls["get, asyncio"] = lambda i: awaited.get(f"k{i % KEYS}")
    calls["count on one key"] = lambda _: replicated(peer.pipeline(False).incr("n"))
    calls["add to one counter"] = calls["count on one key"]
    calls["assign in one map"] = lambda i: replicated(peer.pipeline(False).hset("m", i % 20, i))


async def timed(case: str, first: int, seconds: float) -> tuple[float, float]:
    """The median time of a call and the mean CPU time of this process, in µs."""
    call, is_awaited = calls[case], case.endswith("asyncio")
    times, cpu, deadline = [], time.process_time(), time.perf_counter() + seconds
    for number in range(first, first + CALLS_MAX):
        began = time.perf_counter()
        result = await call(number) if is_awaited else call(number)
        times.append(time.perf_counter() - began)
        if not result and case.startswith(("get", "list")):
            raise RuntimeError(f"{case}: the call has returned {result!r}")
        if began > deadline:
            break
    return median(times) * 1e6, (time.process_time() - cpu) / len(times) * 1e6


# One loop for all rounds, because the connections of redis.asyncio belong to it.
run: Callable[[Awaitable[Any]], Any] = asyncio.new_event_loop().run_until_complete


def measure(case: str, turn: int, seconds: float = SECONDS_MAX) -> Any:
    """Runs in the process of a side. Returns None if its client lacks the call."""
    return run(timed(case, turn * CALLS_MAX, seconds)) if case in calls else None


def start(stack: ExitStack, command: list[str], out: int) -> subprocess.Popen[bytes]:
    """Starts a server that ends with the stack."""
    server = stack.enter_context(subprocess.Popen(command, stdout=out))
    stack.callback(server.kill)
    return server


def caller(stack: ExitStack, prepare: Any, *arguments: Any) -> ProcessPoolExecutor:
    """Starts the calling process of a side."""
    fresh = multiprocessing.get_context("spawn")
    return stack.enter_context(ProcessPoolExecutor(1, fresh, prepare, arguments))


def start_redis(stack: ExitStack) -> ProcessPoolExecutor:
    """Starts a primary and two replicas."""
    ports = []
    for _ in range(3):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            ports.append(probe.getsockname()[1])
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="dyn-bench-"))
        words = f"--bind 127.0.0.1 --port {ports[-1]} --appendonly yes --appendfsync always"
        words += " --repl-diskless-sync-delay 0"
        words += f" --replicaof 127.0.0.1 {ports[0]}" * (len(ports) > 1)
        command = ["redis-server", "--dir", folder, "--save", "", *words.split()]
        start(stack, command, subprocess.DEVNULL)
    ask = ["redis-cli", "-p", str(ports[0]), "info", "replication"]
    for _ in range(START_S):
        if subprocess.run(ask, capture_output=True, check=False).stdout.count(b"=online") == 2:
            return caller(stack, call_redis, ports[0])
        time.sleep(0.2)
    sys.exit("the replicas of Redis have not connected")


def start_dynkv(
    stack: ExitStack, side: str, installed: bool
) -> tuple[ProcessPoolExecutor, list[str]]:
    """Starts three nodes. Also returns the start of the command that loads them."""
    dyn, _, client = side.partition("=")
    client = client or str(ROOT / "clients/python/src")
    if not Path(client, "dynkv").is_dir():
        sys.exit(f"{client} has no folder dynkv")
    if installed:
        nodes = stack.enter_context(cluster(Path(dyn), 3, HTTP))
        url, file = f"https://{nodes.event('n1', 'http')['http']}", nodes.folder / "admin.toml"
        process = caller(stack, call_dynkv, client, url, nodes.token(), nodes.folder / "ca/ca.pem")
    else:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="dyn-bench-"))
        command = [dyn, "dev", "--json", "--http-port", "0", "--dir", folder]
        ready = json.loads(next(iter(start(stack, command, subprocess.PIPE).stdout or [])))
        file = ready["cluster_file"]
        process = caller(stack, call_dynkv, client, ready["http"], None, None)
    return process, [dyn, "bench", "--cluster", str(file)]


def table(sides: dict[str, ProcessPoolExecutor], cases: list[str], rounds: int, base: str) -> None:
    """Prints each case, compared with the side `base`, or else with the case `base`."""
    times: dict[tuple[str, str], float] = {}
    print(f"| | side | time | range | caller's CPU | to {base} |\n|---|---|" + "---:|" * 4)
    for case in cases:
        results: dict[str, list[tuple[float, float]]] = {side: [] for side in sides}
        for turn in range(1, rounds + 1):
            for side, process in sides.items():
                results[side].append(process.submit(measure, case, turn).result())
        results = {side: of for side, of in results.items() if all(of)}
        times |= {(case, side): median(one[0] for one in of) for side, of in results.items()}
        for side, of in results.items():
            ratio = times[case, side] / times[(case, base) if base in sides else (base, side)]
            print(
                f"| {case} | {side} | {times[case, side]:,.0f} µs"
                f" | {min(of)[0]:,.0f} to {max(of)[0]:,.0f}"
                f" | {median(one[1] for one in of):,.0f} µs | {ratio:.2f} |",
                flush=True,
            )
    print()


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sides", nargs="*", metavar="DYN[=CLIENT]", help="default: DYN or a build")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--keys", type=int, default=100_000, help="for the listing; 0: no listing")
    parser.add_argument(
        "--installed", action="store_true", help="three processes with HTTPS instead of `dyn dev`"
    )
    args = parser.parse_args()
    if 0 < args.keys < KEYS:
        parser.error(f"--keys must be 0, or at least {KEYS}")
    with ExitStack() as stack:
        ours = {side: start_dynkv(stack, side, args.installed) for side in args.sides or [binary()]}
        sides = {side: process for side, (process, _) in ours.items()}
        everyone = sides | {"Redis": start_redis(stack)}
        for process in everyone.values():
            # Writes the keys that the gets read.
            process.submit(measure, "put", 0, START_S).result()
        table(everyone, CASES, args.rounds, "Redis")
        if args.keys:
            load = ["--phases", "load", "--value-bytes", "100", "--keys", str(args.keys)]
            for _, bench in ours.values():
                subprocess.run([*bench, *load], capture_output=True, check=True)
            table(sides, LISTINGS, args.rounds, LISTINGS[0])


if __name__ == "__main__":
    main()

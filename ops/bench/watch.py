#!/usr/bin/env python3
"""Measures the delay of a watch, and the processor time of idle watches. Needs Linux.

ops/bench/watch.py target/release/dyn

Writes and watches go through the gateway of `dyn dev`, whose one process has all nodes. The delay
runs from sending a put to reading its server-sent event. Each idle watch has a connection and a
prefix of its own. The default time covers two rounds of their polls.
"""

import argparse
import json
import os
import resource
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path

TIMEOUT_S = 60


def read_until(events: HTTPResponse, text: str) -> None:
    """Reads lines up to one that contains `text`."""
    give_up = time.monotonic() + TIMEOUT_S
    while text.encode() not in (line := events.readline()):
        if not line or time.monotonic() > give_up:
            raise RuntimeError(f"no event with {text}")


def watch(stack: ExitStack, address: str, prefix: str) -> HTTPResponse:
    """Opens a watch, and waits until it follows the changes."""
    connection = stack.enter_context(closing(HTTPConnection(address, timeout=TIMEOUT_S)))
    connection.request("GET", f"/v1/watch/bench?skip_existing&prefix={prefix}")
    events = stack.enter_context(connection.getresponse())
    if events.status != 200:
        raise RuntimeError(f"the watch is refused: {events.read().decode()}")
    read_until(events, "event: synced")
    return events


def delays_ms(address: str, events: HTTPResponse, puts: int) -> list[float]:
    """Puts new keys one by one, and returns the time until the event of each."""
    delays = []
    with closing(HTTPConnection(address, timeout=TIMEOUT_S)) as writer:
        for _ in range(puts):
            key, begun = f"live-{time.monotonic_ns()}", time.perf_counter()
            writer.request("PUT", f"/v1/kv/bench/{key}?blind", "value")
            read_until(events, key)
            delays.append((time.perf_counter() - begun) * 1000)
            answer = writer.getresponse()
            if not answer.read() or answer.status != 200:
                raise RuntimeError(f"a put has failed with status {answer.status}")
            time.sleep(0.01)
    return delays


def processor_percent(pid: int, seconds: float) -> float:
    """The share of one core that a process uses in the next `seconds`."""

    def used_s() -> float:
        fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    before = used_s()
    time.sleep(seconds)
    return (used_s() - before) / seconds * 100


def measure(pid: int, address: str, args: argparse.Namespace) -> None:
    """Prints all figures."""
    with ExitStack() as stack:
        time.sleep(5)
        without = processor_percent(pid, args.seconds)
        print(f"no watches: {without:.2f} % of a core", flush=True)
        events = watch(stack, address, "live-")
        for number in range(args.watches - 1):
            watch(stack, address, f"idle-{number}-")
        idle = processor_percent(pid, args.seconds)
        print(f"{args.watches} idle watches: {idle:.2f} %, that is {idle - without:.2f} % more")
        delays = delays_ms(address, events, args.puts)
        median, high = statistics.median(delays), statistics.quantiles(delays, n=100)[98]
        print(f"delay of {args.puts} puts: median {median:.1f} ms, 99th percentile {high:.1f} ms")


def main() -> None:
    """Runs the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--watches", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=100)
    parser.add_argument("--puts", type=int, default=500)
    args = parser.parse_args()
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    command = [str(args.dyn.resolve()), "dev", "--json", "--nodes", str(args.nodes)]
    with tempfile.TemporaryDirectory(prefix="dyn-bench-") as folder:
        environment = {**os.environ, "HOME": folder, "XDG_DATA_HOME": folder}
        with subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE) as dev:
            try:
                ready = next(json.loads(line) for line in dev.stdout or [] if b'"ready"' in line)
                measure(dev.pid, ready["http"], args)
            finally:
                dev.terminate()


if __name__ == "__main__":
    main()

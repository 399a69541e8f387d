#!/usr/bin/env python3
"""Measures the latency of dynkv, etcd and Valkey with Sentinel while one of three hosts fails.

ops/bench/failover.py target/release/dyn [--chart docs/failover.svg]

Half of the requests are gets, and half are puts of new keys with 1,000 bytes. They start at a fixed
rate, and each latency counts from the planned start. All processes of one host are then killed,
paused, cut off from the network, or stopped and started again. Each run has a new cluster.

It needs root, unshare, iproute2, etcd and valkey-server on PATH, the Python package redis, and
matplotlib for the chart. It runs in private namespaces, so all its processes end with it.
"""

import argparse
import importlib.util
import json
import math
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import asdict, dataclass
from functools import partial
from importlib.metadata import version
from itertools import product
from pathlib import Path
from statistics import median
from typing import TypeVar

import regions
from failover_systems import (
    DOWN_AFTER_MS,
    PROGRAMS,
    SYSTEMS,
    TIMEOUTS,
    AttemptError,
    Network,
    System,
)

EVENTS = ["kill", "pause", "cut", "restart"]
BEFORE_S = 2
#: A request fails if no attempt has succeeded within this time.
GIVE_UP_S = 30
#: The pause after a failed attempt, so that refused connections do not use up the processor.
PAUSE_S = 0.01
THREADS = 32
VALUE_BYTES = 1000
#: The time for a returning host to find its role, before the acknowledged writes are read.
RETURN_S = 2
RUN_MAX_S = 180
CHART_STEP_S = 0.05

T = TypeVar("T")


@dataclass
class Run:
    """The result of one event."""

    system: str
    role: str
    event: str
    rate: int
    #: Of each request, in the order of their planned starts.
    waits_ms: list[float]
    #: Requests without an answer, and gets that did not find an acknowledged key.
    failed: int
    #: Acknowledged puts whose keys are absent after the event.
    missing: int
    #: Attempts that have failed or timed out.
    repeated: int

    def longest_ms(self) -> float:
        """The longest wait."""
        return max(self.waits_ms)

    def p999_ms(self) -> float:
        """The wait that one request in a thousand exceeds."""
        return sorted(self.waits_ms)[math.ceil(0.999 * len(self.waits_ms)) - 1]


class Load:
    """The requests of one run."""

    def __init__(self, system: System) -> None:
        self.system = system
        self.acknowledged: list[str] = []
        self.failed: list[int] = []
        self.errors: list[AttemptError] = []

    def repeat(self, attempt: Callable[[], T], begun: float | None = None) -> T:
        """Repeats attempts until one succeeds, or the time of the request is over."""
        give_up = (begun or time.monotonic()) + GIVE_UP_S
        while True:
            try:
                return attempt()
            except AttemptError as error:
                if time.monotonic() > give_up:
                    raise
                self.errors.append(error)
                time.sleep(PAUSE_S)

    def put(self, key: str, planned: float | None = None) -> None:
        """Writes a new key."""
        self.repeat(partial(self.system.put, key, os.urandom(VALUE_BYTES)), planned)
        self.acknowledged.append(key)

    def has(self, key: str, planned: float | None = None) -> bool:
        """Reads a key."""
        return self.repeat(partial(self.system.has, key), planned)

    def request(self, number: int, planned: float) -> float:
        """Sends a put or a get. Returns the ms from its planned start to its end."""
        try:
            if number % 2 == 0:
                self.put(f"key{number}", planned)
            elif not self.has(random.choice(self.acknowledged), planned):
                self.failed.append(number)
        except AttemptError:
            self.failed.append(number)
        return round((time.monotonic() - planned) * 1000, 2)

    def warm_up(self, threads: ThreadPoolExecutor) -> None:
        """Writes the first keys, and lets each thread open its connection."""
        keys = [f"first{number}" for number in range(10 * THREADS)]
        self.put(keys[0])
        list(threads.map(self.put, keys[1:]))

    def run(self, threads: ThreadPoolExecutor, rate: int, seconds: int) -> list[float]:
        """Starts requests at a fixed rate. A request that finds no idle thread waits for one."""
        begun = time.monotonic()
        requests = []
        for number in range(rate * seconds):
            planned = begun + number / rate
            time.sleep(max(0.0, planned - time.monotonic()))
            requests.append(threads.submit(self.request, number, planned))
        return [request.result() for request in requests]

    def missing(self) -> int:
        """The number of acknowledged puts that a get does not find."""
        return sum(not self.has(key) for key in self.acknowledged)


def send(system: System, host: int, how: signal.Signals) -> None:
    """Sends a signal to all processes of a host."""
    for process in system.processes[host]:
        process.send_signal(how)


def restart(system: System, host: int) -> None:
    """Starts the processes of a host as soon as the old ones have ended."""
    for process in system.processes[host]:
        process.wait(GIVE_UP_S)
    system.start(host)


def strike(system: System, host: int, event: str) -> None:
    """Begins an event after the quiet time."""
    time.sleep(BEFORE_S)
    match event:
        case "kill":
            send(system, host, signal.SIGKILL)
        case "pause":
            send(system, host, signal.SIGSTOP)
        case "cut":
            system.network.cut(host)
        case "restart":
            send(system, host, signal.SIGTERM)
            restart(system, host)


def heal(system: System, host: int, event: str) -> None:
    """Ends an event."""
    match event:
        case "kill":
            restart(system, host)
        case "pause":
            send(system, host, signal.SIGCONT)
        case "cut":
            system.network.heal(host)
    time.sleep(RETURN_S)


def measure(network: Network, name: str, role: str, event: str, args: argparse.Namespace) -> Run:
    """Runs one event in a new cluster."""
    with (
        tempfile.TemporaryDirectory(prefix="dyn-bench-") as folder,
        closing(SYSTEMS[name](network, Path(folder))) as system,
        ThreadPoolExecutor(THREADS) as threads,
        ThreadPoolExecutor(1) as operator,
    ):
        system.create()
        load = Load(system)
        try:
            load.warm_up(threads)
            host = load.repeat(partial(system.choose, role))
        except AttemptError as error:
            logs = "".join(log.read_text()[-1000:] for log in Path(folder).glob("*.log"))
            sys.exit(f"{logs}\n{name} has not started; the ends of its logs are above: {error}")
        load.errors.clear()
        struck = operator.submit(strike, system, host, event)
        waits_ms = load.run(threads, args.rate, BEFORE_S + args.seconds)
        repeated = len(load.errors)
        struck.result()
        heal(system, host, event)
        return Run(
            name, role, event, args.rate, waits_ms, len(load.failed), load.missing(), repeated
        )


def row(runs: list[Run]) -> str:
    """The medians of the runs of one event, and the sums of their failed and missing requests."""
    longest = sorted(run.longest_ms() for run in runs)
    spread = f" ({longest[0]:,.0f} to {longest[-1]:,.0f})" if len(runs) > 1 else ""
    cells = [runs[0].system, runs[0].role, runs[0].event]
    cells += [f"{median(run.p999_ms() for run in runs):,.0f}", f"{median(longest):,.0f}{spread}"]
    cells += [f"{median(run.repeated for run in runs):,.0f}"]
    cells += [str(sum(run.failed for run in runs)), str(sum(run.missing for run in runs))]
    return f"| {' | '.join(cells)} |"


def draw(runs: list[Run], path: Path) -> None:
    """Draws the kill of a leader. Each line shows the run with the median longest wait."""
    plot = importlib.import_module("matplotlib.pyplot")
    plot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "failover"})
    figure, axes = plot.subplots(figsize=(8, 3.4), layout="constrained")
    labels = {
        "valkey": f"Valkey, primary (Sentinel waits {DOWN_AFTER_MS / 1000:g} s)",
        "etcd": "etcd, leader (election after 1 s)",
        "dynkv": "dynkv, any node (through dyn gateway)",
    }
    for (system, label), colour in zip(labels.items(), ["#d55e00", "#7f7f7f", "#0072b2"]):
        kills = [run for run in runs if (run.system, run.event) == (system, "kill")]
        kills = sorted((run for run in kills if run.role != "follower"), key=Run.longest_ms)
        if not kills:
            continue
        run = kills[len(kills) // 2]
        step = math.ceil(run.rate * CHART_STEP_S)
        starts = range(0, len(run.waits_ms), step)
        axes.plot(
            [start / run.rate - BEFORE_S for start in starts],
            [max(run.waits_ms[start : start + step]) for start in starts],
            color=colour,
            label=f"{label}\nat most {run.longest_ms():,.0f} ms",
        )
    axes.set(yscale="log", ylabel="longest wait, ms", title="One of three hosts is killed")
    axes.set_xlabel("planned start of the request, in seconds after the kill")
    axes.yaxis.set_major_formatter("{x:,.0f}")
    axes.grid(alpha=0.3)
    figure.legend(loc="outside lower center", ncols=3, frameon=False, fontsize="small")
    figure.savefig(path, metadata={"Date": None})


def versions(systems: list[str]) -> set[str]:
    """The versions of the programs that these systems need."""
    programs = {PROGRAMS.get(system, os.environ["DYN"]) for system in systems}
    found = {
        subprocess.check_output([it, "--version"], text=True).split("\n")[0] for it in programs
    }
    return found | ({f"redis-py {version('redis')}"} if "valkey" in systems else set())


def mistake(args: argparse.Namespace) -> str | None:
    """What would spoil the runs, if anything."""
    if min(args.rounds, args.rate, args.seconds) < 1:
        return "--rounds, --rate and --seconds must be at least 1"
    for system, program in PROGRAMS.items():
        if system in args.systems and not shutil.which(program):
            return f"{program} is not on PATH: install it, or leave it out with --systems"
    if "valkey" in args.systems and not importlib.util.find_spec("redis"):
        return "Valkey needs the Python package redis"
    if args.chart and not (importlib.util.find_spec("matplotlib") and "kill" in args.events):
        return "--chart needs the Python package matplotlib, and the event kill"
    for path in args.chart, args.runs:
        if path and not path.parent.is_dir():
            return f"the folder {path.parent} does not exist"
    return None


def main() -> None:
    """Prints each run as it ends, and then the table of all rounds."""

    def from_caller(text: str) -> Path:
        # The script runs itself again in another folder.
        return Path(os.environ.setdefault("FAILOVER_FOLDER", os.getcwd()), text)

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--events", nargs="+", choices=EVENTS, default=EVENTS)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rate", type=int, default=400, help="requests per second")
    parser.add_argument("--seconds", type=int, default=8, help="of requests after the event")
    parser.add_argument("--chart", type=from_caller, help="an SVG file to write")
    parser.add_argument(
        "--runs", type=from_caller, help="a file of runs; one sitting can continue it"
    )
    args = parser.parse_args()
    if message := mistake(args):
        parser.error(message)
    cases = [
        (system, role, event)
        for system, event in product(args.systems, args.events)
        for role in SYSTEMS[system].roles
    ]
    regions.isolate(args.dyn, len(cases) * args.rounds * (RUN_MAX_S + args.seconds))
    network = Network()
    kept = args.runs.read_text().splitlines() if args.runs and args.runs.exists() else []
    runs = [Run(**json.loads(line)) for line in kept]
    requests = args.rate * (BEFORE_S + args.seconds)
    if any((run.rate, len(run.waits_ms)) != (args.rate, requests) for run in runs):
        parser.error(f"{args.runs} has runs with another --rate or --seconds: name a new file")

    def runs_of(case: tuple[str, str, str]) -> list[Run]:
        return [run for run in runs if (run.system, run.role, run.event) == case]

    head = (
        "| system | host | event | p99.9, ms | longest wait, ms | repeated | failed | missing |\n"
    )
    head += "|---|---|---|---:|---:|---:|---:|---:|"
    print(*sorted(versions(args.systems)), TIMEOUTS, "", head, sep="\n")
    for number, case in product(range(args.rounds), cases):
        if len(runs_of(case)) <= number:
            system, role, event = case
            runs.append(measure(network, system, role, event, args))
            print(row(runs[-1:]))
            if args.runs:
                with args.runs.open("a") as file:
                    print(json.dumps(asdict(runs[-1])), file=file)
    print("\nAll rounds:", "", head, *(row(runs_of(case)) for case in sorted(cases)), sep="\n")
    if args.chart:
        draw(runs, args.chart)


if __name__ == "__main__":
    main()

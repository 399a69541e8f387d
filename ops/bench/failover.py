#!/usr/bin/env python3
"""Measures the latency of dynkv, etcd and Valkey with Sentinel while one of three hosts fails.

ops/bench/failover.py target/release/dyn [--chart docs/failover.svg]

Half of the requests are gets, and half are puts of new keys with 1,000 bytes. They start at a fixed
rate, and each latency counts from the planned start. One host then has a fault until the system has
recovered. Each run has a new cluster.

It needs root, unshare, iproute2, nftables, etcd and valkey-server on PATH, e2fsprogs and loop
devices for the freeze, and matplotlib for the chart. It runs in private namespaces, so all its
processes end with it.
"""

import argparse
import asyncio
import gc
import importlib.util
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from contextlib import closing
from dataclasses import asdict
from functools import partial
from itertools import product
from pathlib import Path

import regions
from failover_clients import AttemptError
from failover_faults import EVENTS, disks, strike
from failover_load import Load
from failover_report import HEAD, Run, draw, row, worst_event
from failover_systems import PROGRAMS, SYSTEMS, TIMEOUTS, Network, System

ROLES = ["leader", "follower"]
BEFORE_S = 1
#: The calm time after a fault, in which the returning host finds its role.
RETURN_S = 2
RUN_MAX_S = 180

#: A system, a role and an event.
Case = tuple[str, str, str]


def options(args: argparse.Namespace) -> str:
    """The options that shape a run."""
    return f"--rate {args.rate} --seconds {args.seconds} --calm {args.calm}"


async def observe(system: System, case: Case, args: argparse.Namespace) -> Run:
    """Sends requests before, during and after a fault."""
    _, role, event = case
    load = Load(system)
    await load.warm_up()
    requests = asyncio.create_task(load.run(args.rate))
    await asyncio.sleep(BEFORE_S)
    host = await load.repeat(partial(system.choose, role))

    before = len(load.waits_ms)
    load.repeated = 0
    over = threading.Event()
    fault = asyncio.create_task(asyncio.to_thread(strike, system, host, event, over))
    try:
        await load.recovery(args.calm, args.seconds)
        fault_s = (len(load.waits_ms) - before) / args.rate
    finally:
        over.set()
        await fault

    await load.recovery(RETURN_S, args.seconds)
    requests.cancel()
    await asyncio.gather(*load.open)
    return Run(
        *case,
        rate=args.rate,
        options=options(args),
        waits_ms=load.waits_ms,
        before=before,
        fault_s=fault_s,
        lag_ms=load.lag_ms,
        failed=load.failed,
        repeated=load.repeated,
        missing=await load.missing(),
    )


async def measure(network: Network, case: Case, args: argparse.Namespace) -> Run:
    """Runs one event in a new cluster."""
    name, _, event = case
    # A garbage collection during the run would add to the waits.
    gc.disable()
    gc.collect()
    with (
        tempfile.TemporaryDirectory(prefix="dyn-bench-") as folder,
        disks(Path(folder), event),
        closing(SYSTEMS[name](network, Path(folder))) as system,
    ):
        system.create()
        try:
            with closing(system.client):
                return await observe(system, case, args)
        except AttemptError as error:
            logs = "".join(log.read_text()[-1000:] for log in Path(folder).glob("*.log"))
            sys.exit(f"{logs}\n{name} does not serve; the ends of its logs are above: {error}")


def versions(systems: list[str]) -> set[str]:
    """The versions of the programs that these systems need."""
    programs = {PROGRAMS.get(system, os.environ["DYN"]) for system in systems}
    return {subprocess.check_output([it, "--version"], text=True).split("\n")[0] for it in programs}


def mistake(args: argparse.Namespace) -> str | None:
    """What would spoil the runs, if anything."""
    if min(args.rate, args.seconds, args.calm) < 1 or args.rounds < 0:
        return "--rate, --seconds and --calm must be at least 1, and --rounds at least 0"
    for system, program in PROGRAMS.items():
        if args.rounds and system in args.systems and not shutil.which(program):
            return f"{program} is not on PATH: install it, or leave it out with --systems"
    if args.rounds and not shutil.which("nft"):
        return "nft is not on PATH: install nftables"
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
    parser.add_argument("--roles", nargs="+", choices=ROLES, default=ROLES, help="in the peers")
    parser.add_argument(
        "--events",
        nargs="+",
        choices=[*EVENTS, "worst"],
        default=list(EVENTS),
        help="worst is dynkv's worst fault in the file of --runs",
    )
    parser.add_argument("--rounds", type=int, default=3, help="0 only reports the file of --runs")
    parser.add_argument("--rate", type=int, default=2000, help="requests per second")
    parser.add_argument("--seconds", type=int, default=8, help="that a fault lasts at most")
    parser.add_argument(
        "--calm", type=int, default=3, help="seconds without a slow request that end a fault"
    )
    parser.add_argument("--chart", type=from_caller, help="an SVG file to write")
    parser.add_argument(
        "--runs", type=from_caller, help="a file of runs; one sitting can continue it"
    )
    args = parser.parse_args()
    if message := mistake(args):
        parser.error(message)
    lines = args.runs.read_text().splitlines() if args.runs and args.runs.exists() else []
    kept = [json.loads(line) for line in lines]
    if any(run.get("options") != options(args) for run in kept):
        parser.error(f"{args.runs} has runs with other options than {options(args)}")
    runs = [Run(**run) for run in kept]
    worst = worst_event(runs)
    if not (runs or args.rounds) or ("worst" in args.events and not worst):
        parser.error("--rounds 0 and the event worst need earlier runs in the file of --runs")
    cases = [
        (system, role, worst if worst and event == "worst" else event)
        for event, system in product(args.events, args.systems)
        for role in SYSTEMS[system].roles
        if role in ("node", *args.roles)
    ]

    def runs_of(case: Case) -> list[Run]:
        return [run for run in runs if (run.system, run.role, run.event) == case]

    if args.rounds:
        regions.isolate(args.dyn, len(cases) * args.rounds * (RUN_MAX_S + 2 * args.seconds))
        network = Network()
        print(*sorted(versions(args.systems)), TIMEOUTS, "", HEAD, sep="\n")
    for number, case in product(range(args.rounds), cases):
        if len(runs_of(case)) <= number:
            runs.append(asyncio.run(measure(network, case, args)))
            print(row(runs[-1:]))
            if args.runs:
                with args.runs.open("a") as file:
                    print(json.dumps(asdict(runs[-1])), file=file)
    rows = [row(runs_of(case)) for case in sorted(set(cases)) if runs_of(case)]
    print(f"\nAll rounds, at {args.rate:,} requests a second:", "", HEAD, *rows, sep="\n")
    if args.chart:
        draw(runs, args.chart)


if __name__ == "__main__":
    main()

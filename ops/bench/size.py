#!/usr/bin/env python3
"""Fills one node with uniform keys, and prints what requests cost. Needs Linux."""

import argparse
import ctypes
import mmap
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO

from nodes import Nodes, cluster

STEPS = ["gets", "mix", "tail", "cold", "idle", "restart", "overwrite", "join"]
JOIN_S = 7200
MCL_CURRENT = 1


class Measure:
    """The steps, on the node n1. Each prints one line."""

    def __init__(self, nodes: Nodes, args: argparse.Namespace) -> None:
        self.nodes = nodes
        self.args = args
        self.seed = 0

    def proc(self, file: str) -> list[str]:
        return Path(f"/proc/{self.nodes.processes['n1'].pid}/{file}").read_text().split()

    def field(self, file: str, name: str) -> int:
        words = self.proc(file)
        return int(words[words.index(f"{name}:") + 1])

    def cpu_s(self) -> float:
        return sum(map(int, self.proc("stat")[13:15])) / os.sysconf("SC_CLK_TCK")

    def phase(self, title: str, options: str) -> float:
        """Runs a phase of `dyn bench`, and returns its rate."""
        keys, size = self.args.keys, self.args.value_bytes
        written, cpu_s = self.field("io", "wchar"), self.cpu_s()
        # With the same seed, a phase would find the keys of the last one in the cache.
        self.seed += 1
        result = self.nodes.bench(
            f"--keys {keys} --value-bytes {size} --popularity uniform --seed {self.seed} {options}"
        )
        # Fails if the node deletes a file meanwhile, but prints the sum.
        du = subprocess.run(["du", "-sB1", self.nodes.folder], capture_output=True, check=False)
        tails = "; ".join(
            f"{name} " + " ".join(f"{of[p] / 1000:.1f}" for p in ("p50", "p99", "p999", "max"))
            for name, of in result["latency_us"].items()
        )
        print(
            f"{title}: {result['ops_per_s']:.0f}/s, {result['errors']} errors,"
            f" {result['absent']} absent,"
            f" CPU {(self.cpu_s() - cpu_s) * 1e6 / result['ops']:.0f} us,"
            f" written {(self.field('io', 'wchar') - written) / result['ops'] / size:.1f} x,"
            f" disk {int(du.stdout.split()[0]) / keys / size:.2f} x,"
            f" peak memory {self.field('status', 'VmHWM') // 1024} MiB;"
            f" p50 p99 p99.9 max in ms: {tails}"
        )
        return float(result["ops_per_s"])

    def send(self, number: signal.Signals) -> None:
        for process in self.nodes.processes.values():
            process.send_signal(number)

    def load(self) -> None:
        self.phase("load", "--phases load")

    def files(self) -> Iterator[BinaryIO]:
        """The tables and blob files of the store."""
        for path in self.nodes.folder.glob("n1/store/keyspaces/*/*/*"):
            with suppress(FileNotFoundError), path.open("rb") as file:
                yield file

    def gets(self) -> None:
        # Locked, because some hosts evict idle pages within seconds.
        with ExitStack() as stack:
            for file in self.files():
                if os.fstat(file.fileno()).st_size:
                    stack.enter_context(mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ))
            if ctypes.CDLL(None).mlockall(MCL_CURRENT) != 0:
                print("(the files are not locked in memory: see `ulimit -l`)", end=" ")
            self.phase("gets", f"--phases c --seconds {self.args.seconds}")

    def mix(self) -> None:
        rate = self.phase("gets and updates", f"--phases f --seconds {self.args.seconds}")
        self.args.rate = self.args.rate or round(rate / 2)

    def tail(self) -> None:
        if not self.args.rate:
            self.mix()
        options = f"--seconds {self.args.tail_seconds} --rate {self.args.rate} --in-flight 1000"
        self.phase(f"at the rate {self.args.rate}", f"--phases f {options}")

    def cold(self) -> None:
        for file in self.files():
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        self.phase("gets with a cold page cache", "--phases c --seconds 5")

    def idle(self) -> None:
        before = self.cpu_s()
        time.sleep(self.args.seconds)
        share = (self.cpu_s() - before) / self.args.seconds
        print(f"idle: {share:.1%} of a core, {self.field('status', 'VmRSS') // 1024} MiB")

    def restart(self) -> None:
        self.nodes.kill("n1")
        began = time.monotonic()
        self.nodes.start("n1")
        self.nodes.event("n1", "serving")
        print(f"serves {time.monotonic() - began:.1f} s after a kill")

    def overwrite(self) -> None:
        self.phase("each key overwritten", "--phases load")

    def join(self) -> None:
        began = time.monotonic()
        self.nodes.start("n2", "--join")
        self.nodes.event("n2", "serving")
        while not self.nodes.run("transfers", (0, 5)).startswith("nothing moves"):
            if time.monotonic() - began > JOIN_S:
                raise TimeoutError("the join does not end")
            time.sleep(2)
        print(f"a second node has taken half of the keys after {time.monotonic() - began:.0f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path, nargs="+", help="the binaries")
    parser.add_argument("--keys", type=int, default=2_000_000)
    parser.add_argument("--value-bytes", type=int, default=1024)
    parser.add_argument("--memory-mib", type=int, default=512)
    parser.add_argument("--in-memory", action="store_true", help="use the memory engine")
    parser.add_argument("--seconds", type=int, default=15, help="of gets, mix and idle")
    parser.add_argument("--tail-seconds", type=int, default=300)
    parser.add_argument("--rate", type=int, help="of tail; default: half that of the first mix")
    parser.add_argument("--steps", nargs="*", choices=STEPS, default=STEPS[:6])
    args = parser.parse_args()
    store = "--engine memory" if args.in_memory else "--data-dir {node}"
    options = f"{store} --memory-bytes {args.memory_mib << 20}"
    print(f"{args.keys} keys of {args.value_bytes} bytes")
    with ExitStack() as stack:
        measures = [Measure(stack.enter_context(cluster(d, 1, options)), args) for d in args.dyn]
        # The binaries take turns, because the speed of a shared machine drifts.
        for step in ["load", *args.steps]:
            for measure in measures:
                print(measure.nodes.dyn, end=" ")
                measure.send(signal.SIGCONT)
                getattr(measure, step)()
                measure.send(signal.SIGSTOP)


if __name__ == "__main__":
    main()

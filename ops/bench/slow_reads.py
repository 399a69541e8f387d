#!/usr/bin/env python3
"""Rates of three nodes whose data exceeds their caches, with fast reads and with reads of 1 ms.

ops/bench/slow_reads.py target/release/dyn [OTHER...]

A preloaded library delays each read of a blob file, however many run at once. Tables count as
cached. Needs Linux and a C compiler.
"""

import argparse
import os
import subprocess
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

from nodes import PLAIN, Nodes, cluster

# Reads are slow while the folder of the cluster has the file `slow`.
LIBRARY = r"""#include <stdio.h>
#include <string.h>
#include <unistd.h>
#include <sys/syscall.h>
long pread64(int fd, void *to, size_t count, long at) {
    char link[40], path[400] = {0};
    sprintf(link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, 399) > 0 && strstr(path, "/blobs/") && !access("slow", F_OK))
        usleep(1000);
    return syscall(SYS_pread64, fd, to, count, at);
}"""


def rates(nodes: Nodes, keys: str, seconds: int) -> dict[str, float]:
    """Requests per second for each load."""
    seed = time.time_ns()
    loads = {
        "gets": f"c --keys {keys}",
        "mixed": f"a --keys {keys}",
        "new keys": f"load --keys 10k --bucket new{seed}",
    }
    common = f"--popularity uniform --seconds {seconds}"
    # Some hosts evict idle pages within seconds, which would make the fast reads slow, too.
    for path in nodes.folder.glob("*/store/keyspaces/*/*/*"):
        with suppress(FileNotFoundError):
            path.read_bytes()
    return {
        name: nodes.bench(f"{common} --seed {time.time_ns()} --phases {words}")["ops_per_s"]
        for name, words in loads.items()
    }


def main() -> None:
    """Prints each round as it ends, and then the medians."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dyn", type=Path, nargs="+", help="the builds, which take turns")
    parser.add_argument("--keys", default="150k")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=5)
    args = parser.parse_args()
    results: dict[tuple[Path, str], dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with ExitStack() as stack:
        library = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "slow.so"
        compile_it = ["cc", "-shared", "-fPIC", "-o", str(library), "-x", "c", "-"]
        subprocess.run(compile_it, input=LIBRARY, text=True, check=True)
        os.environ["LD_PRELOAD"] = str(library)
        options = f"{PLAIN} --memory-bytes 256MiB"
        clusters = [stack.enter_context(cluster(dyn, 3, options)) for dyn in args.dyn]
        for nodes in clusters:
            nodes.bench(f"--phases load --keys {args.keys}")
        for nodes in clusters * args.rounds:
            for reads in "fast", "slow":
                if reads == "slow":
                    (nodes.folder / "slow").touch()
                for name, rate in rates(nodes, args.keys, args.seconds).items():
                    results[nodes.dyn, name][reads].append(rate)
                    print(f"{nodes.dyn}, {name}, {reads} reads: {rate:.0f}", flush=True)
            (nodes.folder / "slow").unlink()
    print("\n| build | load | fast reads | slow reads | share |\n|---|---|---:|---:|---:|")
    for (dyn, name), found in results.items():
        fast, slow = median(found["fast"]), median(found["slow"])
        print(f"| {dyn} | {name} | {fast:,.0f} | {slow:,.0f} | {slow / fast:.2f} |")


if __name__ == "__main__":
    main()

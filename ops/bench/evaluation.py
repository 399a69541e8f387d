#!/usr/bin/env python3
"""Repeats four measurements of the Dynamo paper, and draws them into docs/internals/evaluation/.

Needs Linux and matplotlib.
"""

import argparse
import importlib
import json
import statistics
import subprocess
from pathlib import Path
from typing import Any

from nodes import Nodes, cluster

ROOT = Path(__file__).resolve().parents[2]
KEYS = "--keys 20000"
# A day in seven steps, as parts of the greatest possible rate.
DAY = [0.05, 0.15, 0.3, 0.5, 0.3, 0.15, 0.05]
STATISTICS = {"mean": "mean", "p999": "p99.9"}

Series = dict[str, list[float]]


def draw(name: str, labels: tuple[str, str], ticks: list[str], series: Series, bars: bool) -> None:
    """Writes a chart, and prints its figures."""
    print(name, ticks, {key: [round(value, 2) for value in of] for key, of in series.items()})
    plot = importlib.import_module("matplotlib.pyplot")
    plot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": name})
    figure, axes = plot.subplots(figsize=(7, 3), layout="constrained")
    places, width = range(len(ticks)), 0.8 / len(series)
    for index, (label, values) in enumerate(series.items()):
        if bars:
            axes.bar([x - 0.4 + (index + 0.5) * width for x in places], values, width, label=label)
        else:
            style = f"C{index // 2}o{'-' if index % 2 else ':'}"
            axes.semilogy(places, values, style, label=label)
            axes.yaxis.set_major_formatter("{x:g}")
            axes.yaxis.set_minor_formatter(plot.LogFormatter())
    axes.set_xticks(places, ticks)
    axes.set(xlabel=labels[0], ylabel=labels[1])
    figure.legend(loc="outside upper center", ncols=len(series), frameon=False)
    (ROOT / "docs/internals/evaluation").mkdir(exist_ok=True)
    figure.savefig(ROOT / f"docs/internals/evaluation/{name}.svg", metadata={"Date": None})


def in_ms(windows: dict[str, list[Any]]) -> Series:
    """The mean and the tail of each row of latencies."""
    return {
        f"{name}, {label}": [window[statistic] / 1000 for window in row]
        for name, row in windows.items()
        for statistic, label in STATISTICS.items()
    }


def mix(nodes: Nodes, seconds: int, rate: int, more: str) -> Any:
    """The latencies of gets and updates at a fixed rate."""
    result = nodes.bench(f"--phases f --seconds {seconds} --rate {rate} --in-flight 1000 {more}")
    if result["errors"]:
        raise RuntimeError(result["first_error"])
    return result["latency_us"]


def day(dyn: Path, seconds: int) -> None:
    """Figures 4 and 5."""
    keys = f"{KEYS} --popularity uniform"
    with cluster(dyn, 3) as nodes:
        nodes.bench(f"--phases load {keys}")
        most = nodes.bench(f"--phases f --seconds {seconds} {keys}")["ops_per_s"]
        rates = [int(round(most * part, -1)) for part in DAY]
        steps = [[mix(nodes, seconds, r, f"{keys} --dw {dw}") for dw in range(3)] for r in rates]
    labels, ticks = ("requests a second", "ms"), list(map(str, rates))
    usual = {"get": [of[1]["get"] for of in steps], "update": [of[1]["rmw"] for of in steps]}
    draw("load", labels, ticks, in_ms(usual), bars=False)
    both = {"buffered": [of[0]["rmw"] for of in steps], "durable": [of[2]["rmw"] for of in steps]}
    draw("buffered", labels, ticks, in_ms(both), bars=False)


def requests(nodes: Nodes) -> list[float]:
    """How many requests each node has coordinated."""
    texts = [nodes.run(f"metrics {node}").splitlines() for node in nodes.processes]
    name = "dynkv_requests_total"
    return [sum(float(line.split()[-1]) for line in of if line.startswith(name)) for of in texts]


def balance(dyn: Path, seconds: int) -> None:
    """Figure 6."""
    series: Series = {}
    with cluster(dyn, 8) as nodes:
        nodes.bench(f"--phases load {KEYS}")
        for rate, keys in (100, 200), (1000, 20000):
            before = requests(nodes)
            mix(nodes, 3 * seconds, rate, f"--keys {keys} --popularity zipfian")
            counts = [now - then for now, then in zip(requests(nodes), before, strict=True)]
            shares = [count / statistics.mean(counts) for count in counts]
            series[f"{rate} a second, {keys} keys"] = shares
        draw("balance", ("node", "requests / mean"), list(nodes.processes), series, bars=True)


def coordination() -> None:
    """Table 2."""
    # With these options, the build of `.ci/run long` is reused.
    command = "cargo build --workspace --all-features --locked --example forwarded"
    options = ["--profile", "optimised", "--target-dir", "target"]
    subprocess.run([*command.split(), *options], cwd=ROOT, check=True)
    program = ROOT / "target/optimised/examples/forwarded"
    found = json.loads(subprocess.check_output([program, "latency"]))
    ticks = [f"{kind}, {label}" for kind in ("get", "put") for label in STATISTICS.values()]
    draw("coordination", ("", "ms"), ticks, found, bars=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dyn", type=Path, help="the binary; default: build it")
    parser.add_argument("--seconds", type=int, default=5, help="of each step")
    args = parser.parse_args()
    try:
        importlib.import_module("matplotlib")
    except ImportError:
        parser.error("the charts need matplotlib: pip install matplotlib")
    if not args.dyn:
        command = "cargo build --release --locked --bin dyn --target-dir target"
        subprocess.run(command.split(), cwd=ROOT, check=True)
        args.dyn = ROOT / "target/release/dyn"
    day(args.dyn, args.seconds)
    balance(args.dyn, args.seconds)
    coordination()


if __name__ == "__main__":
    main()

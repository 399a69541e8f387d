"""The results of failover.py: a run, the table and the chart."""

import importlib
import math
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from failover_faults import EVENTS
from failover_systems import DOWN_AFTER_MS

HEAD = (
    "| system | host | event | runs | p99.9, ms | longest get, ms | longest put, ms"
    " | longest wait, ms | fault, s | load's lag, ms | repeated | failed | lost |\n"
    "|---|---|---|" + "---:|" * 10
)
CHART_STEP_S = 0.05
LINES = [
    ("valkey", f"Valkey, primary (Sentinel waits {DOWN_AFTER_MS / 1000:g} s)", "#d55e00"),
    ("etcd", "etcd, leader (election after 1 s)", "#7f7f7f"),
    ("dynkv", "dynkv, the gateway's node", "#0072b2"),
]


@dataclass
class Run:
    """The result of one event."""

    system: str
    role: str
    event: str
    rate: int
    #: The options that all runs of a file share.
    options: str
    #: Of each request, in the order of their planned starts. Those with even numbers are puts.
    waits_ms: list[float]
    #: The number of requests before the fault.
    before: int
    fault_s: float
    #: The longest time by which the load itself has started a request late.
    lag_ms: float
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


def row(runs: list[Run]) -> str:
    """The medians of the runs of one event, and the sums of their failed and lost requests."""
    longest = sorted(run.longest_ms() for run in runs)
    spread = f" ({longest[0]:,.0f} to {longest[-1]:,.0f})" if len(runs) > 1 else ""
    cells = [
        runs[0].system,
        runs[0].role,
        runs[0].event,
        str(len(runs)),
        f"{median(run.p999_ms() for run in runs):,.0f}",
        f"{median(max(run.waits_ms[1::2]) for run in runs):,.0f}",
        f"{median(max(run.waits_ms[::2]) for run in runs):,.0f}",
        f"{median(longest):,.0f}{spread}",
        f"{median(run.fault_s for run in runs):.1f}",
        f"{median(run.lag_ms for run in runs):,.0f}",
        f"{median(run.repeated for run in runs):,.0f}",
        str(sum(run.failed for run in runs)),
        str(sum(run.missing for run in runs)),
    ]
    return f"| {' | '.join(cells)} |"


def median_run(runs: list[Run], system: str, event: str) -> Run | None:
    """The run with the median longest wait, without the runs of followers."""
    found = [run for run in runs if (run.system, run.event) == (system, event)]
    found = sorted((run for run in found if run.role != "follower"), key=Run.longest_ms)
    return found[len(found) // 2] if found else None


def worst_event(runs: list[Run]) -> str | None:
    """The fault with dynkv's longest wait."""
    medians = [median_run(runs, "dynkv", event) for event in EVENTS if event != "none"]
    worst = max(filter(None, medians), key=Run.longest_ms, default=None)
    return worst.event if worst else None


def draw(runs: list[Run], path: Path) -> None:
    """Draws the median runs of the kill, and of dynkv's worst fault."""
    plot = importlib.import_module("matplotlib.pyplot")
    plot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "failover"})
    titles = {"kill": f"One host {EVENTS['kill']}"}
    if worst := worst_event(runs):
        titles[worst] = f"dynkv's worst fault:\none host {EVENTS[worst]}"
    figure = plot.figure(figsize=(9, 4.4), layout="constrained")
    figure.suptitle(f"Three hosts, {runs[0].rate:,} requests a second")
    figure.subplots(ncols=len(titles), sharex=True, sharey=True)
    for axes, (event, title) in zip(figure.axes, titles.items()):
        for system, label, colour in LINES:
            run = median_run(runs, system, event)
            if not run:
                continue
            step = math.ceil(run.rate * CHART_STEP_S)
            starts = range(0, len(run.waits_ms), step)
            axes.plot(
                [(start - run.before) / run.rate for start in starts],
                [max(run.waits_ms[start : start + step]) for start in starts],
                color=colour,
                label=f"{label}: at most {run.longest_ms():,.0f} ms",
            )
            axes.axvline(run.fault_s, color=colour, linestyle=":")
        axes.set_title(title, fontsize="medium")
        axes.set(yscale="log", xlabel="planned start, s after the fault (dotted: its end)")
        axes.yaxis.set_major_formatter("{x:,.0f}")
        axes.grid(alpha=0.3)
        axes.legend(loc="upper center", bbox_to_anchor=(0.5, -0.2), frameon=False, fontsize="small")
    figure.axes[0].set_ylabel("longest wait, ms")
    figure.savefig(path, metadata={"Date": None})

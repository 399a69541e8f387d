"""Load on a gateway from wrk, with TLS, and its CPU time."""

import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

# The measurement begins after these requests, because wrk spins during its TLS handshakes.
WARM_UP = 1000
WARM_UP_MAX_S = 60


@dataclass
class Cost:
    """The servers' CPU time for one request in µs, and the requests in a second."""

    servers: float
    rate: float


def cpu_s(pid: int) -> float:
    """The CPU time of a process. /proc/PID/stat has only hundredths of a second."""
    # Linux' number of this clock, which `clock_getcpuclockid` would return.
    return time.clock_gettime(~pid << 3 | 2)


def wrk(
    address: str,
    requests: str,
    seconds: float,
    pids: list[int],
    at_both_ends: Callable[[], object] = lambda: None,
    in_flight: int = 64,
) -> Cost:
    """Measures a load in which no request may fail. `requests` goes to requests.lua."""
    script = str(Path(__file__).with_name("requests.lua"))
    words = f"-t 1 -c {in_flight} -d {int(seconds) + WARM_UP_MAX_S} --timeout 30 https://{address}"
    command = ["wrk", "-s", script, *words.split(), "--", *requests.split()]
    marks: list[tuple[float, ...]] = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as load:
        output = ""
        for line in load.stdout or []:
            if not line.strip().isdigit():
                output += line
            elif len(marks) < 2 and int(line) >= WARM_UP:
                if not marks or time.monotonic() >= marks[0][0] + seconds:
                    servers = sum(map(cpu_s, pids))
                    marks.append((time.monotonic(), int(line), servers))
                    at_both_ends()
                if len(marks) == 2:
                    load.send_signal(signal.SIGINT)
    if len(marks) < 2 or "Non-2xx" in output or "Socket errors" in output:
        raise RuntimeError(f"not all requests have succeeded:\n{output}")
    taken, count, servers = (end - begin for begin, end in zip(*marks))
    return Cost(servers / count * 1e6, count / taken)

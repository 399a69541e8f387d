"""The faults of failover.py, which are the same for all systems."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from shlex import quote
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM, Signals
from threading import Event

from failover_systems import HOSTS, System, address, disk
from regions import shell

#: What happens to the host.
EVENTS = {
    "none": "stays healthy",
    "kill": "is killed",
    "restart": "is restarted in order",
    "pause": "is paused",
    "flap": "is paused every other half second",
    "starve": "runs for 2 ms in every 52",
    "freeze": "cannot write to its disk",
    "cut": "is cut off",
    "oneway": "receives, but cannot send",
    "peers": "reaches only the client",
    "link": "loses its link to another",
    "loss": "loses a fifth of its packets",
}
STOP_MAX_S = 30


@contextmanager
def disks(folder: Path, event: str) -> Iterator[None]:
    """Gives each host a folder for its data. For a freeze, that is a file system of its own."""
    with ExitStack() as mounts:
        for host in HOSTS:
            path = quote(str(folder / disk(host)))
            shell(f"mkdir {path}")
            if event == "freeze":
                shell(f"truncate -s 4G {path}.img && mkfs.ext4 -q {path}.img")
                shell(f"mount -o loop,noinit_itable {path}.img {path}")
                mounts.callback(shell, f"umount {path}")
        yield


def send(system: System, host: int, how: Signals) -> None:
    """Sends a signal to all processes of a host."""
    for process in system.processes[host]:
        process.send_signal(how)


def restart(system: System, host: int) -> None:
    """Starts the processes of a host as soon as the old ones have ended."""
    for process in system.processes[host]:
        process.wait(STOP_MAX_S)
    system.start(host)


def lost_packets(host: int, event: str) -> list[str]:
    """The packets that a fault of the network drops, as matches of nftables."""
    sent = f"ip saddr {address(host)}"
    received = f"ip daddr {address(host)}"
    links = [
        [f"{sent} ip daddr {address(peer)}", f"{received} ip saddr {address(peer)}"]
        for peer in HOSTS
        if peer != host
    ]
    return {
        "cut": [sent, received],
        "oneway": [sent],
        "peers": links[0] + links[1],
        "link": links[0],
        "loss": [f"{packets} numgen random mod 5 0" for packets in (sent, received)],
    }[event]


def strike(system: System, host: int, event: str, over: Event) -> None:
    """Keeps a host sick until `over` is set, and then heals it."""

    def interrupt(paused_s: float | None, running_s: float) -> None:
        while not over.is_set():
            send(system, host, SIGSTOP)
            over.wait(paused_s)
            send(system, host, SIGCONT)
            time.sleep(running_s)

    match event:
        case "none":
            pass
        case "kill":
            send(system, host, SIGKILL)
            over.wait()
            restart(system, host)
        case "restart":
            send(system, host, SIGTERM)
            restart(system, host)
        case "pause":
            interrupt(None, 0)
        case "flap":
            interrupt(0.5, 0.5)
        case "starve":
            interrupt(0.05, 0.002)
        case "freeze":
            path = quote(str(system.folder / disk(host)))
            # In a plain folder, fsfreeze would freeze the machine's own file system.
            shell(f"mountpoint -q {path} && fsfreeze --freeze {path}")
            over.wait()
            shell(f"fsfreeze --unfreeze {path}")
        case _:
            system.network.drop(lost_packets(host, event))
            over.wait()
            system.network.drop([])

"""Runs the files of a container image as processes, each in namespaces of its own."""

import json
import os
import shlex
import signal
import subprocess
import threading
from dataclasses import dataclass
from pathlib import Path

from network import WAIT_S, Network, children, run


@dataclass
class Container:
    """What a pod says about a container."""

    args: list[str]
    env: dict[str, str]
    # The source, the path in the container, and whether it is read-only.
    mounts: list[tuple[Path, str, bool]]


class Engine:
    """Containers on one network. The host `client` is there for commands and probes."""

    def __init__(self, image: Path, folder: Path) -> None:
        self.folder, self.root, self.hosts = folder, folder / "root", folder / "hosts"
        self.root.mkdir(parents=True)
        unpacked = folder / "image"
        unpacked.mkdir()
        run("tar", "-xf", image, "-C", unpacked)
        manifest = json.loads((unpacked / "manifest.json").read_text())[0]
        self.config = json.loads((unpacked / manifest["Config"]).read_text())["config"]
        for layer in manifest["Layers"]:
            run("tar", "--numeric-owner", "-xf", unpacked / layer, "-C", self.root)
        (self.root / "proc").mkdir(exist_ok=True)
        for path in self.root / "etc/hosts", self.hosts:
            path.touch()
        self.names: dict[str, str] = {}
        self.publishing = threading.Lock()
        self.lags: list[threading.Timer] = []
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.network = Network()
        self.network.add("client")

    def command(self, host: str, container: Container) -> list[str]:
        """The container is the first process of its namespace, and its root is read-only."""
        steps = []
        mounts = [(self.root, "", True), (self.hosts, "/etc/hosts", True), *container.mounts]
        for source, path, read_only in mounts:
            if source.is_file():
                # As in a real engine, a mounted file need not be in the image.
                Path(f"{self.root}{path}").touch()
            how = "bind,ro" if read_only else "bind"
            steps.append(["mount", "-o", how, str(source), f"{self.root}{path}"])
        steps.append(["mount", "-t", "proc", "proc", f"{self.root}/proc"])
        env = [*self.config["Env"], *(f"{name}={value}" for name, value in container.env.items())]
        chroot = ["/usr/sbin/chroot", f"--userspec={self.config['User']}", str(self.root)]
        program = [*self.config["Entrypoint"], *container.args]
        steps.append(["exec", "env", "-i", *env, *chroot, *program])
        unshare = ["unshare", "--mount", "--pid", "--fork"]
        return [*self.network.enter(host), *unshare, "sh", "-ec", ";".join(map(shlex.join, steps))]

    def run(self, container: Container) -> str:
        """Runs a container to its end, which must be a success."""
        return run(*self.command("client", container)).strip()

    def publish(self, name: str, address: str) -> None:
        """Lets the containers resolve `name` to `address`."""
        with self.publishing, self.hosts.open("r+b", buffering=0) as hosts:
            self.names[name] = address
            lines = [f"{address} {name}\n" for name, address in self.names.items()]
            # In place and with one write, because running containers read this file.
            hosts.write("".join(lines).ljust(4000).encode())

    def start(self, host: str, name: str, container: Container, lag_s: float = 0) -> None:
        """Starts a container at a new address. For `lag_s`, its `name` still has the old one."""
        self.network.add(host)
        self.lags.append(threading.Timer(lag_s, self.publish, [name, self.network.addresses[host]]))
        self.lags[-1].start()
        if lag_s == 0:
            self.lags[-1].join()
        with (self.folder / f"{host}.log").open("a") as log:
            self.running[host] = subprocess.Popen(
                self.command(host, container), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def stop(self, host: str, how: signal.Signals = signal.SIGTERM) -> int:
        """Stops a container, and returns its exit code."""
        process = self.running.pop(host)
        if process.poll() is None:
            for pid in children(process.pid):
                os.kill(pid, how)
        code = process.wait(WAIT_S)
        self.network.remove(host)
        return code

    def curl(self, *words: str) -> str:
        return run(*self.network.enter("client"), "curl", "-fsS", "--noproxy", "*", "-m5", *words)

    def close(self) -> None:
        for lag in self.lags:
            lag.cancel()
        for host in list(self.running):
            self.stop(host, signal.SIGKILL)
        self.network.close()

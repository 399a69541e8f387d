"""Real servers for the tests of the Redis port. DYN names the binary."""

import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "bench"))

from nodes import HTTP, ROOT, Nodes

DYN = Path(os.environ.get("DYN", ROOT / "target/debug/dyn"))
# Only a test that fails waits this long.
PATIENCE_S = 60
# With this variable, a node may stall for 3 s: see docs/internals/testing.md.
SLACK = {"DYNKV_TEST_SLACK_MS": "3000"}


class Error(str):
    """An error reply."""


class Wire:
    """A connection that shows replies as they are, and repeats nothing."""

    def __init__(self, address, tls=None):
        if isinstance(address, Path):
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.connect(str(address))
        else:
            host, port = address.split(":")
            self.socket = socket.create_connection((host, int(port)), PATIENCE_S)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.file = self.socket.makefile("rb")

    def send(self, text, *more):
        words = [it if isinstance(it, bytes) else str(it).encode() for it in (*text.split(), *more)]
        strings = b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
        self.socket.sendall(b"*%d\r\n%b" % (len(words), strings))

    def reply(self):
        line = self.file.readline().decode()
        match line[:1], line[1:-2]:
            case ("_", "") | ("$", "-1"):
                return None
            case "+", text:
                return text
            case "-", text:
                return Error(text)
            case ":", digits:
                return int(digits)
            case "$", length:
                return self.file.read(int(length) + 2)[:-2]
            case "*", count:
                return [self.reply() for _ in range(int(count))]
            case "%", count:
                return {self.reply(): self.reply() for _ in range(int(count))}
        raise ConnectionError(f"no reply, but {line!r}")

    def __call__(self, text, *more):
        self.send(text, *more)
        return self.reply()

    def close(self):
        self.file.close()
        self.socket.close()


class Servers(Nodes):
    """Processes that end with the tests of a class. Pauses and cuts need `real_limits`."""

    def __init__(self, tests, options="", real_limits=False):
        folder = tempfile.TemporaryDirectory()
        super().__init__(DYN, Path(folder.name), options, keeps_logs=True)
        self.real_limits = real_limits
        if not real_limits:
            self.variables |= SLACK
        self.later = tests.addClassCleanup
        self.later(folder.cleanup)
        self.later(self.close)

    def wire(self, address, tls=None):
        wire = Wire(address, tls)
        self.later(wire.close)
        return wire

    def start_redis(self, options=""):
        """Starts redis-server, and returns the path of its socket."""
        command = ["redis-server", "--port", "0", "--unixsocket", "socket", "--save", ""]
        self.processes["redis"] = subprocess.Popen(
            [*command, "--logfile", "redis.log", *options.split()], cwd=self.folder
        )
        log = self.folder / "redis.log"
        until(lambda: log.exists() and "eady to accept" in log.read_text())
        return self.folder / "socket"


class Dev(Servers):
    """`dyn dev`."""

    def __init__(self, tests, options="", real_limits=False):
        super().__init__(tests, real_limits=real_limits)
        self.spawn("dev", f"dev --json --dir dev --http-port 0 --redis 127.0.0.1:0 {options}")
        self.ready = self.event("dev", "ready")
        (self.folder / "admin.toml").symlink_to(self.ready["cluster_file"])

    def connect(self, region=None):
        return self.wire(self.ready["redis_ports"][region] if region else self.ready["redis"])


class Cluster(Servers):
    """Three processes with TLS."""

    def __init__(self, tests, real_limits=False):
        super().__init__(tests, f"{HTTP} --redis 127.0.0.1:0", real_limits)
        self.start_gateways()
        self.password, self.ca = self.token(), self.folder / "ca/ca.pem"
        self.tls = ssl.create_default_context(cafile=self.ca)

    def start_gateways(self):
        self.start_cluster(3, "--partitions 16")

    def address(self, node="n1"):
        return self.event(node, "redis")["redis"]

    def connect(self, node="n1"):
        wire = self.wire(self.address(node), self.tls)
        assert wire("AUTH", self.password) == "OK"
        return wire

    def keys_led_by(self, node, prefix):
        """Yields keys of the bucket `redis` whose first home replica is this node."""
        for key in (f"{prefix}{number}" for number in range(1000)):
            place = json.loads(self.run(f"ring locate redis/{key} --json"))
            if place["home_replicas"][0]["node"] == node:
                yield key

    def pause(self, node):
        assert self.real_limits
        self.processes[node].send_signal(signal.SIGSTOP)
        os.waitpid(self.processes[node].pid, os.WUNTRACED)

    def resume(self, node):
        self.processes[node].send_signal(signal.SIGCONT)


class Unfounded(Cluster):
    """One node before `dyn cluster create`."""

    def start_gateways(self):
        self.run("cert ca --cluster bench --dir ca")
        self.start("n1")


class Gateways(Cluster):
    """`dyn dev` behind three gateways."""

    def start_gateways(self):
        self.spawn("dev", "dev --json --dir dev --http-port 0")
        (self.folder / "admin.toml").symlink_to(self.event("dev", "ready")["cluster_file"])
        (self.folder / "ca").symlink_to("dev/ca")
        self.run("cert node gateway --ca ca --out certs --host localhost")
        files = "--http-certificate certs/gateway.pem --http-key certs/gateway.key"
        ports = "--http 127.0.0.1:0 --redis 127.0.0.1:0"
        for name in "n1", "n2", "n3":
            self.spawn(name, f"gateway --json --cluster admin.toml {ports} {files}")

    def address(self, node="n1"):
        return self.event(node, "listening")["redis"]


class Upgraded(Gateways):
    """The `dyn dev` of the last release, without later features, behind three gateways."""

    def start_gateways(self):
        with tarfile.open(ROOT / "tests/cluster/fixtures/0.1.8.tar.gz") as fixture:
            fixture.extractall(self.folder, [it for it in fixture if it.name.startswith("./dev")])
        super().start_gateways()


def exchange(wire, key, commands):
    """Runs one command, or several in a MULTI, with `key` in place of `k`. Returns the replies."""
    sent = commands if len(commands) == 1 else ("MULTI", *commands, "EXEC")
    for command in sent:
        wire.send(" ".join(key if word == "k" else word for word in command.split()))
    last = [wire.reply() for _ in sent][-1]
    return last if len(commands) > 1 and not isinstance(last, Error) else [last]


def failure(replies):
    """Returns "TRYAGAIN" or "UNKNOWN", or None if no reply is an error."""
    words = {reply.split()[0] for reply in replies if isinstance(reply, Error)}
    assert words <= {"TRYAGAIN", "UNKNOWN"}, replies
    return "UNKNOWN" if "UNKNOWN" in words else next(iter(words), None)


def until(check):
    """Returns the first true result of `check`."""
    deadline = time.monotonic() + PATIENCE_S
    while not (result := check()):
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.05)
    return result

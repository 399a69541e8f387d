"""The systems of failover.py: how each starts on three hosts, and how a client calls it."""

import base64
import http.client
import importlib
import json
import os
import ssl
import subprocess
import threading
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from nodes import PLAIN, Nodes
from regions import CLONE_NEWNET, LIBC, shell

HOSTS = (1, 2, 3)
CLIENT = "10.0.0.100"
#: The time of an attempt, as in the example for Sentinel in the manual of redis-py. The default of
#: etcdctl is 5 s, which would make the loss of a follower cost that much.
ATTEMPT_S = 0.1
#: As in the tutorial of Sentinel. Its default is 30 s.
DOWN_AFTER_MS = 5000
#: The default of dynkv's Python client.
GATEWAY_S = 10.0

TIMEOUTS = (
    f"An attempt has {ATTEMPT_S} s, or {GATEWAY_S} s at the gateway of the system 'dynkv'. Sentinel"
    f" waits {DOWN_AFTER_MS} ms for a silent primary. All other timeouts are the defaults."
)
#: The programs of the peers.
PROGRAMS = {"etcd": "etcd", "valkey": "valkey-server"}

Process = subprocess.Popen[bytes]


class AttemptError(Exception):
    """An attempt has failed, and may be repeated."""


def address(host: int) -> str:
    """The IP address of a host."""
    return f"10.0.0.{host}"


class Network:
    """Three network namespaces on a bridge. The client runs in the namespace of the bridge."""

    def __init__(self) -> None:
        self.own = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        shell("mount -t tmpfs none /run && ip link set lo up")
        # A bridge without an address of its own takes that of a port, and changes it in a cut.
        shell("ip link add lan address 02:00:00:00:00:64 up type bridge")
        shell(f"ip address add {CLIENT}/24 dev lan")
        for host in HOSTS:
            shell(f"ip netns add h{host} && ip -n h{host} link set lo up")
            shell(f"ip link add h{host} up master lan type veth peer name eth netns h{host}")
            shell(f"ip -n h{host} address add {address(host)}/24 dev eth")
            shell(f"ip -n h{host} link set eth up")

    @contextmanager
    def inside(self, host: int) -> Iterator[None]:
        """The processes that this thread starts meanwhile belong to the host."""
        with open(f"/run/netns/h{host}") as space:
            if LIBC.setns(space.fileno(), CLONE_NEWNET):
                raise OSError(f"cannot enter the namespace of host {host}")
        try:
            yield
        finally:
            LIBC.setns(self.own, CLONE_NEWNET)

    def cut(self, host: int) -> None:
        """Drops all packets from and to a host."""
        shell(f"ip link set h{host} nomaster")

    def heal(self, host: int) -> None:
        """Ends a cut, and forgets which addresses did not answer."""
        shell(f"ip link set h{host} master lan && ip neighbour flush all")
        for other in HOSTS:
            shell(f"ip -n h{other} neighbour flush all")


class Http:
    """A client that stays with one of several servers until an attempt fails there."""

    def __init__(
        self, servers: list[str], attempt_s: float, tls: ssl.SSLContext | None = None
    ) -> None:
        self.servers = servers
        self.attempt_s = attempt_s
        self.tls = tls
        self.headers: dict[str, str] = {}
        self.current = 0
        self.of_thread = threading.local()

    def connection(self, server: str) -> http.client.HTTPConnection:
        """This thread's connection. After it was closed, a request opens it again."""
        known: dict[str, http.client.HTTPConnection] = vars(self.of_thread)
        if server not in known and self.tls:
            known[server] = http.client.HTTPSConnection(
                server, timeout=self.attempt_s, context=self.tls
            )
        return known.setdefault(server, http.client.HTTPConnection(server, timeout=self.attempt_s))

    def send(self, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        """Makes one attempt. Returns the status and the body."""
        current = self.current
        connection = self.connection(self.servers[current])
        try:
            connection.request(method, path, body, self.headers)
            response = connection.getresponse()
            answer = response.read()
            if response.status >= 400 and response.status != 404:
                raise http.client.HTTPException(answer)
            return response.status, answer
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            if self.current == current:
                self.current = (current + 1) % len(self.servers)
            raise AttemptError(repr(error)) from error


class System(ABC):
    """Three hosts that store each key, and sync two copies of a put."""

    #: The roles in which a host can fail.
    roles: tuple[str, ...] = ("leader", "follower")

    def __init__(self, network: Network, folder: Path) -> None:
        self.network = network
        self.folder = folder
        self.processes: dict[int, list[Process]] = {}

    def spawn(self, host: int, words: str) -> Process:
        """Starts a process on a host."""
        with self.network.inside(host), (self.folder / f"h{host}.log").open("a") as log:
            return subprocess.Popen(words.split(), cwd=self.folder, stdout=log, stderr=log)

    def create(self) -> None:
        """Starts a new cluster."""
        for host in HOSTS:
            self.start(host)

    def close(self) -> None:
        """Kills all processes."""
        for processes in self.processes.values():
            for process in processes:
                process.kill()
                process.wait()

    @abstractmethod
    def start(self, host: int) -> None:
        """Starts the processes of a host."""

    @abstractmethod
    def choose(self, role: str) -> int:
        """A host in this role, which a client that has the choice then calls first."""

    @abstractmethod
    def put(self, key: str, value: bytes) -> None:
        """Makes one attempt to write a key."""

    @abstractmethod
    def has(self, key: str) -> bool:
        """Makes one attempt to read a key."""


class Dynkv(System):
    """The client calls the gateways within the nodes."""

    roles = ("node",)

    def __init__(self, network: Network, folder: Path) -> None:
        super().__init__(network, folder)
        self.nodes = Nodes(Path(os.environ["DYN"]), folder, PLAIN, keeps_logs=True)

    def create(self) -> None:
        self.nodes.run("cert ca --cluster bench --dir ca")
        super().create()
        self.nodes.create()
        for node in self.nodes.processes:
            self.nodes.event(node, "serving")
        self.nodes.run("bucket set load dw=2")
        self.client = self.connect(ssl.create_default_context(cafile=self.folder / "ca/ca.pem"))
        self.client.headers["Authorization"] = f"Bearer {self.nodes.token()}"

    def connect(self, tls: ssl.SSLContext) -> Http:
        """The client of a running cluster."""
        return Http([f"{address(host)}:7480" for host in HOSTS], ATTEMPT_S, tls)

    def start(self, host: int) -> None:
        self.nodes.host = address(host)
        with self.network.inside(host):
            self.nodes.start(f"n{host}", f"--http {address(host)}:7480")
        self.processes[host] = [self.nodes.processes[f"n{host}"]]

    def close(self) -> None:
        self.nodes.close()

    def choose(self, role: str) -> int:
        self.client.current = 0
        return HOSTS[0]

    def put(self, key: str, value: bytes) -> None:
        self.client.send("PUT", f"/v1/kv/load/{key}", value)

    def has(self, key: str) -> bool:
        return self.client.send("GET", f"/v1/kv/load/{key}")[0] != 404


class DynkvGateway(Dynkv):
    """The client calls `dyn gateway` on its own host, whose Rust client knows all nodes."""

    def connect(self, tls: ssl.SSLContext) -> Http:
        self.nodes.run(
            f"cert client gateway --role writer --host {CLIENT} --ca ca --out gateway.toml"
            f" {self.nodes.seeds()}"
        )
        self.nodes.spawn("gateway", f"gateway --http {CLIENT}:7480 --cluster gateway.toml")
        return Http([f"{CLIENT}:7480"], GATEWAY_S, tls)


class Etcd(System):
    """With its default heartbeat of 100 ms and election timeout of 1 s. Gets are linearizable."""

    def __init__(self, network: Network, folder: Path) -> None:
        super().__init__(network, folder)
        self.client = Http([f"{address(host)}:2379" for host in HOSTS], ATTEMPT_S)

    def start(self, host: int) -> None:
        cluster = ",".join(f"e{other}=http://{address(other)}:2380" for other in HOSTS)
        url = f"http://{address(host)}"
        words = (
            f"etcd --name e{host} --data-dir e{host} --log-level error --initial-cluster {cluster}"
            f" --listen-client-urls {url}:2379 --advertise-client-urls {url}:2379"
            f" --listen-peer-urls {url}:2380 --initial-advertise-peer-urls {url}:2380"
        )
        self.processes[host] = [self.spawn(host, words)]

    def call(self, method: str, **fields: bytes) -> Any:
        """Makes one attempt at the JSON gateway."""
        body = {name: base64.b64encode(value).decode() for name, value in fields.items()}
        return json.loads(self.client.send("POST", f"/v3/{method}", json.dumps(body).encode())[1])

    def choose(self, role: str) -> int:
        for index, host in enumerate(HOSTS):
            self.client.current = index
            status = self.call("maintenance/status")
            if (status.get("leader") == status["header"]["member_id"]) == (role == "leader"):
                return host
        raise AttemptError(f"etcd has no {role}")

    def put(self, key: str, value: bytes) -> None:
        self.call("kv/put", key=key.encode(), value=value)

    def has(self, key: str) -> bool:
        return "kvs" in self.call("kv/range", key=key.encode())


class Valkey(System):
    """Each host has a server and a sentinel. A put waits for one replica."""

    def __init__(self, network: Network, folder: Path) -> None:
        super().__init__(network, folder)
        self.redis = importlib.import_module("redis")
        # failover.py repeats the attempts, without the pauses of redis-py.
        options = {"retry": self.redis.retry.Retry(self.redis.backoff.NoBackoff(), 0)}
        options |= {"socket_timeout": ATTEMPT_S, "socket_connect_timeout": ATTEMPT_S}
        sentinels = [(address(host), 26379) for host in HOSTS]
        self.sentinel = self.redis.Sentinel(sentinels, sentinel_kwargs=options, **options)
        self.client = self.sentinel.master_for("load")
        for host in HOSTS:
            self.configure(host)

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Turns the errors of redis-py into failed attempts."""
        try:
            yield
        except self.redis.RedisError as error:
            raise AttemptError(repr(error)) from error

    def configure(self, host: int) -> None:
        """Writes the files of a host, in which the processes then note their roles."""
        primary = f"{address(HOSTS[0])} 6379"
        common = [f"bind {address(host)}", "protected-mode no"]
        server = [f"appenddirname aof{host}", "appendonly yes", "appendfsync always", 'save ""']
        server += [f"dbfilename {host}.rdb", "repl-diskless-sync-delay 0"]
        server += [f"replicaof {primary}"] if host != HOSTS[0] else []
        sentinel = ["port 26379", f"sentinel monitor load {primary} 2"]
        sentinel += [f"sentinel down-after-milliseconds load {DOWN_AFTER_MS}"]
        sentinel += ["sentinel failover-timeout load 60000"]
        (self.folder / f"server{host}.conf").write_text("\n".join(common + server))
        (self.folder / f"sentinel{host}.conf").write_text("\n".join(common + sentinel))

    def start(self, host: int) -> None:
        self.processes[host] = [
            self.spawn(host, f"valkey-server server{host}.conf"),
            self.spawn(host, f"valkey-server sentinel{host}.conf --sentinel"),
        ]

    def choose(self, role: str) -> int:
        with self.attempt():
            for sentinel in self.sentinel.sentinels:
                known = sentinel.sentinel_master("load")
                if (known["num-slaves"], known["num-other-sentinels"]) != (2, 2):
                    raise AttemptError("a sentinel does not know all hosts yet")
        return HOSTS[0] if role == "leader" else HOSTS[1]

    def put(self, key: str, value: bytes) -> None:
        wait_ms = round(ATTEMPT_S * 900)
        with self.attempt():
            if self.client.pipeline(False).set(key, value).wait(1, wait_ms).execute()[1] < 1:
                raise AttemptError("no replica has the put")

    def has(self, key: str) -> bool:
        with self.attempt():
            return self.client.get(key) is not None


SYSTEMS: dict[str, type[System]] = {
    "dynkv": DynkvGateway,
    "dynkv-http": Dynkv,
    "etcd": Etcd,
    "valkey": Valkey,
}

"""The systems of failover.py: how each starts on three hosts, and how a client calls it."""

import asyncio
import http.client
import json
import os
import re
import ssl
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from failover_clients import (
    AttemptError,
    Channel,
    Client,
    Pool,
    command,
    field,
    read_http,
    read_redis,
)
from nodes import Nodes
from regions import CLONE_NEWNET, LIBC, shell

HOSTS = (1, 2, 3)
CLIENT = "10.0.0.100"
VALUE_BYTES = 1000
#: The time of an attempt, if the client can try another host. The default of etcdctl is 5 s, which
#: would make the loss of a follower cost that much.
ATTEMPT_S = 0.1
#: As in the tutorial of Sentinel. Its default is 30 s.
DOWN_AFTER_MS = 5000
#: The time of an attempt, if only one server can answer. As in dynkv's Python client.
PATIENT_S = 10.0

TIMEOUTS = (
    f"An attempt has {ATTEMPT_S} s, or {PATIENT_S} s at `dyn gateway` and at Valkey. Sentinel"
    f" waits {DOWN_AFTER_MS} ms for a silent primary. All other timeouts are the defaults."
)
#: The programs of the peers.
PROGRAMS = {"etcd": "etcd", "valkey": "valkey-server"}

Process = subprocess.Popen[bytes]


def disk(host: int) -> str:
    """The folder with the data of a host."""
    return f"disk{host}"


def nft(*commands: str) -> str:
    """Runs commands of nftables as one transaction."""
    return subprocess.check_output(["nft", "; ".join(commands)], text=True)


def address(host: int) -> str:
    """The IP address of a host."""
    return f"10.0.0.{host}"


class Network:
    """Three network namespaces on a bridge. The client runs in the namespace of the bridge."""

    def __init__(self) -> None:
        self.own = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        shell("mount -t tmpfs none /run && ip link set lo up")
        shell("ip link add lan up type bridge")
        shell(f"ip address add {CLIENT}/24 dev lan")
        nft("add table bridge lan", "add chain bridge lan faults")
        for hook in "input", "forward", "output":
            nft(f"add chain bridge lan {hook} {{ type filter hook {hook} priority 0; }}")
            nft(f"add rule bridge lan {hook} jump faults")
        for host in HOSTS:
            shell(f"ip netns add h{host} && ip -n h{host} link set lo up")
            shell(f"ip link add h{host} up master lan type veth peer name eth netns h{host}")
            shell(f"ip -n h{host} address add {address(host)}/24 dev eth")
            shell(f"ip -n h{host} link set eth up")
            nft(f"add rule bridge lan output ip daddr {address(host)} counter")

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

    def drop(self, matches: list[str]) -> None:
        """From now on, the bridge silently drops these packets and no others."""
        rules = [f"add rule bridge lan faults {match} drop" for match in matches]
        nft("flush chain bridge lan faults", *rules)

    def client_bytes(self) -> list[int]:
        """The bytes that the client's host has sent to each host."""
        return [int(it) for it in re.findall(r"bytes (\d+)", nft("list chain bridge lan output"))]


class System(ABC):
    """Three hosts that store each key, and sync two copies of a put."""

    #: The roles in which a host can fail.
    roles: tuple[str, ...] = ("leader", "follower")
    client: Client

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

    async def check_ready(self) -> None:
        """Fails like an attempt while a new cluster serves, but could not fail over yet."""

    @abstractmethod
    def start(self, host: int) -> None:
        """Starts the processes of a host."""

    @abstractmethod
    async def choose(self, role: str) -> int:
        """A host in this role, which a client that has the choice then calls first."""

    @abstractmethod
    async def put(self, key: str, value: bytes) -> None:
        """Makes one attempt to write a key."""

    @abstractmethod
    async def has(self, key: str) -> bool:
        """Makes one attempt to read a key."""


class Dynkv(System):
    """The client calls the gateways within the nodes."""

    roles = ("node",)

    def __init__(self, network: Network, folder: Path) -> None:
        super().__init__(network, folder)
        self.nodes = Nodes(Path(os.environ["DYN"]), folder, "", keeps_logs=True)

    def create(self) -> None:
        self.nodes.run("cert ca --cluster bench --dir ca")
        super().create()
        self.nodes.create()
        for node in self.nodes.processes:
            self.nodes.event(node, "serving")
        self.nodes.run("bucket set load dw=2")
        self.client = self.connect(ssl.create_default_context(cafile=self.folder / "ca/ca.pem"))
        self.headers = f"Host: dynkv\r\nAuthorization: Bearer {self.nodes.token()}\r\n"

    def connect(self, tls: ssl.SSLContext) -> Client:
        """The client of a running cluster."""
        return Client([Pool(address(host), 7480, tls) for host in HOSTS], ATTEMPT_S)

    def start(self, host: int) -> None:
        self.nodes.host = address(host)
        with self.network.inside(host):
            self.nodes.start(f"n{host}", f"--data-dir {disk(host)}/dyn --http {address(host)}:7480")
        self.processes[host] = [self.nodes.processes[f"n{host}"]]

    def close(self) -> None:
        self.nodes.close()

    async def choose(self, role: str) -> int:
        self.client.current = 0
        return HOSTS[0]

    async def send(self, method: str, key: str, body: bytes = b"") -> bool:
        """Makes one attempt. Returns whether the key exists."""
        head = f"{method} /v1/kv/load/{key} HTTP/1.1\r\n{self.headers}"
        head += f"Content-Length: {len(body)}\r\n\r\n"
        return bool(await self.client.call(head.encode() + body, read_http))

    async def put(self, key: str, value: bytes) -> None:
        await self.send("PUT", key, value)

    async def has(self, key: str) -> bool:
        return await self.send("GET", key)


class DynkvGateway(Dynkv):
    """The client calls `dyn gateway` on its own host, whose Rust client knows all nodes."""

    ports = f"--http {CLIENT}:7480"

    def connect(self, tls: ssl.SSLContext) -> Client:
        self.nodes.run(
            f"cert client gateway --role writer --host {CLIENT} --ca ca --out gateway.toml"
            f" {self.nodes.seeds()}"
        )
        self.nodes.spawn("gateway", f"gateway {self.ports} --cluster gateway.toml")
        return Client([Pool(CLIENT, 7480, tls)], PATIENT_S)

    async def choose(self, role: str) -> int:
        """The node that gets most of the gateway's traffic just now."""
        before = await asyncio.to_thread(self.network.client_bytes)
        await asyncio.sleep(0.05)
        after = await asyncio.to_thread(self.network.client_bytes)
        sent = [new - old for old, new in zip(before, after)]
        if max(sent) <= 0.8 * sum(sent):
            raise AttemptError(f"the gateway prefers no node: it has sent them {sent} bytes")
        return HOSTS[sent.index(max(sent))]


class DynkvPort(DynkvGateway):
    """The client calls the Redis port of that gateway, with strings, hashes and counters."""

    ports = f"{DynkvGateway.ports} --redis {CLIENT}:6379"

    def connect(self, tls: ssl.SSLContext) -> Client:
        super().connect(tls)
        port = Pool(CLIENT, 6379, tls)
        port.login = command(b"AUTH", b"load", self.nodes.token().encode())
        return Client([port], PATIENT_S)

    async def choose(self, role: str) -> int:
        """Each node leads a third of the keys."""
        return HOSTS[0]

    async def put(self, key: str, value: bytes) -> None:
        name = key.encode()
        writes = (b"SET", name, value), (b"HSET", name, b"field", value), (b"INCR", name)
        await self.client.call(command(*writes[sum(name) % len(writes)]), read_redis)

    async def has(self, key: str) -> bool:
        return int(await self.client.call(command(b"EXISTS", key.encode()), read_redis)) == 1


class Etcd(System):
    """With its default heartbeat of 100 ms and election timeout of 1 s. Gets are linearizable."""

    def __init__(self, network: Network, folder: Path) -> None:
        super().__init__(network, folder)
        self.client = Client([Channel(address(host), 2379) for host in HOSTS], ATTEMPT_S)

    def start(self, host: int) -> None:
        cluster = ",".join(f"e{other}=http://{address(other)}:2380" for other in HOSTS)
        url = f"http://{address(host)}"
        words = (
            f"etcd --name e{host} --data-dir {disk(host)}/etcd --initial-cluster {cluster}"
            # These two are the defaults since etcd 3.5.
            " --pre-vote --logger zap"
            " --log-level error"
            f" --listen-client-urls {url}:2379 --advertise-client-urls {url}:2379"
            f" --listen-peer-urls {url}:2380 --initial-advertise-peer-urls {url}:2380"
        )
        self.processes[host] = [self.spawn(host, words)]

    def role(self, host: int) -> str:
        """The role that a member reports at its JSON gateway."""
        with closing(http.client.HTTPConnection(address(host), 2379, timeout=10)) as connection:
            connection.request("POST", "/v3/maintenance/status", "{}")
            status = json.load(connection.getresponse())
        return "leader" if status.get("leader") == status["header"]["member_id"] else "follower"

    async def choose(self, role: str) -> int:
        for index, host in enumerate(HOSTS):
            with suppress(OSError):
                if await asyncio.to_thread(self.role, host) == role:
                    self.client.current = index
                    return host
        raise AttemptError(f"etcd has no {role}")

    async def put(self, key: str, value: bytes) -> None:
        await self.client.call(b"/etcdserverpb.KV/Put", field(1, key.encode()) + field(2, value))

    async def has(self, key: str) -> bool:
        answer = await self.client.call(b"/etcdserverpb.KV/Range", field(1, key.encode()))
        return len(answer) > VALUE_BYTES


class Valkey(System):
    """Each host has a server and a sentinel. A put waits for one replica."""

    def __init__(self, network: Network, folder: Path) -> None:
        super().__init__(network, folder)
        servers = [Pool(address(host), 6379) for host in HOSTS]
        self.client = Client(servers, PATIENT_S, moves_on=False)
        self.sentinels = [Client([Pool(address(host), 26379)], ATTEMPT_S) for host in HOSTS]
        self.watchers = [asyncio.create_task(self.watch(it)) for it in self.sentinels]
        for host in HOSTS:
            self.configure(host)

    def close(self) -> None:
        self.watchers.clear()
        for sentinel in self.sentinels:
            sentinel.close()
        super().close()

    async def watch(self, sentinel: Client) -> None:
        """Moves the client and its open requests as soon as this sentinel names a new primary."""
        addresses = [address(host).encode() for host in HOSTS]
        question = command(b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", b"load")
        known = addresses[0]
        while self.watchers:
            with suppress(AttemptError):
                primary, _ = await sentinel.call(question, read_redis)
                if primary != known:
                    self.client.servers[addresses.index(known)].close()
                    known = primary
                    self.client.current = addresses.index(primary)
            await asyncio.sleep(0.05)

    def configure(self, host: int) -> None:
        """Writes the files of a host, in which the processes then note their roles."""
        primary = f"{address(HOSTS[0])} 6379"
        common = [f"bind {address(host)}", "protected-mode no"]
        server = [f"dir {disk(host)}", "appendonly yes", "appendfsync always", 'save ""']
        server += ["repl-diskless-sync-delay 0"]
        server += [f"replicaof {primary}"] if host != HOSTS[0] else []
        sentinel = ["port 26379", f"sentinel monitor load {primary} 2"]
        sentinel += [f"sentinel down-after-milliseconds load {DOWN_AFTER_MS}"]
        sentinel += ["sentinel failover-timeout load 60000"]
        # A sentinel would take 10 s to discover the replicas.
        sentinel += [f"sentinel known-replica load {address(it)} 6379" for it in HOSTS[1:]]
        (self.folder / f"server{host}.conf").write_text("\n".join(common + server))
        (self.folder / f"sentinel{host}.conf").write_text("\n".join(common + sentinel))

    def start(self, host: int) -> None:
        self.processes[host] = [
            self.spawn(host, f"valkey-server server{host}.conf"),
            self.spawn(host, f"valkey-server sentinel{host}.conf --sentinel"),
        ]

    async def check_ready(self) -> None:
        for sentinel in self.sentinels:
            known = await sentinel.call(command(b"INFO", b"sentinel"), read_redis)
            if b"slaves=2,sentinels=3" not in known:
                raise AttemptError("a sentinel does not know all hosts yet")
        replicas = await self.client.call(command(b"INFO", b"replication"), read_redis)
        if replicas.count(b"state=online") < 2:
            raise AttemptError("a replica has not connected yet")

    async def choose(self, role: str) -> int:
        return HOSTS[0] if role == "leader" else HOSTS[1]

    async def put(self, key: str, value: bytes) -> None:
        async def read_copies(reader: asyncio.StreamReader) -> int:
            await read_redis(reader)
            return int(await read_redis(reader))

        wait = command(b"WAIT", b"1", b"%d" % round(PATIENT_S * 900))
        if await self.client.call(command(b"SET", key.encode(), value) + wait, read_copies) < 1:
            raise AttemptError("no replica has the put")

    async def has(self, key: str) -> bool:
        return await self.client.call(command(b"GET", key.encode()), read_redis) is not None


SYSTEMS: dict[str, type[System]] = {
    "dynkv": DynkvGateway,
    "dynkv-http": Dynkv,
    "dynkv-redis": DynkvPort,
    "etcd": Etcd,
    "valkey": Valkey,
}

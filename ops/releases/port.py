"""A client of the Redis ports of a cluster, and the ways in which an upgrade uses it."""

import socket
import ssl
from collections import deque
from io import BufferedIOBase

from cluster import WAIT_S, Cluster

Reply = str | list["Reply"] | None


def encode(command: str) -> bytes:
    """A request of RESP, from words that spaces divide."""
    words = command.encode().split()
    strings = b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
    return b"*%d\r\n%b" % (len(words), strings)


def read_reply(stream: BufferedIOBase) -> Reply:
    """Reads a reply of RESP2. An error reply raises `RuntimeError`."""
    line = stream.readline().decode()
    if not line:
        raise ConnectionError("the gateway has closed the connection")
    match line[0], line[1:-2]:
        case "$", "-1":
            return None
        case "$", length:
            return stream.read(int(length) + 2)[:-2].decode()
        case "*", count:
            return [read_reply(stream) for _ in range(int(count))]
        case (("+" | ":"), text):
            return text
    raise RuntimeError(f"the Redis port replies {line.strip()}")


class Port:
    """Uses the bucket `redis` through one gateway after the other, like a balancer."""

    def __init__(self, cluster: Cluster, gateways: list[str]) -> None:
        self.cluster = cluster
        self.turns = deque(gateways)
        self.token = cluster.run("cert token redis --role writer --ca ca").strip()
        self.tls = ssl.create_default_context(cafile=cluster.folder / "ca" / "ca.pem")

    def run(self, *commands: str) -> Reply:
        """Sends commands over a new connection, and returns the last reply.

        If the connection is lost, the next gateway gets all the commands again.
        """
        for _ in range(len(self.turns)):
            self.turns.rotate()
            node = self.turns[0]
            if node not in self.cluster.serving:
                continue
            try:
                return self.send(self.cluster.redis_ports[node], commands)
            except (ConnectionError, ssl.SSLEOFError):
                if node in self.cluster.serving:
                    raise
                print(f"repeated: {node} has closed its Redis port", flush=True)
        raise RuntimeError(f"no gateway has answered {commands}")

    def send(self, address: str, commands: tuple[str, ...]) -> Reply:
        """Logs in at one gateway, and sends each command after the reply to the one before it."""
        host, port = address.split(":")
        with (
            socket.create_connection((host, int(port)), WAIT_S) as plain,
            self.tls.wrap_socket(plain, server_hostname=host) as connection,
            connection.makefile("rb") as stream,
        ):
            for command in f"AUTH {self.token}", *commands:
                connection.sendall(encode(command))
                reply = read_reply(stream)
        return reply

    def read(self, command: str) -> str | None:
        """The reply to a command that reads one string."""
        reply = self.run(command)
        if isinstance(reply, list):
            raise TypeError(f"the reply to {command} is {reply}")
        return reply


class Strings:
    """Strings that expire, as a `Bucket`."""

    def __init__(self, port: Port) -> None:
        self.port = port

    def get(self, key: str) -> str | None:
        """See `Bucket`."""
        return self.port.read(f"GET {key}")

    def put(self, key: str, value: str) -> object:
        """See `Bucket`."""
        return self.port.run(f"SET {key} {value} EX 3600")

    def delete(self, key: str) -> object:
        """See `Bucket`."""
        return self.port.run(f"DEL {key}")


class Hashes(Strings):
    """Hashes with the value in one field."""

    def get(self, key: str) -> str | None:
        """See `Bucket`."""
        return self.port.read(f"HGET {key} field")

    def put(self, key: str, value: str) -> object:
        """See `Bucket`."""
        return self.port.run(f"HSET {key} field {value}")


def refuses_hashes(port: Port) -> bool:
    """Whether this gateway is told that it is too old to change a hash."""
    try:
        Hashes(port).put("refused", "value")
    except RuntimeError as error:
        return "upgrade this gateway" in str(error)
    return False

"""Addresses, connections, and the pool of idle ones."""

from __future__ import annotations

import contextlib
import itertools
import os
import select
import socket
import ssl
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import Protocol, TypeVar
from urllib.parse import quote, urlsplit

from ._reader import Reader

A = TypeVar("A")
T = TypeVar("T")

#: The most bytes that one read of a socket returns.
READ_BYTES = 1 << 16
_IDLE_MAX = 32
# Gateways close connections that are idle for longer.
_IDLE_MAX_S = 5.0
# The time to read an answer that has already arrived.
_ARRIVED_S = 0.01
TICK_S = 0.02

#: Decides after each tick whether a wait ends early. It gets the sum of the ticks, in seconds.
GivesUp = Callable[[float], bool] | None


def ticks(timeout_s: float, gives_up: GivesUp) -> Iterator[float]:
    """Divides a wait into parts, and yields their lengths. After the last one it has timed out."""
    if gives_up is None or timeout_s <= TICK_S:
        yield timeout_s
        return
    deadline = time.monotonic() + timeout_s
    for count in itertools.count(1):
        left_s = deadline - time.monotonic()
        yield min(max(left_s, _ARRIVED_S), TICK_S)
        if left_s <= TICK_S or gives_up(count * TICK_S):
            return


class Address:
    """The URL of a gateway, in the parts that connections and requests need."""

    def __init__(self, url: str, tls: ssl.SSLContext | None) -> None:
        if not isinstance(url, str):
            raise TypeError(f"{url!r} is no string: for a list of addresses, write connect(*urls)")
        parts = urlsplit(url if "://" in url else f"http://{url}")
        if "," in parts.netloc.rpartition("@")[2]:
            raise ValueError(f"{url!r} has several addresses: write connect(*urls.split(','))")
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"{url!r} is no address: write http://HOST:PORT or https://HOST:PORT")
        self.url = parts.geturl().rstrip("/")
        self.prefix = quote(parts.path.rstrip("/"), safe="/%:@!$&'()*+,;=")
        self.tls = (tls or ssl.create_default_context()) if parts.scheme == "https" else None
        usual_port = 80 if self.tls is None else 443
        self.host, self.port = parts.hostname, usual_port if parts.port is None else parts.port
        name = self.host if self.host.isascii() else self.host.encode("idna").decode()
        name = f"[{name.partition('%')[0]}]" if ":" in name else name
        #: The value of the header `Host`.
        self.authority = name if self.port == usual_port else f"{name}:{self.port}"


class Connection(ABC):
    """A connection to a gateway. Its methods raise OSError."""

    def __init__(self, connected: socket.socket, timeout_s: float) -> None:
        self.socket = connected
        self.reader = Reader()
        # These two limit each `send` and `receive`.
        self._timeout_s = timeout_s
        self.gives_up: GivesUp = None

    async def begin(self, request: bytes, timeout_s: float) -> None:
        """Sends a request. The time limit also applies to each `receive` of its answer."""
        reader = self.reader
        reader.begin()
        self._timeout_s = timeout_s
        try:
            await self.send(request)
        except OSError:
            # A gateway refuses a value that is too large without waiting for its end.
            with contextlib.suppress(OSError):
                self._timeout_s = _ARRIVED_S
                while not reader.is_whole and not 200 <= reader.status < 400:
                    reader.feed(await self.receive())
            if not reader.is_whole or reader.status < 400:
                raise
            reader.is_reusable = False

    @abstractmethod
    async def send(self, data: bytes) -> None:
        """Sends all the bytes."""

    @abstractmethod
    async def receive(self) -> bytes:
        """Returns the next bytes, or none at the end of the connection."""

    def close(self) -> None:
        self.socket.close()


class Runtime(Protocol):
    """The ways to wait. Only these differ between the blocking client and that for asyncio."""

    async def connect(self, address: Address, timeout_s: float, gives_up: GivesUp) -> Connection:
        """Opens a connection. Raises OSError."""

    async def sleep(self, seconds: float) -> None:
        """Pauses the call."""

    async def call(self, function: Callable[[A], T], argument: A) -> T:
        """Calls a function of the application, which may block."""


class Pool:
    """The idle connections of one process to one gateway.

    Answers carry no mark of their request. So a connection belongs to one process, and returns to
    the pool only after its answer was read to the end. The pool has no lock, which a fork could
    leave held: `pop` and `append` are atomic.
    """

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._idle: list[tuple[float, Connection]] = []

    def is_inherited(self) -> bool:
        # Servers that fork in C do not run the hooks of `os.register_at_fork`.
        return self._pid != os.getpid()

    def take(self) -> Connection | None:
        while True:
            try:
                since, connection = self._idle.pop()
            except IndexError:
                return None
            if time.monotonic() - since < _IDLE_MAX_S and not has_ended(connection):
                return connection
            connection.close()

    def keep(self, connection: Connection) -> None:
        if connection.reader.is_reusable and len(self._idle) < _IDLE_MAX:
            self._idle.append((time.monotonic(), connection))
        else:
            connection.close()

    def discard(self, connection: Connection, error: BaseException) -> None:
        """Closes a connection whose request has ended with `error`."""
        connection.close()
        # A host that has restarted, or a firewall, has forgotten the idle connections as well.
        if isinstance(error, OSError):
            self.close()

    def close(self) -> None:
        """Closes this process's descriptors. The connections of its parent stay open."""
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop()[1].close()


def has_ended(connection: Connection) -> bool:
    """Whether the gateway has closed an idle connection. An open one has nothing to read."""
    # `select` fails for high descriptors, except on Windows, which has no `poll`.
    if not hasattr(select, "poll"):
        return bool(select.select([connection.socket], [], [], 0)[0])
    poll = select.poll()
    poll.register(connection.socket, select.POLLIN)
    return bool(poll.poll(0))

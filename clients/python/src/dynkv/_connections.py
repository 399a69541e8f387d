"""Addresses, connections, and the pool of idle ones."""

import contextlib
import ipaddress
import itertools
import os
import select
import socket
import ssl
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import Protocol
from urllib.parse import quote, urlsplit

from ._fork import delaying_forks
from ._reader import Reader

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

    def __init__(self, url: str, tls: ssl.SSLContext | None, has_token: bool) -> None:
        scheme = "https" if has_token or tls is not None else "http"
        parts = urlsplit(url if "://" in url else f"{scheme}://{url}")
        if "," in parts.netloc.rpartition("@")[2]:
            raise ValueError(f"{url!r} has several addresses: write connect(*urls.split(','))")
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"{url!r} is no address: write http://HOST:PORT or https://HOST:PORT")
        if parts.scheme == "http" and tls is not None:
            raise ValueError(f"{url!r} would not use the given tls: write https:// instead")
        if parts.scheme == "http" and has_token and not _is_loopback(parts.hostname):
            raise ValueError(f"{url!r} would get the token in clear text: write https:// instead")
        self.url = parts.geturl().rstrip("/")
        self.prefix = quote(parts.path.rstrip("/"), safe="/%:@!$&'()*+,;=")
        self.tls = (tls or ssl.create_default_context()) if parts.scheme == "https" else None
        usual_port = 80 if self.tls is None else 443
        self.host, self.port = parts.hostname, usual_port if parts.port is None else parts.port
        name = self.host if self.host.isascii() else self.host.encode("idna").decode()
        name = f"[{name.partition('%')[0]}]" if ":" in name else name
        #: The value of the header `Host`.
        self.authority = name if self.port == usual_port else f"{name}:{self.port}"


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


class Connection(ABC):
    """A connection to a gateway. Its methods raise OSError.

    TLS runs in memory, above a plain socket. An `SSLSocket` would not work with asyncio, nor with a
    context that was made before gevent patched the module `ssl`.
    """

    def __init__(self, connected: socket.socket, timeout_s: float) -> None:
        self.socket = connected
        self.reader = Reader()
        # These two limit each `_write` and `_read`.
        self._timeout_s = timeout_s
        self.gives_up: GivesUp = None
        self._tls: ssl.SSLObject | None = None
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()

    async def shake_hands(self, address: Address, gives_up: GivesUp) -> None:
        """Begins TLS, if the address has it."""
        if address.tls is None:
            return
        self.gives_up = gives_up
        with delaying_forks():
            tls = address.tls.wrap_bio(self._incoming, self._outgoing, server_hostname=address.host)
        self._tls = tls
        while True:
            with delaying_forks(), contextlib.suppress(ssl.SSLWantReadError):
                return tls.do_handshake()
            await self._exchange_records()

    async def begin(self, request: bytes, timeout_s: float) -> None:
        """Sends a request. The time limit also applies to each `receive` of its answer."""
        reader = self.reader
        reader.begin()
        self._timeout_s = timeout_s
        try:
            await self._write(self._encrypted(request))
        except OSError:
            # A gateway refuses a value that is too large without waiting for its end.
            with contextlib.suppress(OSError):
                self._timeout_s = _ARRIVED_S
                while not reader.is_whole and not 200 <= reader.status < 400:
                    reader.feed(await self.receive())
            if not reader.is_whole or reader.status < 400:
                raise
            reader.is_reusable = False

    async def receive(self) -> bytes:
        """Returns the next bytes of the answer, or none at the end of the connection."""
        if self._tls is None:
            return await self._read()
        if not self.has_unread_records():
            await self._exchange_records()
        while True:
            try:
                return self._tls.read(READ_BYTES)
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLEOFError:
                # The reader decides whether the answer is whole.
                return b""
            await self._exchange_records()

    def has_unread_records(self) -> bool:
        """Whether TLS holds bytes that it has taken from the socket."""
        return self._tls is not None and bool(self._incoming.pending or self._tls.pending())

    def suits_this_thread(self) -> bool:
        return True

    def close(self) -> None:
        self.socket.close()

    def _encrypted(self, data: bytes) -> bytes:
        if self._tls is None:
            return data
        self._tls.write(data)
        return self._outgoing.read()

    async def _exchange_records(self) -> None:
        if self._outgoing.pending:
            await self._write(self._outgoing.read())
        if data := await self._read():
            self._incoming.write(data)
        else:
            self._incoming.write_eof()

    @abstractmethod
    async def _write(self, data: bytes) -> None:
        """Writes all the bytes to the socket."""

    @abstractmethod
    async def _read(self) -> bytes:
        """Returns the next bytes of the socket, or none at its end."""


class Runtime(Protocol):
    """The ways to wait. Only these differ between the blocking client and that for asyncio."""

    async def connect(self, address: Address, timeout_s: float, gives_up: GivesUp) -> Connection:
        """Opens a connection. Raises OSError."""

    async def sleep(self, seconds: float) -> None:
        """Pauses the call."""

    async def call[A, T](self, function: Callable[[A], T], argument: A) -> T:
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
            is_recent = time.monotonic() - since < _IDLE_MAX_S
            if is_recent and connection.suits_this_thread() and not has_ended(connection):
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
    if connection.has_unread_records():
        return True
    # `select` fails for high descriptors, except on Windows, which has no `poll`.
    if not hasattr(select, "poll"):
        return bool(select.select([connection.socket], [], [], 0)[0])
    poll = select.poll()
    poll.register(connection.socket, select.POLLIN)
    return bool(poll.poll(0))

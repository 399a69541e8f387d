"""The clients of failover.py: just enough of HTTP/1.1, the Redis protocol and gRPC.

The load shares the processors with the servers, so one thread sends it, and parses little.
"""

import asyncio
import re
import ssl
import struct
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from itertools import count
from typing import Any

# The frames, flags and an error code of HTTP/2 (RFC 9113).
DATA = 0
HEADERS = 1
RST_STREAM = 3
SETTINGS = 4
PING = 6
GOAWAY = 7
WINDOW_UPDATE = 8
END_STREAM = 1
ACK = 1
END_HEADERS = 4
CANCEL = 8


class AttemptError(Exception):
    """An attempt has failed, and may be repeated."""


async def read_http(reader: asyncio.StreamReader) -> bool:
    """Reads a response. Returns whether the key exists."""
    head = await reader.readuntil(b"\r\n\r\n")
    length = re.search(rb"content-length: (\d+)", head)
    body = await reader.readexactly(int(length[1]) if length else 0)
    status = int(head.split()[1])
    if status >= 400 and status != 404:
        raise AttemptError(body)
    return status != 404


def command(*words: bytes) -> bytes:
    """A command in the Redis protocol."""
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(it), it) for it in words)


async def read_redis(reader: asyncio.StreamReader) -> Any:
    """Reads a reply: bytes, a list or None."""
    line = await reader.readuntil(b"\r\n")
    text = line[1:-2]
    match line[:1]:
        case b"-":
            raise AttemptError(text)
        case b"*":
            return [await read_redis(reader) for _ in range(int(text))]
        case b"$" if text == b"-1":
            return None
        case b"$":
            return (await reader.readexactly(int(text) + 2))[:-2]
    return text


class Pool:
    """Connections to one server. Each carries one request at a time."""

    def __init__(self, address: str, port: int, tls: ssl.SSLContext | None = None) -> None:
        self.address = (address, port)
        self.tls = tls
        #: A Redis command that each connection sends first.
        self.login = b""
        self.idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        self.busy: set[asyncio.StreamWriter] = set()

    async def prepare(self, requests: int) -> None:
        """Opens the connections for so many concurrent requests."""
        while len(self.idle) < requests:
            reader, writer = await asyncio.open_connection(*self.address, ssl=self.tls)
            if self.login:
                writer.write(self.login)
                await read_redis(reader)
            self.idle.append((reader, writer))

    async def call(
        self, request: bytes, read: Callable[[asyncio.StreamReader], Awaitable[Any]]
    ) -> Any:
        """Sends a request, and returns the result of `read`."""
        while self.idle and self.idle[-1][0].at_eof():
            self.idle.pop()[1].close()
        await self.prepare(1)
        reader, writer = self.idle.pop()
        self.busy.add(writer)
        try:
            writer.write(request)
            answer = await read(reader)
        except BaseException:
            writer.transport.abort()
            raise
        finally:
            self.busy.remove(writer)
        self.idle.append((reader, writer))
        return answer

    def close(self) -> None:
        """Closes the connections, so that their requests fail."""
        for writer in self.busy:
            writer.transport.abort()
        while self.idle:
            self.idle.pop()[1].transport.abort()


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """A frame of HTTP/2."""
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def field(number: int, value: bytes) -> bytes:
    """A field of Protocol Buffers with less than 16 KiB, so that two bytes hold its length."""
    high, low = divmod(len(value), 128)
    return bytes([number << 3 | 2, low | 128, high]) + value


class Channel:
    """One gRPC connection for all calls to a server, as in etcd's own client."""

    def __init__(self, address: str, port: int) -> None:
        self.address = (address, port)
        self.writer: asyncio.StreamWriter | None = None
        self.connecting = asyncio.Lock()
        self.streams = count(1, 2)
        self.calls: dict[int, asyncio.Future[bytes]] = {}

    async def connect(self) -> asyncio.StreamWriter:
        """The open connection, or a new one."""
        async with self.connecting:
            if not self.writer or self.writer.is_closing():
                reader, self.writer = await asyncio.open_connection(*self.address)
                self.writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b""))
                self.writer.write(frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30)))
                self.receiver = asyncio.create_task(self.receive(reader, self.writer))
            return self.writer

    async def receive(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Passes answers to their calls. It ignores flow control, which etcd tolerates."""
        with closing(writer), suppress(OSError, EOFError):
            while True:
                start, flags, stream = struct.unpack(">IBI", await reader.readexactly(9))
                length, kind = divmod(start, 256)
                payload = await reader.readexactly(length)
                if kind == GOAWAY:
                    break
                if kind in (SETTINGS, PING) and not flags & ACK:
                    writer.write(frame(kind, ACK, 0, payload if kind == PING else b""))
                elif kind == DATA:
                    self.finish(stream, payload)
                elif kind == RST_STREAM or (kind == HEADERS and flags & END_STREAM):
                    self.finish(stream, b"")
        for stream in list(self.calls):
            self.finish(stream, b"")

    def finish(self, stream: int, answer: bytes) -> None:
        """Ends a call, unless it has ended. An empty answer is a failure."""
        call = self.calls.pop(stream, None)
        if call and not call.done():
            call.set_result(answer)

    async def call(self, path: bytes, message: bytes) -> bytes:
        """Calls a method whose answer fits into one frame."""
        writer = await self.connect()
        stream = next(self.streams)
        self.calls[stream] = asyncio.Future()
        # HPACK: POST, http, and literals for :path, :authority and content-type.
        head = b"\x83\x86\x04%c%b\x01\x04etcd\x0f\x10\x10application/grpc" % (len(path), path)
        body = struct.pack(">BI", 0, len(message)) + message
        writer.write(
            frame(HEADERS, END_HEADERS, stream, head) + frame(DATA, END_STREAM, stream, body)
        )
        try:
            answer = await self.calls[stream]
        except asyncio.CancelledError:
            # Otherwise etcd would go on working for attempts that have timed out.
            writer.write(frame(RST_STREAM, 0, stream, struct.pack(">I", CANCEL)))
            raise
        if not answer:
            raise AttemptError("the call has ended without an answer")
        return answer

    def close(self) -> None:
        """Closes the connection."""
        if self.writer:
            self.writer.transport.abort()


class Client:
    """Stays with one server. With `moves_on`, a failed attempt makes the next server current."""

    def __init__(
        self, servers: Sequence[Pool | Channel], attempt_s: float, moves_on: bool = True
    ) -> None:
        self.servers = servers
        self.attempt_s = attempt_s
        self.moves_on = moves_on
        self.current = 0

    async def call(self, *request: Any) -> Any:
        """Makes one attempt."""
        current = self.current
        try:
            return await asyncio.wait_for(self.servers[current].call(*request), self.attempt_s)
        except (AttemptError, OSError, EOFError) as error:
            if self.moves_on and self.current == current:
                self.current = (current + 1) % len(self.servers)
            raise AttemptError(repr(error)) from error

    def close(self) -> None:
        """Closes all connections."""
        for server in self.servers:
            server.close()

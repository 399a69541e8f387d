"""Idle connections, and the reading of an answer's head."""

from __future__ import annotations

import http.client
import io
import os
import selectors
import threading
import time
from typing import cast

from ._interrupt import follow

_IDLE_MAX = 32
# Gateways close connections that are idle for longer.
_IDLE_MAX_S = 5.0


class Pool:
    """The idle connections of one process to one gateway.

    Answers carry no mark of their request. So a connection belongs to one process, and returns to
    the pool only after its answer was read to the end.
    """

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._idle: list[tuple[float, http.client.HTTPConnection]] = []

    def is_inherited(self) -> bool:
        # Servers that fork in C do not run the hooks of `os.register_at_fork`.
        return self._pid != os.getpid()

    def take(self) -> http.client.HTTPConnection | None:
        with self._lock:
            while self._idle:
                since, connection = self._idle.pop()
                if time.monotonic() - since < _IDLE_MAX_S:
                    return connection
                connection.close()
        return None

    def keep(self, connection: http.client.HTTPConnection) -> None:
        try:
            # An interrupt must not reach the next user of the connection.
            follow(None)
        except BaseException:
            connection.close()
            raise
        with self._lock:
            if connection.sock is not None and len(self._idle) < _IDLE_MAX:
                self._idle.append((time.monotonic(), connection))
                return
        connection.close()

    def close(self) -> None:
        """Closes this process's descriptors. The connections of its parent stay open."""
        # A thread that held the lock during a fork does not exist in the child.
        with threading.Lock() if self.is_inherited() else self._lock:
            idle, self._idle = self._idle, []
        for _, connection in idle:
            connection.close()


def has_ended(connection: http.client.HTTPConnection) -> bool:
    """Whether the gateway has closed an idle connection. An open one has nothing to read."""
    with selectors.DefaultSelector() as selector:
        selector.register(connection.sock, selectors.EVENT_READ)
        return bool(selector.select(0))


class Response(http.client.HTTPResponse):
    """An answer whose head is complete, without the headers of metadata."""

    def begin(self) -> None:
        stream = self.fp
        self.fp = cast(io.BufferedReader, _Head(stream))
        try:
            super().begin()
        finally:
            if not stream.closed:
                self.fp = stream


class _Head:
    """The lines of a head."""

    def __init__(self, stream: io.BufferedReader) -> None:
        self._stream = stream

    def readline(self, limit: int) -> bytes:
        while True:
            line = self._stream.readline(limit)
            # http.client takes a head that was cut off for a whole answer with an empty body.
            if not line.endswith(b"\n"):
                raise http.client.RemoteDisconnected("the connection ended before the answer")
            # It also refuses more than 100 headers, and a value can have more metadata.
            if not line.lower().startswith(b"dynkv-meta-"):
                return line

    def close(self) -> None:
        self._stream.close()

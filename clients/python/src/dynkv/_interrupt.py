"""Ending a blocking watch from another thread than the one that waits for it."""

import contextlib
import os
import socket
import threading
from collections.abc import Iterator
from contextvars import ContextVar


class Interrupted(BaseException):
    """The watch was closed. No retry loop catches this."""


class Interrupt:
    """Wakes the thread of one watch, and keeps it from sending another request."""

    def __init__(self) -> None:
        self.is_set = False
        self._lock = threading.Lock()
        self._socket: socket.socket | None = None
        self._pid = os.getpid()

    def set(self) -> None:
        with self._lock:
            self.is_set = True
            # After a fork, a shutdown would also end the connection of the parent.
            if self._socket is not None and self._pid == os.getpid():
                with contextlib.suppress(OSError):
                    self._socket.shutdown(socket.SHUT_RDWR)
        self.follow(None)

    def follow(self, connected: socket.socket | None) -> None:
        """Names the socket that `set` shuts down, or none."""
        with self._lock:
            if self._socket is not None:
                self._socket.close()
            self._socket = None
            if connected is not None and not self.is_set:
                # A duplicate: the reader may close its descriptor, whose number is then reused.
                self._socket = socket.fromfd(connected.fileno(), connected.family, connected.type)
                self._pid = os.getpid()

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Applies to the requests that this thread sends within the block."""
        token = _CURRENT.set(self)
        try:
            yield
        finally:
            _CURRENT.reset(token)


_CURRENT: ContextVar[Interrupt | None] = ContextVar("interrupt", default=None)


def follow(connected: socket.socket | None) -> None:
    """Tells the thread's interrupt, if any, which socket the thread uses. Raises Interrupted."""
    interrupt = _CURRENT.get()
    if interrupt is not None:
        interrupt.follow(connected)
        if interrupt.is_set:
            raise Interrupted

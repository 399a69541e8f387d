"""Runs operations in the calling thread.

Each operation is written once, as a coroutine that waits only through a `Runtime`. This runtime
blocks instead of suspending the coroutine, so one step runs it to its end without an event loop.
`dynkv.aio` awaits the same coroutines, which it finds as `__wrapped__`, with another runtime.
"""

import contextlib
import functools
import itertools
import os
import selectors
import socket
import sys
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterable
from typing import Any

from ._arguments import checked
from ._connections import READ_BYTES, TICK_S, Address, Connection, GivesUp, ticks


def operation[**P, T](function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """Turns a coroutine function into a blocking function that checks its arguments."""
    return blocking(checked(function))


def blocking[**P, T](function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """Turns a coroutine function into a blocking function."""

    @functools.wraps(function)
    def run(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            function(*args, **kwargs).send(None)
        except StopIteration as end:
            result: T = end.value
            return result
        except RuntimeError as error:
            # The coroutine has replaced this exception of a function of the application.
            if error.__cause__ and error.args == ("coroutine raised StopIteration",):
                raise error.__cause__ from None
            raise
        raise RuntimeError("a blocking operation has waited for an event loop")

    return run


def stream[**P, T](function: Callable[P, AsyncGenerator[T]]) -> Callable[P, Generator[T]]:
    """Like `operation`, for an asynchronous generator function."""
    function = checked(function)

    @functools.wraps(function)
    def begin(*args: P.args, **kwargs: P.kwargs) -> Generator[T]:
        return _iterate(function(*args, **kwargs))

    return begin


def _iterate[T](items: AsyncGenerator[T]) -> Generator[T]:
    try:
        while True:
            yield _step(items.__anext__)
    except StopAsyncIteration:
        return
    finally:
        _step(items.aclose)


@blocking
async def _step[T](step: Callable[[], Coroutine[Any, Any, T]]) -> T:
    # Otherwise an event loop of this thread would adopt the generators, and close them at its end.
    hooks = sys.get_asyncgen_hooks()
    try:
        sys.set_asyncgen_hooks(None, None)
        return await step()
    finally:
        sys.set_asyncgen_hooks(*hooks)


class _Connection(Connection):
    async def _write(self, data: bytes) -> None:
        if self.gives_up is None:
            return self._in_time(self.socket.sendall, data)
        # `sendall` does not tell how much it has sent when a tick ends.
        deadline = time.monotonic() + self._timeout_s
        sent = self._in_time(self.socket.send, data)
        while sent < len(data):
            if time.monotonic() > deadline:
                raise TimeoutError("timed out")
            sent += self._in_time(self.socket.send, memoryview(data)[sent:])

    async def _read(self) -> bytes:
        return self._in_time(self.socket.recv, READ_BYTES)

    def _in_time[A, T](self, step: Callable[[A], T], argument: A) -> T:
        """Calls a method of the socket, again after each tick."""
        wait_s = self._timeout_s if self.gives_up is None else min(self._timeout_s, TICK_S)
        # Only a slow request pays for the generator.
        waits = None
        while True:
            # Setting it is a system call.
            if wait_s != self.socket.gettimeout():
                self.socket.settimeout(wait_s)
            try:
                return step(argument)
            except TimeoutError as error:
                waits = waits or itertools.islice(ticks(self._timeout_s, self.gives_up), 1, None)
                # With an error number, it is the system that has given the connection up.
                if error.errno or not (wait_s := next(waits, 0.0)):
                    raise


class _GreenletConnection(_Connection):
    """A connection under gevent. Unlike a thread, a greenlet goes on in the child of a fork."""

    def __init__(self, connected: socket.socket, timeout_s: float, pid: int) -> None:
        super().__init__(connected, timeout_s)
        self._pid = pid
        self._thread_id = threading.get_native_id()

    def suits_this_thread(self) -> bool:
        # A socket of gevent can wait only in the system's thread that has made it.
        return self._thread_id == threading.get_native_id()

    async def _write(self, data: bytes) -> None:
        self._check_process()
        await super()._write(data)

    async def _read(self) -> bytes:
        # The fork may come during this wait, so the wait must not take the bytes.
        self._in_time(functools.partial(self.socket.recv, 1), socket.MSG_PEEK)
        self._check_process()
        return await super()._read()

    def _check_process(self) -> None:
        if self._pid != os.getpid():
            raise ConnectionError("the connection was opened before a fork")


def _open(family: int, peer: Any, waits: Iterable[float]) -> socket.socket:
    opened = socket.socket(family)
    try:
        opened.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            opened.connect(peer)
        with selectors.DefaultSelector() as selector:
            selector.register(opened, selectors.EVENT_WRITE)
            if not any(selector.select(wait_s) for wait_s in waits):
                raise TimeoutError("timed out")
        if code := opened.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code))
        return opened
    except BaseException:
        opened.close()
        raise


class Blocking:
    """The `Runtime` of the blocking client."""

    async def connect(self, address: Address, timeout_s: float, gives_up: GivesUp) -> Connection:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        pid = os.getpid()
        for family, _, _, _, peer in found[:-1]:
            with contextlib.suppress(OSError):
                connected = _open(family, peer, ticks(timeout_s, gives_up))
                break
        else:
            connected = _open(found[-1][0], found[-1][4], ticks(timeout_s, gives_up))
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection = (
                _GreenletConnection(connected, timeout_s, pid)
                if type(connected).__module__.startswith("gevent.")
                else _Connection(connected, timeout_s)
            )
            await connection.shake_hands(address, gives_up)
            return connection
        except BaseException:
            connected.close()
            raise

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 (there is no event loop)

    async def call[A, T](self, function: Callable[[A], T], argument: A) -> T:
        return function(argument)

"""Runs operations in the calling thread.

Each operation is written once, as a coroutine that waits only through a `Runtime`. This runtime
blocks instead of suspending the coroutine, so one step runs it to its end without an event loop.
`dynkv.aio` awaits the same coroutines, which it finds as `__wrapped__`, with another runtime.
"""

from __future__ import annotations

import functools
import socket
import sys
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from typing import Any, ParamSpec, TypeVar

from ._connections import READ_BYTES, Address, Connection

A = TypeVar("A")
P = ParamSpec("P")
T = TypeVar("T")


def operation(function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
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


def stream(function: Callable[P, AsyncGenerator[T, None]]) -> Callable[P, Generator[T, None, None]]:
    """Turns an asynchronous generator function into a blocking one."""

    @functools.wraps(function)
    def iterate(*args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        items = function(*args, **kwargs)
        try:
            while True:
                yield _step(items.__anext__)
        except StopAsyncIteration:
            return
        finally:
            _step(items.aclose)

    return iterate


@operation
async def _step(step: Callable[[], Coroutine[Any, Any, T]]) -> T:
    # Otherwise an event loop of this thread would adopt the generators, and close them at its end.
    hooks = sys.get_asyncgen_hooks()
    try:
        sys.set_asyncgen_hooks(None, None)
        return await step()
    finally:
        sys.set_asyncgen_hooks(*hooks)


class _Connection(Connection):
    def set_timeout(self, timeout_s: float) -> None:
        # Setting it is a system call.
        if timeout_s != self.socket.gettimeout():
            self.socket.settimeout(timeout_s)

    async def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    async def receive(self) -> bytes:
        return self.socket.recv(READ_BYTES)


class Blocking:
    """The `Runtime` of the blocking client."""

    async def connect(self, address: Address, timeout_s: float) -> Connection:
        connected = socket.create_connection((address.host, address.port), timeout_s)
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if address.tls is not None:
                connected = address.tls.wrap_socket(connected, server_hostname=address.host)
            return _Connection(connected)
        except BaseException:
            connected.close()
            raise

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 (there is no event loop)

    async def call(self, function: Callable[[A], T], argument: A) -> T:
        return function(argument)

"""Runs operations on the event loop of asyncio.

Connections are plain sockets, because a transport of asyncio belongs to one loop. So a store can
serve one `asyncio.run` after the other, and can be closed without a loop.
"""

import asyncio
import contextlib
import os
import socket
import struct
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from ._connections import READ_BYTES, Address, Connection, GivesUp, ticks

# Further calls wait for their turn, so that a burst does not open a connection for each call.
_CALLS_MAX = 32
# A read that finds bytes does not suspend its task. After this many, other tasks get a turn.
_READS_IN_A_ROW = 16
# The time after a time limit in which the loop can still wake a read.
_GRACE_S = 0.001
# With a linger time of zero, closing a socket discards the bytes that the system has yet to send.
_NO_LINGER = struct.pack("HH" if os.name == "nt" else "ii", 1, 0)


class _Connection(Connection):
    _timer: asyncio.TimerHandle

    def __init__(self, connected: socket.socket, timeout_s: float) -> None:
        super().__init__(connected, timeout_s)
        self._is_late = False
        self._reads = 0

    async def _read(self) -> bytes:
        self._reads += 1
        if self._reads % _READS_IN_A_ROW == 0:
            await self._in_time(asyncio.sleep(0))
        data = await self._in_time(asyncio.get_running_loop().sock_recv(self.socket, READ_BYTES))
        if self._is_late and not data:
            raise TimeoutError("timed out")
        return data

    async def _write(self, data: bytes) -> None:
        try:
            sent = self.socket.send(data)
        except BlockingIOError:
            sent = 0
        if sent < len(data):
            await self._in_time(asyncio.get_running_loop().sock_sendall(self.socket, data[sent:]))

    async def _in_time[T](self, waiting: Coroutine[Any, Any, T]) -> T:
        # `asyncio.wait_for` would cost a task for each read.
        self._tick(ticks(self._timeout_s, self.gives_up))
        try:
            return await waiting
        except asyncio.CancelledError:
            # Otherwise a request that a network failure holds back could replace later writes.
            with contextlib.suppress(OSError):
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            raise
        except OSError as error:
            if self._is_late:
                raise TimeoutError("timed out") from error
            raise
        finally:
            self._timer.cancel()

    def _tick(self, waits: Iterator[float]) -> None:
        if (wait_s := next(waits, None)) is None:
            self._give_up_soon()
        else:
            self._timer = asyncio.get_running_loop().call_later(wait_s, self._tick, waits)

    def _give_up_soon(self) -> None:
        """After the loop was blocked, bytes that have arrived meanwhile come first."""
        self._timer = asyncio.get_running_loop().call_later(_GRACE_S, self._give_up)

    def _give_up(self) -> None:
        """Wakes the read or the write that waits."""
        self._is_late = True
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)


class Asyncio:
    """The `Runtime` of the client for asyncio."""

    def __init__(self) -> None:
        # By the id of their process, because a fork copies a pool without its threads.
        self._threads: dict[int, ThreadPoolExecutor] = {}
        self._local = threading.local()

    def turns(self) -> asyncio.Semaphore:
        """Limits the calls of the running loop."""
        loop, local = asyncio.get_running_loop(), self._local
        if getattr(local, "loop", None) is not loop:
            local.loop, local.turns = loop, asyncio.Semaphore(_CALLS_MAX)
        turns: asyncio.Semaphore = local.turns
        return turns

    async def connect(self, address: Address, timeout_s: float, gives_up: GivesUp) -> Connection:
        host, port, kind = address.host, address.port, socket.SOCK_STREAM
        try:
            found = socket.getaddrinfo(host, port, type=kind, flags=socket.AI_NUMERICHOST)
        except socket.gaierror:
            found = await self.call(lambda name: socket.getaddrinfo(name, port, type=kind), host)
        for family, _, _, _, peer in found[:-1]:
            with contextlib.suppress(OSError):
                return await _connect(address, family, peer, timeout_s, gives_up)
        return await _connect(address, found[-1][0], found[-1][4], timeout_s, gives_up)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def call[A, T](self, function: Callable[[A], T], argument: A) -> T:
        """Calls a function in another thread, or on the loop if no thread can be started."""
        result: Future[T] = Future()
        # A pool that fails to start a thread has already queued the function for its other threads.
        first_run = threading.Lock()

        def run() -> None:
            if first_run.acquire(blocking=False) and result.set_running_or_notify_cancel():
                try:
                    result.set_result(_without_stop_iteration(function, argument))
                except BaseException as error:  # noqa: BLE001 (the caller gets it)
                    result.set_exception(error)

        threads = self._threads.get(os.getpid()) or ThreadPoolExecutor(_CALLS_MAX, "dynkv")
        self._threads[os.getpid()] = threads
        try:
            threads.submit(run)
        except RuntimeError:
            # The queue of a pool without threads would grow for ever.
            self.close()
            run()
        return await asyncio.wrap_future(result)

    def close(self) -> None:
        threads = self._threads.pop(os.getpid(), None)
        if threads is not None:
            threads.shutdown(wait=False)


def _without_stop_iteration[A, T](function: Callable[[A], T], argument: A) -> T:
    try:
        return function(argument)
    except StopIteration as error:
        # A future cannot carry it. Coroutines replace it in the same way.
        raise RuntimeError("a function passed to dynkv raised StopIteration") from error


async def _connect(
    address: Address, family: int, peer: Any, timeout_s: float, gives_up: GivesUp
) -> Connection:
    opened = socket.socket(family)
    try:
        opened.setblocking(False)
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await _open(opened, peer, ticks(timeout_s, gives_up))
        connection = _Connection(opened, timeout_s)
        await connection.shake_hands(address, gives_up)
        return connection
    except BaseException:
        opened.close()
        raise


async def _open(opened: socket.socket, peer: Any, waits: Iterator[float]) -> None:
    # A task, so that the attempt goes on from one wait to the next.
    connecting = asyncio.ensure_future(asyncio.get_running_loop().sock_connect(opened, peer))
    try:
        for wait_s in waits:
            if (await asyncio.wait([connecting], timeout=wait_s))[0]:
                break
        else:
            raise TimeoutError("timed out")
    finally:
        # The loop must stop watching the socket before it is closed.
        if connecting.cancel():
            await asyncio.wait([connecting])
        failure = None if connecting.cancelled() else connecting.exception()
    if failure is not None:
        raise failure

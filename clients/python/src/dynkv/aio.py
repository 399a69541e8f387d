"""The client for asyncio, with the methods and parameters of the blocking one.

    async with dynkv.aio.connect() as store:
        await store.bucket("carts").map("carol").increment("milk")

The blocking client does the work in other threads, where `merge`, codecs and the function of
`update` run as well. Each `async for` has a thread, which ends with the loop. A cancelled call
begins no further attempt, but an attempt that a gateway has already received may take effect.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import ssl
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Generic, ParamSpec, TypeVar, overload

from . import _bucket, _counter, _map, _store
from ._codecs import JSON, Codec
from ._interrupt import Interrupt, Interrupted

__all__ = ["Bucket", "Counter", "Map", "Store", "connect"]

P = ParamSpec("P")
T = TypeVar("T")

# Further calls wait for their turn.
_CALLS_MAX = 32
# How far a stream is read ahead of its consumer.
_AHEAD_MAX = 16


class _Threads:
    """Turns blocking functions into coroutine functions."""

    def __init__(self) -> None:
        self._pool: ThreadPoolExecutor | None = None

    def __call__(self, blocking: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
        @functools.wraps(blocking)
        async def call(*args: P.args, **kwargs: P.kwargs) -> T:
            pool = self._pool = self._pool or ThreadPoolExecutor(_CALLS_MAX, "dynkv")
            interrupt = Interrupt()

            def run() -> T:
                try:
                    with interrupt.applied():
                        return blocking(*args, **kwargs)
                except StopIteration as error:
                    # A future cannot carry it. Coroutines replace it in the same way.
                    raise RuntimeError("a function passed to dynkv raised StopIteration") from error
                finally:
                    interrupt.follow(None)

            try:
                return await asyncio.wrap_future(pool.submit(run))
            finally:
                # After a cancellation the thread still runs, and could overwrite later writes.
                interrupt.set()

        return call

    def close(self) -> None:
        pool, self._pool = self._pool, None
        if pool is not None:
            pool.shutdown(wait=False)


def _stream(blocking: Callable[P, Iterator[T]]) -> Callable[P, AsyncGenerator[T, None]]:
    @functools.wraps(blocking)
    async def stream(*args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T, None]:
        loop, interrupt = asyncio.get_running_loop(), Interrupt()
        # An item in a tuple, an error, or None at the end.
        queue: asyncio.Queue[tuple[T] | BaseException | None] = asyncio.Queue()
        room = threading.Semaphore(_AHEAD_MAX)

        def hand_over(item: tuple[T] | BaseException | None) -> None:
            room.acquire()
            if interrupt.is_set:
                raise Interrupted
            try:
                loop.call_soon_threadsafe(queue.put_nowait, item)
            except RuntimeError:
                # The loop is closed.
                raise Interrupted from None

        def read() -> None:
            with contextlib.suppress(Interrupted), interrupt.applied():
                try:
                    for item in blocking(*args, **kwargs):
                        hand_over((item,))
                    hand_over(None)
                except Interrupted:
                    pass
                except BaseException as error:  # noqa: BLE001 (the consumer raises it)
                    hand_over(error)
            interrupt.follow(None)

        threading.Thread(target=read, name="dynkv-stream", daemon=True).start()
        try:
            while (item := await queue.get()) is not None:
                if isinstance(item, BaseException):
                    raise item
                room.release()
                yield item[0]
        finally:
            interrupt.set()
            room.release()

    return stream


class Map(Generic[T]):
    """See `dynkv.Map`."""

    def __init__(self, blocking: _map.Map[T], threaded: _Threads) -> None:
        self.read = threaded(blocking.read)
        self.add = threaded(blocking.add)
        self.assign = threaded(blocking.assign)
        self.increment = threaded(blocking.increment)
        self.remove = threaded(blocking.remove)
        self.change = threaded(blocking.change)


class Counter:
    """See `dynkv.Counter`."""

    def __init__(self, blocking: _counter.Counter, threaded: _Threads) -> None:
        self.add = threaded(blocking.add)
        self.get = threaded(blocking.get)
        self.reset = threaded(blocking.reset)


class Bucket(Generic[T]):
    """See `dynkv.Bucket`."""

    def __init__(self, blocking: _bucket.Bucket[T], threaded: _Threads) -> None:
        self._blocking, self._threaded = blocking, threaded
        self.name = blocking.name
        self.read = threaded(blocking.read)
        self.get = threaded(blocking.get)
        self.touch = threaded(blocking.touch)
        self.put = threaded(blocking.put)
        self.delete = threaded(blocking.delete)
        self.update = threaded(blocking.update)
        self.read_many = threaded(blocking.read_many)
        self.get_many = threaded(blocking.get_many)
        self.put_many = threaded(blocking.put_many)
        self.delete_many = threaded(blocking.delete_many)
        self.empty = threaded(blocking.empty)
        self.keys = _stream(blocking.keys)
        self.changes = _stream(blocking.changes)
        self.watch = _stream(blocking._events)

    def map(
        self, key: str | bytes, *, ttl_s: float | None = None, window_s: float | None = None
    ) -> Map[T]:
        return Map(self._blocking.map(key, ttl_s=ttl_s, window_s=window_s), self._threaded)

    def counter(
        self, key: str | bytes, *, ttl_s: float | None = None, window_s: float | None = None
    ) -> Counter:
        return Counter(self._blocking.counter(key, ttl_s=ttl_s, window_s=window_s), self._threaded)

    @contextlib.asynccontextmanager
    async def edit(self, key: str | bytes, *, default: T | None = None) -> AsyncIterator[T]:
        block = self._blocking.edit(key, default=default)
        yield await self._threaded(block.__enter__)()
        # After an exception the block is dropped, and writes nothing.
        await self._threaded(block.__exit__)(None, None, None)


class Store:
    """See `dynkv.Store`. After a fork, connect again."""

    def __init__(self, blocking: _store.Store) -> None:
        self._blocking, self._threaded = blocking, _Threads()
        self.status = self._threaded(blocking.status)
        self.buckets = self._threaded(blocking.buckets)

    @overload
    def bucket(
        self,
        name: str,
        merge: Callable[[Sequence[Any]], Any] | None = None,
        *,
        delete_wins: bool = False,
    ) -> Bucket[Any]: ...

    @overload
    def bucket(
        self,
        name: str,
        merge: Callable[[Sequence[T]], T] | None = None,
        *,
        codec: Codec[T],
        delete_wins: bool = False,
    ) -> Bucket[T]: ...

    def bucket(
        self,
        name: str,
        merge: Callable[[Sequence[Any]], Any] | None = None,
        *,
        codec: Codec[Any] = JSON,
        delete_wins: bool = False,
    ) -> Bucket[Any]:
        blocking = self._blocking.bucket(name, merge, codec=codec, delete_wins=delete_wins)
        return Bucket(blocking, self._threaded)

    def close(self) -> None:
        """Ends idle threads and connections. A later request starts new ones."""
        self._threaded.close()
        self._blocking.close()

    async def __aenter__(self) -> Store:  # noqa: PYI034 (Python 3.10 has no Self)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


def connect(
    *urls: str,
    token: str | None = None,
    tls: ssl.SSLContext | None = None,
    timeout_s: float = 10.0,
) -> Store:
    """Returns a store, like `dynkv.connect`. No request is sent yet."""
    return Store(_store.connect(*urls, token=token, tls=tls, timeout_s=timeout_s))

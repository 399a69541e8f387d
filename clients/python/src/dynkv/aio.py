"""The client for asyncio, with the methods and parameters of the blocking one.

    async with dynkv.aio.connect() as store:
        await store.bucket("carts").map("carol").increment("milk")

Requests run on the event loop, and so do codecs. `merge`, `progress` and the function of `update`
run in other threads, so they may block. A cancelled call begins no further attempt, but an attempt
that a gateway has already received may take effect.
"""

import contextlib
import functools
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator, Sequence
from types import MethodType
from typing import Any, Self, overload

from . import _bucket, _counter, _map, _store
from ._asyncio import Asyncio
from ._codecs import JSON, Codec

__all__ = ["Bucket", "Counter", "Map", "Store", "connect"]


def _unwrapped(method: Any) -> Any:
    """The asynchronous method from which `operation` or `stream` has made a blocking one."""
    return MethodType(method.__wrapped__, method.__self__)


def _awaited[**P, T](
    runtime: Asyncio, blocking: Callable[P, T]
) -> Callable[P, Coroutine[Any, Any, T]]:
    method: Callable[P, Coroutine[Any, Any, T]] = _unwrapped(blocking)

    @functools.wraps(method)
    async def call(*args: P.args, **kwargs: P.kwargs) -> T:
        async with runtime.turns():
            return await method(*args, **kwargs)

    return call


def _stream[**P, T](blocking: Callable[P, Iterator[T]]) -> Callable[P, AsyncGenerator[T]]:
    method: Callable[P, AsyncGenerator[T]] = _unwrapped(blocking)
    return method


class Map[T]:
    """See `dynkv.Map`."""

    def __init__(self, blocking: _map.Map[T], runtime: Asyncio) -> None:
        self._blocking = blocking
        self.read = _awaited(runtime, blocking.read)
        self.add = _awaited(runtime, blocking.add)
        self.assign = _awaited(runtime, blocking.assign)
        self.increment = _awaited(runtime, blocking.increment)
        self.remove = _awaited(runtime, blocking.remove)
        self.change = _awaited(runtime, blocking.change)

    @property
    def expires_ms(self) -> int | None:
        return self._blocking.expires_ms


class Counter:
    """See `dynkv.Counter`."""

    def __init__(self, blocking: _counter.Counter, runtime: Asyncio) -> None:
        self._blocking = blocking
        self.add = _awaited(runtime, blocking.add)
        self.get = _awaited(runtime, blocking.get)
        self.reset = _awaited(runtime, blocking.reset)

    @property
    def expires_ms(self) -> int | None:
        return self._blocking.expires_ms


class Bucket[T]:
    """See `dynkv.Bucket`."""

    def __init__(self, blocking: _bucket.Bucket[T], runtime: Asyncio) -> None:
        self._blocking, self._runtime = blocking, runtime
        self.name = blocking.name
        self.read = _awaited(runtime, blocking.read)
        self.get = _awaited(runtime, blocking.get)
        self.touch = _awaited(runtime, blocking.touch)
        self.put = _awaited(runtime, blocking.put)
        self.delete = _awaited(runtime, blocking.delete)
        self.update = _awaited(runtime, blocking.update)
        self.read_many = _awaited(runtime, blocking.read_many)
        self.get_many = _awaited(runtime, blocking.get_many)
        self.put_many = _awaited(runtime, blocking.put_many)
        self.delete_many = _awaited(runtime, blocking.delete_many)
        self.empty = _awaited(runtime, blocking.empty)
        self.keys = _stream(blocking.keys)
        self.changes = _stream(blocking.changes)
        self.watch = _stream(blocking._events)

    def map(
        self, key: str | bytes, *, ttl_s: float | None = None, window_s: float | None = None
    ) -> Map[T]:
        return Map(self._blocking.map(key, ttl_s=ttl_s, window_s=window_s), self._runtime)

    def counter(
        self, key: str | bytes, *, ttl_s: float | None = None, window_s: float | None = None
    ) -> Counter:
        return Counter(self._blocking.counter(key, ttl_s=ttl_s, window_s=window_s), self._runtime)

    @contextlib.asynccontextmanager
    async def edit(self, key: str | bytes, *, default: T | None = None) -> AsyncIterator[T]:
        original, value = await _awaited(self._runtime, self._blocking._begin_edit)(key, default)
        yield value
        await _awaited(self._runtime, self._blocking._end_edit)(key, default, original, value)


class Store:
    """See `dynkv.Store`."""

    def __init__(self, blocking: _store.Store) -> None:
        self._runtime = runtime = Asyncio()
        self._blocking = blocking = _store.Store(blocking._transport.on(runtime))
        self.status = _awaited(runtime, blocking.status)
        self.buckets = _awaited(runtime, blocking.buckets)

    @overload
    def bucket(
        self,
        name: str,
        merge: Callable[[Sequence[Any]], Any] | None = None,
        *,
        delete_wins: bool = False,
        quorum: str | None = None,
    ) -> Bucket[Any]: ...

    @overload
    def bucket[T](
        self,
        name: str,
        merge: Callable[[Sequence[T]], T] | None = None,
        *,
        codec: Codec[T],
        delete_wins: bool = False,
        quorum: str | None = None,
    ) -> Bucket[T]: ...

    def bucket(
        self,
        name: str,
        merge: Callable[[Sequence[Any]], Any] | None = None,
        *,
        codec: Codec[Any] = JSON,
        delete_wins: bool = False,
        quorum: str | None = None,
    ) -> Bucket[Any]:
        blocking = self._blocking.bucket(
            name, merge, codec=codec, delete_wins=delete_wins, quorum=quorum
        )
        return Bucket(blocking, self._runtime)

    def close(self) -> None:
        """Ends idle threads and connections. A later request starts new ones."""
        self._runtime.close()
        self._blocking.close()

    async def __aenter__(self) -> Self:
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

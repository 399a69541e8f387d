"""The entry point: a store, reached through one or more gateways."""

import math
import ssl
from collections.abc import Callable, Sequence
from typing import Any, TypeVar, overload

from ._arguments import checked
from ._blocking import Blocking, operation
from ._bucket import Bucket
from ._codecs import JSON, Codec
from ._connections import Address
from ._errors import IncompleteError
from ._http import Request, Transport
from ._wire import is_seconds

T = TypeVar("T")


class Store:
    """A connection to a store. Use `connect`, and share it between threads."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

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
    def bucket(
        self,
        name: str,
        merge: Callable[[Sequence[T]], T] | None = None,
        *,
        codec: Codec[T],
        delete_wins: bool = False,
        quorum: str | None = None,
    ) -> Bucket[T]: ...

    @checked
    def bucket(
        self,
        name: str,
        merge: Callable[[Sequence[Any]], Any] | None = None,
        *,
        codec: Codec[Any] = JSON,
        delete_wins: bool = False,
        quorum: str | None = None,
    ) -> Bucket[Any]:
        """A set of keys whose values have one type: JSON, unless `codec` says otherwise.

        `merge` makes one value of several that were written at the same time. The order of its
        arguments must not matter.

        With `delete_wins`, a key that was deleted and written at the same time is absent for `get`,
        `edit`, `update` and watches. `keys` still lists it, and `if_absent` fails: create it anew
        with `update` and a default.

        `quorum` is "none", "majority", "local" or "remote". It replaces the bucket's property for
        the reads, writes and listings of this object. The region is that of the gateway.
        """
        return Bucket(self._transport.with_quorum(quorum), name, merge, codec, delete_wins)

    @operation
    async def buckets(self) -> dict[str, dict[str, Any]]:
        """The buckets that have keys or properties, by name, with their properties.

        Raises IncompleteError if nodes did not answer and buckets may be missing.
        """
        found = await self._transport.json(Request("GET", "/v1/buckets"))
        if not found["complete"]:
            raise IncompleteError("nodes did not answer, so buckets may be missing: try again")
        return {bucket["bucket"]: bucket for bucket in found["buckets"]}

    @operation
    async def status(self) -> Any:
        """The nodes and their state, as `dyn status --json` prints them."""
        return await self._transport.json(Request("GET", "/v1/status"))

    def close(self) -> None:
        """Closes idle connections. A later request opens new ones."""
        self._transport.close()

    def __enter__(self) -> Store:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@checked
def connect(
    *urls: str,
    token: str | None = None,
    tls: ssl.SSLContext | None = None,
    timeout_s: float = 10.0,
) -> Store:
    """Returns a store. No request is sent yet.

    urls: gateways, one in each argument, for example "https://n1.example:7480". The default is that
        of `dyn dev`. If one does not answer, the next is asked. List near gateways first: the store
        returns to an earlier one when that is ready again.
    token: from `dyn cert token`. The line break at the end of its file may be included.
    tls: for a private CA, `ssl.create_default_context(cafile="ca.pem")`.
    timeout_s: how long a call may take, repetitions included.

    With a token or `tls`, an address without a scheme means HTTPS. Raises ValueError for "http://"
    together with `tls`, or with a token for a host other than localhost or a loopback address.
    """
    if not is_seconds(timeout_s) or timeout_s == math.inf:
        raise ValueError(f"timeout_s is {timeout_s!r}: give a finite number of seconds above 0")
    token = token and token.strip()
    default = "http://127.0.0.1:7480" if tls is None else "https://127.0.0.1:7480"
    addresses = [Address(url, tls, has_token=bool(token)) for url in urls or [default]]
    return Store(Transport(addresses, token, timeout_s, Blocking()))

"""A key that is just one counter."""

import json
from collections.abc import Mapping
from typing import Any

from ._blocking import operation
from ._codecs import JSON
from ._errors import Error
from ._http import Request, Transport
from ._map import COUNTER_FIELD, Map


class Counter:
    """A map with the one field "value". Concurrent additions add up, also across a cut."""

    def __init__(self, transport: Transport, address: str, lifetime: Mapping[str, Any]) -> None:
        self._transport = transport
        self._path = f"/v1/counter/{address}"
        self._lifetime = dict(lifetime)
        self._map = Map(transport, f"/v1/map/{address}", JSON, lifetime)

    @property
    def expires_ms(self) -> int | None:
        """When the counter expires, like `Map.expires_ms`."""
        return self._map.expires_ms

    @operation
    async def add(self, amount: int = 1) -> int | None:
        """Adds an amount, which may be negative, and returns the new value.

        The addition is sent at most once. If its outcome is unknown, a second one may count twice.
        While no home replica of the key answers, the amount is added, but the result is None.
        """
        body = json.dumps({"add": amount} | self._lifetime).encode()
        request = Request("POST", self._path, body=body, is_once=True)
        answer = await self._transport.json(request)
        self._map._expires_ms = answer.get("expires_ms")
        if answer.get("quantities") == {}:
            return None
        return self._value(answer, "the amount was added, but ")

    @operation
    async def get(self) -> int:
        """Returns the value: 0 if the key is absent."""
        return self._value(await self._transport.json(Request("GET", self._path)), "")

    @operation
    async def reset(self) -> None:
        """Sets the value to 0, and ends the window. Concurrent additions stay."""
        # A stored 0 would pass its expiry on to the next window.
        await self._map._change(remove=[COUNTER_FIELD])

    def _value(self, answer: Mapping[str, Any], done: str) -> int:
        value: int | None = answer["value"]
        if value is None:
            raise Error(f"{done}{self._path} holds no whole number of 64 bits: reset it")
        return value

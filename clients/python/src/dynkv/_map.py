"""Maps and sets, whose concurrent changes the store merges."""

import base64
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from dataclasses import field as data_field
from typing import Any

from ._arguments import checked
from ._blocking import operation
from ._codecs import Codec
from ._errors import RequestError
from ._http import DO_NOT_REPEAT, NO_ID, Request, Transport
from ._wire import seconds_left, ttl_text, value_member

#: The field of a key that is just one counter.
COUNTER_FIELD = "value"


@dataclass(frozen=True)
class Fields[T]:
    """A map or a set, as one read has seen it."""

    #: Pass it to a change, to remove or replace only what this read has seen.
    context: str
    _fields: dict[str, Any]
    _codec: Codec[T]
    #: The seconds until the last field expires, and that time in milliseconds since 1970.
    ttl_s: float | None = data_field(default=None, compare=False)
    expires_ms: int | None = data_field(default=None, compare=False)

    @property
    def count(self) -> int | None:
        """The value of a counter: 0 if it is absent, and None if it is no whole number."""
        return self.quantities.get(COUNTER_FIELD) if COUNTER_FIELD in self._fields else 0

    @property
    def members(self) -> set[str]:
        """The members of a set, or the names of all fields."""
        return set(self._fields)

    @property
    def quantities(self) -> dict[str, int]:
        """For the fields that are whole numbers: the assigned one plus the increments."""
        quantities = {name: field["quantity"] for name, field in self._fields.items()}
        return {name: quantity for name, quantity in quantities.items() if quantity is not None}

    @property
    def values(self) -> dict[str, T]:
        """The assigned values. Of concurrent ones, all readers choose the same."""
        fields = self._fields.items()
        return {name: values[-1] for name, field in fields if (values := self._decoded(field))}

    @checked
    def siblings(self, name: str) -> list[T]:
        """All values that were assigned to a field concurrently. Empty ones mark members."""
        return self._decoded(self._fields.get(name, {}))

    def _decoded(self, field: dict[str, Any]) -> list[T]:
        stored = [text.encode() for text in field.get("values", ())]
        if "values_base64" in field:
            stored += map(base64.b64decode, field["values_base64"])
        return [self._codec.decode(data) for data in stored if data or self._is_value(data)]

    def _is_value(self, data: bytes) -> bool:
        try:
            self._codec.decode(data)
        except ValueError:
            return False
        return True


def fields_of[T](context: str, described: Mapping[str, Any], codec: Codec[T]) -> Fields[T]:
    fields, expires_ms = described.get("fields", {}), described.get("expires_ms")
    return Fields(context, fields, codec, seconds_left(described), expires_ms)


class Map[T]:
    """A key that holds named fields. No change takes effect twice.

    Increments add up. An assignment or a removal replaces only what it has seen, so a concurrent
    addition survives it, and what it has removed never returns.

    A change has an id, and is sent again if a gateway fails. A map that remembers many ids gets the
    change without one, and at most once: a failure then makes the outcome unknown.
    """

    def __init__(
        self,
        transport: Transport,
        path: str,
        codec: Codec[T],
        lifetime: Mapping[str, Any] | None = None,
    ) -> None:
        self._transport = transport
        self._path = path
        self._codec = codec
        self._lifetime = dict(lifetime or {})
        self._expires_ms: int | None = None

    @property
    def expires_ms(self) -> int | None:
        """When the map expires, by the answer to the latest change through this object.

        That is later than `ttl_s` says if the map had a longer life already.
        """
        return self._expires_ms

    @operation
    async def read(self, *, touch_s: float | None = None) -> Fields[T]:
        """Returns the fields: none if the key is absent.

        touch_s: also prolong the map, like `Bucket.touch`.
        """
        touch = {"touch": ttl_text(touch_s, "touch_s")}
        request = Request("GET", self._path, touch, is_touch=touch_s is not None)
        read = await self._transport.json(request)
        return fields_of(read["context"], read, self._codec)

    @operation
    async def add(self, *members: str) -> None:
        """Adds members to a set."""
        await self._change(add=members)

    @operation
    async def assign(self, field: str, value: T) -> None:
        """Replaces the value and the increments of a field."""
        await self._change(assign={field: value})

    @operation
    async def increment(self, field: str, amount: int = 1) -> int | None:
        """Adds to a quantity, and returns the new one, if `change` reports it."""
        return (await self._change(increment={field: amount})).get(field)

    @operation
    async def remove(self, *fields: str, context: str | None = None) -> None:
        """Removes fields or members: as the read with `context` has seen them, or as they are."""
        await self._change(remove=fields, context=context)

    @operation
    async def change(
        self,
        *,
        clear: bool = False,
        remove: Iterable[str] = (),
        add: Iterable[str] = (),
        assign: Mapping[str, T] | None = None,
        increment: Mapping[str, int] | None = None,
        context: str | None = None,
        put_id: str | None = None,
    ) -> dict[str, int]:
        """Makes several edits together, in the order of these parameters.

        Returns the new quantities of the incremented fields. It returns none if `one_life` drops
        the change, because its context comes from before a delete.

        put_id, context: from a RequestError whose outcome is unknown, to repeat the same edits.
        """
        return await self._change(clear, remove, add, assign, increment, context, put_id)

    async def _change(
        self,
        clear: bool = False,
        remove: Iterable[str] = (),
        add: Iterable[str] = (),
        assign: Mapping[str, T] | None = None,
        increment: Mapping[str, int] | None = None,
        context: str | None = None,
        put_id: str | None = None,
    ) -> dict[str, int]:
        edits: list[dict[str, Any]] = [{"op": "clear"}] if clear else []
        edits += [{"op": "remove", "field": field} for field in remove]
        edits += [{"op": "insert", "field": field} for field in add]
        for field, value in (assign or {}).items():
            edits.append({"op": "assign", "field": field} | value_member(self._codec.encode(value)))
        needs_context = bool(edits)
        for field, amount in (increment or {}).items():
            edits.append({"op": "increment", "field": field, "amount": amount})
        if not edits:
            return {}
        if put_id == NO_ID:
            detail = "the first attempt of this change may have taken effect"
            raise RequestError(
                detail, code="invalid", outcome="unknown", advice=DO_NOT_REPEAT, put_id=NO_ID
            )
        change = {"edits": edits, **self._lifetime} | ({"context": context} if context else {})
        if put_id is None:
            answer = await self._send_new(change, needs_context)
        else:
            repeated = _Change(self._path, change | {"id": put_id}, is_repeated=True)
            answer = await self._send(repeated)
        self._expires_ms = answer.get("expires_ms")
        quantities = answer["quantities"]
        return {name: quantity for name, quantity in quantities.items() if quantity is not None}

    async def _send_new(self, change: dict[str, Any], needs_context: bool) -> Any:
        """Sends a change in one way after the other, while it has certainly had no effect."""
        is_busy = self._path in self._transport.busy_maps
        refusals: set[str] = set()
        removes = any(edit["op"] in ("clear", "remove") for edit in change["edits"])
        reads = needs_context and "context" not in change
        while True:
            lacks_context = reads and "context" not in change
            read = {}
            if lacks_context or not is_busy:
                # An id begins with its time, and the clock of this host may be wrong.
                headers = {"Read-Before": "removal" if removes and lacks_context else "addition"}
                read = await self._transport.json(Request("GET", self._path, headers=headers))
            if lacks_context:
                change["context"] = read["context"]
            if is_busy:
                delivery: dict[str, Any] = {"without_id": True}
            else:
                delivery = {"id": read["next_id"], "unless_busy": True}
            try:
                return await self._send(_Change(self._path, change | delivery))
            except RequestError as error:
                if error.outcome != "not_done" or error.code in refusals:
                    raise
                refusals.add(error.code)
                if error.code == "map_busy":
                    is_busy = True
                    self._transport.busy_maps.add(self._path)
                elif error.code == "context" and reads:
                    # The cluster has added up the increments that were just read.
                    del change["context"]
                elif error.code != "change_time":
                    raise

    async def _send(self, request: _Change) -> Any:
        try:
            return await self._transport.json(request)
        except RequestError as error:
            error.put_id = request.members.get("id", error.put_id)
            error.context = request.members.get("context")
            raise


class _Change(Request):
    def __init__(self, path: str, members: dict[str, Any], is_repeated: bool = False) -> None:
        is_once = "id" not in members
        super().__init__("POST", path, is_repeated=is_repeated, is_write=True, is_once=is_once)
        self.members = members

    def payload(self, timeout_ms: int) -> bytes:
        # After an attempt that may have taken effect, only the id keeps it from counting twice.
        if self.is_repeated:
            self.members.pop("unless_busy", None)
        return json.dumps(self.members).encode()

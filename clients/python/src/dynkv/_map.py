"""Maps and sets, whose concurrent changes the store merges."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from ._codecs import Codec
from ._errors import RequestError
from ._http import Request, Transport
from ._wire import value_member

T = TypeVar("T")


@dataclass(frozen=True)
class Fields(Generic[T]):
    """A map or a set, as one read has seen it."""

    #: Pass it to a change, to remove or replace only what this read has seen.
    context: str
    _fields: dict[str, Any]
    _codec: Codec[T]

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
        return {name: values[-1] for name in self._fields if (values := self.siblings(name))}

    def siblings(self, name: str) -> list[T]:
        """All values that were assigned to a field concurrently. Empty ones mark members."""
        field = self._fields.get(name, {})
        stored = [text.encode() for text in field.get("values", [])]
        stored += [base64.b64decode(text) for text in field.get("values_base64", [])]
        return [self._codec.decode(data) for data in stored if data or self._is_value(data)]

    def _is_value(self, data: bytes) -> bool:
        try:
            self._codec.decode(data)
        except ValueError:
            return False
        return True


class Map(Generic[T]):
    """A key that holds named fields. Each change takes effect once, however often it is sent.

    Increments add up. An assignment or a removal replaces only what it has seen, so a concurrent
    addition survives it, and what it has removed never returns.
    """

    def __init__(self, transport: Transport, path: str, codec: Codec[T]) -> None:
        self._transport = transport
        self._path = path
        self._codec = codec

    def read(self) -> Fields[T]:
        """Returns the fields: none if the key is absent."""
        read = self._transport.json(Request("GET", self._path))
        return Fields(read["context"], read["fields"], self._codec)

    def add(self, *members: str) -> None:
        """Adds members to a set."""
        self.change(add=members)

    def assign(self, field: str, value: T) -> None:
        """Replaces the value and the increments of a field."""
        self.change(assign={field: value})

    def increment(self, field: str, amount: int = 1) -> None:
        """Adds to a quantity. Each increment takes room until the field is assigned or removed."""
        self.change(increment={field: amount})

    def remove(self, *fields: str, context: str | None = None) -> None:
        """Removes fields or members: as the read with `context` has seen them, or as they are."""
        self.change(remove=fields, context=context)

    def change(
        self,
        *,
        clear: bool = False,
        remove: Iterable[str] = (),
        add: Iterable[str] = (),
        assign: Mapping[str, T] | None = None,
        increment: Mapping[str, int] | None = None,
        context: str | None = None,
        put_id: str | None = None,
    ) -> None:
        """Makes several edits together, in the order of these parameters.

        put_id, context: from a RequestError whose outcome is unknown, to repeat the same edits.
        """
        if isinstance(remove, str) or isinstance(add, str):
            raise TypeError("remove and add take lists of names: put the name in brackets")
        edits: list[dict[str, Any]] = [{"op": "clear"}] if clear else []
        edits += [{"op": "remove", "field": field} for field in remove]
        edits += [{"op": "insert", "field": field} for field in add]
        for field, value in (assign or {}).items():
            edits.append({"op": "assign", "field": field} | value_member(self._codec.encode(value)))
        needs_context = bool(edits)
        for field, amount in (increment or {}).items():
            edits.append({"op": "increment", "field": field, "amount": amount})
        if not edits:
            return
        is_repeated = put_id is not None
        if put_id is None:
            # An id begins with its time, and the clock of this host may be wrong.
            read = self._transport.json(Request("GET", self._path))
            put_id = read["next_id"]
            if not context and needs_context:
                context = read["context"]
        change = {"edits": edits, "id": put_id} | ({"context": context} if context else {})
        body = json.dumps(change).encode()
        request = Request("POST", self._path, body=body, is_write=True, is_repeated=is_repeated)
        try:
            self._transport.json(request)
        except RequestError as error:
            error.put_id, error.context = put_id, context
            raise

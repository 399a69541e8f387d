"""How values become bytes and back."""

from __future__ import annotations

import json
from typing import Any, Protocol, TypeVar

T = TypeVar("T")


class Codec(Protocol[T]):
    """Converts values of one type. Any object with these three members will do."""

    content_type: str

    def encode(self, value: T) -> bytes:
        """Returns the bytes to store."""

    def decode(self, data: bytes) -> T:
        """Returns the value. Raises ValueError if the bytes are not one."""


_parse = json.JSONDecoder().raw_decode


def parse_json(data: bytes) -> Any:
    """Like `json.loads`, but faster for UTF-8 without leading space."""
    try:
        text = data.decode()
        value, end = _parse(text)
        if not text[end:].strip(" \t\r\n"):
            return value
    except (ValueError, AttributeError):
        pass
    # It reads the other forms, and words the errors.
    return json.loads(data)


class _Json:
    content_type = "application/json"
    # Equal values get equal bytes, so that unchanged ones are recognised.
    _encoder = json.JSONEncoder(ensure_ascii=False, sort_keys=True, separators=(",", ":"))

    def encode(self, value: Any) -> bytes:
        return self._encoder.encode(value).encode()

    def decode(self, data: bytes) -> Any:
        try:
            return parse_json(data)
        except json.JSONDecodeError as error:
            advice = "the stored value is no JSON; read it with codec=dynkv.TEXT or dynkv.BYTES"
            raise json.JSONDecodeError(f"{error.msg} ({advice})", error.doc, error.pos) from None


class _Text:
    content_type = "text/plain; charset=utf-8"

    def encode(self, value: str) -> bytes:
        return value.encode()

    def decode(self, data: bytes) -> str:
        return data.decode()


class _Bytes:
    content_type = "application/octet-stream"

    def encode(self, value: bytes) -> bytes:
        return bytes(value)

    def decode(self, data: bytes) -> bytes:
        return data


#: Dictionaries, lists, strings, numbers, booleans and None.
JSON: Codec[Any] = _Json()
#: Strings.
TEXT: Codec[str] = _Text()
#: Bytes, unchanged.
BYTES: Codec[bytes] = _Bytes()

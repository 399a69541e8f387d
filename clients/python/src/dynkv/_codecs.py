"""How values become bytes and back."""

from collections.abc import Buffer
from typing import Any, Protocol, runtime_checkable

from . import _json


@runtime_checkable
class Codec[T](Protocol):
    """Converts values of one type. Any object with these three members will do."""

    content_type: str

    def encode(self, value: T) -> bytes:
        """Returns the bytes to store."""

    def decode(self, data: bytes) -> T:
        """Returns the value. Raises ValueError if the bytes are not one."""


class _Text:
    content_type = "text/plain; charset=utf-8"

    def encode(self, value: str) -> bytes:
        if not isinstance(value, str):
            raise TypeError(f"dynkv.TEXT stores str, not {type(value).__name__}")
        return value.encode()

    def decode(self, data: bytes) -> str:
        return data.decode()


class _Bytes:
    content_type = "application/octet-stream"

    def encode(self, value: bytes) -> bytes:
        # `bytes(5)` would be five zeros. A number of NumPy is a buffer, but has no length.
        if not (isinstance(value, Buffer) and hasattr(value, "__len__")):
            raise TypeError(f"dynkv.BYTES stores bytes, not {type(value).__name__}")
        return bytes(value)

    def decode(self, data: bytes) -> bytes:
        return data


#: Dictionaries, lists, strings, finite numbers, booleans and None.
JSON: Codec[Any] = _json.ORDINARY
#: Strings.
TEXT: Codec[str] = _Text()
#: Bytes, unchanged.
BYTES: Codec[bytes] = _Bytes()


def for_editing[T](codec: Codec[T]) -> Codec[T]:
    """The codec with which `update` and `edit` read and write a value."""
    return _json.VERBATIM if codec is JSON else codec

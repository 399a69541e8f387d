"""JSON that is read and written again without a change of its numbers.

A number that a float would change is read as a subclass of float that remembers its text. Any
arithmetic gives an ordinary float, so only a number that the program has left alone keeps its text.
Some libraries refuse subclasses of float, so all other numbers are ordinary floats.
"""

import json
import math
import sys
from collections import Counter
from typing import Any


class _ExactFloat(float):
    #: Empty if other code has made the instance, as `statistics.mean` does.
    text = ""


def _float_with_spelling(text: str) -> float:
    """A float that is written as this very text: 1.10 stays 1.10."""
    number = float(text)
    if repr(number) == text:
        return number
    exact = _ExactFloat(number)
    exact.text = text
    return exact


def _float_with_value(text: str) -> float:
    """A float that is written as the same number: 1.10 may become 1.1."""
    number = float(text)
    if len(text) <= sys.float_info.dig and "e" not in text and "E" not in text:
        return number
    shortest = repr(number)
    if shortest == text or _digits(shortest) == _digits(text):
        return number
    return _float_with_spelling(text)


def _digits(text: str) -> str:
    """The significant digits of a number."""
    return text.lower().partition("e")[0].replace(".", "").strip("-0")


def _unique_members(members: list[tuple[str, Any]]) -> dict[str, Any]:
    unique = dict(members)
    if len(unique) < len(members):
        [(name, _)] = Counter(name for name, _ in members).most_common(1)
        raise ValueError(
            f"the stored JSON repeats the member {name!r}, and a change would keep only the last "
            "one: replace the value with put, or change it with codec=dynkv.TEXT"
        )
    return unique


def _check_floats(value: Any) -> bool:
    """Refuses NaN and infinity, and returns whether any float has a text of its own.

    The encoder's `allow_nan` would also refuse a stored 1e400, which is infinite only as a float.
    """
    has_text = False
    pending = [value]
    # The list grows during the loop.
    for one in pending:
        if isinstance(one, dict):
            pending += one.values()
        elif isinstance(one, (list, tuple)):
            pending += one
        elif isinstance(one, float):
            if type(one) is _ExactFloat and one.text:
                has_text = True
            elif not math.isfinite(one):
                raise ValueError(f"JSON has no number {one}: store None or a string instead")
    return has_text


class Json:
    """The codec for JSON.

    is_verbatim: also keep the spelling of numbers and the order of members, to edit a stored value.
        Otherwise members are sorted, so that equal values get equal bytes.
    """

    content_type = "application/json"

    def __init__(self, *, is_verbatim: bool = False) -> None:
        self._hooks: dict[str, Any] = {"parse_float": _float_with_value}
        if is_verbatim:
            self._hooks = {
                "parse_float": _float_with_spelling,
                "object_pairs_hook": _unique_members,
            }
        self._parse = json.JSONDecoder(**self._hooks).raw_decode
        self._encoder = json.JSONEncoder(
            ensure_ascii=False, sort_keys=not is_verbatim, separators=(",", ":")
        )

    def __reduce__(self) -> str:
        # The parser cannot be pickled, so `pickle` and `copy` refer to the instance by its name.
        return "ORDINARY" if self is ORDINARY else "VERBATIM"

    def encode(self, value: Any) -> bytes:
        # This comes first because it refuses a cycle, on which the search would not end.
        text = self._encoder.encode(value)
        if _check_floats(value):
            text = self._exact_text(value)
        return text.encode()

    def decode(self, data: bytes) -> Any:
        # For UTF-8 without leading space, this is faster than `json.loads`.
        try:
            text = data.decode()
            value, end = self._parse(text)
            if not text[end:].strip(" \t\r\n"):
                return value
        except (ValueError, AttributeError):
            pass
        try:
            return json.loads(data, **self._hooks)
        except json.JSONDecodeError as error:
            advice = "the stored value is no JSON; read it with codec=dynkv.TEXT or dynkv.BYTES"
            raise json.JSONDecodeError(f"{error.msg} ({advice})", error.doc, error.pos) from None

    def _exact_text(self, value: Any) -> str:
        """The standard encoder has no hook for floats, so this writes the containers itself."""
        if isinstance(value, dict):
            names = sorted(value) if self._encoder.sort_keys else value
            members = [f"{self._name(name)}:{self._exact_text(value[name])}" for name in names]
            return "{" + ",".join(members) + "}"
        if isinstance(value, (list, tuple)):
            return "[" + ",".join(map(self._exact_text, value)) + "]"
        if isinstance(value, _ExactFloat) and value.text:
            return value.text
        return self._encoder.encode(value)

    def _name(self, name: Any) -> str:
        # Like the standard encoder, this also takes numbers, booleans and None as names.
        return self._encoder.encode(name if isinstance(name, str) else self._encoder.encode(name))


ORDINARY = Json()
VERBATIM = Json(is_verbatim=True)

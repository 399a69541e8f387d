"""Keys, values and lifetimes as the gateway reads and writes them."""

import base64
import math
from collections.abc import Mapping
from typing import Any

#: The tag of a key without a value.
ABSENT = "0" * 32


def key_of(described: Mapping[str, Any]) -> str | bytes:
    key: str | bytes = described.get("key") or bytes.fromhex(described["key_hex"])
    return key


def value_of(described: Mapping[str, Any]) -> bytes:
    if "value_base64" in described:
        return base64.b64decode(described["value_base64"])
    return str(described["value"]).encode()


def value_member(data: bytes) -> dict[str, str]:
    return {"value_base64": base64.b64encode(data).decode()}


def is_seconds(value: object) -> bool:
    """Whether it is a number above 0, which NaN is not."""
    return isinstance(value, int | float) and not isinstance(value, bool) and value > 0


def ttl_text(ttl_s: float | None, name: str = "ttl_s") -> str | None:
    if ttl_s is None:
        return None
    if not is_seconds(ttl_s):
        raise ValueError(f"{name} is {ttl_s!r}: give seconds above 0, or math.inf for no expiry")
    return "none" if ttl_s == math.inf else f"{max(1, round(ttl_s * 1000))}ms"


def lifetime_members(ttl_s: float | None, window_s: float | None) -> dict[str, Any]:
    """The lifetime in the body of a change."""
    if ttl_s is not None and window_s is not None:
        raise ValueError("give either ttl_s or window_s")
    members = {"ttl": ttl_text(ttl_s), "window": ttl_text(window_s, "window_s")}
    return {name: text for name, text in members.items() if text is not None}


def seconds_left(described: Mapping[str, Any]) -> float | None:
    ttl_ms: int | None = described.get("ttl_ms")
    return None if ttl_ms is None else ttl_ms / 1000


def condition(if_tag: str | None, if_absent: bool) -> str | None:
    if if_tag == "":
        raise ValueError("if_tag is empty: conditions need a gateway whose reads have a tag")
    if if_absent and if_tag is not None:
        raise ValueError("give either if_tag or if_absent")
    return ABSENT if if_absent else if_tag

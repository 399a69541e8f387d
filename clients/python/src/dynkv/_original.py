"""The properties that `update` and `edit` carry from the values they read to the one they write."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Original:
    """A key before a change. Without a value, it has only a context and a tag."""

    context: str
    tag: str
    #: In the form of the gateway, the oldest first.
    siblings: Sequence[Mapping[str, Any]]

    def content_type(self, default: str) -> str:
        """The type of the latest value, even if it is empty."""
        return str(self.siblings[-1].get("content_type", default)) if self.siblings else default

    def meta(self) -> dict[str, str]:
        """The metadata of all siblings. Where they differ, the latest counts."""
        return {name: text for one in self.siblings for name, text in one.get("meta", {}).items()}

    def lifetime(self) -> dict[str, Any]:
        """The options of a put after which the key lives as long as before."""
        if not self.siblings:
            return {}
        expiries_ms = [one["expires_ms"] for one in self.siblings if one.get("expires_ms")]
        if len(expiries_ms) < len(self.siblings):
            # Otherwise it would get the ttl of the bucket.
            return {"ttl": "none"}
        # With "keep", a touch since the read stays in effect.
        return {"expires_ms": max(expiries_ms), "ttl": "keep"}

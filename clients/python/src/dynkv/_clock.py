"""The time of the cluster, with which a write keeps its late attempts from being carried out."""

import time

from ._reader import Answer

# Clocks drift, so an older time gives only a deadline.
_AGE_MAX_S = 60.0


class Clock:
    """Counts on from the latest answer of a gateway, so it is never ahead of the cluster."""

    def __init__(self) -> None:
        #: Whether any gateway has answered, with or without the time.
        self.has_heard = False
        # Milliseconds since 1970, and the monotonic time at which they arrived.
        self._told: tuple[int, float] | None = None

    def note(self, answer: Answer) -> None:
        self.has_heard = True
        text = answer.header(b"dynkv-time")
        if text is not None and text.isdigit():
            self._told = int(text), time.monotonic()

    def forget_before(self, moment: float) -> None:
        """Discards a time that has arrived before this monotonic time."""
        if (told := self._told) is not None and told[1] < moment:
            self._told = None

    def headers(self, repeat_after: float | None, deadline: float) -> str:
        """The header lines for these monotonic times of an attempt."""
        if (told := self._told) is None:
            return ""
        told_ms, at = told
        lines = f"Attempt-Deadline: {told_ms + int((deadline - at) * 1000)}\r\n"
        if repeat_after is not None and repeat_after - at < _AGE_MAX_S:
            lines += f"Repeat-After: {told_ms + int((repeat_after - at) * 1000)}\r\n"
        return lines

"""Following the changes of a bucket, through lost connections and failed gateways."""

import contextlib
import json
import random
from collections.abc import AsyncGenerator, Generator, Iterator
from dataclasses import dataclass
from typing import Any

from ._errors import RequestError
from ._http import REPEATED, Request, Transport, problem_of
from ._interrupt import Interrupt, Interrupted

# A gateway sends a comment more often than this, so a longer silence is a lost connection.
_SILENCE_S = 30.0
_PAUSE_MAX_S = 0.5
# Proxies refuse headers of 8 kB. A longer cursor is sent as the body of a POST.
_CURSOR_HEADER_MAX = 6000


class Watch[T]:
    """An endless iterator of events. Any thread may close it."""

    def __init__(self, events: Generator[T]) -> None:
        self._events = events
        self._interrupt = Interrupt()

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        with self._interrupt.applied(), contextlib.suppress(Interrupted):
            if not self._interrupt.is_set:
                return next(self._events)
        self._events.close()
        raise StopIteration

    def close(self) -> None:
        """Ends the iteration, also while another thread waits for the next event."""
        self._interrupt.set()

    def __enter__(self) -> Watch[T]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        self._interrupt.follow(None)


@dataclass(frozen=True)
class Message:
    """A server-sent event."""

    kind: str
    data: Any
    cursor: str | None


async def messages(
    transport: Transport, path: str, parameters: dict[str, Any], cursor: str | None
) -> AsyncGenerator[Message]:
    """Yields events for ever. Only a refusal, or a failure before the first answer, is raised."""
    has_begun = False
    while True:
        request = Request("GET", path, parameters, waits_s=_SILENCE_S)
        if cursor and len(cursor) > _CURSOR_HEADER_MAX:
            request.method, request.body = "POST", cursor.encode()
            request.headers["Content-Type"] = "text/plain"
        elif cursor:
            request.headers["Last-Event-ID"] = cursor
        fields: dict[str, str] = {}
        try:
            async with contextlib.aclosing(transport.text_lines(request)) as lines:
                async for line in lines:
                    has_begun = True
                    if line:
                        name, _, value = line.partition(":")
                        fields[name] = value.removeprefix(" ")
                        continue
                    cursor = fields.get("id", cursor)
                    if "event" in fields:
                        data = json.loads(fields.get("data") or "{}")
                        if fields["event"] == "problem":
                            raise problem_of(data)
                        yield Message(fields["event"], data, cursor)
                    fields = {}
        except RequestError as error:
            is_passing = error.status in REPEATED or error.code == "no_answer"
            if not (has_begun and is_passing):
                raise
        await transport.runtime.sleep(random.uniform(0, _PAUSE_MAX_S))

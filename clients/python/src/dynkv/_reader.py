"""Reads the answers of one connection with httptools. It does no I/O."""

import json
from functools import partial
from types import SimpleNamespace
from typing import Any

try:
    from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser
except ModuleNotFoundError as missing:
    _ADVICE = "dynkv needs the package httptools: run `pip install httptools`"
    raise ModuleNotFoundError(_ADVICE, name="httptools") from missing

# The parser has no limit of its own.
_HEAD_BYTES_MAX = 1 << 20
_BEGIN, _END = object(), object()


class Answer:
    """A complete answer."""

    __slots__ = ("_headers", "body", "status")

    def __init__(self, status: int, headers: dict[bytes, bytes], body: bytes) -> None:
        self.status = status
        self._headers = headers
        self.body = body

    def headers(self) -> dict[bytes, str]:
        """The headers, by their names in lower case."""
        fields = self._headers.items()
        return {name.lower(): value.decode("latin-1").strip() for name, value in fields}

    def header(self, name: bytes) -> bytes | None:
        """One header, by its name in lower case. A proxy may have changed the case."""
        if (value := self._headers.get(name)) is not None:
            return value
        return next((it for other, it in self._headers.items() if other.lower() == name), None)

    def json(self) -> Any:
        return json.loads(self.body.decode())


class Reader:
    """The state of the current answer. Raises ConnectionError for a broken one."""

    def __init__(self) -> None:
        self._events: list[Any] = []
        self._fields: dict[bytes, bytes] = {}
        self._parser = parser = HttpResponseParser.__new__(HttpResponseParser)
        # No callback runs Python code. A signal handler could raise KeyboardInterrupt in such code,
        # and the parser would replace that with an error of its own.
        facts = (parser.get_status_code, parser.should_keep_alive, self._fields.copy)
        heads = zip(*(iter(fact, None) for fact in facts))
        callbacks = SimpleNamespace(
            on_message_begin=partial(self._events.append, _BEGIN),
            on_header=self._fields.__setitem__,
            on_headers_complete=map(self._events.append, heads).__next__,
            on_body=self._events.append,
            on_message_complete=partial(self._events.append, _END),
        )
        HttpResponseParser.__init__(parser, callbacks)
        # A proxy may fold a long header into several lines (RFC 9112, section 5.2).
        parser.set_dangerous_leniencies(lenient_headers=True)
        self.begin()

    def begin(self) -> None:
        """Prepares for the next answer."""
        #: Below 200 until the head of the final answer is complete.
        self.status = 0
        self.is_whole = False
        #: Whether the connection can carry another request once the answer is whole.
        self.is_reusable = False
        self._head_bytes = 0
        self._headers: dict[bytes, bytes] = {}
        self._parts: list[bytes] = []
        self._fields.clear()

    def feed(self, data: bytes) -> None:
        """Takes the next bytes of the connection. No bytes mean that it has ended."""
        if not data:
            self._end()
            return
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            raise ConnectionError(f"the answer is not HTTP/1.1: {error}") from error
        for event in self._events:
            if self.is_whole:
                # No request has asked for these bytes, and the next one must not get them.
                self.is_reusable = False
            elif type(event) is bytes:
                self._parts.append(event)
            elif event is _END:
                self.is_whole = self.status >= 200
            elif event is not _BEGIN:
                self.status, self.is_reusable, self._headers = event
        self._events.clear()
        if self.status < 200:
            self._head_bytes += len(data)
            if self._head_bytes > _HEAD_BYTES_MAX:
                raise ConnectionError(f"the head of the answer exceeds {_HEAD_BYTES_MAX} bytes")

    def take_body(self) -> bytes:
        """Returns the bytes of the body that have arrived since the last call."""
        body = b"".join(self._parts)
        self._parts.clear()
        return body

    def take_answer(self) -> Answer:
        return Answer(self.status, self._headers, self.take_body())

    def _end(self) -> None:
        # The parser cannot be told of the end. Only an answer without a length is whole now.
        lengths = {b"content-length", b"transfer-encoding"}
        if self.status < 200 or any(name.lower().strip() in lengths for name in self._headers):
            raise ConnectionError("the connection ended before the end of the answer")
        self.is_whole, self.is_reusable = True, False

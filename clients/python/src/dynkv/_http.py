"""Persistent connections to gateways, and repetition of requests that failed."""

from __future__ import annotations

import http.client
import json
import random
import ssl
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, TypeVar
from urllib.parse import SplitResult, urlencode, urlsplit

from ._busy import BusyMaps
from ._connections import Pool, Response, has_ended
from ._errors import ConditionError, RequestError
from ._interrupt import follow

T = TypeVar("T")

# Another gateway, or the same one a moment later, may answer instead.
REPEATED = {502, 503, 504}
#: The `put_id` of an error about a change without an id. A repetition with it is refused.
NO_ID = "none"
DO_NOT_REPEAT = "The change has no id, so a second one could count twice: read the key instead."
_TIMED = ("/v1/kv/", "/v1/map/", "/v1/counter/", "/v1/touch/")
_PAUSE_S = 0.05
_PAUSE_MAX_S = 1.0
# Gateways refuse a longer time limit.
_TIMEOUT_MAX_MS = 60_000


@dataclass
class Answer:
    """A complete answer."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


@dataclass
class Request:
    """What to send. `put_id` marks writes: it lets the store carry out a repetition only once."""

    method: str
    path: str
    parameters: dict[str, Any] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | None = None
    put_id: str | None = None
    #: An earlier attempt may have taken effect.
    is_repeated: bool = False
    #: Time that the gateway may use in addition, because it waits for a change.
    waits_s: float = 0.0
    #: It changes something. Writes whose ids are in the body have to say so.
    is_write: bool = False
    #: A change without an id: it is never sent again once it may have arrived.
    is_once: bool = False

    def __post_init__(self) -> None:
        self.is_write |= self.put_id is not None or self.is_once

    def payload(self) -> bytes | None:
        """The body of the next attempt."""
        return self.body

    def check(self, answer: Answer) -> None:
        """Raises RequestError if the answer calls for another attempt."""
        if answer.status in REPEATED:
            raise problem(answer, self)

    def target(self, prefix: str, timeout_s: float) -> str:
        given = {name: value for name, value in self.parameters.items() if value is not None}
        given |= {name: "true" for name, value in given.items() if value is True}
        if self.path.startswith(_TIMED):
            given["timeout"] = f"{min(max(1, int(timeout_s * 900)), _TIMEOUT_MAX_MS)}ms"
        return f"{prefix}{self.path}" + (f"?{urlencode(given)}" if given else "")

    def all_headers(self) -> dict[str, str]:
        headers = dict(self.headers)
        if self.put_id is not None:
            headers["Idempotency-Key" if self.is_repeated else "Dynkv-Put-Id"] = self.put_id
        return headers


class Transport:
    """Sends requests to the first gateway that answers. Safe to use from several threads."""

    def __init__(
        self, urls: list[str], token: str | None, tls: ssl.SSLContext | None, timeout_s: float
    ) -> None:
        self._gateways = [_Gateway(url, tls) for url in urls]
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.timeout_s = timeout_s
        # The gateway that answered last.
        self._preferred = 0
        self.busy_maps = BusyMaps()

    def send(self, request: Request) -> Answer:
        """Returns any answer that a repetition would not change. Raises RequestError."""

        def attempt(gateway: _Gateway, timeout_s: float) -> Answer:
            answer = gateway.exchange(request, self._headers, timeout_s)
            request.check(answer)
            return answer

        # A silent gateway must leave time for another attempt.
        return self._repeat(request, attempt, self.timeout_s / 2)

    def json(self, request: Request) -> Any:
        """Returns the JSON of an answer with status 200. Raises RequestError."""
        answer = self.send(request)
        if answer.status != 200:
            raise problem(answer, request)
        return answer.json()

    def lines(self, request: Request) -> Iterator[Any]:
        """Like `text_lines`, for lines of JSON."""
        return (json.loads(line) for line in self.text_lines(request) if line.strip())

    def text_lines(self, request: Request) -> Iterator[str]:
        """Yields the lines of an answer while they arrive. Repeats only until the first one."""

        def attempt(gateway: _Gateway, timeout_s: float) -> tuple[_Gateway, Any, Iterator[Any]]:
            lines = gateway.lines(request, self._headers, timeout_s)
            return gateway, next(lines, None), lines

        # The first line may take long, and a second attempt at the same gateway just as long.
        attempt_s = self.timeout_s / min(2, len(self._gateways))
        gateway, first, rest = self._repeat(request, attempt, attempt_s)
        if first is not None:
            yield first
        try:
            yield from rest
        except (OSError, http.client.HTTPException) as error:
            outcome = "unknown" if request.is_write else "not_done"
            raise _no_answer(gateway, error, request, outcome) from error

    def _repeat(
        self, request: Request, attempt: Callable[[_Gateway, float], T], attempt_s: float
    ) -> T:
        deadline = time.monotonic() + self.timeout_s
        deadline_max = deadline + request.waits_s
        pause_s = _PAUSE_S
        at = self._preferred
        untrusted = set()
        while True:
            follow(None)
            begun = time.monotonic()
            gateway = self._gateways[at % len(self._gateways)]
            try:
                result = attempt(gateway, min(max(0.01, deadline - begun), attempt_s))
                self._preferred = at % len(self._gateways)
                return result
            except RequestError as error:
                if error.status not in REPEATED:
                    raise
                failure = error
            except NotSent as error:
                outcome = "unknown" if request.is_repeated else "not_done"
                failure = _no_answer(gateway, error, request, outcome)
                if _is_untrusted(error):
                    untrusted.add(gateway)
            except (OSError, http.client.HTTPException) as error:
                outcome = "unknown" if request.is_write else "not_done"
                failure = _no_answer(gateway, error, request, outcome)
            if request.is_once and failure.outcome == "unknown":
                # Otherwise each further change would be lost at a gateway that has hung.
                self._preferred = (at + 1) % len(self._gateways)
                raise failure
            if request.is_write and failure.outcome == "unknown":
                request.is_repeated = True
                if request.put_id is not None and failure.context is not None:
                    request.headers.setdefault("Dynkv-Context", failure.context)
            # Waiting for a change does not use up the time for the next gateway.
            deadline = min(deadline + time.monotonic() - begun, deadline_max)
            if time.monotonic() + pause_s >= deadline or len(untrusted) == len(self._gateways):
                raise failure
            at += 1
            # The next gateway is asked at once. After a whole round there is a pause.
            if (at - self._preferred) % len(self._gateways) == 0:
                time.sleep(pause_s * random.uniform(0.5, 1.0))
                pause_s = min(2 * pause_s, _PAUSE_MAX_S)

    def close(self) -> None:
        for gateway in self._gateways:
            gateway.close()


class NotSent(Exception):
    """There was no connection, so the request has no effect."""


class _Gateway:
    """One address, with its idle connections."""

    def __init__(self, url: str, tls: ssl.SSLContext | None) -> None:
        parts: SplitResult = urlsplit(url if "://" in url else f"http://{url}")
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"{url!r} is no address: write http://HOST:PORT or https://HOST:PORT")
        self.url = parts.geturl().rstrip("/")
        self._host, self._port = parts.hostname, parts.port
        self._prefix = parts.path.rstrip("/")
        self._tls = (tls or ssl.create_default_context()) if parts.scheme == "https" else None
        self._pool = Pool()

    def exchange(self, request: Request, headers: dict[str, str], timeout_s: float) -> Answer:
        connection = self._begin(request, headers, timeout_s)
        try:
            response = connection.getresponse()
            answer = Answer(response.status, response.headers, response.read())
        except BaseException:
            connection.close()
            raise
        self._own_pool().keep(connection)
        return answer

    def lines(
        self, request: Request, headers: dict[str, str], timeout_s: float
    ) -> Iterator[str]:
        pool = self._own_pool()
        connection = self._begin(request, headers, timeout_s)
        try:
            with connection.getresponse() as response:
                if response.status != 200:
                    answer = Answer(response.status, response.headers, response.read())
                    raise problem(answer, request)
                for line in response:
                    if not line.endswith(b"\n"):
                        raise http.client.IncompleteRead(line)
                    yield line.decode().rstrip("\r\n")
                    if pool.is_inherited():
                        advice = "Call keys() or watch() again in this process."
                        detail = "the answer began before a fork"
                        raise RequestError(detail, code="forked", advice=advice)
        except BaseException:
            connection.close()
            raise
        pool.keep(connection)

    def _begin(
        self, request: Request, headers: dict[str, str], timeout_s: float
    ) -> http.client.HTTPConnection:
        """Sends the request. An idle connection that the gateway has closed is replaced."""
        target = request.target(self._prefix, timeout_s)
        all_headers = headers | request.all_headers()
        while True:
            connection, is_new = self._connection(timeout_s)
            if request.is_once and not is_new and has_ended(connection):
                connection.close()
                continue
            try:
                if connection.sock is None:
                    connection.connect()
                connection.sock.settimeout(timeout_s + request.waits_s)
            except OSError as error:
                connection.close()
                raise NotSent(str(error)) from error
            try:
                follow(connection.sock)
                connection.request(request.method, target, request.payload(), all_headers)
                return connection
            except BaseException as error:
                connection.close()
                if is_new or request.is_once or not isinstance(error, OSError):
                    raise
                # The gateway does not carry out requests that did not arrive completely.

    def _connection(self, timeout_s: float) -> tuple[http.client.HTTPConnection, bool]:
        connection = self._own_pool().take()
        if connection is not None:
            return connection, False
        if self._tls is None:
            connection = http.client.HTTPConnection(self._host, self._port, timeout=timeout_s)
        else:
            connection = http.client.HTTPSConnection(
                self._host, self._port, timeout=timeout_s, context=self._tls
            )
        connection.response_class = Response
        return connection, True

    def _own_pool(self) -> Pool:
        pool = self._pool
        if pool.is_inherited():
            pool.close()
            pool = self._pool = Pool()
        return pool

    def close(self) -> None:
        self._pool.close()


def problem(answer: Answer, request: Request) -> RequestError:
    """The error that an answer describes (RFC 9457)."""
    try:
        described = answer.json()
        if not isinstance(described, dict):
            described = {}
    except ValueError:
        # A proxy may answer in its own words.
        described = {}
    default = "unknown" if request.is_write and answer.status >= 500 else "not_done"
    # A refusal says nothing about the attempts before it.
    outcome = "unknown" if request.is_repeated else described.get("outcome", default)
    context = answer.headers.get("Dynkv-Context") or described.get("context")
    return (ConditionError if answer.status == 412 else RequestError)(
        described.get("detail") or f"the gateway answered {answer.status}",
        code=described.get("code", "other"),
        outcome=outcome,
        status=answer.status,
        advice=described.get("advice", ""),
        put_id=NO_ID if request.is_once and outcome == "unknown" else request.put_id,
        context=request.headers.get("Dynkv-Context", context),
    )


def problem_of(described: dict[str, Any]) -> RequestError:
    """The error that a line or an event of a longer answer describes."""
    answer = Answer(described["status"], http.client.HTTPMessage(), json.dumps(described).encode())
    return problem(answer, Request("GET", ""))


def _is_untrusted(error: Exception) -> bool:
    return isinstance(error.__cause__, ssl.SSLCertVerificationError)


def _no_answer(
    gateway: _Gateway, error: Exception, request: Request, outcome: str
) -> RequestError:
    repeat = "Repeat it with the same put_id, if the error has one."
    advice = repeat if outcome == "unknown" else "Check the address."
    what, put_id = "does not answer", request.put_id
    if request.is_once and outcome == "unknown":
        advice, put_id = DO_NOT_REPEAT, NO_ID
    if _is_untrusted(error):
        what = "has a certificate that is not trusted"
        advice = (
            'Connect with tls=ssl.create_default_context(cafile="ca.pem"), '
            "to a host that the certificate names."
        )
    return RequestError(
        f"{gateway.url} {what} ({error or type(error).__name__})",
        outcome=outcome,
        advice=advice,
        put_id=put_id,
        # Without it, the caller's repetition would replace values that the caller has not read.
        context=request.headers.get("Dynkv-Context"),
    )

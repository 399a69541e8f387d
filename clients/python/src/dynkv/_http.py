"""Persistent connections to gateways, and repetition of requests that failed."""

import copy
import json
import random
import ssl
import time
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Any
from urllib.parse import urlencode

from ._blocking import Blocking, blocking
from ._busy import BusyMaps
from ._clock import Clock
from ._connections import Address, Connection, GivesUp, Pool, Runtime
from ._errors import ConditionError, RequestError
from ._interrupt import follow
from ._reader import Answer
from ._route import Route
from ._silence import Liveness

# Another gateway, or the same one a moment later, may answer instead.
REPEATED = {502, 503, 504}
#: The `put_id` of an error about a change without an id. A repetition with it is refused.
NO_ID = "none"
DO_NOT_REPEAT = "The change has no id, so a second one could count twice: read the key instead."
_TIMED = ("/v1/kv/", "/v1/map/", "/v1/counter/", "/v1/touch/")
#: A write is repeated no sooner. Until then, nodes carry it out without asking each other.
REPEAT_AFTER_S = 0.1
# The most that far replicas add to this, as in the Rust client.
_FAR_MAX_S = 0.75
# A call waits this long to learn whether a preferred gateway is ready again.
_PROBE_S = 0.1
# A probe for silence that has no verdict after this time makes way for a new one.
_LIVENESS_S = 1.0
# The deadline of a touch that may leave a silent gateway.
_TOUCH_S = 0.25
# A longer body may have to wait for the network.
_SENT_AT_ONCE_BYTES = 16 << 10
#: Proxies refuse a header line beyond 8 KiB, and the gateway a head beyond 64 KiB.
CONTEXT_HEADER_MAX = 8000
_PAUSE_S = 0.05
_PAUSE_MAX_S = 1.0
# Gateways refuse a longer time limit.
_TIMEOUT_MAX_MS = 60_000


class Request:
    """A request, and the state that its attempts share."""

    def __init__(
        self,
        method: str,
        path: str,
        parameters: dict[str, Any] | None = None,
        headers: dict[str, str] | None = None,
        body: bytes | None = None,
        put_id: str | None = None,
        is_repeated: bool = False,
        waits_s: float = 0.0,
        is_write: bool = False,
        is_once: bool = False,
        is_leased: bool = False,
        is_touch: bool = False,
    ) -> None:
        self.method = method
        self.path = path
        #: Those that are None are left out.
        self.parameters = parameters or {}
        self.headers = headers or {}
        self.body = body
        #: It lets the store carry out a repeated write only once.
        self.put_id = put_id
        #: An earlier attempt may have taken effect.
        self.is_repeated = is_repeated
        #: Time that the gateway may use in addition, because it waits for a change.
        self.waits_s = waits_s
        #: It changes something. Writes whose ids are in the body have to say so.
        self.is_write = is_write or is_once or is_touch or put_id is not None
        #: A change without an id: it is never sent again once it may have arrived.
        self.is_once = is_once
        #: Only its deadline stops an attempt, so the call outlasts each one that is unanswered.
        self.is_leased = is_leased
        #: It prolongs a key. It has no id, so only its deadline stops an attempt.
        self.is_touch = is_touch
        #: How long each attempt stays the only one, if the store needs to know.
        self.repeat_after_s = None if put_id is None else REPEAT_AFTER_S
        #: It has a condition, whose leader waits for all regions.
        self.is_conditional = self.parameters.get("if_tag") is not None
        #: Gives the header lines with the times of the next attempt, for the size of its body.
        self.times: Callable[[int], str] = lambda _: ""
        #: Ends the next attempt before its time limit.
        self.gives_up: GivesUp = None

    def payload(self, timeout_ms: int) -> bytes | None:
        """The body of the next attempt, for which the gateway has `timeout_ms`."""
        return self.body

    def check(self, answer: Answer) -> None:
        """Raises RequestError if the answer calls for another attempt."""
        if answer.status in REPEATED:
            raise problem(answer, self)

    def encode(self, prefix: str, common_headers: str, timeout_s: float) -> bytes:
        """The bytes of the next attempt."""
        query = ""
        for name, value in self.parameters.items():
            if value is not None:
                query += "&" + urlencode({name: "true" if value is True else value})
        # The gateway must have the time to tell why a request has failed.
        timeout_ms = min(int(timeout_s * 900) or 1, _TIMEOUT_MAX_MS)
        if self.path.startswith(_TIMED):
            query += f"&timeout={timeout_ms}ms"
        target = f"{self.path}?{query[1:]}" if query else self.path
        head = f"{self.method} {prefix}{target} HTTP/1.1\r\n{common_headers}"
        for name, value in self.headers.items():
            head += _header(name, value)
        if self.method == "GET":
            return f"{head}{self.times(0)}\r\n".encode("latin-1")
        if self.put_id is not None:
            head += _header("Idempotency-Key" if self.is_repeated else "Dynkv-Put-Id", self.put_id)
        body = self.payload(timeout_ms) or b""
        if type(body) is not bytes:
            # A codec may return a buffer, whose length need not count bytes.
            body = memoryview(body).tobytes()
        head += self.times(len(body))
        return f"{head}Content-Length: {len(body)}\r\n\r\n".encode("latin-1") + body


def _header(name: str, value: str) -> str:
    if "\n" in value or "\r" in value:
        # The value may be a token, so the message does not show it.
        raise ValueError(f"the value for the header {name} has a line break: remove it")
    return f"{name}: {value}\r\n"


class Transport:
    """Sends requests to the first gateway that answers. Safe to use from several threads."""

    def __init__(
        self, addresses: list[Address], token: str | None, timeout_s: float, runtime: Runtime
    ) -> None:
        self._clock = Clock()
        self._gateways = [_Gateway(at, token, runtime, self._clock) for at in addresses]
        for gateway in self._gateways:
            gateway.liveness.others = [it.liveness for it in self._gateways if it is not gateway]
        self._token = token
        self.timeout_s = timeout_s
        self.runtime = runtime
        self._route = Route()
        # How long the latest writes took: those without a condition, and those with one.
        self._writes_s: list[deque[float]] = [deque(maxlen=8), deque(maxlen=8)]
        self._touches_s: deque[float] = deque(maxlen=8)
        self.busy_maps = BusyMaps()
        self.quorum: str | None = None
        # They are kept, so that each remembers which gateway has answered last.
        self._with_quorum: dict[str | None, Transport] = {}

    def with_quorum(self, quorum: str | None) -> Transport:
        """A transport with the same connections, whose requests for keys name `quorum`."""
        if quorum == self.quorum:
            return self
        if quorum not in ("none", "majority", "local", "remote"):
            raise ValueError(f"quorum cannot be {quorum!r}: use none, majority, local or remote")
        other = copy.copy(self)
        other.quorum, other._route = quorum, Route(self._route.current)
        return self._with_quorum.setdefault(quorum, other)

    def on(self, runtime: Runtime) -> Transport:
        """A transport to the same gateways, with another runtime."""
        addresses = [gateway.address for gateway in self._gateways]
        return Transport(addresses, self._token, self.timeout_s, runtime)

    def send(self, request: Request) -> Awaitable[Answer]:
        """Returns any answer that a repetition would not change. Raises RequestError."""
        is_measured = request.is_touch or request.repeat_after_s is not None
        attempt = self._measure if is_measured else _Gateway.exchange
        # A silent gateway must leave time for another attempt.
        return self._repeat(request, attempt, self.timeout_s / 2)

    async def _measure(self, gateway: _Gateway, request: Request, timeout_s: float) -> Answer:
        begun = time.monotonic()
        answer = await gateway.exchange(request, timeout_s)
        if answer.status == 200:
            took_s = time.monotonic() - begun
            if request.is_touch:
                self._touches_s.append(took_s)
            if request.repeat_after_s is not None:
                self._writes_s[request.is_conditional].append(took_s)
        return answer

    async def json(self, request: Request) -> Any:
        """Returns the JSON of an answer with status 200. Raises RequestError."""
        answer = await self.send(request)
        if answer.status != 200:
            raise problem(answer, request)
        return answer.json()

    async def lines(self, request: Request) -> AsyncGenerator[Any]:
        """Like `text_lines`, for lines of JSON."""
        async with aclosing(self.text_lines(request)) as lines:
            async for line in lines:
                if line.strip():
                    yield json.loads(line)

    async def text_lines(self, request: Request) -> AsyncGenerator[str]:
        """Yields the lines of an answer while they arrive. Repeats only until the first one."""

        async def attempt(
            gateway: _Gateway, request: Request, timeout_s: float
        ) -> tuple[_Gateway, str | None, AsyncGenerator[str]]:
            follow(None)
            lines = gateway.lines(request, timeout_s)
            return gateway, await anext(lines, None), lines

        # The first line may take long, and a second attempt at the same gateway just as long.
        attempt_s = self.timeout_s / min(2, len(self._gateways))
        gateway, first, rest = await self._repeat(request, attempt, attempt_s)
        async with aclosing(rest):
            if first is not None:
                yield first
            try:
                async for line in rest:
                    yield line
            except OSError as error:
                if request.is_leased and not isinstance(error, TimeoutError):
                    await self.runtime.sleep(attempt_s)
                outcome = "unknown" if request.is_write else "not_done"
                raise _no_answer(gateway, error, request, outcome) from error

    async def _repeat[T](
        self,
        request: Request,
        attempt: Callable[[_Gateway, Request, float], Awaitable[T]],
        attempt_s: float,
    ) -> T:
        if self.quorum and request.path.startswith(_TIMED):
            request.parameters = request.parameters | {"quorum": self.quorum}
        begun = time.monotonic()
        deadline = begun + self.timeout_s
        timeout_s = attempt_s
        deadline_max = deadline + request.waits_s
        pause_s = _PAUSE_S
        route = self._route
        at = first = current = route.current
        if current:
            at = await self._choose_gateway(request)
        is_returning, was_late = at != first, False
        untrusted = set()
        # A call leaves each gateway early only once, so wrong verdicts cannot use up its time.
        unanswered = set()
        may_leave = len(self._gateways) > 1 and not request.is_leased
        while True:
            gateway = self._gateways[at]
            request.gives_up = None
            if may_leave and at not in unanswered:
                request.gives_up = partial(gateway.liveness.is_silent, begun)
            repeat_after = None
            try:
                if request.is_write:
                    repeat_after = await self._set_times(gateway, request, timeout_s)
                result = await attempt(gateway, request, timeout_s)
                # A slow answer must not undo the return of another call to a preferred gateway.
                if at != current:
                    route.current = at
                return result
            except RequestError as error:
                # The gateway works if the request itself is the reason for the refusal.
                if at != current and (error.status not in REPEATED or error.code == "late"):
                    route.current = current = at
                if error.status not in REPEATED:
                    raise
                failure = error
            except NotSent as error:
                outcome = "unknown" if request.is_repeated else "not_done"
                failure = _no_answer(gateway, error, request, outcome)
                if _is_untrusted(error):
                    untrusted.add(gateway)
            except OSError as error:
                outcome = "unknown" if request.is_write else "not_done"
                failure = _no_answer(gateway, error, request, outcome)
            if failure.code == "no_answer":
                unanswered.add(at)
            # This gateway has answered, so the touch gets more time than `_TOUCH_S` there.
            is_slow = failure.code == "late" or failure.status == 504
            needs_time = may_leave and request.is_touch and is_slow
            if needs_time:
                may_leave = False
            # The first `late` corrects the client's time. A second may be the gateway's fault.
            was_late = (needs_time or failure.code == "late") and not was_late
            if not was_late:
                route.rest(at, time.monotonic() - begun)
            if request.is_once and failure.outcome == "unknown":
                # Otherwise each further change would be lost at a gateway that has hung.
                route.current = (at + 1) % len(self._gateways)
                raise failure
            if request.is_write and failure.outcome == "unknown":
                request.is_repeated = True
                if repeat_after is not None and (early_s := repeat_after - time.monotonic()) > 0:
                    await self.runtime.sleep(early_s)
                context = failure.context
                if request.put_id is not None and context and len(context) <= CONTEXT_HEADER_MAX:
                    request.headers.setdefault("Dynkv-Context", context)
            if failure.code == "late":
                # The time of the cluster may have jumped.
                self._clock.forget_before(begun)
            # Waiting for a change does not use up the time for the next gateway.
            deadline = min(deadline + time.monotonic() - begun, deadline_max)
            if time.monotonic() + pause_s >= deadline or len(untrusted) == len(self._gateways):
                raise failure
            if not was_late:
                # After a failed return, skip the gateways that have failed before.
                at = first if is_returning else (at + 1) % len(self._gateways)
                # The next gateway is asked at once. After a whole round there is a pause.
                if at == first and not is_returning:
                    await self.runtime.sleep(pause_s * random.uniform(0.5, 1.0))
                    pause_s = min(2 * pause_s, _PAUSE_MAX_S)
                is_returning = False
            begun = time.monotonic()
            timeout_s = min(max(0.01, deadline - begun), attempt_s)

    async def _choose_gateway(self, request: Request) -> int:
        """A preferred gateway that is ready again, or else the current one."""
        if (at := self._route.take_candidate()) is not None:
            begun, timeout_s = time.monotonic(), min(_PROBE_S, self.timeout_s / 10)
            probe, good = Request("GET", "/readyz"), {200}
            if request.is_once:
                # A ready gateway may still fail, and this request gets no second attempt.
                probe, good = Request("GET", request.path, {"quorum": self.quorum}), {200, 404}
            with suppress(RequestError, NotSent, OSError):
                if (await self._gateways[at].exchange(probe, timeout_s)).status in good:
                    return at
            self._route.rest(at, time.monotonic() - begun)
        return self._route.current

    async def _set_times(
        self, gateway: _Gateway, request: Request, timeout_s: float
    ) -> float | None:
        """Gives an attempt its deadline. Returns from which monotonic time it may be repeated.

        A paused gateway carries out an abandoned attempt when it wakes, perhaps after the caller's
        next write. So a call that leaves early waits until the nodes would recognise the attempt by
        its id, or refuse a touch for its deadline.
        """
        if not self._clock.has_heard:
            question = Request("GET", "/livez")
            question.gives_up = request.gives_up
            try:
                with suppress(RequestError):
                    await gateway.exchange(question, timeout_s)
            except OSError as error:
                raise NotSent(str(error)) from error
            if request.is_once:
                # A proxy may be closing that connection, and this request gets no second attempt.
                gateway.close()
        now = time.monotonic()
        if request.is_touch and request.gives_up is not None:
            usual_s = min(self._touches_s.copy(), default=0.0)
            deadline = now + min(max(_TOUCH_S, 1.5 * usual_s), timeout_s)
            request.times = lambda _: self._clock.headers(None, deadline)
            return deadline
        repeat_after = None if request.repeat_after_s is None else now + request.repeat_after_s
        if repeat_after is not None:
            # A node checks after up to three long round trips, and a write that reads takes two.
            # A fixed allowance, or one slow sample, would delay failover within one region.
            far_s = 1.5 * min(self._writes_s[request.is_conditional].copy(), default=0.0)
            repeat_after += min(far_s, _FAR_MAX_S, timeout_s / 2)
        # Sending the body and waiting for the answer each have the whole time limit.
        request.times = lambda size: self._clock.headers(
            repeat_after, now + timeout_s * (2 if size > _SENT_AT_ONCE_BYTES else 1)
        )
        return now + timeout_s if request.is_leased else repeat_after

    def close(self) -> None:
        for gateway in self._gateways:
            gateway.close()


class NotSent(Exception):
    """There was no connection, so the request has no effect."""


class _Gateway:
    """One address, with its idle connections."""

    def __init__(self, address: Address, token: str | None, runtime: Runtime, clock: Clock) -> None:
        self.address = address
        self._clock = clock
        self._headers = f"Host: {address.authority}\r\nAccept-Encoding: identity\r\n"
        if token:
            self._headers += _header("Authorization", f"Bearer {token}")
        self._runtime = runtime
        self._pool = Pool()
        self._prober = _Prober(address)
        self.liveness = Liveness(self._prober.probe)

    async def exchange(self, request: Request, timeout_s: float) -> Answer:
        pool = self._own_pool()
        connection = await self._begin(pool, request, timeout_s)
        if request.waits_s:
            # A long poll is idle on purpose, and would cause ten probes a second.
            connection.gives_up = None
        reader = connection.reader
        try:
            while not reader.is_whole:
                reader.feed(await connection.receive())
            answer = reader.take_answer()
        except BaseException as error:
            pool.discard(connection, error)
            raise
        pool.keep(connection)
        self._clock.note(answer)
        request.check(answer)
        self.liveness.note_answer()
        return answer

    async def lines(self, request: Request, timeout_s: float) -> AsyncGenerator[str]:
        pool = self._own_pool()
        connection = await self._begin(pool, request, timeout_s)
        reader = connection.reader
        # The pieces of an unfinished line. Joining them at each arrival would take quadratic time.
        begun: list[bytes] = []
        try:
            follow(connection.socket)
            while not reader.is_whole:
                reader.feed(await connection.receive())
                if reader.status != 200:
                    continue
                *lines, rest = reader.take_body().split(b"\n")
                if lines:
                    lines[0] = b"".join([*begun, lines[0]])
                    begun.clear()
                begun.append(rest)
                for line in lines:
                    # From here on, no other gateway can continue the answer.
                    connection.gives_up = None
                    yield line.decode().rstrip("\r")
                    if pool.is_inherited():
                        advice = "Call keys() or watch() again in this process."
                        detail = "the answer began before a fork"
                        raise RequestError(detail, code="forked", advice=advice)
            if reader.status != 200:
                answer = reader.take_answer()
                self._clock.note(answer)
                raise problem(answer, request)
            if any(begun):
                raise ConnectionError("the answer ended within a line")
            # An interrupt must not reach the next user of the connection.
            follow(None)
        except BaseException as error:
            pool.discard(connection, error)
            raise
        pool.keep(connection)

    async def _begin(self, pool: Pool, request: Request, timeout_s: float) -> Connection:
        """Sends the request, once: the gateway may carry out a part of an incomplete batch."""
        data = request.encode(self.address.prefix, self._headers, timeout_s)
        try:
            connection = pool.take() or await self._connect(timeout_s, request.gives_up)
        except OSError as error:
            raise NotSent(str(error)) from error
        connection.gives_up = request.gives_up
        try:
            await connection.begin(data, timeout_s + request.waits_s)
        except BaseException as error:
            pool.discard(connection, error)
            raise
        return connection

    async def _connect(self, timeout_s: float, gives_up: GivesUp) -> Connection:
        with self.liveness.connecting():
            return await self._runtime.connect(self.address, timeout_s, gives_up)

    def _own_pool(self) -> Pool:
        pool = self._pool
        if pool.is_inherited():
            pool.close()
            pool = self._pool = Pool()
        return pool

    def close(self) -> None:
        self._pool.close()
        self._prober.close()


class _Prober:
    """Asks a gateway for a sign of life, in a thread and on a blocking connection of its own."""

    def __init__(self, address: Address) -> None:
        self._address = address
        self._gateway: _Gateway | None = None

    @blocking
    async def probe(self, liveness: Liveness, gives_up: GivesUp) -> None:
        gateway = self._gateway or _Gateway(self._address, None, Blocking(), Clock())
        gateway.liveness = liveness
        self._gateway = gateway
        request = Request("GET", "/livez")
        request.gives_up = gives_up
        with suppress(RequestError, NotSent, OSError):
            await gateway.exchange(request, _LIVENESS_S)
        if self._gateway is not gateway:
            # The store was closed meanwhile.
            gateway.close()

    def close(self) -> None:
        gateway, self._gateway = self._gateway, None
        if gateway is not None:
            gateway.close()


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
    context = answer.headers().get(b"dynkv-context") or described.get("context")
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
    answer = Answer(described["status"], {}, json.dumps(described).encode())
    return problem(answer, Request("GET", ""))


def _is_untrusted(error: Exception) -> bool:
    return isinstance(error.__cause__, ssl.SSLCertVerificationError)


def _no_answer(
    gateway: _Gateway, error: Exception, request: Request, outcome: str
) -> RequestError:
    repeat = "Repeat it with the same put_id, if the error has one."
    if request.is_leased:
        repeat = "It may still be running: repeat it before you write new keys."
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
        f"{gateway.address.url} {what} ({error or type(error).__name__})",
        outcome=outcome,
        advice=advice,
        put_id=put_id,
        # Without it, the caller's repetition would replace values that the caller has not read.
        context=request.headers.get("Dynkv-Context"),
    )

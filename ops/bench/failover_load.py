"""The load of failover.py: requests at a fixed rate, and their waits."""

import asyncio
import os
import random
import time
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count

from failover_clients import AttemptError, Pool
from failover_systems import ATTEMPT_S, VALUE_BYTES, System

#: A request fails if no attempt has succeeded within this time.
GIVE_UP_S = 30
#: The pause after a failed attempt doubles, so that refusals do not use up the processor.
PAUSE_MIN_S = 0.01
PAUSE_MAX_S = 0.08
#: A system has not recovered while requests wait longer than this.
SLOW_S = 0.15


class Load:
    """The requests of one run. `Run` describes the figures."""

    def __init__(self, system: System) -> None:
        self.system = system
        # With more requests, a backlog would make short attempts time out at a healthy server.
        self.in_flight_max = 128 if system.client.attempt_s == ATTEMPT_S else 256
        self.places = asyncio.Semaphore(self.in_flight_max)
        self.acknowledged: list[str] = []
        #: The planned start of each open request, oldest first.
        self.open: dict[asyncio.Task[None], float] = {}
        self.waits_ms: list[float] = []
        self.failed = 0
        self.repeated = 0
        self.lag_ms = 0.0

    async def repeat[T](
        self, attempt: Callable[[], Awaitable[T]], begun: float | None = None
    ) -> T:
        """Repeats attempts until one succeeds, or the time of the request is over."""
        give_up = (begun or time.monotonic()) + GIVE_UP_S
        pause_s = PAUSE_MIN_S
        cause = None
        async with self.places:
            while time.monotonic() < give_up:
                try:
                    return await attempt()
                except AttemptError as error:
                    cause = str(error)
                self.repeated += 1
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, PAUSE_MAX_S)
        raise AttemptError(f"no answer in {GIVE_UP_S} s; last error: {cause}")

    async def put(self, key: str, planned: float | None = None) -> None:
        """Writes a new key."""
        await self.repeat(partial(self.system.put, key, os.urandom(VALUE_BYTES)), planned)
        self.acknowledged.append(key)

    async def has(self, key: str, planned: float | None = None) -> bool:
        """Reads a key."""
        return await self.repeat(partial(self.system.has, key), planned)

    async def request(self, number: int, planned: float) -> None:
        """Sends a put or a get, and notes the time from its planned start to its end."""
        self.lag_ms = max(self.lag_ms, (time.monotonic() - planned) * 1000)
        try:
            if number % 2 == 0:
                await self.put(f"key{number}", planned)
            elif not await self.has(random.choice(self.acknowledged), planned):
                self.failed += 1
        except AttemptError:
            self.failed += 1
        self.waits_ms[number] = round((time.monotonic() - planned) * 1000, 2)

    async def warm_up(self) -> None:
        """Opens the connections, and writes the first keys."""
        await self.repeat(self.system.check_ready)
        await self.put("first")
        for server in self.system.client.servers:
            if isinstance(server, Pool):
                await server.prepare(self.in_flight_max)
        await asyncio.gather(*(self.put(f"first{number}") for number in range(100)))

    async def run(self, rate: int) -> None:
        """Starts requests at a fixed rate, until it is cancelled."""
        begun = time.monotonic()
        for number in count():
            planned = begun + number / rate
            if planned > time.monotonic() or number % 100 == 0:
                # Even a load that is behind its plan must let answers in.
                await asyncio.sleep(planned - time.monotonic())
            self.waits_ms.append(0)
            request = asyncio.create_task(self.request(number, planned))
            self.open[request] = planned
            request.add_done_callback(self.open.pop)

    async def recovery(self, calm_s: float, max_s: float) -> None:
        """Waits until no request has been slow for `calm_s`, but at most for `max_s`."""
        calm_since = time.monotonic()
        give_up = calm_since + max_s
        while (now := time.monotonic()) < min(calm_since + calm_s, give_up):
            oldest = next(iter(self.open.values()), now)
            if now - oldest > SLOW_S:
                calm_since = now
            await asyncio.sleep(0.01)

    async def missing(self) -> int:
        """The number of acknowledged puts that a get does not find."""
        keys = iter(self.acknowledged)

        async def read_keys() -> int:
            return [await self.has(key) for key in keys].count(False)

        return sum(await asyncio.gather(*(read_keys() for _ in range(32))))

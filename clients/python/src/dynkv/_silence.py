"""Tells a silent gateway from one that works on a long request.

A gateway is silent if it answers neither a probe nor any call, while another gateway answers.
Silence is counted in ticks of a wait on a socket, so a pause of this process is only one tick.
A wrong verdict is as safe as a broken connection: see `Transport._set_times`.
"""

import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from ._connections import TICK_S, GivesUp

# A call waits this long before it starts a probe. Probes of a gateway are at least as far apart.
_QUIET_S = 0.1
# The time for each step of a probe: the connection, the handshake and the answer.
_SILENT_S = 0.14
# A far gateway gets up to this time instead. One slow connection must not prevent all verdicts.
_FAR_MAX_S = 0.5
# After a common pause, one gateway answers first. The others get this time to follow.
_LEAD_S = 0.06


class Liveness:
    """The signs of life of one gateway. It has no lock, which a fork could leave held."""

    def __init__(self, probe: Callable[[Liveness, GivesUp], None]) -> None:
        self._probe = probe
        self._thread = threading.Thread()
        self._probed_at = self._heard_at = self._silent_at = -math.inf
        self._connect_s_min: float | None = None
        #: Those of the other gateways.
        self.others: list[Liveness] = []

    def note_answer(self) -> None:
        self._heard_at = time.monotonic()

    @contextmanager
    def connecting(self) -> Iterator[None]:
        """Learns from a successful connection how far the gateway is."""
        begun = time.monotonic()
        yield
        took_s = time.monotonic() - begun
        self._connect_s_min = min(self._connect_s_min or took_s, took_s)

    def is_silent(self, since: float, waited_s: float) -> bool:
        """Whether a probe has found silence since that moment. Starts probes, and never waits."""
        if self._silent_at > max(since, self._heard_at):
            return True
        if waited_s >= _QUIET_S and time.monotonic() - self._heard_at >= _QUIET_S:
            # The other gateways matter only if this one is slow to answer its probe.
            if self._thread.is_alive() and time.monotonic() - self._probed_at >= TICK_S / 2:
                for other in self.others:
                    other._start_probe()
            self._start_probe()
        return False

    def _start_probe(self) -> None:
        now = time.monotonic()
        if self._thread.is_alive() or now - self._probed_at < _QUIET_S:
            return
        self._probed_at = now
        lead_s = 0.0

        def gives_up(waited_s: float) -> bool:
            nonlocal lead_s
            if self._heard_at > now:
                return True
            if any(other._heard_at > now for other in self.others):
                lead_s += TICK_S
            far_s = min(1.5 * (self._connect_s_min or 0.0), _FAR_MAX_S)
            if waited_s < max(_SILENT_S, far_s) or lead_s < _LEAD_S:
                return False
            self._silent_at = time.monotonic()
            return True

        # If the process can start no daemon thread, calls wait for their time limits.
        with suppress(RuntimeError):
            self._thread = threading.Thread(
                target=self._probe, args=(self, gives_up), name="probe of dynkv", daemon=True
            )
            self._thread.start()

"""Which gateway a call asks first. Gateways are numbered in the order of the user's preference."""

import time

# A failed gateway rests this many times as long as its failure took, so a hang delays few calls.
_REST_FACTOR = 20
_REST_MIN_S = 1.0
_REST_MAX_S = 30.0


class Route:
    """The choice of a gateway. It has no lock, which a fork could leave held."""

    def __init__(self, current: int = 0) -> None:
        #: The gateway in use.
        self.current = current
        self._rests_until: dict[int, float] = {}

    def rest(self, gateway: int, lost_s: float) -> None:
        """Postpones the return to a gateway at which a call has lost this much time."""
        rest_s = min(max(_REST_FACTOR * lost_s, _REST_MIN_S), _REST_MAX_S)
        self._rests_until[gateway] = time.monotonic() + rest_s

    def take_candidate(self) -> int | None:
        """A gateway before the current one that has rested. Concurrent calls do not get it."""
        for gateway in range(self.current):
            if time.monotonic() >= self._rests_until.get(gateway, 0.0):
                self.rest(gateway, 0.0)
                return gateway
        return None

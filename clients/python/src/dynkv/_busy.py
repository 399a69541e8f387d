"""The maps that have refused an id lately. Their changes go without one at once."""

import time

# After this time, a map is offered an id again.
_REMEMBERED_S = 5.0
_MAPS_MAX = 4096


class BusyMaps:
    """Maps by their path. It has no lock, which a fork could leave held: a race costs a request."""

    def __init__(self) -> None:
        self._until: dict[str, float] = {}

    def __contains__(self, path: str) -> bool:
        return time.monotonic() < self._until.get(path, -1.0)

    def add(self, path: str) -> None:
        if len(self._until) >= _MAPS_MAX:
            self._until = {}
        self._until[path] = time.monotonic() + _REMEMBERED_S

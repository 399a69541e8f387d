"""Makes a fork wait while other threads compute a TLS handshake.

OpenSSL holds locks meanwhile. A child that inherits a held lock hangs at its first connection.
"""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

# A step never waits for the network. The limit is for a signal handler that forks within a step.
_WAIT_MAX_S = 1.0
_PAUSE_S = 0.001


class _Steps:
    """The steps of one process. They run in parallel, so that threads can fail over at once."""

    def __init__(self) -> None:
        #: A fork holds it, so that no further step begins.
        self.entrance = threading.RLock()
        self.running: set[object] = set()


# By the id of their process, because servers that fork in C do not run the hooks.
_STEPS: dict[int, _Steps] = {}


def _own_steps() -> _Steps:
    return _STEPS.setdefault(os.getpid(), _Steps())


@contextmanager
def delaying_forks() -> Iterator[None]:
    """Marks a step of a handshake."""
    steps = _own_steps()
    step = object()
    try:
        with steps.entrance:
            steps.running.add(step)
        yield
    finally:
        steps.running.discard(step)


def _before_fork() -> None:
    steps = _own_steps()
    steps.entrance.acquire()
    deadline = time.monotonic() + _WAIT_MAX_S
    while steps.running and time.monotonic() < deadline:
        time.sleep(_PAUSE_S)


def _after_fork() -> None:
    _own_steps().entrance.release()


# Windows has no fork.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_before_fork, after_in_parent=_after_fork, after_in_child=_STEPS.clear
    )

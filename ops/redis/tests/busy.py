"""Judges hundreds of changes of one key or field (promise 17).

Each write has an amount, a value or a name of its own, so no order has to be searched.
"""

import math
import time
from collections import Counter
from dataclasses import dataclass

from servers import Error

# An assigned value is a multiple of this, and all increments of a run stay below it.
BASE = 10**13
AMOUNT_MAX = 10**8


@dataclass(frozen=True)
class Call:
    """A command or a MULTI that was not refused. It shows, then replaces, and then adds."""

    sent_s: float
    answered_s: float
    #: False if the answer was UNKNOWN.
    is_done: bool = True
    #: The number or the names in its reply. An absent number counts as 0.
    shown: int | tuple | None = None
    #: The number that it assigns; 0 for a removal.
    assigned: int | None = None
    #: The amount or the name that it adds.
    added: int | bytes | None = None


def call(wire, key, commands, shows=None, **effects):
    """Runs commands that a comma parts. `shows` turns the first reply into `Call.shown`.

    Returns None after TRYAGAIN.
    """
    commands = commands.split(", ")
    sent = commands if len(commands) == 1 else ("MULTI", *commands, "EXEC")
    sent_s = time.monotonic()
    for command in sent:
        wire.send(" ".join(key if word == "k" else word for word in command.split()))
    last = [wire.reply() for _ in sent][-1]
    replies = last if len(commands) > 1 and not isinstance(last, Error) else [last]
    if errors := [reply for reply in replies if isinstance(reply, Error)]:
        assert errors[0].startswith(("TRYAGAIN", "UNKNOWN")), (commands, errors)
        is_unknown = errors[0].startswith("UNKNOWN")
        return Call(sent_s, time.monotonic(), False, **effects) if is_unknown else None
    return Call(sent_s, time.monotonic(), True, shows and shows(replies[0]), **effects)


def number(reply):
    """The last number of a reply."""
    while isinstance(reply, list) and reply:
        reply = reply[-1]
    return int(reply or 0)


def miscounted(calls, last):
    """The items that were not taken exactly once, each with how often it is missing.

    The items of a number are its values. The next increment or collector takes each of them, so one
    order leaves only the `last` one. The items of a hash are the names of its fields.
    """
    made, taken = Counter(), Counter(last if isinstance(last, tuple) else [last])
    for it in calls:
        if isinstance(it.added, int):
            made[it.shown] += 1
            taken[it.shown - it.added] += 1
        elif it.added is not None:
            made[it.added] += 1
        elif isinstance(it.shown, tuple):
            taken.update(it.shown)
        elif it.assigned is not None:
            made[it.assigned] += 1
            taken[it.shown] += 1
    made.subtract(taken)
    return {item: missing for item, missing in made.items() if item and missing}


def replaced_by_earlier(calls):
    """The reads of a number that lack a write, although only earlier commands could replace it.

    Each comes with the writes that it lacks.
    """
    replacements = [it for it in calls if it.assigned is not None]
    increments = [it for it in calls if it.added is not None and it.is_done]
    reads = [it for it in calls if it.is_done and it.assigned is None and it.added is None]
    found = []
    for read in reads:
        possible = [it for it in replacements if it.sent_s < read.answered_s]
        base = read.shown - read.shown % BASE
        origins = [it for it in possible if it.assigned == base]
        assert origins or not base, f"no command has assigned {base}"
        # A removal takes only what it has read, so an older value may outlive it.
        assignments = [it for it in possible if it.assigned and it.is_done]
        lacking = between(assignments, last_answer_s(origins), read)
        safe = between(increments, last_answer_s(possible), read)
        if read.shown - base < sum(it.added for it in safe):
            lacking += safe
        if lacking:
            found.append((read, lacking))
    return found


def last_answer_s(calls):
    return max((it.answered_s for it in calls), default=-math.inf)


def between(calls, moment_s, read):
    """The calls that were sent after a moment, and were answered before `read` was sent."""
    return [it for it in calls if moment_s < it.sent_s and it.answered_s < read.sent_s]

"""Judges hundreds of changes of one key or field (promise 17).

Each write has an amount, a value or a name of its own, so the replies tell the order.
"""

import math
import time
from collections import Counter
from dataclasses import dataclass

from servers import exchange, failure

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
    sent_s = time.monotonic()
    replies = exchange(wire, key, commands.split(", "))
    if word := failure(replies):
        return Call(sent_s, time.monotonic(), False, **effects) if word == "UNKNOWN" else None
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


def break_in_chain(calls, is_map):
    """Orders decided increments and collectors of a number that begins as 0, also in failures.

    Each acknowledged call must have read what the one before it has left, and what unknown calls
    have made of that. So no reply repeats, and no increment is lost or collected twice. Returns
    None, or the last number of the longest chain and the calls of which one had to read it.
    """
    done = frozenset(it for it in calls if it.is_done)
    # The parts of a number are the calls whose amounts and value it holds, in their order.
    chains = {(done, (), frozenset(calls) - done)}
    for _ in done:
        longer = {it for chain in chains for it in extended(*chain, is_map)}
        if not longer:
            left, parts, _ = max(chains, key=lambda chain: len(chain[2]))
            return total(parts), sorted(may_be_next(left, left), key=lambda it: it.sent_s)
        chains = longer
    return None


def total(parts):
    return sum(it.added or it.assigned for it in parts)


def may_be_next(calls, left):
    """The calls that were sent before any of the calls `left` was answered."""
    first_answer_s = min(it.answered_s for it in left)
    return [it for it in calls if it.sent_s <= first_answer_s]


def extended(left, parts, unknown, is_map):
    """Yields the chains that have one more of the acknowledged calls `left`."""
    candidates = may_be_next(left, left)
    for read, pending in landings(parts, unknown, may_be_next(unknown, left), is_map):
        for it in candidates:
            if it.shown - (it.added or 0) != total(read):
                continue
            # A write of a string hides the unknown ones that cannot have read it.
            hidden = {old for old in pending if not is_map and old.answered_s < it.sent_s}
            yield left - {it}, applied(read, it), pending - hidden


def applied(parts, write):
    if write.added:
        return (*parts, write)
    return (write,) if write.assigned else ()


def landings(parts, unknown, sent, is_map):
    """The parts after any of the `sent` calls have landed, each with the unknown calls left."""
    found = {(parts, unknown)}
    latest = found
    for _ in sent:
        latest = {
            (after, pending - {it})
            for before, pending in latest
            for it in pending.intersection(sent)
            for after in landed(before, it, is_map)
            if after != before
        }
        found = found | latest
    return found


def landed(parts, write, is_map):
    """Yields what an unknown write can make of the parts."""
    if write.added or not is_map:
        yield applied(parts, write)
        return
    for count in range(len(parts) + 1):
        read = parts[:count]
        unread = parts[count:]
        if any(write.answered_s < it.sent_s for it in read):
            break
        if any(it.is_done and it.answered_s < write.sent_s for it in unread):
            continue
        rivals = [it for it in unread if it.assigned]
        if rivals or not write.assigned:
            yield unread
        if write.assigned and not any(it.is_done for it in rivals):
            yield (*(it for it in unread if it.added), write)

"""Searches for one order that explains a race of clients for one key (promise 17).

The meaning of each command comes from a redis-server of the judge's own.
"""

import re
import time
from collections import Counter
from dataclasses import dataclass
from functools import cache

from servers import Error, exchange, failure

# Lifetimes are multiples of this time, so that the duration of a test does not matter.
PERIOD_S = 100_000

# The promise leaves out the replies to calls that have only these commands.
READS = re.compile("GET |HGET")
# Between two equal lifetimes, these decide by the time that has passed.
COMPARES_LIFETIMES = re.compile(r"EXPIRE k \d+ [GL]T")


@dataclass(frozen=True)
class Call:
    """A command or a MULTI for the key `k`, with its replies."""

    commands: tuple[str, ...]
    #: None if the answer was UNKNOWN.
    replies: tuple | None
    sent_s: float
    answered_s: float

    @property
    def is_done(self):
        return self.replies is not None


def run(wire, key, commands):
    """Runs one command, or several in a MULTI. Returns replies that can be compared."""
    return tuple(map(comparable, exchange(wire, key, commands)))


def attempt(wire, key, commands):
    """Runs commands that may fail. Returns their `Call`, or None after TRYAGAIN."""
    sent_s = time.monotonic()
    replies = exchange(wire, key, commands)
    answered_s = time.monotonic()
    if word := failure(replies):
        return Call(commands, None, sent_s, answered_s) if word == "UNKNOWN" else None
    return Call(commands, tuple(map(comparable, replies)), sent_s, answered_s)


def comparable(reply):
    if isinstance(reply, Error):
        assert reply.startswith(("ERR hash value", "ERR value", "WRONGTYPE")), reply
        return "an error"
    if isinstance(reply, list):
        return tuple(sorted(zip(reply[::2], reply[1::2], strict=True)))
    return reply


def state_of(wire, key):
    """The string or the fields of a key, and the periods that it has left."""
    string, fields, ttl_s = run(wire, key, ("GET k", "HGETALL k", "TTL k"))
    data = fields if string == "an error" else string
    return data, round(ttl_s / PERIOD_S)


def promised(commands, replies):
    if all(map(READS.match, commands)):
        return []
    pairs = zip(commands, replies, strict=True)
    return [reply for command, reply in pairs if not COMPARES_LIFETIMES.match(command)]


class Judge:
    def __init__(self, redis):
        self.redis = redis
        self.step = cache(self.ask)

    def ask(self, state, commands):
        """The replies of Redis to commands in this state, and the state after them."""
        data, periods = state
        setup = ["DEL k"]
        if isinstance(data, bytes):
            setup.append(f"SET k {data.decode()}")
        elif data:
            setup += [f"HSET k {field.decode()} {value.decode()}" for field, value in data]
        if periods:
            setup.append(f"EXPIRE k {periods * PERIOD_S}")
        run(self.redis, "judged", setup)
        return run(self.redis, "judged", commands), state_of(self.redis, "judged")

    def explains(self, first, clients, last):
        """Whether some order of the calls of `clients` leads from the state `first` to `last`."""
        clients = tuple(map(tuple, clients))
        if self.has_order(first, clients, last, idle=set()):
            return True
        return self.has_order(first, clients, last, self.idle_calls(first, clients))

    def has_order(self, first, clients, last, idle):
        """The `idle` calls may be left out."""

        @cache
        def search(state, left):
            if not any(left):
                return state == last
            for call, rest in next_calls(left):
                replies, after = self.step(state, call.commands)
                fits = promised(call.commands, replies) == promised(call.commands, call.replies)
                if fits and search(after, rest) or call in idle and search(state, rest):
                    return True
            return False

        return search(first, clients)

    def idle_calls(self, first, clients):
        """The calls that change nothing in some state of the race that gives all their replies."""
        states = set()

        @cache
        def visit(state, left):
            states.add(state)
            for call, rest in next_calls(left):
                visit(self.step(state, call.commands)[1], rest)

        visit(first, clients)
        return {
            call
            for calls in clients
            for call in calls
            if any(self.step(state, call.commands) == (call.replies, state) for state in states)
        }


@dataclass(frozen=True)
class Part:
    """An assigned number or an increment. A string and a counter have only the field None."""

    field: bytes | None
    number: int
    is_increment: bool
    author: Call


def data_of(parts):
    """What the parts of a key add up to, in the form of `state_of`."""
    sums = Counter()
    for part in parts:
        sums[part.field] += part.number
    fields = {field: b"%d" % number for field, number in sums.items()}
    return fields.get(None) or tuple(sorted(fields.items())) or None


def numbers_of(data):
    fields = {None: data} if isinstance(data, bytes) else dict(data or ())
    return {field: int(digits) for field, digits in fields.items()}


class DecidedJudge:
    """Judges decided commands in failures, for keys that are all maps or all strings.

    Every reply counts. An unknown call reads the key between its sending and its answer. Its write
    is then *pending*, as the parts that it has read and those that it has made of them. It lands at
    any later time, or never. All values must be numbers, and differ from those that they replace.
    """

    def __init__(self, judge, is_map):
        self.judge = judge
        self.is_map = is_map

    def explains(self, calls):
        """Whether some order explains these calls of a key that was absent before them."""

        @cache
        def search(parts, pending, left):
            if not any(call.is_done for calls in left for call in calls):
                return True
            for call, rest in next_calls(left):
                if any(search(*after, rest) for after in self.outcomes(parts, pending, call)):
                    return True
            return any(
                search(after, pending - {write}, left)
                for write in pending
                for after in self.landed(parts, *write)
            )

        return search(frozenset(), frozenset(), tuple((call,) for call in calls))

    def outcomes(self, parts, pending, call):
        """Yields the parts and the pending writes after a call has read `parts`."""
        replies, written = self.apply(parts, call)
        if not call.is_done:
            yield parts, pending | {(parts, written)}
            # A gateway computes a batch of calls one after the other, and sends one write.
            for read, batch in pending:
                if read == parts:
                    yield parts, pending - {(read, batch)} | {(read, self.apply(batch, call)[1])}
        elif replies == call.replies:
            if not self.is_map and written != parts:
                # A write of a string hides all pending ones, except for takes.
                pending = frozenset((read, made) for read, made in pending if not made)
            yield written, pending

    def apply(self, parts, call):
        """The replies of Redis to a call, and the parts after it."""
        replies = ()
        for command in call.commands:
            reply, (data, _) = self.judge.step((data_of(parts), 0), (command,))
            replies += reply
            old = numbers_of(data_of(parts))
            new = numbers_of(data)
            for field in {field for field, _ in old.items() ^ new.items()}:
                if self.is_map and "INCRBY" in command:
                    parts |= {Part(field, new[field] - old.get(field, 0), True, call)}
                    continue
                parts = frozenset(part for part in parts if part.field != field)
                if field in new:
                    parts |= {Part(field, new[field], False, call)}
        return replies, parts

    def landed(self, parts, read, written):
        """What a pending write can make of the parts."""
        if not self.is_map:
            return [written] if written != read else []
        results = [parts - (read - written)]
        for part in written - read:
            results = [after for before in results for after in joined(before, part)]
        return results


def joined(parts, late):
    """Yields the parts of a map with a late one, which acknowledged values of its field hide."""
    values = {part for part in parts if part.field == late.field and not part.is_increment}
    rivals = set() if late.is_increment else values
    if rivals:
        yield parts
    if not any(part.author.is_done for part in rivals):
        yield parts - rivals | {late}


def next_calls(left):
    """The calls that may come next, each with the calls that are left after it."""
    first_answer_s = min((calls[0].answered_s for calls in left if calls), default=0)
    for at, calls in enumerate(left):
        if calls and calls[0].sent_s <= first_answer_s:
            yield calls[0], (*left[:at], calls[1:], *left[at + 1 :])

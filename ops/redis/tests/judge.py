"""Searches for one order that explains a race of clients for one key (promise 17).

The meaning of each command comes from a redis-server of the judge's own.
"""

import re
from dataclasses import dataclass
from functools import cache

from servers import Error

# Lifetimes are multiples of this time, so that the duration of a test does not matter.
PERIOD_S = 100_000

# The promise leaves out these replies.
UNPROMISED = re.compile("HSET|HDEL|DEL|EXPIRE|PERSIST|TTL")
# It covers these only in a MULTI that deletes or replaces the key.
READS = re.compile("GET |HGET")
REPLACES = re.compile(r"DEL|GETDEL|SET k \S+$")
# These follow the lifetime that they have read.
DEPENDS_ON_LIFETIME = re.compile(r"PERSIST|EXPIRE k \d+ \w+")


@dataclass(frozen=True)
class Call:
    """A command or a MULTI for the key `k`, with its replies."""

    commands: tuple[str, ...]
    replies: tuple
    sent_s: float
    answered_s: float


def run(wire, key, commands):
    """Runs one command, or several in a MULTI. Returns replies that can be compared."""
    sent = commands if len(commands) == 1 else ("MULTI", *commands, "EXEC")
    for command in sent:
        wire.send(" ".join(key if word == "k" else word for word in command.split()))
    replies = [wire.reply() for _ in sent]
    if len(commands) > 1:
        replies = replies[-1]
    return tuple(map(comparable, replies))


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
    replaces = any(map(REPLACES.match, commands))
    return [
        reply
        for command, reply in zip(commands, replies, strict=True)
        if not UNPROMISED.match(command) and (replaces or not READS.match(command))
    ]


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
        commands = [command for calls in clients for call in calls for command in call.commands]
        has_lifetime = not any(map(DEPENDS_ON_LIFETIME.match, commands))

        @cache
        def search(state, left):
            if not any(left):
                return state == last if has_lifetime else state[0] == last[0]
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


def next_calls(left):
    """The calls that may come next, each with the calls that are left after it."""
    first_answer_s = min((calls[0].answered_s for calls in left if calls), default=0)
    for at, calls in enumerate(left):
        if calls and calls[0].sent_s <= first_answer_s:
            yield calls[0], (*left[:at], calls[1:], *left[at + 1 :])

"""The changes of one key have one order (promise 17). DYNKV_FULL=1 runs more races."""

import os
import random
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from judge import PERIOD_S, Call, DecidedJudge, Judge, run, state_of
from servers import Cluster, Servers, until

RACES = 1000 if os.environ.get("DYNKV_FULL") else 100
SEED = os.environ.get("DYNKV_SEED", "1")

LIFETIMES = "EXPIRE k t; EXPIRE k t; EXPIRE k t option; PERSIST k"
OF_STRINGS = f"GET k; SET k n XX; SET k n XX GET; SET k n XX KEEPTTL; {LIFETIMES}"


@dataclass
class Kind:
    """The commands of a race. A semicolon parts the choices, and a comma the commands of a MULTI.

    No kind mixes what the promise leaves out: a plain SET of a string with decided commands, or
    strings with maps. SET makes an absent key a string, and INCRBY makes it a counter.
    """

    creation: str
    choices: str
    may_be_absent: bool = True


HASHES = Kind(
    "HSET k f n",
    "HSET k f n; HSET k a n b n; HSET k f text; HDEL k f; HDEL k a b; HINCRBY k f n; DEL k;"
    "HINCRBY k f n; HGET k f; HGETALL k; HGETALL k, DEL k; DEL k, HSET k f n, EXPIRE k t;"
    + LIFETIMES,
)
COUNTERS = Kind(
    "INCRBY k n",
    f"INCRBY k n; INCRBY k n; DECRBY k n; GETDEL k; DEL k; GETEX k EX t; {OF_STRINGS}",
)
RESET_COUNTERS = Kind(
    "INCRBY k n",
    f"INCRBY k n; INCRBY k n; DECRBY k n; SET k n; SET k n EX t; SETNX k n; {OF_STRINGS}",
    may_be_absent=False,
)
STRINGS = Kind(
    "SET k n",
    f"SETNX k n; SET k n NX EX t; SET k n GET; GETDEL k; DEL k; GETEX k EX t; {OF_STRINGS}",
)
COUNTING_STRINGS = Kind(
    "SET k n", f"INCRBY k n; INCRBY k n; GETEX k EX t; {OF_STRINGS}", may_be_absent=False
)
PLAIN_STRINGS = Kind("SET k n", "SET k n; SET k n EX t; GET k")
KINDS = [HASHES, COUNTERS, RESET_COUNTERS, STRINGS, COUNTING_STRINGS, PLAIN_STRINGS]


def draw(rng, choices):
    """The commands of one choice, with random words in place of the variables."""

    def fill(word):
        if word == "n":
            return str(rng.randrange(1, 10**6))
        if word == "t":
            return str(rng.randrange(1, 50) * PERIOD_S)
        return rng.choice({"f": "ab", "option": ["NX", "XX", "GT", "LT"]}.get(word, [word]))

    commands = rng.choice(choices.split(";")).split(",")
    return tuple(" ".join(map(fill, command.split())) for command in commands)


def draw_calls(rng, kind):
    """What one client sends."""
    lengths = [rng.choice([1, 1, 1, 2, 3]) for _ in range(rng.randint(1, 3))]
    return [sum((draw(rng, kind.choices) for _ in range(length)), ()) for length in lengths]


def prepare(wire, key, rng, kind):
    """Makes the key present, absent, deleted or expired. Returns whether it is present."""
    present = [kind.creation, f"{kind.creation}, {kind.creation}, EXPIRE k t"]
    absent = ["GET k", f"{kind.creation}; DEL k", f"{kind.creation}; PEXPIRE k 1"]
    steps = rng.choice(present * 2 + absent if kind.may_be_absent else present)
    for step in steps.split(";"):
        run(wire, key, draw(rng, step))
    return steps in present


def race(pool, wires, key, plans, rng):
    """Lets each connection send its calls. Returns them with their replies."""
    start = threading.Barrier(len(wires))

    def send(wire, plan, pause_s):
        calls = []
        start.wait()
        time.sleep(pause_s)
        for commands in plan:
            sent_s = time.monotonic()
            replies = run(wire, key, commands)
            calls.append(Call(commands, replies, sent_s, time.monotonic()))
        return calls

    pauses_s = [rng.choice([0, 0.001, 0.004]) * rng.random() for _ in wires]
    return list(pool.map(send, wires, plans, pauses_s))


def describe(first, clients, last):
    calls = [(call, number) for number, calls in enumerate(clients) for call in calls]
    calls.sort(key=lambda pair: pair[0].sent_s)
    begun_s = calls[0][0].sent_s
    lines = [
        f"client {number}, {(call.sent_s - begun_s) * 1000:.1f} to"
        f" {(call.answered_s - begun_s) * 1000:.1f} ms: {call.commands} -> {call.replies}"
        for call, number in calls
    ]
    return "\n".join([f"first: {first}", *lines, f"last: {last}"])


class Judged(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        servers = Servers(cls)
        socket = servers.start_redis()
        cls.judge = Judge(servers.wire(socket))
        cls.of_redis = [servers.wire(socket) for _ in range(3)]

    def check_races(self, wires, kind, races=RACES):
        number = KINDS.index(kind)
        rng = random.Random(f"{SEED} {number}")
        keys = [f"race{number}:{it}" for it in range(races)]
        ended = [key for key in keys if not prepare(wires[0], key, rng, kind)]
        # The promise leaves out an expiry during the race.
        until(lambda: not ended or not any(wire("EXISTS", *ended[-20:]) for wire in wires))
        unexplained = []
        with ThreadPoolExecutor(len(wires)) as pool:
            for key in keys:
                first = state_of(wires[0], key)
                clients = race(pool, wires, key, [draw_calls(rng, kind) for _ in wires], rng)
                last = state_of(rng.choice(wires), key)
                if not self.judge.explains(first, clients, last):
                    unexplained.append(describe(first, clients, last))
        shortest = "\n\n".join(sorted(unexplained, key=len)[:3])
        self.assertEqual(len(unexplained), 0, f"races have no order, for example:\n{shortest}")


class TheJudge(Judged):
    def test_redis_passes(self):
        for kind in KINDS:
            self.check_races(self.of_redis, kind, RACES // 2)

    def explains(self, first, calls, last):
        """Each call is that of another client, and is given as commands, replies and two times."""
        clients = [[Call(tuple(text.split(", ")), *rest)] for text, *rest in calls]
        return self.judge.explains((first, 0), clients, (last, 0))

    def test_lost_field_fails(self):
        a, b = (b"a", b"1"), (b"b", b"2")
        calls = [("HGETALL k, DEL k", ((a,), 1), 0, 1), ("HSET k b 2", (1,), 0, 1)]
        self.assertTrue(self.explains((a,), calls, (b,)))
        self.assertFalse(self.explains((a,), calls, None))

    def test_merged_replacements_fail(self):
        a, b = (b"a", b"1"), (b"b", b"2")
        calls = [("DEL k, HSET k a 1", (1, 1), 0, 1), ("DEL k, HSET k b 2", (0, 1), 0, 1)]
        self.assertTrue(self.explains(None, calls, (a,)))
        self.assertFalse(self.explains(None, calls, (a, b)))

    def test_call_follows_those_that_were_answered(self):
        for sent_s, is_right in (0.5, True), (1.5, False):
            calls = [("INCR k", (2,), 0, 1), ("INCR k", (1,), sent_s, 2)]
            self.assertEqual(self.explains(None, calls, b"2"), is_right)

    def test_only_a_call_that_changes_nothing_is_left_out(self):
        counted = ("INCR k", (1,), 0, 1)
        self.assertTrue(self.explains(None, [counted, ("DEL k", (0,), 2, 3)], b"1"))
        self.assertFalse(self.explains(None, [counted, ("DEL k", (1,), 2, 3)], b"1"))


class TheDecidedJudge(Judged):
    """Each call is given as commands and replies. It begins after the answer of the one before."""

    def explains(self, *calls, is_map=True):
        calls = [
            Call(tuple(text.split(", ")), replies, 2 * at, 2 * at + 1)
            for at, (text, replies) in enumerate(calls)
        ]
        return DecidedJudge(self.judge, is_map).explains(calls)

    def check_takes(self, calls, right, wrong, take="GETDEL k", is_map=True):
        """After the calls, a take may show exactly the `right` numbers."""
        for number in *right, *wrong:
            shown = number and b"%d" % number
            last = take, (shown, 1) if "," in take else (shown,)
            self.assertEqual(self.explains(*calls, last, is_map=is_map), number in right, number)

    def test_repeated_reply_fails(self):
        for sent_s, replies, is_right in (0, (1, 1), False), (0, (2, 1), True), (2, (2, 1), False):
            calls = [
                Call(("INCRBY k 1",), replies[:1], 0, 1),
                Call(("INCRBY k 1",), replies[1:], sent_s, 3),
            ]
            self.assertEqual(DecidedJudge(self.judge, True).explains(calls), is_right)

    def test_call_that_writes_nothing_has_its_place(self):
        calls = [("SETNX k 1", (1,)), ("GETDEL k", (b"1",)), ("SETNX k 2", (0,))]
        self.assertFalse(self.explains(*calls, is_map=False))

    def test_late_increment_counts_at_most_once(self):
        calls = [("INCRBY k 1", None), ("INCRBY k 2", (2,))]
        self.check_takes(calls, right=[2, 3], wrong=[None, 1, 4])
        self.check_takes([("INCRBY k 1", None), ("INCRBY k 2", (3,))], right=[3], wrong=[2, 4])

    def test_unknown_call_has_no_effect_before_it_is_sent(self):
        self.assertFalse(self.explains(("INCRBY k 2", (3,)), ("INCRBY k 1", None)))

    def test_late_take_removes_what_it_has_read(self):
        calls = [("INCRBY k 1", (1,)), ("INCRBY k 2", (3,)), ("GETDEL k", None)]
        self.check_takes([*calls, ("INCRBY k 4", (7,))], right=[7, 4], wrong=[None, 6])

    def test_late_take_of_a_string_removes_any_value_once(self):
        calls = [("SETNX k 1", (1,)), ("GETDEL k", None), ("SET k 2 GET", (b"1",))]
        self.check_takes(calls, right=[2, None], wrong=[1], is_map=False)
        self.check_takes([*calls, ("SETNX k 3", (1,))], right=[3], wrong=[None], is_map=False)

    def test_only_a_write_hides_a_late_string(self):
        calls = [("SETNX k 1", (1,)), ("SET k 2 XX", None)]
        self.check_takes([*calls, ("SET k 3 NX GET", (b"1",))], [1, 2], [3], is_map=False)
        self.check_takes([*calls, ("INCRBY k 3", (4,))], [4], [2, 5], is_map=False)

    def test_only_a_value_hides_a_late_field(self):
        calls = [("HINCRBY k a 1", (1,)), ("HGET k a, HSET k a 20", None)]
        take = "HGET k a, DEL k"
        self.check_takes([*calls, ("HGET k a, HSET k a 30", (b"1", 0))], [30], [20, 50], take)
        self.check_takes([*calls, ("HINCRBY k a 2", (3,))], [3, 22], [20, 23], take)

    def test_late_replacement_leaves_its_other_fields(self):
        calls = [
            ("HGETALL k, DEL k, HSET k a 1 b 2", None),
            ("HGETALL k, DEL k, HSET k a 3", ((), 0, 1)),
        ]
        for value, is_right in (b"3", True), (b"1", False):
            last = "HGETALL k, DEL k", (((b"a", value), (b"b", b"2")), 1)
            self.assertEqual(self.explains(*calls, last), is_right)

    def test_batch_lands_as_one_write(self):
        calls = [
            Call(("SETNX k 1",), (1,), 0, 1),
            Call(("INCRBY k 2",), None, 2, 3),
            Call(("INCRBY k 4",), None, 2, 3),
            Call(("SET k 9 NX GET",), (b"1",), 4, 5),
            Call(("GETDEL k",), (b"7",), 6, 7),
        ]
        self.assertTrue(DecidedJudge(self.judge, False).explains(calls))


class ThreeGateways(Judged):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        nodes = Cluster(cls)
        cls.wires = [nodes.connect(node) for node in ("n1", "n2", "n3")]

    def test_hashes(self):
        self.check_races(self.wires, HASHES, 3 * RACES)

    def test_counters(self):
        self.check_races(self.wires, COUNTERS)

    def test_counters_that_are_reset(self):
        self.check_races(self.wires, RESET_COUNTERS)

    def test_strings(self):
        self.check_races(self.wires, STRINGS)

    def test_strings_that_count(self):
        self.check_races(self.wires, COUNTING_STRINGS)

    def test_plain_strings(self):
        self.check_races(self.wires, PLAIN_STRINGS)

"""Decided commands stay exact while faults last (promise 17). DYNKV_FULL=1 runs all faults."""

import itertools
import json
import os
import random
import ssl
import threading
import time
import unittest
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial

from busy import break_in_chain, call, number
from judge import DecidedJudge, attempt
from servers import Cluster, Dev, Error, Gateways, Servers, until
from test_busy import (
    COUNTER,
    DELETED_COUNTER,
    FIELD,
    GATEWAYS,
    STRING,
    increment,
    replace,
    wait_for,
    working,
)
from test_order import Judged, draw

IS_FULL = bool(os.environ.get("DYNKV_FULL"))
ROUNDS = 2 if IS_FULL else 1
SHORT_STALL_S = 0.2
STALLS_MIN_S = (1, 5) if IS_FULL else (1,)
# A fault lasts until each load has got so many answers.
ANSWERS_MIN = 5
SHIFT_S = 0.5
MOVE_S_MAX = 300
COLLECTORS_SHARE = 0.15
CONNECTION_ENDED = Error("UNKNOWN the connection has ended")
KEYS = (f"decided{it}" for it in itertools.count())


@dataclass(frozen=True)
class Kind:
    """The commands of a race, written as in `test_order`. None makes a string of a map."""

    is_map: bool
    take: str
    choices: str


COUNTERS = Kind(
    True,
    "GETDEL k",
    "INCRBY k n; INCRBY k n; INCRBY k n; INCRBY k n, GET k; GETDEL k; GET k, DEL k;"
    "GETDEL k, INCRBY k n; SET k n XX; SET k n XX GET",
)
HASHES = Kind(
    True,
    "HGETALL k, DEL k",
    "HINCRBY k f n; HINCRBY k f n; HINCRBY k a n, HINCRBY k b n; HGETALL k, DEL k;"
    "HGET k a, HSET k a n; HGET k b, HDEL k b; HGETALL k, HSET k f n;"
    "HGETALL k, DEL k, HSET k f n",
)
STRINGS = Kind(
    False,
    "GETDEL k",
    "SETNX k n; SET k n NX; SET k n NX GET; SET k n XX; SET k n GET; SET k n XX GET; GETDEL k;"
    "GET k, DEL k; GET k, SET k n; SETNX k n, INCRBY k n; SETNX k n, INCRBY k n",
)


LOCK = "return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'EX', 1000)"
UNLOCK = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end"
# It never refills. Returns the number of the token, or nil.
TAKE_TOKEN = """
local left = tonumber(redis.call('HGET', KEYS[1], 'tokens') or ARGV[1])
if left > 0 then
    redis.call('HSET', KEYS[1], 'tokens', left - 1, 'at', redis.call('TIME')[1])
    redis.call('EXPIRE', KEYS[1], 1000)
    return left
end
"""


class Client:
    """A `Wire` to a gateway that may die. A reply that is lost counts as UNKNOWN."""

    def __init__(self, connect, is_up=lambda: True):
        self.connect = connect
        self.is_up = is_up
        self.wire = None

    def is_ready(self):
        if not self.wire and self.is_up():
            self.wire = self.connect()
        return bool(self.wire)

    def send(self, text, *more):
        self.use(lambda: self.wire.send(text, *more))

    def reply(self):
        return self.use(lambda: self.wire.reply())

    def use(self, work):
        try:
            if self.wire:
                return work()
        except ConnectionError, ssl.SSLError:
            self.wire = None
        return CONNECTION_ENDED


class Load:
    """Clients that change one key after another, and never wait for each other.

    A subclass has `calls_max`, `create`, `change`, `take` and `judge`.
    """

    # The time of a judge grows steeply with the unknown calls of a key.
    UNKNOWN_MAX = 3

    def __init__(self, name):
        self.name = name
        self.lock = threading.Lock()
        self.key = None
        self.calls = defaultdict(list)
        #: For each answer, when its call was sent and whether it was acknowledged.
        self.answers = []

    def step(self, client):
        key = self.key
        sent_s = time.monotonic()
        if key and not self.is_full(key):
            answer = self.change(client, key)
            self.calls[key] += filter(None, [answer])
            self.answers.append((sent_s, bool(answer and answer.is_done)))
        elif not self.move_on(client, key):
            self.answers.append((sent_s, False))

    def is_full(self, key):
        calls = self.calls[key]
        unknown = sum(not it.is_done for it in calls)
        return len(calls) >= self.calls_max or unknown >= self.UNKNOWN_MAX

    def move_on(self, client, full):
        """Creates the next key, unless another client is faster. Returns False after an error."""
        with self.lock:
            key = next(KEYS)
        if not self.create(client, key):
            return False
        with self.lock:
            if self.key == full:
                self.calls[key] = []
                self.key = key
        return True

    def outcomes_since(self, moment_s):
        return [is_done for sent_s, is_done in self.answers if sent_s > moment_s]

    def finish(self, client):
        """Takes what each key has left."""
        until(client.is_ready)
        for key, calls in self.calls.items():

            def is_taken(key=key, calls=calls):
                answer = self.take(client, key)
                calls += filter(None, [answer])
                return answer and answer.is_done

            until(is_taken)

    def faults(self):
        return sorted(filter(None, map(self.judge, self.calls.values())), key=len)


class Races(Load):
    calls_max = 6

    def __init__(self, name, kind, judge):
        super().__init__(name)
        self.kind = kind
        self.explains = DecidedJudge(judge, kind.is_map).explains

    def create(self, _client, _key):
        return True

    def change(self, client, key):
        return attempt(client, key, draw(random, self.kind.choices))

    def take(self, client, key):
        return attempt(client, key, draw(random, self.kind.take))

    def judge(self, calls):
        if self.explains(calls):
            return None
        lines = describe(calls, lambda it: f"{it.commands} -> {it.replies or 'UNKNOWN'}")
        return f"these calls have no order:\n{lines}"


class Busy(Load):
    calls_max = 300

    def __init__(self, name, kind):
        super().__init__(name)
        self.kind = kind
        self.is_map = kind is not STRING

    def create(self, client, key):
        answer = call(client, key, self.kind.creation if self.is_map else "SET k 0 NX")
        return answer and answer.is_done

    def change(self, client, key):
        if random.random() < COLLECTORS_SHARE:
            return self.take(client, key)
        return increment(client, key, self.kind)

    def take(self, client, key):
        return replace(client, key, random.choice(self.kind.collectors.split("; ")), number)

    def judge(self, calls):
        if not (found := break_in_chain(calls, self.is_map)):
            return None
        last, stuck = found
        # The calls that have read the same number as a stuck one, or that have made it.
        numbers = {last, *map(number_read, stuck)} - {0}
        near = [
            it
            for it in calls
            if it.is_done and (it in stuck or numbers & {number_read(it), it.shown, it.assigned})
        ]
        end_s = max(it.answered_s for it in stuck)
        near += [it for it in calls if not it.is_done and it.sent_s < end_s]
        return f"the chain of {len(calls)} calls ends at {last}:\n{describe(near, effect)}"


@dataclass(frozen=True)
class Run:
    """A script that was not refused."""

    reply: object
    is_done: bool
    answered_s: float
    #: For a lock that was given, when its holder has begun to release it.
    released_s: float | None = None


def run_script(client, script, key, argument):
    client.send("EVAL", script, 1, key, argument)
    reply = client.reply()
    if not isinstance(reply, Error):
        return Run(reply, True, time.monotonic())
    if reply.startswith("LOADING"):
        return None
    assert reply == CONNECTION_ENDED, reply
    return Run(reply, False, time.monotonic())


class Scripted(Load):
    calls_max = 40

    def create(self, _client, _key):
        return True

    def finish(self, _client):
        pass


class Locks(Scripted):
    def change(self, client, key):
        name = random.random()
        run = run_script(client, LOCK, key, name)
        if not run or run.reply != "OK":
            return run
        time.sleep(0.02)
        released_s = time.monotonic()
        run_script(client, UNLOCK, key, name)
        return Run(run.reply, True, run.answered_s, released_s)

    def judge(self, calls):
        held = sorted((it.answered_s, it.released_s) for it in calls if it.released_s)
        for (_, released_s), (given_s, _) in itertools.pairwise(held):
            if given_s < released_s:
                return f"two clients have the lock for {released_s - given_s:.3f} s"
        return None

    def faults(self):
        given = sum(bool(it.released_s) for calls in self.calls.values() for it in calls)
        return super().faults() if given > len(self.calls) else [f"only {given} locks were given"]


class Tokens(Scripted):
    TOKENS = 25

    def change(self, client, key):
        return run_script(client, TAKE_TOKEN, key, self.TOKENS)

    def judge(self, calls):
        given = sorted(it.reply for it in calls if it.is_done and it.reply)
        if len(set(given)) < len(given):
            return f"a token was given twice: {given}"
        unknown = sum(not it.is_done for it in calls)
        is_empty = any(it.is_done and not it.reply for it in calls)
        if is_empty and len(given) + unknown < self.TOKENS:
            return f"the bucket is empty after {unknown} unknown calls and the tokens {given}"
        return None


def number_read(done):
    return done.shown - (done.added or 0)


def effect(it):
    change = f"adds {it.added}" if it.added else f"assigns {it.assigned}"
    return f"reads {number_read(it)}, {change}" if it.is_done else f"UNKNOWN, {change}"


def describe(calls, text):
    calls = sorted(calls, key=lambda it: it.sent_s)
    begun_s = calls[0].sent_s
    return "\n".join(
        f"{(it.sent_s - begun_s) * 1000:.1f} to {(it.answered_s - begun_s) * 1000:.1f} ms:"
        f" {text(it)}"
        for it in calls
    )


class Faults(Judged):
    """Each load has three clients. A fault is a context manager."""

    #: The loads form so many groups, which take turns. That leaves time for further nodes.
    shifts = 1

    def work(self, load, client):
        shift = self.loads.index(load) % self.shifts
        if int(time.monotonic() / SHIFT_S) % self.shifts == shift and client.is_ready():
            load.step(client)
        time.sleep(random.random() * 0.02)

    @contextmanager
    def judging(self, clients):
        """Runs the loads during the block, and then judges them. `clients` makes three clients."""
        self.loads = [
            Races("races for counters", COUNTERS, self.judge),
            Races("races for hashes", HASHES, self.judge),
            Races("races for strings", STRINGS, self.judge),
            Busy("busy counter that is taken", DELETED_COUNTER),
            Busy("busy counter that is reset", COUNTER),
            Busy("busy field", FIELD),
            Busy("busy string", STRING),
            Locks("lock with scripts"),
            Tokens("bucket of tokens with a script"),
        ]
        with working(*(partial(self.work, load, it) for load in self.loads for it in clients())):
            self.outlast(nullcontext())
            yield
        with ThreadPoolExecutor(len(self.loads)) as pool:
            list(pool.map(lambda load: load.finish(clients()[0]), self.loads))
        for load in self.loads:
            with self.subTest(load.name):
                if faults := load.faults():
                    self.fail(f"{len(faults)} of {len(load.calls)} keys fail; {faults[0]}")

    def wait_for_answers(self, since_s, count):
        """Waits until `count` finds enough among the outcomes of each load."""
        for load in self.loads:
            until(lambda load=load: count(load.outcomes_since(since_s)) >= ANSWERS_MIN)

    def outlast(self, fault, duration_min_s=0):
        """Each load gets acknowledgements during a fault that leaves a majority, and after it."""
        with fault:
            begun_s = time.monotonic()
            time.sleep(duration_min_s)
            self.wait_for_answers(begun_s, sum)
        self.wait_for_answers(time.monotonic(), sum)

    def refuse(self, fault):
        """No load gets an acknowledgement during a fault that leaves no majority."""
        with fault:
            begun_s = time.monotonic()
            self.wait_for_answers(begun_s, len)
            served = [load.name for load in self.loads if any(load.outcomes_since(begun_s))]
        with self.subTest("without a majority"):
            self.assertEqual(served, [])
        self.wait_for_answers(time.monotonic(), sum)


class TheLoads(Faults):
    def test_redis_passes(self):
        servers = Servers(type(self))
        connect = partial(servers.wire, servers.start_redis())
        with self.judging(lambda: [Client(connect) for _ in range(3)]):
            for _ in range(5):
                self.outlast(nullcontext())


class Processes(Faults):
    """Each node is also a gateway, so its clients share its faults."""

    def setUp(self):
        self.nodes = Cluster(type(self), real_limits=True)
        self.addCleanup(self.nodes.close)
        self.dead = set()

    def clients(self):
        return [
            Client(partial(self.nodes.connect, node), lambda node=node: node not in self.dead)
            for node in GATEWAYS
        ]

    @contextmanager
    def stalled(self, node):
        self.nodes.pause(node)
        try:
            yield
        finally:
            self.nodes.resume(node)

    @contextmanager
    def killed(self, node):
        self.dead.add(node)
        self.nodes.kill(node)
        yield
        self.nodes.start(node)
        self.nodes.event(node, "serving")
        self.dead.remove(node)

    @contextmanager
    def moving(self, changes):
        plan = self.nodes.run(f"cluster plan {changes}")
        self.nodes.run(plan[plan.index("cluster apply") :].splitlines()[0])
        yield
        self.wait_for_moves()

    def wait_for_moves(self):
        for _ in range(MOVE_S_MAX):
            time.sleep(1)
            if self.nodes.run("transfers", (0, 5)).startswith("nothing moves"):
                return
        self.fail("the partitions still move")


class Stalls(Processes):
    def test_stalls_and_restarts(self):
        with self.judging(self.clients):
            for _ in range(ROUNDS):
                # A short stall ends in the middle of the failover.
                for node in GATEWAYS * 2:
                    begun_s = time.monotonic()
                    with self.stalled(node):
                        time.sleep(SHORT_STALL_S)
                    self.wait_for_answers(begun_s, sum)
                for stall_s, node in itertools.product(STALLS_MIN_S, GATEWAYS):
                    self.outlast(self.stalled(node), stall_s)
                for node in GATEWAYS if IS_FULL else GATEWAYS[:1]:
                    self.outlast(self.killed(node))


class OfDev(Faults):
    """The gateways outlast the faults of `dyn dev`. Two clients of each load share a gateway."""

    shifts = 3

    def start(self, dev):
        self.dev = dev
        self.addCleanup(self.dev.close)
        # Without a load of its own, `dyn dev heal` waits until all replicas are equal.
        self.act("load 1")

    def act(self, *steps):
        for step in steps:
            self.dev.run(f"dev {step} --dir dev")

    def heal(self):
        until(lambda: "are up to date" in self.dev.run("dev heal --dir dev"))

    @contextmanager
    def halted(self, verb, *nodes):
        self.act(*(f"{verb} {node}" for node in nodes))
        try:
            yield
        finally:
            self.act(*(f"start {node}" for node in nodes))

    @contextmanager
    def until_healed(self, *steps):
        self.act(*steps)
        yield
        self.heal()


if IS_FULL:

    class Moves(Processes):
        shifts = 3

        def test_nodes_join_and_leave(self):
            for node in "n4", "n5":
                self.nodes.start(node)
            with self.judging(self.clients):
                for verb, victim in ("--join", "n1"), ("--leave", "n2"):
                    with self.moving(f"{verb} n4 {verb} n5"):
                        self.outlast(self.stalled(victim))

    class OneRegion(OfDev):
        def setUp(self):
            self.start(Gateways(type(self), real_limits=True))

        def clients(self):
            return [Client(partial(self.dev.connect, it)) for it in ("n1", "n2", "n1")]

        def test_crashes_and_cuts(self):
            with self.judging(self.clients):
                self.outlast(self.halted("stop", "n1"))
                self.outlast(self.until_healed("cut n1 n2"))
                self.outlast(self.until_healed("cut n2 n1", "cut n2 n3"))
                self.outlast(self.until_healed("cut n3 n1 --one-way", "cut n3 n2 --one-way"))
                self.refuse(self.halted("stop", "n1", "n2"))

    class Regions(OfDev):
        def clients(self):
            return [Client(partial(self.dev.connect, it)) for it in ("east", "west", "east")]

        def test_crashes_and_a_cut(self):
            self.start(Dev(type(self), "--regions east,west", real_limits=True))
            status = json.loads(self.dev.run("dev status --json --dir dev"))
            with self.judging(self.clients):
                self.outlast(self.halted("stop", status["nodes"][0]["node"]))
                self.outlast(self.halted("pause", status["nodes"][-1]["node"]))
                self.refuse(self.until_healed("cut east west"))

    class LocalDecisions(OfDev):
        def clients(self):
            return [Client(partial(self.dev.connect, "east")) for _ in range(3)]

        def test_one_region_stays_exact_in_a_cut(self):
            self.start(Dev(type(self), "--regions east,west", real_limits=True))
            self.dev.run("bucket set redis local_decisions=true")
            status = json.loads(self.dev.run("dev status --json --dir dev"))
            with self.judging(self.clients):
                self.outlast(self.halted("pause", status["nodes"][0]["node"]))
                self.outlast(self.until_healed("cut east west"))


class Healthy(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.nodes = Cluster(cls)

    def test_one_of_two_deletes_of_a_hash_counts(self):
        wires = [self.nodes.connect(node) for node in GATEWAYS]
        for _ in range(30 * ROUNDS):
            key = next(KEYS)
            self.assertEqual(random.choice(wires)("HSET", key, "code", 1), 1)
            racers = random.sample(wires, 2)
            for wire in racers:
                wire.send("DEL", key)
            self.assertCountEqual([wire.reply() for wire in racers], [0, 1])

    def test_busy_hash_is_renamed(self):
        renamer = self.nodes.connect("n1")
        adders = [self.nodes.connect(node) for node in ("n2", "n3") * 3]
        for _ in range(3 * ROUNDS):
            old = next(KEYS)
            new = next(KEYS)
            with working(*(partial(increment, wire, old, FIELD) for wire in adders)) as calls:
                wait_for(calls, 30)
                self.assertEqual(renamer("RENAME", old, new), "OK")
                wait_for(calls, 30)
            self.assertEqual([it for it in calls if not it.is_done], [])
            left = number(renamer("HGET", old, "f"))
            moved = number(renamer("HGET", new, "f"))
            self.assertGreater(moved, 0)
            self.assertEqual(left + moved, sum(it.added for it in calls))

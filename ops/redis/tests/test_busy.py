"""Clients at three gateways change one key without a pause. DYNKV_FULL=1 makes the runs longer."""

import http.client
import itertools
import os
import random
import re
import signal
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass

from busy import (
    AMOUNT_MAX,
    BASE,
    Call,
    break_in_chain,
    call,
    miscounted,
    number,
    replaced_by_earlier,
)
from servers import PATIENCE_S, Cluster, Servers

ROUNDS = 10 if os.environ.get("DYNKV_FULL") else 1
GATEWAYS = ("n1", "n2", "n3")
CHANGES_MIN = 300
PAUSE_S = 0.5
CLUSTERS_MAX = 10

VALUES = itertools.count(BASE, BASE)
NAMES = itertools.count()
KEYS = (f"busy{it}" for it in itertools.count())


@dataclass(frozen=True)
class Kind:
    """How a number is incremented by `n`, read, and replaced. A semicolon parts the choices.

    No kind changes between a string and a map, because the promise leaves that out.
    """

    creation: str
    increment: str
    read: str
    collectors: str
    blind: str = ""


def each_pair(reads, replacements):
    pairs = itertools.product(reads.split("; "), replacements.split("; "))
    return "; ".join(map(", ".join, pairs))


GETS = "GET k; MGET k; GETEX k EX 9000; INCRBY k 0"
DELETES = "DEL k; UNLINK k; EXPIRE k 0"
SWAPS = f"SET k n GET; SET k n XX GET KEEPTTL; {each_pair(GETS, 'SET k n; SET k n KEEPTTL')}"
FIELD = Kind(
    "HINCRBY k f 0",
    "HINCRBY k f n",
    "HGET k f",
    each_pair(
        "HGET k f; HMGET k g f; HGETALL k; HVALS k; HSCAN k 0; HINCRBY k f 0",
        f"HDEL k f; HSET k f n; {DELETES}; DEL k, HSET k f n",
    ),
    "HSET k f n; HSET k f n, EXPIRE k 9000; HDEL k f",
)
DELETED_COUNTER = Kind("INCRBY k 0", "INCRBY k n", "GET k", f"GETDEL k; {each_pair(GETS, DELETES)}")
COUNTER = Kind("INCRBY k 0", "INCRBY k n", "GET k", SWAPS, "SET k n; SET k n EX 9000")
STRING = Kind("SET k 0", "INCRBY k n", "GET k", SWAPS)


def increment(wire, key, kind):
    amount = random.randrange(1, AMOUNT_MAX)
    return call(wire, key, kind.increment.replace(" n", f" {amount}"), number, added=amount)


def replace(wire, key, commands, shows=None):
    value = next(VALUES) if " n" in commands else 0
    return call(wire, key, commands.replace(" n", f" {value}"), shows, assigned=value)


def read(wire, key, kind):
    return call(wire, key, kind.read, number)


def add_field(wire, key):
    name = f"field{next(NAMES)}"
    return call(wire, key, f"HSET k {name} 1", added=name.encode())


def names(reply):
    return tuple(word for word in reply if word.startswith(b"field"))


@contextmanager
def working(*workers):
    """Calls each function again and again. Yields the list of their calls."""
    calls, is_over = [], threading.Event()

    def repeat(work):
        deadline = time.monotonic() + 10 * PATIENCE_S
        while not is_over.is_set() and time.monotonic() < deadline:
            calls.extend(filter(None, [work()]))

    with ThreadPoolExecutor(len(workers)) as pool:
        running = [pool.submit(repeat, work) for work in workers]
        try:
            yield calls
        finally:
            is_over.set()
    for it in running:
        it.result()


def insist(work):
    """Repeats a call until it is not refused."""
    deadline = time.monotonic() + PATIENCE_S
    while not (done := work()):
        assert time.monotonic() < deadline, "it is always refused"
    return done


def wait_for(calls, count):
    """Waits until the list has grown by so many calls."""
    goal = len(calls) + count
    insist(lambda: time.sleep(0.002) or len(calls) >= goal)


class Runs(unittest.TestCase):
    """The runs. A subclass has `connect`, and for pauses `pause`, `resume` and `key_led_by`."""

    def wires(self, *gateways):
        return [self.connect(gateway) for gateway in gateways]

    def collect(self, add, collect, ways):
        """Four clients add, and two others take in each of these ways. Returns all calls."""
        adders = [lambda wire=wire: add(wire) for wire in self.wires("n1", "n1", "n2", "n2")]
        with working(*adders) as calls, ThreadPoolExecutor(2) as pool:

            def take(wire, way):
                calls.append(insist(lambda: collect(wire, way)))

            collectors = self.wires("n3", "n2")
            ways = ways.split("; ") * ROUNDS
            for way in ways:
                wait_for(calls, CHANGES_MIN * ROUNDS // len(ways))
                list(pool.map(take, collectors, [way] * 2))
        self.assertEqual([it for it in calls if not it.is_done], [])
        return calls

    def check_collectors(self, kind, ways=None):
        key, wire = next(KEYS), self.connect("n1")
        insist(lambda: call(wire, key, kind.creation))
        calls = self.collect(
            lambda wire: increment(wire, key, kind),
            lambda wire, way: replace(wire, key, way, number),
            ways or kind.collectors,
        )
        last = insist(lambda: read(wire, key, kind))
        self.assertEqual(miscounted(calls, last.shown), {}, f"of {len(calls)} calls")
        self.assertEqual(replaced_by_earlier([*calls, last])[:1], [])

    def check_collected_fields(self):
        key = next(KEYS)
        calls = self.collect(
            lambda wire: add_field(wire, key),
            lambda wire, way: call(wire, key, way, names),
            each_pair("HGETALL k; HKEYS k", f"{DELETES}; DEL k, HSET k other 1"),
        )
        last = names(self.connect("n1")("HKEYS", key))
        self.assertEqual(miscounted(calls, last), {}, f"of {len(calls)} calls")

    def check_blind_writes(self, kind, victim=None):
        """The last replacement goes to the paused leader, so nothing else explains a loss."""
        key = self.key_led_by(victim) if victim else next(KEYS)
        # Behind an increment of its own gateway, it would wait until that has left the leader.
        *busy, calm = sorted(GATEWAYS, key=lambda gateway: gateway != victim)
        reader = self.connect(busy[1])
        insist(lambda: call(reader, key, kind.creation))
        ways = itertools.cycle(kind.blind.split("; "))
        adders = [lambda it=it: increment(it, key, kind) for it in self.wires(*busy, *busy)]
        replacers = [lambda it=it: replace(it, key, next(ways)) for it in self.wires(calm, *busy)]
        # So many changes make the map busy. Its further ones have no id, and are never repeated.
        first = [insist(replacers[0]) for _ in range(100)]
        with working(*adders, lambda: read(reader, key, kind)) as calls:
            with working(*replacers) as replacements:
                wait_for(replacements, CHANGES_MIN // 3)
            if victim:
                replacements += filter(None, [replacers[0]()])
                self.pause(victim)
                resume = threading.Timer(PAUSE_S, self.resume, [victim])
                resume.start()
                replacements += filter(None, [replacers[0]()])
                resume.join()
            wait_for(calls, CHANGES_MIN)
        self.assertEqual(replaced_by_earlier([*first, *calls, *replacements])[:1], [])


class TheJudge(Runs):
    @classmethod
    def setUpClass(cls):
        cls.servers = Servers(cls)
        cls.socket = cls.servers.start_redis()

    def connect(self, _gateway):
        return self.servers.wire(self.socket)

    def key_led_by(self, _node):
        return next(KEYS)

    def pause(self, _node):
        self.servers.processes["redis"].send_signal(signal.SIGSTOP)

    def resume(self, _node):
        self.servers.processes["redis"].send_signal(signal.SIGCONT)

    def test_redis_passes(self):
        for kind in FIELD, DELETED_COUNTER, COUNTER, STRING:
            self.check_collectors(kind)
        self.check_collected_fields()
        for kind, victim in itertools.product((FIELD, COUNTER), (None, "n1")):
            self.check_blind_writes(kind, victim)

    def test_lost_and_doubled_items_fail(self):
        counted = [Call(0, 1, shown=2, added=2), Call(0, 1, shown=5, added=3)]
        taken = [Call(0, 1, shown=shown, assigned=0) for shown in (2, 5)]
        self.assertEqual(miscounted([*counted, taken[1]], 0), {})
        self.assertEqual(miscounted([*counted, taken[0]], 0), {2: -1, 5: 1})
        self.assertEqual(miscounted([*counted, taken[1], taken[1]], 0), {5: -1})
        self.assertEqual(miscounted([Call(0, 1, added=b"a")], ()), {b"a": 1})

    def test_write_that_an_earlier_command_has_replaced_fails(self):
        unknown = Call(0, 1, is_done=False, assigned=BASE)
        for effect in {"added": 7}, {"assigned": 2 * BASE}:
            for sent_s, faults in (0.5, 0), (1.5, 1):
                calls = [unknown, Call(sent_s, 2, **effect), Call(3, 4, shown=BASE)]
                self.assertEqual(len(replaced_by_earlier(calls)), faults, calls)


class TheChain(unittest.TestCase):
    def check(self, calls, right, wrong, is_map=True):
        """After the calls, a collector may show exactly the `right` numbers."""
        for shown in *right, *wrong:
            found = break_in_chain([*calls, Call(98, 99, shown=shown, assigned=0)], is_map)
            self.assertEqual(found is None, shown in right, shown)

    def test_repeated_reply_fails(self):
        first = Call(0, 2, shown=1, added=1)
        second = Call(1, 3, shown=1, added=1)
        self.assertIsNotNone(break_in_chain([first, second], True))

    def test_call_follows_those_that_were_answered(self):
        first = Call(0, 1, shown=3, added=2)
        self.check([first, Call(0.5, 3, shown=1, added=1)], right=[3], wrong=[1])
        self.assertEqual(break_in_chain([first, Call(2, 3, shown=1, added=1)], True), (0, [first]))

    def test_increment_is_collected_once(self):
        calls = [Call(0, 1, shown=1, added=1), Call(2, 3, shown=3, added=2)]
        self.check([*calls, Call(2, 3, shown=1, assigned=0)], right=[], wrong=[0, 2, 3])
        self.check([*calls, Call(2, 3, shown=3, assigned=0)], right=[0], wrong=[2, 3])

    def test_late_increment_counts_at_most_once(self):
        unknown = Call(0, 1, False, added=1)
        self.check([unknown, Call(2, 3, shown=2, added=2)], right=[2, 3], wrong=[1, 4])
        self.check([unknown, Call(2, 3, shown=3, added=2)], right=[3], wrong=[2, 4])

    def test_unknown_call_has_no_effect_before_it_is_sent(self):
        self.check([Call(0, 1, shown=3, added=2), Call(2, 3, False, added=1)], [], [3, 4])

    def test_late_collector_removes_what_it_has_read(self):
        added = [
            Call(0, 1, shown=1, added=1),
            Call(2, 3, shown=3, added=2),
            Call(4, 5, shown=7, added=4),
        ]
        self.check([*added, Call(2, 3, False, assigned=0)], right=[7, 6, 4], wrong=[0, 5])
        late = Call(2, 3, False, assigned=BASE)
        self.check([*added, late], right=[7, BASE + 6, BASE + 4], wrong=[4, BASE, BASE + 7])

    def test_acknowledged_value_hides_a_late_one(self):
        calls = [Call(0, 1, False, assigned=BASE), Call(2, 3, shown=0, assigned=2 * BASE)]
        for is_map in True, False:
            self.check(calls, [2 * BASE], [BASE, 3 * BASE], is_map)

    def test_any_write_hides_a_late_string(self):
        unknown = Call(0, 1, False, added=1)
        self.check([unknown], [0, 1], [2], is_map=False)
        self.check([unknown, Call(2, 3, shown=2, added=2)], [2], [1, 3], is_map=False)


class OfDynkv(Runs):
    real_limits = False

    @classmethod
    def setUpClass(cls):
        cls.nodes = Cluster(cls, cls.real_limits)

    def connect(self, gateway):
        return self.nodes.connect(gateway)


class Healthy(OfDynkv):
    def test_collected_field(self):
        self.check_collectors(FIELD)

    def test_collected_counter(self):
        self.check_collectors(DELETED_COUNTER)
        self.check_collectors(COUNTER)

    def test_collected_string(self):
        self.check_collectors(STRING)

    def test_collected_fields(self):
        self.check_collected_fields()

    def test_blind_writes(self):
        for kind in [FIELD, COUNTER] * ROUNDS:
            self.check_blind_writes(kind)


class ImpatientCallers(Runs):
    """A timeout is short only with the real limits. A busy machine can then fail a node, too."""

    def connect(self, gateway):
        return self.nodes.connect(gateway)

    def ask(self, gateway, method, path, body=None):
        host, port = self.nodes.event(gateway, "http")["http"].split(":")
        headers = {"Authorization": f"Bearer {self.nodes.password}"}
        link = http.client.HTTPSConnection(host, port, context=self.nodes.tls, timeout=PATIENCE_S)
        with closing(link):
            link.request(method, path, body, headers)
            answer = link.getresponse()
            return answer.status, answer.read().decode(errors="replace")

    def has_left_a_leader(self):
        metrics = "".join(self.ask(gateway, "GET", "/metrics")[1] for gateway in GATEWAYS)
        return re.search(r"^dynkv_http_leaders_left_total [1-9]", metrics, re.MULTILINE)

    def collect_beside_timeouts(self):
        statuses = []

        def hurry():
            gateway, path = random.choice(GATEWAYS), f"/v1/kv/app/other{next(NAMES)}?timeout=1ms"
            statuses.append(self.ask(gateway, "GET", path)[0])
            statuses.append(self.ask(gateway, "PUT", f"{path}&blind", bytes(300_000))[0])

        with working(hurry):
            insist(lambda: time.sleep(0.01) or sum(status >= 500 for status in statuses) > 9)
            self.check_collectors(FIELD, "; ".join(["HGETALL k, DEL k"] * 10))

    def test_timeouts_of_others_move_no_leader(self):
        for _ in range(CLUSTERS_MAX):
            self.nodes = Cluster(self, real_limits=True)
            try:
                self.collect_beside_timeouts()
            except AssertionError:
                if not self.has_left_a_leader():
                    raise
            if not self.has_left_a_leader():
                return
            self.nodes.close()
        self.fail("in each cluster, a gateway has left a leader")


class PausedLeader(OfDynkv):
    real_limits = True

    def key_led_by(self, node):
        return next(self.nodes.keys_led_by(node, f"{next(KEYS)}-"))

    def pause(self, node):
        self.nodes.pause(node)

    def resume(self, node):
        self.nodes.resume(node)

    def test_late_replacement_spares_later_writes(self):
        for _, kind, victim in itertools.product(range(ROUNDS), (COUNTER, FIELD), GATEWAYS):
            self.check_blind_writes(kind, victim)

"""The races of crates/redis/README.md, and sessions while a fault lasts."""

import itertools
import json
import re
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from servers import PATIENCE_S, Cluster, Dev, Error, until

ROUNDS = 40


def race(*calls):
    """Sends all commands before it reads a reply."""
    for wire, command in calls:
        wire.send(command)
    return [wire.reply() for wire, _ in calls]


def surely(wire, command):
    """Repeats a command whose repetition does no harm, while a fault lasts."""
    for _ in range(5):
        if not isinstance(reply := wire(command), Error):
            return reply
    raise AssertionError(f"{command}: {reply}")


def keep_sessions(test, wires, begin_fault):
    """Each writer logs in and out, at its two gateways in turn. Returns the last values."""
    lasts, begun = {}, threading.Event()

    def write(number, pair):
        key, during = f"session{number}", 0
        for step in range(100_000):
            one, other = pair[step % 2], pair[1 - step % 2]
            lasts[key] = None if step % 3 == 2 else b"%d" % step
            surely(one, f"SET {key} {step} EX 900" if lasts[key] else f"DEL {key}")
            test.assertEqual(other(f"GETEX {key} EX 999"), lasts[key])
            during += begun.is_set()
            if during > ROUNDS + number:
                return

    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write, number, wires()) for number in range(3)]
        try:
            begin_fault()
        finally:
            begun.set()
        for writer in writers:
            writer.result()
    return lasts


class TwoGateways(unittest.TestCase):
    real_limits = False

    @classmethod
    def setUpClass(cls):
        cls.nodes = Cluster(cls, cls.real_limits)

    def setUp(self):
        self.one, self.other = self.pair()

    def pair(self):
        return self.nodes.connect("n1"), self.nodes.connect("n2")


class Gateways(TwoGateways):
    def outcomes(self, before, first, second, look):
        """For each round, the replies of a race, and what the key holds afterwards."""
        for _ in range(ROUNDS):
            for command in "DEL k", *before:
                self.assertNotIsInstance(self.one(command), Error)
            yield *race((self.one, first), (self.other, second)), self.one(look)

    def test_expire_undoes_no_delete(self):
        for before in ["SET k v EX 500"], ["HSET k f v", "EXPIRE k 500"], ["HSET k f v"]:
            for expire in "EXPIRE k 100", "EXPIRE k 900":
                for _, deleted, exists in self.outcomes(before, expire, "DEL k", "EXISTS k"):
                    self.assertEqual((deleted, exists), (1, 0), (before, expire))

    def test_expire_undoes_no_set(self):
        for _, stored, value in self.outcomes(["SET k old"], "EXPIRE k 900", "SET k new", "GET k"):
            self.assertEqual((stored, value), ("OK", b"new"))

    def test_first_expire_covers_a_concurrent_field(self):
        outcomes = self.outcomes(["HSET k a 1"], "EXPIRE k 900", "HSET k a 2", "TTL k")
        self.assertGreater(min(ttl for *_, ttl in outcomes), 0)

    def test_each_window_of_a_limiter_begins_with_1(self):
        for _ in range(ROUNDS * 10):
            if (count := self.one("INCR window")) == 1:
                self.assertEqual(self.one("PEXPIRE window 10"), 1)
            self.assertGreater(count, 0)
        until(lambda: self.one("EXISTS window") == 0)

    def test_rename_loses_nothing(self):
        for second in "RENAME l k", "EXPIRE k 900":
            for *replies, ttl in self.outcomes(["MSET k v l v"], "RENAME k l", second, "TTL l"):
                self.assertGreater(self.one("EXISTS k l"), 0, replies)
                self.assertTrue(replies != ["OK", 1] or ttl > 0)

    def test_one_of_two_renames_a_hash(self):
        for _ in range(ROUNDS):
            self.assertEqual([self.one("DEL l m") < 2, self.one("HSET source f v")], [True, 1])
            replies = race((self.one, "RENAME source l"), (self.other, "RENAME source m"))
            self.assertCountEqual(replies, ["OK", "ERR no such key"])
            values = [self.one(f"HGET {key} f") for key in ("source", "l", "m")]
            self.assertEqual(values, [None, *(b"v" if it == "OK" else None for it in replies)])

    def test_renames_to_one_key_leave_it(self):
        for other in self.other, self.nodes.connect("n1"):
            for _ in range(ROUNDS):
                self.assertEqual([self.one("DEL l") < 2, self.one("HSET source f v")], [True, 1])
                replies = race((self.one, "RENAME source l"), (other, "RENAME source l"))
                self.assertEqual(self.one("HGET l f"), b"v", replies)

    def test_writers_of_its_gateway_starve_no_rename(self):
        def count(wire):
            deadline = time.monotonic() + PATIENCE_S
            while not is_done.is_set() and time.monotonic() < deadline:
                wire("HINCRBY target n 1")

        is_done = threading.Event()
        renamer, *wires = (self.nodes.connect("n1") for _ in range(9))
        with ThreadPoolExecutor(len(wires)) as pool:
            counters = [pool.submit(count, wire) for wire in wires]
            commands = ["HSET source f v", "RENAME source target", "HGET target f"] * 10
            replies = [renamer(command) for command in commands]
            is_done.set()
        self.assertEqual([counter.result() for counter in counters], [None] * len(wires))
        self.assertEqual(replies, [1, "OK", b"v"] * 10)

    def test_starved_rename_replaces_no_newer_copy(self):
        def count(wire, is_done):
            deadline = time.monotonic() + PATIENCE_S
            while not is_done.is_set() and time.monotonic() < deadline:
                wire("HINCRBY busy n 1")

        # These starve the RENAME of the first gateway, but not that of their own.
        wires, values = [self.nodes.connect("n2") for _ in range(2)], []
        for _ in range(ROUNDS // 2):
            is_done = threading.Event()
            with ThreadPoolExecutor(len(wires)) as pool:
                counters = [pool.submit(count, wire, is_done) for wire in wires]
                self.one("HSET draft f old")
                self.one.send("RENAME draft busy")
                newer = [self.other("HINCRBY busy n 1") for _ in range(2)]
                newer += self.other("HSET draft f new"), self.other("RENAME draft busy")
                is_done.set()
            self.assertEqual([counter.result() for counter in counters], [None] * len(wires))
            if not any(isinstance(it, Error) for it in [self.one.reply(), *newer]):
                values.append(self.one("HGET busy f"))
        self.assertEqual(set(values), {b"new"})

    def test_one_of_two_wins(self):
        for before, command in (["SET k v"], "DEL k"), ([], "SETNX k v"):
            for *replies, _ in self.outcomes(before, command, command, "PING"):
                self.assertCountEqual(replies, [0, 1])

    def test_one_of_two_takes_a_counter(self):
        for _ in range(ROUNDS):
            self.one("DEL k")
            self.assertEqual(self.one("INCRBY k 100"), 100)
            for wire in self.one, self.other:
                for command in "MULTI", "GETDEL k", "INCR k":
                    wire(command)
            replies = race((self.one, "EXEC"), (self.other, "EXEC"))
            self.assertLess(str(replies).count("b'100'"), 2, replies)
            amounts = [taken for taken, _ in replies] + [self.one("GET k")]
            self.assertEqual(sum(int(amount or 0) for amount in amounts), 102, replies)

    def test_collected_hash_loses_no_field(self):
        def add(name, wire):
            return [wire(f"HSET collected {name}{number} 1") for number in range(150)]

        def collect():
            for command in "MULTI", "HGETALL collected", "DEL collected":
                collector(command)
            return collector("EXEC")[0][::2]

        collector, fields = self.nodes.connect("n3"), []
        with ThreadPoolExecutor(2) as pool:
            writers = [pool.submit(add, *it) for it in (("a", self.one), ("b", self.other))]
            while not all(writer.done() for writer in writers):
                fields += collect()
                time.sleep(0.03)
        self.assertEqual([writer.result() for writer in writers], [[1] * 150] * 2)
        sent = [f"{name}{number}".encode() for name in "ab" for number in range(150)]
        self.assertCountEqual(fields + collect(), sent)

    def test_replacements_of_an_absent_hash_do_not_merge(self):
        for _ in range(ROUNDS):
            self.one("DEL k")
            for wire, field in (self.one, "a"), (self.other, "b"):
                for command in "MULTI", "DEL k", f"HSET k {field} 1", "EXPIRE k 900":
                    wire(command)
            race((self.one, "EXEC"), (self.other, "EXEC"))
            self.assertIn(self.one("HKEYS k"), ([b"a"], [b"b"]))

    def test_busy_key_makes_progress(self):
        def send(wire, commands):
            return [wire(command) for _ in range(ROUNDS // 4) for command in commands]

        wires = [self.nodes.connect(f"n{1 + number % 3}") for number in range(32)]
        for commands in (
            ["HSET busy a 1"],
            ["INCR counted", "SET counted 0"],
            ["HSET busy a 1", "HINCRBY busy a 1", "HDEL busy a"],
            ["MULTI", "DEL busy", "HSET busy a 1", "EXPIRE busy 900", "EXEC"],
        ):
            with ThreadPoolExecutor(len(wires)) as pool:
                replies = list(pool.map(send, wires, [commands] * len(wires)))
            self.assertNotRegex(str(replies), "TRYAGAIN|UNKNOWN|ERR", commands)

    def test_increments_starve_no_other_write(self):
        def count(wire, command):
            deadline = time.monotonic() + PATIENCE_S
            while not is_done.is_set() and time.monotonic() < deadline:
                self.assertNotIsInstance(wire(command), Error)

        wires = [self.nodes.connect(f"n{1 + number % 3}") for number in range(31)]
        for increment, commands in (
            ("INCR hits", ["SET hits 0", "GETEX hits EX 900"]),
            ("HINCRBY sums a 1", ["HSET sums a 0", "HDEL sums a"]),
            ("HINCRBY sums a 1", ["MULTI", "DEL sums", "HSET sums b 1", "EXEC"]),
        ):
            self.one(increment)
            is_done = threading.Event()
            with ThreadPoolExecutor(len(wires)) as pool:
                counters = [pool.submit(count, wire, increment) for wire in wires]
                replies = [self.one(command) for _ in range(ROUNDS // 4) for command in commands]
                is_done.set()
            self.assertEqual([counter.result() for counter in counters], [None] * len(wires))
            self.assertNotRegex(str(replies), "TRYAGAIN|UNKNOWN|ERR", commands)

    def test_increments_count_once(self):
        wires = [self.nodes.connect(node) for node in ("n1", "n2", "n3") * 4]
        self.one("SET value 0")
        for key in "value", "counter":
            calls = [(wire, f"INCR {key}") for wire in wires]
            replies = []
            for number in range(ROUNDS):
                replies += race((self.one, f"EXPIRE {key} {9000 - 9 * number}"), *calls)[1:]
            self.assertCountEqual(replies, range(1, len(replies) + 1))
            self.assertEqual(int(self.one("GET", key)), len(replies))


class Faults(TwoGateways):
    real_limits = True

    def test_paused_gateway_undoes_no_logout(self):
        stuck, after = self.nodes.connect("n3"), self.nodes.connect("n3")
        self.one("SET login old")
        self.nodes.pause("n3")
        stuck.send("SET login late")
        stuck.close()
        surely(self.one, "DEL login")
        self.nodes.resume("n3")
        for _ in range(ROUNDS):
            self.assertEqual(surely(after, "EXPIRE login 900"), 0)

    def test_flush_that_waits_at_a_paused_gateway_removes_nothing(self):
        stuck, after = self.nodes.connect("n3"), self.nodes.connect("n3")
        self.nodes.pause("n3")
        stuck.send("FLUSHDB")
        stuck.close()
        surely(self.one, "SET later v")
        self.nodes.resume("n3")
        log = self.nodes.folder / "n3.log"
        until(lambda: re.search("has refused.*FLUSHDB|FLUSHDB has ended", log.read_text()))
        self.assertEqual(surely(after, "GET later"), b"v")

    def test_racing_saves_outlast_a_paused_leader(self):
        def save(wire, key):
            return [wire(f"HSET {key} f {turn}") for turn in range(8)]

        keys = list(itertools.islice(self.nodes.keys_led_by("n3", "saved"), 6))
        with ThreadPoolExecutor(2 * len(keys)) as pool:
            wires = [(wire, key) for key in keys for wire in self.pair()]
            savers = [pool.submit(save, *it) for it in wires]
            until(lambda: self.one("EXISTS", *keys))
            self.nodes.pause("n3")
            self.addCleanup(self.nodes.resume, "n3")
            replies = [reply for saver in savers for reply in saver.result()]
        self.assertNotRegex(str(replies), "UNKNOWN")

    def test_delete_needs_the_read_quorum_of_its_bucket(self):
        self.nodes.run("bucket set wide r=3 w=1")
        until(lambda: [self.one("AUTH wide", self.nodes.password), self.one("SET k v")][-1] == "OK")
        self.nodes.pause("n3")
        self.addCleanup(self.nodes.resume, "n3")
        self.assertEqual(surely(self.one, "SET other v"), "OK")
        self.assertRegex(str(self.one("DEL absent")), "^TRYAGAIN")

    def test_sessions_outlast_a_killed_or_paused_host(self):
        nodes = self.nodes
        for begin, end in (nodes.kill, nodes.start), (nodes.pause, nodes.resume):
            lasts = keep_sessions(self, self.pair, lambda begin=begin: begin("n3"))
            flusher = nodes.connect()
            flusher("AUTH app", nodes.password)
            replies = [surely(flusher, it) for it in ("SET k v", "FLUSHDB", "GET k")]
            self.assertEqual(replies, ["OK", "OK", None])
            end("n3")
            nodes.event("n3", "serving")
            self.assertEqual(nodes.connect("n3")("MGET", *lasts), list(lasts.values()))


class Regions(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dev = Dev(cls, "--regions east,west", real_limits=True)
        cls.dev.run("bucket set redis quorum=local local_decisions=true")
        cls.east, cls.west = cls.dev.connect("east"), cls.dev.connect("west")

    def play(self, words):
        return self.dev.run(f"dev {words} --dir dev")

    def heal(self):
        until(lambda: "are up to date" in self.play("heal"))

    def test_writes_of_both_sides_get_one_meaning(self):
        east, west = self.east, self.west
        east("MSET ranked old ended old")
        until(lambda: west("EXISTS ranked ended") == 2)
        self.play("cut east west")
        for first, second in (
            ("SET ranked new", "EXPIRE ranked 900"),
            ("DEL ended", "EXPIRE ended 900"),
            ("SET outlived loser", "SET outlived winner EX 900"),
            ("SET mixed value", "HSET mixed f v"),
            ("INCRBY sum 2", "INCRBY sum 3"),
            ("EXPIRE sum 900", "PING"),
        ):
            surely(east, first)
            time.sleep(0.2)
            surely(west, second)
        self.heal()
        values = east("MGET ranked ended outlived mixed sum")
        self.assertEqual(values, [b"new", None, b"winner", b"value", b"5"])
        self.assertNotIn("loser", self.dev.run("get redis/outlived"))
        self.assertEqual((east("SET mixed next"), east("GET mixed")), ("OK", b"next"))
        self.assertEqual(east("INCR sum"), 6)
        self.assertGreater(east("TTL sum"), 0)

    def test_logout_finds_a_login_of_the_other_region(self):
        self.east("SET travelling v")
        surely(self.west, "DEL travelling")
        until(lambda: self.east("EXISTS travelling") == 0)

    def test_sessions_outlast_a_host_that_is_cut_off(self):
        def cut():
            for others in "n1", "n2", "west":
                self.play(f"cut n3 {others}")

        lasts = keep_sessions(self, lambda: [self.dev.connect("east") for _ in range(2)], cut)
        self.heal()
        self.assertEqual(self.west("MGET", *lasts), list(lasts.values()))

    def test_session_waits_for_no_far_node(self):
        self.addCleanup(self.heal)
        for node in "n4", "n5", "n6":
            self.play(f"slow {node} --by 400ms")
        took_s = {}
        for number in range(5):
            for command in (
                *("GET s", "SET s v EX 900", "SET s w EX 900", "EXPIRE s 900", "EXPIRE s 999"),
                *("HSET h f v", "EXPIRE h 900", "HSET h f w", "HGETALL h", "INCR c"),
                *("SET l v NX EX 900", "SET l w NX", "GETDEL l", "GETDEL l", "DEL s"),
            ):
                (name, key, *rest), begun = command.split(), time.monotonic()
                self.assertNotIsInstance(self.east(name, f"{key}{number}", *rest), Error)
                took_s.setdefault(command, []).append(time.monotonic() - begun)
        # No answer of a far node can be quicker, however fast the machine is.
        self.assertLess(max(map(min, took_s.values())), 0.4, json.dumps(took_s))

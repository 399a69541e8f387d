"""Blind commands that write a string again, beside decided writes that they have not read."""

import itertools
import json
import random
import time
import unittest
from functools import partial

from servers import Cluster, Dev, exchange, failure, until
from test_busy import GATEWAYS, working
from test_decided import IS_FULL

REWRITES = {
    "SET k 100 KEEPTTL": lambda value, ttl: value == b"100" and 900 < ttl <= 1000,
    "EXPIRE k 100": lambda value, ttl: 0 < ttl <= 100,
    "PERSIST k": lambda value, ttl: ttl == -1,
}


class LostBallot(unittest.TestCase):
    """An INCR is answered with UNKNOWN, and appears when its leader returns."""

    def setUp(self):
        self.dev = Dev(type(self), "--nodes 5", real_limits=True)
        self.addCleanup(self.dev.close)
        self.wire = self.dev.connect()

    def time_of(self, key):
        """The rank that a value gives to its successors is its timestamp."""
        self.assertEqual(self.wire("SET", key, 4, "EX", 1000), "OK")
        self.assertEqual(self.wire("INCR", key), 5)
        meta = json.loads(self.dev.run(f"get redis/{key} --json"))["siblings"][0]["meta"]
        return map(int, meta["redis-rank"].split("."))

    def check(self, command, before=lambda: None, ballot=None):
        rank, _ = self.time_of("k")
        ballot = ballot or next(self.time_of("clock"))
        before()
        self.assertIn(self.wire(command), ["OK", 1])
        self.dev.run(f"put redis/k 6 --blind --ttl 1000s --meta redis-rank={rank}.{ballot}")
        found = self.wire("GET k"), self.wire("TTL k")
        self.assertTrue(REWRITES[command](*found), (command, found))

    def test_it_replaces_no_later_command(self):
        for command in REWRITES:
            self.check(command)

    def test_no_ballot_replaces_a_value_that_was_set_without_a_majority(self):
        def stop():
            place = json.loads(self.dev.run("ring locate redis/k --json"))
            for home in place["home_replicas"][:2]:
                self.dev.run(f"dev stop {home['node']} --graceful --dir dev")

        self.check("SET k 100 KEEPTTL", stop, ballot=2**63)


if IS_FULL:

    class Failover(unittest.TestCase):
        def setUp(self):
            self.nodes = Cluster(type(self), real_limits=True)
            self.addCleanup(self.nodes.close)

        def stall(self, node):
            self.nodes.pause(node)
            time.sleep(0.2)
            self.nodes.resume(node)

        def test_increments_undo_no_expire(self):
            """Each client shortens the life of its key, while another one counts in it."""
            done = []

            def count(wire, key):
                failure(exchange(wire, key, ["INCR k"]))

            def shorten(wire, key, lives):
                life = next(lives)
                if not failure(exchange(wire, key, [f"EXPIRE k {life}"])):
                    time.sleep(random.random() * 0.02)
                    replies = exchange(wire, key, ["INCR k", "TTL k"])
                    if not failure(replies):
                        done.append((replies[1], life))

            workers = []
            for node in GATEWAYS:
                for key in itertools.islice(self.nodes.keys_led_by(node, "busy"), 2):
                    one, other = (self.nodes.connect(it) for it in GATEWAYS if it != node)
                    until(lambda one=one, key=key: one("SET", key, 0) == "OK")
                    lives = itertools.count(100_000_000, -1000)
                    workers += partial(count, one, key), partial(shorten, other, key, lives)
            with working(*workers):
                for node in GATEWAYS * 4:
                    enough = len(done) + 30
                    until(lambda enough=enough: len(done) > enough)
                    self.stall(node)
            self.assertEqual([(ttl, life) for ttl, life in done if not 0 < ttl <= life + 1], [])

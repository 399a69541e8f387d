"""A FLUSHDB goes on without its client, and spares what is written meanwhile."""

import random
import unittest
from concurrent.futures import ThreadPoolExecutor

from servers import Cluster, until

KEYS = [f"k{number:04}" for number in range(600)]


def write(wire, key, value):
    """Of 20 keys, one is a hash, and one a counter."""
    number = int(key[1:])
    if number % 20 == 0:
        return wire("HSET", key, value, 1)
    return wire("INCR", key) if number % 20 == 1 else wire("SET", key, value)


def has_write(wire, key, value):
    number = int(key[1:])
    if number % 20 == 0:
        return wire("HEXISTS", key, value) == 1
    return wire("GET", key) in ([b"1", b"2"] if number % 20 == 1 else [value.encode()])


class Unattended(unittest.TestCase):
    def setUp(self):
        self.nodes = Cluster(type(self))

    def log(self):
        return (self.nodes.folder / "n1.log").read_text()

    def each(self, command, keys, value):
        def run(part):
            wire = self.nodes.connect()
            return [command(wire, key, value) for key in part]

        with ThreadPoolExecutor(20) as pool:
            parts = pool.map(run, [keys[first::20] for first in range(20)])
            return [reply for part in parts for reply in part]

    def test_old_keys_go_and_later_writes_stay(self):
        self.each(write, KEYS, "old")
        watcher, flusher = self.nodes.connect(), self.nodes.connect()
        flusher.send("FLUSHDB")
        until(lambda: watcher("EXISTS", *KEYS[:20]) < 20)
        flusher.close()
        until(lambda: "FLUSHDB goes on without its client" in self.log())
        # Many of these writes come between the run's read of their key and its delete.
        rewritten = random.Random(1).sample(KEYS, 400)
        self.each(write, rewritten, "new")
        until(lambda: "FLUSHDB has ended" in self.log())
        self.assertEqual(self.each(has_write, rewritten, "new").count(False), 0)
        self.assertEqual(sorted(it.decode() for it in watcher("KEYS *")), sorted(rewritten))
        for key in rewritten:
            if int(key[1:]) % 20 == 0 and watcher("HEXISTS", key, "old"):
                self.assertRegex(self.log(), f"keeps keys that may have older data.*'{key}'")

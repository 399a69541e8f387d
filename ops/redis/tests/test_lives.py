"""Hashes and counters have one life. Without `one_life`, counters still get their end."""

import os
import random
import unittest
from concurrent.futures import ThreadPoolExecutor

from servers import Cluster, Dev, Error, until

USERS = 1200 if os.environ.get("DYNKV_FULL") else 100


def in_multi(wire, *commands):
    return [wire(command) for command in ("MULTI", *commands, "EXEC")][-1]


class Limiters(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.nodes = Cluster(cls)
        cls.nodes.run("bucket set daily delete_wins=true one_life=true ttl=1d")
        cls.nodes.run("bucket set older delete_wins=true")

    def connect(self, bucket, node="n1"):
        wire = self.nodes.connect(node)
        self.assertEqual(wire("AUTH", bucket, self.nodes.password), "OK")
        return wire

    def test_each_counter_gets_its_lifetime(self):
        def log_in(wire, key, rng):
            """Returns whether each command has had a certain outcome."""
            replies = []
            for _ in range(3):
                replies.append(wire("DEL" if (succeeds := rng.random() < 0.3) else "INCR", key))
                if replies[-1] == 1 and not succeeds:
                    replies.append(wire("EXPIRE", key, 900))
            self.assertNotIn("shortened", str(replies))
            return not any(isinstance(reply, Error) for reply in replies)

        for bucket in "redis", "daily", "older":
            wires = [self.connect(bucket, node) for node in ("n1", "n2", "n3") * 2]
            lives = {}
            with ThreadPoolExecutor(len(wires)) as pool:
                for user in range(USERS):
                    rngs = [random.Random(f"{user} {it}") for it in range(len(wires))]
                    if all(list(pool.map(log_in, wires, [f"u{user}"] * len(wires), rngs))):
                        lives[user] = wires[0]("TTL", f"u{user}")
            self.assertGreater(len(lives), USERS / 2)
            wrong = {user: ttl for user, ttl in lives.items() if ttl == -1 or ttl > 900}
            self.assertEqual(wrong, {}, bucket)

    def test_window_is_shorter_than_the_ttl_of_the_bucket(self):
        redis = self.connect("daily")
        self.assertEqual([redis("INCR a"), redis("EXPIRE a 600"), redis("INCR a")], [1, 1, 2])
        self.assertEqual([redis("INCR b"), redis("EXPIRE b 600 NX")], [1, 1])
        self.assertEqual(in_multi(redis, "INCR c", "EXPIRE c 600 NX"), [1, 1])
        self.assertEqual(in_multi(redis, "INCR c", "EXPIRE c 9000 NX"), [2, 0])
        for key in "a", "b", "c":
            self.assertAlmostEqual(redis("TTL", key), 550, delta=50, msg=key)
        self.assertEqual((redis("DEL a"), redis("INCR a")), (1, 1))
        self.assertGreater(redis("TTL a"), 86_000)

    def test_life_of_a_hash_is_shortened(self):
        one, other = self.connect("redis"), self.connect("redis", "n2")
        in_multi(one, "HSET h user ada", "EXPIRE h 21600")
        self.assertEqual((other("EXPIRE h 600"), one("HSET h seen now")), (1, 1))
        self.assertAlmostEqual(one("TTL h"), 550, delta=50)
        self.assertEqual((one("PERSIST h"), other("TTL h"), other("PEXPIRE h 1")), (1, -1, 1))
        until(lambda: one("EXISTS h") == 0)
        self.assertEqual((one("HSET h user bob"), one("TTL h")), (1, -1))
        self.assertEqual(other("HGETALL h"), [b"user", b"bob"])

    def test_removal_of_the_last_field_ends_no_other(self):
        one, other = self.connect("redis"), self.connect("redis", "n2")
        for key in range(40):
            one("HSET", key, "a", 1)
            one.send("HDEL", key, "a")
            other.send("HSET", key, "b", 2)
            if [one.reply(), other.reply()] == [1, 1]:
                self.assertEqual(one("HKEYS", key), [b"b"])


class Cut(unittest.TestCase):
    def test_logout_and_lifetimes_outlast_a_cut(self):
        dev = Dev(type(self), "--regions east,west")
        dev.run("bucket set redis quorum=local delete_wins=true one_life=true")
        east, west = dev.connect("east"), dev.connect("west")
        for key in "ended", "again", "shortened":
            in_multi(east, f"HSET {key} user ada", f"EXPIRE {key} 9000")
        until(lambda: west("EXISTS ended again shortened") == 3)
        dev.run("dev cut east west --dir dev")
        for wire, command in (
            (east, "DEL ended again"),
            (east, "HSET again user bob"),
            (west, "HSET ended seen now"),
            (west, "EXPIRE ended 9900"),
            (west, "HINCRBY again visits 1"),
            (east, "EXPIRE shortened 300"),
            (west, "EXPIRE shortened 900"),
            (east, "INCRBY begun 2"),
            (west, "INCRBY begun 3"),
        ):
            until(lambda wire=wire, it=command: not str(wire(it)).startswith("TRYAGAIN"))
        until(lambda: "are up to date" in dev.run("dev heal --dir dev"))
        for wire in east, west:
            self.assertEqual((wire("EXISTS ended"), wire("GET begun")), (0, b"5"))
            self.assertEqual(wire("HGETALL again"), [b"user", b"bob"])
            self.assertAlmostEqual(wire("TTL shortened"), 750, delta=150)

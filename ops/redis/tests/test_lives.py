"""Hashes and counters have one life."""

import json
import os
import random
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

from servers import ROOT, Cluster, Dev, Error, until

USERS = 1200 if os.environ.get("DYNKV_FULL") else 100


def in_multi(wire, *commands):
    return [wire(command) for command in ("MULTI", *commands, "EXEC")][-1]


def left_s(nodes, address):
    """The lifetime that `dyn` shows for a key, also if it is that of the bucket."""
    left_ms = json.loads(nodes.run(f"get {address} --json"))["siblings"][0].get("ttl_ms")
    return left_ms and left_ms / 1000


class Counters:
    """Races that end well in all `buckets`, also for counters without one life."""

    def connect(self, bucket, node="n1"):
        wire = self.nodes.connect(node)
        self.assertEqual(wire("AUTH", bucket, self.nodes.password), "OK")
        return wire

    def test_each_counter_gets_its_lifetime(self):
        def log_in(wire, key, rng):
            replies = []
            for _ in range(3):
                replies.append(wire("DEL" if (succeeds := rng.random() < 0.3) else "INCR", key))
                if replies[-1] == 1 and not succeeds:
                    replies.append(wire("EXPIRE", key, 900))
            self.assertEqual([reply for reply in replies if isinstance(reply, Error)], [])

        for bucket in self.buckets:
            wires = [self.connect(bucket, node) for node in ("n1", "n2", "n3") * 2]
            lives = {}
            with ThreadPoolExecutor(len(wires)) as pool:
                for user in range(USERS):
                    rngs = [random.Random(f"{user} {it}") for it in range(len(wires))]
                    list(pool.map(log_in, wires, [f"u{user}"] * len(wires), rngs))
                    lives[user] = wires[0]("TTL", f"u{user}")
            wrong = {user: ttl for user, ttl in lives.items() if ttl == -1 or ttl > 900}
            self.assertEqual(wrong, {}, bucket)

    def test_reset_with_keepttl_keeps_a_concurrent_lifetime(self):
        for bucket in self.buckets:
            one, other = self.connect(bucket), self.connect(bucket, "n2")
            for turn in range(40):
                one(f"INCRBY kept{turn} 5")
                one.send(f"SET kept{turn} 0 KEEPTTL")
                time.sleep(turn % 5 / 2000)
                self.assertEqual([other(f"EXPIRE kept{turn} 900"), one.reply()], [1, "OK"])
                self.assertEqual(one(f"GET kept{turn}"), b"0", bucket)
                self.assertIn(one(f"TTL kept{turn}"), range(1, 902), bucket)


class Limiters(Counters, unittest.TestCase):
    buckets = "redis", "daily"

    @classmethod
    def setUpClass(cls):
        cls.nodes = Cluster(cls)
        cls.nodes.run("bucket set daily ttl=1d")
        cls.nodes.run("bucket set quick r=1")
        cls.nodes.run("bucket set small value_bytes_max=2000")

    def test_window_is_shorter_than_the_ttl_of_the_bucket(self):
        redis = self.connect("daily")
        self.assertEqual([redis("INCR a"), redis("EXPIRE a 600"), redis("INCR a")], [1, 1, 2])
        self.assertEqual([redis("INCR b"), redis("EXPIRE b 600 NX")], [1, 1])
        self.assertEqual(in_multi(redis, "INCR c", "EXPIRE c 600 NX"), [1, 1])
        self.assertEqual(in_multi(redis, "INCR c", "EXPIRE c 9000 NX"), [2, 0])
        for key in "a", "b", "c":
            self.assertAlmostEqual(redis("TTL", key), 550, delta=50, msg=key)
        self.assertEqual((redis("DEL a"), redis("INCR a")), (1, 1))
        self.assertGreater(left_s(self.nodes, "daily/a"), 86_000)

    def test_ttl_and_expire_agree_that_the_ttl_of_the_bucket_is_no_lifetime(self):
        redis = self.connect("daily")
        self.assertEqual([redis("INCRBY rails 1"), redis("TTL rails")], [1, -1])
        self.assertEqual(in_multi(redis, "HSET fresh a 1", "PTTL fresh"), [1, -1])
        self.assertEqual([redis("EXPIRE rails 60 XX"), redis("EXPIRE rails 900000 GT")], [0, 0])
        self.assertEqual(redis("EXPIRE rails 600 NX"), 1)
        self.assertAlmostEqual(redis("TTL rails"), 550, delta=50)
        self.assertEqual([redis("PERSIST fresh"), left_s(self.nodes, "daily/fresh")], [1, None])

    def test_multi_tells_the_lifetime_of_the_life_that_it_has_begun(self):
        redis = self.connect("redis")
        for _ in range(4 * USERS):
            count, left_ms = in_multi(redis, "INCR brief", "PTTL brief")
            self.assertEqual(count == 1, left_ms == -1, (count, left_ms))
            if left_ms == -1:
                redis("PEXPIRE brief 20")

    def test_late_increment_with_a_context_is_dropped(self):
        redis = self.connect("redis")
        redis("HSET late a 1")
        context = json.loads(self.nodes.run("map get redis/late --json"))["context"]
        redis("DEL late")
        self.nodes.run(f"map increment redis/late a --context {context}")
        self.assertEqual(redis("EXISTS late"), 0)
        self.nodes.run("map increment redis/late a")
        self.assertEqual(redis("HGET late a"), b"1")

    def test_touched_map_still_slides_with_its_bucket(self):
        self.nodes.run("bucket set sliding one_life=true ttl=1h")
        self.nodes.run("map assign sliding/s user ada")
        self.nodes.run("touch sliding/s --ttl 2h")
        self.nodes.run("bucket set sliding ttl=3h")

        def has_slid():
            self.nodes.run("map assign sliding/s seen now")
            return left_s(self.nodes, "sliding/s") > 2 * 3600

        until(has_slid)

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
            self.assertEqual([one.reply(), other.reply(), one("HKEYS", key)], [1, 1, [b"b"]])

    def test_renamed_hash_is_not_lost_to_a_rename_of_its_target(self):
        one, other = self.connect("redis"), self.connect("redis", "n2")
        rng = random.Random(1)
        for turn in range(USERS):
            keys = first, middle, last = [f"{name}{turn}" for name in ("first", "middle", "last")]
            one("HSET", first, "new", 1)
            one("HSET", middle, "old", 1)
            other.send("RENAME", middle, last)
            time.sleep(rng.random() * 0.008)
            self.assertEqual([one("RENAME", first, middle), other.reply()], ["OK", "OK"])
            self.assertIn([b"new"], [one("HKEYS", key) for key in keys])

    def test_hashes_that_are_renamed_onto_one_key_do_not_mix(self):
        one, other = self.connect("redis"), self.connect("redis", "n2")
        for turn in range(40):
            for name in ("a", "b", "target")[: 2 + turn % 2]:
                one("HSET", f"{name}{turn}", name, 1)
            one.send(f"RENAME a{turn} target{turn}")
            other.send(f"RENAME b{turn} target{turn}")
            self.assertEqual([one.reply(), other.reply()], ["OK", "OK"])
            self.assertIn(one(f"HKEYS target{turn}"), ([b"a"], [b"b"]))

    def test_one_of_two_resets_gets_the_count(self):
        one, other = self.connect("redis"), self.connect("redis", "n2")
        for turn in range(USERS):
            one(f"INCRBY reset{turn} 5")
            one.send(f"SET reset{turn} 0 GET")
            time.sleep(turn % 5 / 1000)
            self.assertEqual({other(f"SET reset{turn} 0 GET"), one.reply()}, {b"0", b"5"})

    def test_refused_replacement_keeps_the_hash(self):
        redis, half = self.connect("small"), "x" * 1500
        redis("HSET h kept 1")
        reply = in_multi(redis, "HGETALL h", "DEL h", f"HSET h a {half}", f"HSET h b {half}")
        self.assertIn("the limit is 2000", str(reply))
        self.assertEqual(redis("HKEYS h"), [b"kept"])

    def test_write_after_a_delete_counts_with_a_small_read_quorum(self):
        redis = self.connect("quick")
        for key in range(3 * USERS):
            replies = [redis(f"HSET {key} old 1"), redis(f"DEL {key}"), redis(f"HSET {key} new 1")]
            self.assertEqual([reply for reply in replies if isinstance(reply, Error)], [])
            until(lambda key=key: redis("HKEYS", key) == [b"new"])

    def test_ttl_of_the_bucket_leaves_older_hashes_alone(self):
        redis = self.connect("later")
        redis("HSET lasting a 1")
        self.nodes.run("bucket set later ttl=1h")
        until(lambda: in_multi(redis, "SET probe 1", "TTL probe")[1] > 0)
        self.assertEqual([redis("HSET new a 1"), redis("HSET lasting b 2")], [1, 1])
        self.assertGreater(left_s(self.nodes, "later/new"), 3000)
        self.assertEqual((redis("TTL lasting"), left_s(self.nodes, "later/lasting")), (-1, None))

    def test_refilled_hash_takes_a_new_window(self):
        redis = self.connect("daily")
        self.assertEqual(in_multi(redis, "HSET r a 1", "EXPIRE r 900"), [1, 1])
        self.assertEqual(in_multi(redis, "HDEL r a", "HSET r b 1"), [1, 1])
        self.assertGreater(left_s(self.nodes, "daily/r"), 80_000)
        self.assertEqual([redis("EXPIRE r 600 NX"), redis("HKEYS r")], [1, [b"b"]])
        self.assertAlmostEqual(redis("TTL r"), 550, delta=50)

    def test_renamed_counter_still_takes_its_window(self):
        redis = self.connect("daily")
        self.assertEqual([redis("INCR d"), redis("RENAME d e"), redis("INCR e")], [1, "OK", 2])
        self.assertEqual([redis("EXPIRE e 600 NX"), redis("RENAME e f")], [1, "OK"])
        self.assertEqual(redis("EXPIRE f 9000 NX"), 0)
        self.assertAlmostEqual(redis("TTL f"), 550, delta=50)
        self.assertEqual([redis("SET text 1 EX 900"), redis("RENAME text f")], ["OK", "OK"])
        self.assertEqual(redis("EXPIRE f 9000 NX"), 0)


class Copies(unittest.TestCase):
    def test_export_of_a_stale_node_undoes_no_shortening(self):
        nodes, other = Cluster(type(self)), Dev(type(self))
        keys, redis, imported = ("hash", "string"), nodes.connect(), other.connect()

        def load(node, into):
            export = nodes.run(f"export --from {node} redis", (5,))
            self.assertEqual(export.count('"siblings"'), len(keys), export)
            (into.folder / "export").write_text(export)
            into.run("import export", (5,))

        nodes.run("map assign redis/hash user ada --ttl 6h -w 3")
        nodes.run("put redis/string ada --ttl 6h -w 3")
        nodes.stop("n3")
        for key in keys:
            until(lambda key=key: redis("EXPIRE", key, 900) == 1)
        load("n3", nodes)
        self.assertLessEqual(max(redis("TTL", key) for key in keys), 901)
        nodes.stop("n1")
        for node in "n1", "n3":
            load(node, other)
            for key in keys:
                self.assertIn(imported("TTL", key), range(1, 902), (node, key))

    def test_imported_session_keeps_its_life(self):
        dev = Dev(type(self))
        redis = dev.connect()
        replies = [redis("SET string ada"), redis("HSET hash user ada"), redis("EXPIRE hash 9000")]
        self.assertEqual(replies, ["OK", 1, 1])
        export = dev.run("export redis")
        self.assertEqual(json.loads(export.splitlines()[0])["dynkv_export"], 6)
        (dev.folder / "export").write_text(export)
        fixture = ROOT / "tests/cluster/fixtures/export-6.ndjson"
        for bucket, file in ("copy", "export"), ("recorded", fixture):
            dev.run(f"import {file} --bucket {bucket}")
            keys = [json.loads(it) for it in dev.run(f"export {bucket}").splitlines()[1:-1]]
            marks = {it["key"]: (it["has_life"], "own_lifetime" in it) for it in keys}
            self.assertEqual(marks, {"string": (True, False), "hash": (True, True)})


class Repetitions(unittest.TestCase):
    def test_first_attempt_of_a_prolongation_revives_no_session(self):
        nodes = Cluster(type(self))
        nodes.run("map assign redis/s user ada --ttl 10m -w 3")
        prolong = "map increment redis/s visits --ttl 6h"
        for node in "n2", "n3":
            nodes.stop(node)
        change_id = json.loads(nodes.run(f"{prolong} -w 1 --json"))["id"]
        nodes.kill("n1")
        for node in "n2", "n3":
            nodes.start(node)
        redis = nodes.connect("n2")
        until(lambda: redis("HKEYS s") == [b"user"])
        nodes.run(f"{prolong} --retry-of {change_id}")
        self.assertEqual(redis("PEXPIRE s 200"), 1)
        until(lambda: redis("EXISTS s") == 0)
        nodes.start("n1")
        nodes.event("n1", "serving")
        self.assertEqual(nodes.run("get redis/s -r 3", (1,)), "")


class Cut(unittest.TestCase):
    def test_logout_ends_a_session_that_the_other_region_has_rewritten(self):
        dev = Dev(type(self), "--regions east,west", real_limits=True)
        dev.run("bucket set redis quorum=local")
        east, west = dev.connect("east"), dev.connect("west")

        def save(key, field):
            commands = f"DEL {key}", f"HSET {key} {field} 1", f"EXPIRE {key} 900"
            until(lambda: "TRYAGAIN" not in str(in_multi(east, *commands)))

        def rewrite_and_log_out(key):
            save(key, "second")
            self.assertEqual(east("HKEYS", key), [b"second"])
            until(lambda: not str(west("DEL", key)).startswith("TRYAGAIN"))

        keys = [f"session{number}" for number in range(10)]
        for key in keys:
            save(key, "first")
        until(lambda: west("EXISTS", *keys) == len(keys))
        for key in keys[:5]:
            rewrite_and_log_out(key)
        dev.run("dev cut east west --dir dev")
        for key in keys[5:]:
            rewrite_and_log_out(key)
        until(lambda: "are up to date" in dev.run("dev heal --dir dev"))
        self.assertEqual([east("EXISTS", *keys), west("EXISTS", *keys)], [0, 0])

    def test_logout_and_lifetimes_outlast_a_cut(self):
        dev = Dev(type(self), "--regions east,west", real_limits=True)
        dev.run("bucket set redis quorum=local local_decisions=true")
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

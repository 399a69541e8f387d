"""Until a cluster has enabled `safety`, the properties of a bucket give its keys a life."""

import unittest

from servers import Upgraded, until
from test_lives import Counters, in_multi, left_s


class Properties(Counters, unittest.TestCase):
    buckets = ("older",)

    @classmethod
    def setUpClass(cls):
        cls.nodes = Upgraded(cls)
        cls.nodes.run("bucket set older delete_wins=true")
        cls.nodes.run("bucket set moved delete_wins=true ttl=1h")
        cls.nodes.run("bucket set switched delete_wins=true")

    def test_life_of_a_map_is_not_shortened_without_one_life(self):
        redis = self.connect("older")
        redis("HSET h f v")
        self.assertEqual((redis("EXPIRE h 1000"), redis("EXPIRE h 999")), (1, 1))
        self.assertIn("cannot be shortened", redis("EXPIRE h 500"))
        self.assertEqual(redis("PERSIST h"), 1)
        self.assertIn("cannot be shortened", redis("EXPIRE h 5000"))
        self.assertEqual((redis("TTL h"), redis("EXPIRE h 0"), redis("EXISTS h")), (-1, 1, 0))

    def test_script_names_the_feature(self):
        refusal = self.connect("older")("EVAL", "return 1", 1, "k")
        self.assertRegex(refusal, "^UNSUPPORTED .*dyn cluster enable safety")

    def test_ttl_of_the_bucket_does_not_slide(self):
        self.nodes.run("bucket set brief ttl=1000s delete_wins=true")
        redis = self.connect("brief")
        self.nodes.run("map increment brief/short value 1 --ttl 500s")
        for command in "SET s v", "INCR c", "INCR short", "INCR p", "PERSIST p", "INCR p":
            self.assertIn(redis(command), ("OK", 1, 2))
        for key, ttl in ("s", 1000), ("c", 1000), ("short", 500), ("p", -1):
            self.assertAlmostEqual(redis("TTL", key), ttl, delta=100, msg=key)

    def test_switch_of_the_property_keeps_lifetimes_and_rules(self):
        def set_property(value):
            """Waits until the gateway knows the change. Its `ttl` shows that."""
            ttl_h = 2 if value == "true" else 3
            self.nodes.run(f"bucket set switched one_life={value} ttl={ttl_h}h")
            until(lambda: in_multi(redis, "SET probe 1", "TTL probe")[1] == ttl_h * 3600)

        redis, month_s = self.connect("switched"), 30 * 86_400
        for key in "idle", "changed":
            in_multi(redis, f"HSET {key} a 1", f"EXPIRE {key} {month_s}")
        set_property("true")
        self.assertEqual(in_multi(redis, "HSET changed b 2", "EXPIRE changed 60 NX"), [1, 0])
        for key in "idle", "changed":
            self.assertEqual(redis(f"EXPIRE {key} 60 NX"), 0)
            self.assertAlmostEqual(redis("TTL", key), month_s, delta=600)
        set_property("false")
        self.assertEqual(redis("EXPIRE changed 600"), 1)
        self.assertAlmostEqual(redis("TTL changed"), 550, delta=50)

    def test_removed_lifetime_outlasts_the_property_and_a_rename(self):
        redis = self.connect("moved")
        self.assertEqual([redis("INCR p"), redis("PERSIST p")], [1, 1])
        self.nodes.run("bucket set moved one_life=true")
        until(lambda: [redis("INCR probe"), redis("EXPIRE probe 600")][-1] == 1)
        self.assertEqual(redis("RENAME p q"), "OK")
        self.nodes.run("map assign moved/q field 1")
        self.assertEqual((redis("TTL q"), left_s(self.nodes, "moved/q")), (-1, None))


class Enabling(unittest.TestCase):
    def test_refusal_names_the_command_that_helps(self):
        nodes = Upgraded(type(self))
        nodes.run("bucket set older delete_wins=true")
        plain, older = nodes.connect(), nodes.connect()
        older("AUTH older", nodes.password)
        self.assertEqual(in_multi(older, "HSET h f v", "EXPIRE h 9000"), [1, 1])
        nodes.run(plain("SET k v").split("`")[1].removeprefix("dyn "))
        until(lambda: plain("SET k v") == "OK")
        self.assertEqual([older("EXPIRE h 600"), older("HGET h f")], [1, b"v"])
        self.assertAlmostEqual(older("TTL h"), 550, delta=50)

"""Commands on a key of which only one of three home replicas answers."""

import json
import unittest

from servers import Dev


class Minority(unittest.TestCase):
    def test_logout_works_and_no_lock_is_given(self):
        dev = Dev(type(self), "--nodes 5", real_limits=True)
        wire = dev.connect()
        place = json.loads(dev.run("ring locate redis/session --json"))
        self.assertEqual(wire("SET session alice EX 1000"), "OK")
        for home in place["home_replicas"][:2]:
            dev.run(f"dev stop {home['node']} --graceful --dir dev")

        self.assertEqual(wire("SET session bob EX 1000"), "OK")
        self.assertEqual(wire("EXPIRE session 100"), 1)
        self.assertLessEqual(wire("TTL session"), 100)
        self.assertEqual(wire("GET session"), b"bob")
        self.assertEqual(wire("DEL session"), 1)
        self.assertIsNone(wire("GET session"))
        self.assertRegex(wire("SET session lock NX"), "^TRYAGAIN .* 2 home replicas, but got 1")
        self.assertRegex(wire("EVAL", "redis.call('incr', KEYS[1])", 1, "session"), "^LOADING")
        self.assertIsNone(wire("GET session"))
        self.assertRegex(wire("RENAME session other"), "^TRYAGAIN .*a decided command needs")

        # A delete of what only fallbacks have would leave the older values.
        dev.run(f"dev stop {place['home_replicas'][2]['node']} --graceful --dir dev")
        self.assertEqual(wire("SET session carol"), "OK")
        self.assertRegex(wire("DEL session"), "^TRYAGAIN .*too few home replicas")

"""Keys whose home replicas are all down, in buckets for which nothing is set."""

import unittest

from support import Dev, dynkv, together


class Outage(unittest.TestCase):
    def test_reads_fail_and_additions_go_on(self):
        dev = Dev(type(self), "--nodes", "5", real_limits=True)
        store = dynkv.connect(dev.url, timeout_s=3)
        self.addCleanup(store.close)
        carts = store.bucket("b", merge=lambda carts: sorted(set().union(*carts)))
        down = dev.homes("b/cart")
        keys = (f"k{number}" for number in range(1000))
        counted = next(key for key in keys if dev.homes(f"b/{key}") == down)
        counter = carts.counter(counted)
        carts.put("cart", ["milk"], w=3)
        self.assertEqual(counter.add(1000), 1000)
        for node in down:
            dev.run("stop", node, "--graceful")

        self.assertIsNone(counter.add(1))
        refused = [
            lambda: carts.get("cart"),
            lambda: carts.get_many(["cart"]),
            lambda: carts.delete("cart"),
            lambda: store.bucket("b", delete_wins=True).delete("cart"),
            lambda: carts.update("cart", list, default=[]),
            lambda: carts.map(counted).read(),
            counter.get,
            counter.reset,
        ]

        def outcome(number):
            with self.assertRaises(dynkv.RequestError) as raised:
                refused[number]()
            return raised.exception.outcome, raised.exception.code

        self.assertEqual(set(together(len(refused), outcome)), {("not_done", "quorum")})
        with carts.edit("cart", default=[]) as cart:
            cart.append("tea")

        for node in down:
            dev.run("start", node)
        dev.heal()
        self.assertEqual(carts.get("cart"), ["milk", "tea"])
        self.assertEqual(counter.get(), 1001)

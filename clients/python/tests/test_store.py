"""Every call against a real store: `dyn dev`. DYN names the binary, if it is not in target/."""

import json
import os
import subprocess
import sys
import tempfile
import threading
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "src"))

import dynkv

ROOT = Path(__file__).parents[3]
START_S = 60
# With this environment, a node may stall for 3 s: see docs/internals/testing.md.
WITH_SLACK = os.environ | {"DYNKV_TEST_SLACK_MS": "3000"}


def binary():
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    # The tests of the workspace build the same command under another name.
    names = ("debug/dyn", "optimised/dyn", "release/dyn", "debug/dyn-under-test")
    built = [target / name for name in names]
    built = sorted((path for path in built if path.exists()), key=lambda path: path.stat().st_mtime)
    return os.environ.get("DYN") or (str(built[-1]) if built else None)


def union(carts):
    merged = {}
    for cart in carts:
        for item, count in cart.items():
            merged[item] = max(count, merged.get(item, 0))
    return merged


@unittest.skipUnless(binary(), "there is no `dyn`: run `cargo build`, or set DYN")
class RealStore(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.process = subprocess.Popen(
            [binary(), "dev", "--json", "--dir", folder.name],
            stdout=subprocess.PIPE,
            env=WITH_SLACK,
        )
        cls.addClassCleanup(cls.process.stdout.close)
        cls.addClassCleanup(cls.process.wait)
        cls.addClassCleanup(cls.process.terminate)
        watch = threading.Timer(START_S, cls.process.kill)
        watch.start()
        ready = cls.process.stdout.readline()
        watch.cancel()
        if not ready:
            raise AssertionError(f"dyn dev was not ready within {START_S} s")
        cls.url = f"http://{json.loads(ready)['http']}"
        cls.store = dynkv.connect(cls.url)
        cls.addClassCleanup(cls.store.close)

    def test_values_of_all_codecs_survive(self):
        for codec, value in [
            (dynkv.JSON, {"ä": [1, None, "x"]}),
            (dynkv.TEXT, "zwölf\n"),
            (dynkv.BYTES, bytes(range(256))),
        ]:
            bucket = self.store.bucket("codecs", codec=codec)
            for key in ["plain", "a/b c%?#&+é", b"\xff\x00"]:
                bucket.put(key, value)
                self.assertEqual(bucket.get(key), value)

    def test_siblings_are_merged(self):
        carts = self.store.bucket("carts", merge=union)
        carts.put("alice", {"apples": 2}, blind=True)
        carts.put("alice", {"eggs": 6}, blind=True)
        self.assertEqual(len(carts.read("alice").values), 2)
        self.assertEqual(carts.get("alice"), {"apples": 2, "eggs": 6})
        with carts.edit("alice") as cart:
            cart["milk"] = 1
        self.assertEqual(carts.read("alice").values, [{"apples": 2, "eggs": 6, "milk": 1}])

    def test_siblings_without_merge_are_an_error(self):
        bucket = self.store.bucket("unmerged")
        bucket.put("k", 1, blind=True)
        bucket.put("k", 2, blind=True)
        with self.assertRaises(dynkv.SiblingsError) as caught:
            bucket.get("k")
        self.assertEqual(sorted(caught.exception.values), [1, 2])
        bucket.put("k", 3, context=caught.exception.context)
        self.assertEqual(bucket.get("k"), 3)

    def test_concurrent_edits_are_all_kept(self):
        carts = self.store.bucket("concurrent", merge=union)

        def add(item):
            with carts.edit("bob", default={}) as cart:
                cart[item] = 1

        threads = [threading.Thread(target=add, args=(f"item{n}",)) for n in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(len(carts.get("bob")), 8)

    def test_absent_keys(self):
        bucket = self.store.bucket("absent")
        self.assertIsNone(bucket.get("k"))
        self.assertFalse(bucket.delete("k"))
        with self.assertRaises(KeyError), bucket.edit("k"):
            pass
        self.assertEqual(bucket.update("k", lambda count: count + 1, default=0), 1)
        self.assertTrue(bucket.delete("k"))
        self.assertIsNone(bucket.get("k"))

    def test_failed_edit_writes_nothing(self):
        bucket = self.store.bucket("failed")
        bucket.put("k", {"n": 1})
        with self.assertRaises(ZeroDivisionError), bucket.edit("k") as value:
            value["n"] = 1 / 0
        self.assertEqual(bucket.get("k"), {"n": 1})

    def test_keys_are_listed(self):
        bucket = self.store.bucket("listed")
        names = [f"user/{n}" for n in range(50)]
        for name in [*names, "other", b"user/\xff"]:
            bucket.put(name, 0)
        listed = list(bucket.keys("user/"))
        self.assertEqual(len(listed), 51)
        self.assertEqual(set(listed), {*names, b"user/\xff"})
        self.assertEqual(list(bucket.keys("none")), [])

    def test_several_keys_are_read_together(self):
        bucket = self.store.bucket("many")
        for number in range(20):
            bucket.put(f"k{number}", number)
        found = bucket.get_many([f"k{number}" for number in range(21)])
        self.assertEqual(found, {f"k{number}": number for number in range(20)} | {"k20": None})

    def test_changes_are_seen(self):
        bucket = self.store.bucket("followed")
        changes = bucket.changes("k")
        self.assertIsNone(next(changes))
        threading.Timer(0.1, bucket.put, ("k", 1)).start()
        self.assertEqual(next(changes), 1)

    def test_long_time_limits_are_accepted(self):
        with dynkv.connect(self.url, timeout_s=300) as store:
            bucket = store.bucket("patient")
            bucket.put("k", 1)
            self.assertEqual((bucket.get("k"), list(bucket.keys())), (1, ["k"]))

    def test_status_names_the_nodes(self):
        self.assertIn("n1", str(self.store.status()))


if __name__ == "__main__":
    unittest.main()

"""Reading a value and writing it back changes only what the program has changed."""

import asyncio
import copy
import json
import math
import pickle
import statistics
import time
import unittest

from support import PATIENCE_S, Dev, dynkv

import dynkv.aio  # isort: skip

AMOUNT = "1234.567890123456789012"
# A float has fewer digits, or cannot be so large or so small.
INEXACT = [AMOUNT, "-0.10000000000000001", "9007199254740993.0", "1e400", "-1E-400", "3e-324"]
# A float has their value, but another spelling.
RESPELLED = ["1.10", "1E3", "1e-7", "100000000000000000000.0", "0.50000000000000000000", "0e999"]


class Numbers(unittest.TestCase):
    def test_numbers_are_written_as_they_were_read(self):
        for text in [*INEXACT, "0.1", "-0.0", "0.30000000000000004", str(10**40 + 1)]:
            data = f'{{"a":[{text},{{"b":{text}}}]}}'.encode()
            for form in (data, b" " + data):
                self.assertEqual(dynkv.JSON.encode(dynkv.JSON.decode(form)), data)

    def test_numbers_that_a_float_can_hold_are_ordinary_floats(self):
        for text in RESPELLED:
            number = dynkv.JSON.decode(text.encode())
            self.assertEqual((type(number), number), (float, float(text)))

    def test_exact_number_works_like_a_float(self):
        exact = dynkv.JSON.decode(AMOUNT.encode())
        plain = float(AMOUNT)
        for use in (str, hash, json.dumps, math.sqrt, round, lambda it: it * 1.5 + 0.25):
            self.assertEqual(use(exact), use(plain))
        for use in (float, lambda it: -it, lambda it: it + 1, lambda it: statistics.mean([it, 1])):
            self.assertEqual(dynkv.JSON.encode(use(exact)), dynkv.JSON.encode(use(plain)))

    def test_copies_keep_the_digits(self):
        value = dynkv.JSON.decode(f"[{AMOUNT}]".encode())
        for copied in (copy.deepcopy(value), pickle.loads(pickle.dumps(value))):
            self.assertEqual(dynkv.JSON.encode(copied), f"[{AMOUNT}]".encode())

    def test_exact_number_changes_nothing_around_it(self):
        def around(number):
            return {"z": (number, 'ä"\n', None, True, 0.5), "a": {10: {}, 9: []}, "m": {None: 1}}

        exact = dynkv.JSON.decode(AMOUNT.encode())
        expected = dynkv.JSON.encode(around(777)).replace(b"777", AMOUNT.encode())
        self.assertEqual(dynkv.JSON.encode(around(exact)), expected)
        cycle = [exact]
        cycle.append(cycle)
        self.assertRaisesRegex(ValueError, "Circular", dynkv.JSON.encode, cycle)
        self.assertRaises(TypeError, dynkv.JSON.encode, [exact, set()])


def update(bucket, key):
    bucket.update(key, lambda old: old | {"seen": True})


def edit(bucket, key):
    with bucket.edit(key) as value:
        value["seen"] = True


class Editing(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dev = Dev(cls)
        cls.store = dynkv.connect(cls.dev.url, timeout_s=PATIENCE_S)
        cls.addClassCleanup(cls.store.close)
        cls.bucket = cls.store.bucket("b")
        cls.texts = cls.store.bucket("b", codec=dynkv.TEXT)

    def write(self, key, text, **members):
        """Stores a value as another program would."""
        line = {"op": "put", "bucket": "b", "key": key, "value": text, "blind": True, **members}
        self.assertNotIn("error", self.dev.send("POST", "/v1/batch", line))

    def stored(self, key):
        line = {"op": "get", "bucket": "b", "key": key}
        [sibling] = self.dev.send("POST", "/v1/batch", line)["siblings"]
        return sibling

    def awaited_edit(self, _, key):
        async def run():
            store = dynkv.aio.connect(self.dev.url, timeout_s=PATIENCE_S)
            async with store, store.bucket("b").edit(key) as value:
                value["seen"] = True

        asyncio.run(run())

    def test_numbers_and_order_stay(self):
        numbers = ",".join([*INEXACT, *RESPELLED, str(10**40 + 1)])
        members = f'"z":{{"y":{AMOUNT},"x":1}},"a":[{numbers}]'
        for change in (update, edit, self.awaited_edit):
            key = f"numbers {change.__name__}"
            self.write(key, f"{{{members}}}")
            change(self.bucket, key)
            self.assertEqual(self.texts.get(key), f'{{{members},"seen":true}}')

    def test_content_type_stays(self):
        form = "application/x-www-form-urlencoded"
        for content_type in ("application/ld+json", "application/json", "", form, "a/b; c=€"):
            for change in (update, edit):
                key = f"{change.__name__} {content_type}"
                self.write(key, "{}", content_type=content_type)
                change(self.bucket, key)
                stored = self.stored(key)
                self.assertEqual(stored["content_type"], content_type)
                self.assertEqual(stored["value"], '{"seen":true}')

    def test_new_value_has_the_type_of_its_codec(self):
        self.texts.update("new", str.upper, default="a")
        self.assertEqual(self.stored("new")["content_type"], dynkv.TEXT.content_type)

    def test_largest_value_keeps_its_type(self):
        self.write("large", "a" * (1 << 20), content_type="text/html")
        self.texts.update("large", str.upper)
        stored = self.stored("large")
        self.assertEqual((stored["content_type"], stored["value"][-1]), ("text/html", "A"))

    def test_changed_number_is_written_and_a_moved_one_stays(self):
        self.write("moved", f'{{"price":1.10,"amounts":[{AMOUNT}]}}')
        with self.bucket.edit("moved") as value:
            value["price"] *= 2
            value["paid"] = value["amounts"].pop()
        self.assertEqual(self.texts.get("moved"), f'{{"price":2.2,"amounts":[],"paid":{AMOUNT}}}')

    def test_get_and_put_keep_all_digits(self):
        self.write("by hand", f'{{"a":{AMOUNT}}}')
        self.bucket.put("by hand", self.bucket.get("by hand") | {"b": 1})
        self.assertEqual(self.texts.get("by hand"), f'{{"a":{AMOUNT},"b":1}}')

    def test_merged_value_loses_nothing_of_a_sibling(self):
        self.write("merged", f'{{"a":{AMOUNT}}}', meta={"a": "1", "by": "ann"})
        # Otherwise both siblings could have the same time.
        time.sleep(0.05)
        self.write("merged", '{"b":1}', meta={"by": "bob"}, content_type="a/b", ttl="1h")
        update(self.store.bucket("b", merge=lambda many: many[0] | many[1]), "merged")
        stored = self.stored("merged")
        self.assertIn(AMOUNT, stored["value"])
        self.assertEqual((stored["meta"], stored["content_type"]), ({"a": "1", "by": "bob"}, "a/b"))
        self.assertNotIn("expires_ms", stored)

    def test_edit_refuses_what_it_cannot_change_in_place(self):
        for text in ("1", AMOUNT, '"text"', "true", "null"):
            self.write(text, text)
            with self.assertRaisesRegex(TypeError, "use update"), self.bucket.edit(text):
                self.fail("the block has begun")
        for codec, default in ((dynkv.TEXT, ""), (dynkv.BYTES, b"")):
            editing = self.store.bucket("b", codec=codec).edit("absent", default=default)
            self.assertRaisesRegex(TypeError, "use update", editing.__enter__)

    def test_repeated_member_is_not_dropped(self):
        text = '{"id":1,"id":2}'
        self.write("joined", text)
        for change in (update, edit):
            self.assertRaisesRegex(ValueError, "member 'id'", change, self.bucket, "joined")
        self.assertEqual((self.texts.get("joined"), self.bucket.get("joined")), (text, {"id": 2}))


if __name__ == "__main__":
    unittest.main()

"""The recipes of the README with concurrent writers, and the calls behind them."""

import asyncio
import contextlib
import http.client
import http.server
import io
import math
import re
import threading
import time
import unittest
from pathlib import Path
from unittest import mock

from support import PATIENCE_S, Dev, dynkv, together, until

import dynkv.aio  # isort: skip

README = (Path(__file__).parents[1] / "README.md").read_text()


class LosesAnswers(http.server.BaseHTTPRequestHandler):
    """A gateway that carries out writes, and then hangs up."""

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        is_read = b'"op": "get"' in body
        with contextlib.closing(http.client.HTTPConnection(self.server.real)) as real:
            real.request(self.command, self.path, body, {**self.headers, "Host": self.server.real})
            answer = real.getresponse()
            body = answer.read()
        if self.command != "GET" and not is_read:
            self.server.lost += 1
            return self.server.meanwhile()
        self.send_response_only(answer.status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_POST = answer


class Data(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dev = Dev(cls)
        cls.store = dynkv.connect(cls.dev.url, timeout_s=PATIENCE_S)
        cls.addClassCleanup(cls.store.close)

    def recipe(self, heading):
        """Runs the first block below a heading, after the block that connects."""
        names = {}
        for text in (README, README.split(f"## {heading}\n")[1]):
            with mock.patch("dynkv.connect", return_value=self.store):
                exec(re.search("```python\n(.*?)```", text, re.DOTALL)[1], names)  # noqa: S102
        return names

    def lossy(self, *others, meanwhile=lambda: None, timeout_s=PATIENCE_S):
        """A store whose first gateway loses the answers to writes."""
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), LosesAnswers)
        server.real, server.lost = self.dev.url.removeprefix("http://"), 0
        server.meanwhile = meanwhile
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.addCleanup(lambda: self.assertGreater(server.lost, 0))
        store = dynkv.connect(f"127.0.0.1:{server.server_port}", *others, timeout_s=timeout_s)
        self.addCleanup(store.close)
        return store

    def test_quorum_reaches_every_request_of_a_bucket(self):
        calls = [
            lambda it: it.put("k", 1),
            lambda it: it.get("k"),
            lambda it: it.read("k", meta=True),
            lambda it: list(it.keys()),
            lambda it: it.map("m").read(),
            lambda it: it.counter("c").add(1),
        ]
        for call in calls:
            call(self.store.bucket("quorums", quorum="majority"))
            with self.assertRaisesRegex(dynkv.RequestError, "need regions"):
                call(self.store.bucket("quorums", quorum="local"))
        self.assertEqual(self.store.bucket("quorums").get("k"), 1)
        self.assertRaises(ValueError, self.store.bucket, "quorums", quorum="most")

    def test_each_block_of_the_readme_has_a_test(self):
        recipes = Path(__file__).read_text().count('self.recipe(' '"')
        self.assertEqual(README.count("```python"), 1 + recipes)

    def test_cart_recipe_loses_and_revives_nothing(self):
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            cart = self.recipe("A cart")["cart"]
        self.assertIn(f"# {printed.getvalue()}", README)

        def shop(writer):
            for number in range(10):
                cart.increment(f"{writer}.{number}")
                cart.increment("milk")
                if number % 2:
                    cart.remove(f"{writer}.{number - 1}")

        together(4, shop)
        kept = {f"{writer}.{number}": 1 for writer in range(4) for number in range(1, 10, 2)}
        self.assertEqual(cart.read().quantities, kept | {"milk": 42})

    def test_quota_refuses_a_put_for_certain(self):
        self.dev.send("PUT", "/v1/buckets/small", {"quota": "1KiB"})
        with self.assertRaises(dynkv.RequestError) as refused:
            self.store.bucket("small").put("k", "v" * 2000)
        self.assertEqual((refused.exception.code, refused.exception.outcome), ("quota", "not_done"))
        self.assertEqual(self.store.buckets()["small"]["quota_bytes"], 1024)

    def test_session_recipe_keeps_edits_until_the_logout(self):
        self.dev.send("PUT", "/v1/buckets/logins", {"delete_wins": True})
        recipe = self.recipe("A sliding session with a logout")
        sessions, remember = recipe["sessions"], recipe["remember"]

        def end_after_a_request(token):
            self.assertEqual(recipe["session_of"](token)["user"], "ann")
            return sessions.read(token).expires_ms

        def visit():
            token = recipe["log_in"]("ann")
            expires_ms = sessions.read(token).expires_ms
            together(3, lambda number: remember(token, f"n{number}", 1))
            self.assertEqual(sessions.get(token), {"user": "ann", "n0": 1, "n1": 1, "n2": 1})
            self.assertEqual(sessions.read(token).expires_ms, expires_ms)
            until(lambda: end_after_a_request(token) > expires_ms, "a touch")

            def use(number):
                remember(token, "before", number)
                if number == 0:
                    recipe["log_out"](token)
                remember(token, "after", number)

            together(4, use)
            self.assertIsNone(recipe["session_of"](token))

        for _ in range(5):
            visit()

    def test_expiring_cart_recipe_slides(self):
        recipe = self.recipe("A cart that expires")
        cart = recipe["cart_of"]("dave")
        self.assertEqual(sum(cart.increment(item) for item in "aab"), 1 + 2 + 1)
        first = cart.read()
        self.assertAlmostEqual(first.ttl_s, recipe["MONTH_S"], delta=600)
        self.assertEqual(recipe["show"]("dave"), {"a": 2, "b": 1})
        until(
            lambda: recipe["show"]("dave") and cart.read().expires_ms > first.expires_ms,
            "a later expiry",
        )

    def test_counter_recipe_counts_each_addition_once(self):
        count = self.recipe("A counter")["count"]
        together(8, lambda _: [count("home") for _ in range(50)])
        self.assertEqual(self.store.bucket("views").counter("home").get(), 400)

    def test_rate_limit_recipe_refuses_beyond_its_limit(self):
        recipe = self.recipe("A rate limit")
        # This window outlasts the test, and the recipe's does not shorten it.
        recipe["limits"].counter("ann", window_s=3600).add(98)
        self.assertEqual([recipe["is_allowed"]("ann") for _ in range(3)], [True, True, False])
        self.assertTrue(recipe["is_allowed"]("bob"))
        self.assertLess(recipe["limits"].map("bob").read().ttl_s, 600)

    def test_update_recipe_hands_out_each_number_once(self):
        take = self.recipe("A value that is computed from the old one")["take"]
        counts = together(8, lambda _: [take("tea") for _ in range(50)])
        self.assertEqual(sorted(one for part in counts for one in part), list(range(400)))

    def test_touch_prolongs_only_what_exists(self):
        bucket = self.store.bucket("touched")
        bucket.put("k", 1, ttl_s=3600)
        self.assertEqual((bucket.touch("k", 7200), bucket.touch("none", 7200)), (True, False))
        self.assertAlmostEqual(bucket.read("k").ttl_s, 7200, delta=600)
        self.assertAlmostEqual(bucket.read("k", meta=True, touch_s=9000).ttl_s, 9000, delta=600)
        self.assertRaisesRegex(dynkv.RequestError, "has no ttl", bucket.touch, "k")
        self.assertRaisesRegex(ValueError, "touch_s", bucket.get, "k", touch_s=0)
        self.assertRaises(ValueError, bucket.map, "m", ttl_s=1, window_s=1)

    def test_change_tells_the_longer_life_that_holds(self):
        bucket = self.store.bucket("shortened")
        bucket.counter("k", ttl_s=86400).add()
        expires_ms = bucket.map("k").read().expires_ms
        self.assertIsNotNone(expires_ms)
        fields = bucket.map("k", ttl_s=60)
        fields.increment("value")
        self.assertEqual(fields.expires_ms, expires_ms)

        async def count():
            async with dynkv.aio.connect(self.dev.url, timeout_s=PATIENCE_S) as store:
                counter = store.bucket("shortened").counter("k", ttl_s=60)
                return await counter.add(), counter.expires_ms

        self.assertEqual(asyncio.run(count()), (3, expires_ms))

    def test_edit_keeps_a_touch_that_came_after_its_read(self):
        bucket = self.store.bucket("touched")
        for key, meta in (("plain", None), ("with metadata", {"by": "alice"})):
            bucket.put(key, {}, ttl_s=3600, meta=meta)
            with bucket.edit(key) as session:
                session["page"] = 1
                bucket.touch(key, 9000)
            self.assertAlmostEqual(bucket.read(key).ttl_s, 9000, delta=600)

    def test_counter_is_reset_watched_and_begins_anew(self):
        async def use():
            async with dynkv.aio.connect(self.dev.url, timeout_s=PATIENCE_S) as store:
                counter = store.bucket("counted").counter("c", ttl_s=3600)
                values = [await counter.add(5), await counter.add(-7), await counter.reset()]
                return [*values, await counter.get(), await counter.add()]

        self.assertEqual(asyncio.run(use()), [5, -2, None, 0, 1])
        bucket = self.store.bucket("counted")
        with bucket.watch("c") as watch:
            states = (event.fields for event in watch if event.kind == "change")
            timer = threading.Timer(PATIENCE_S, watch.close)
            timer.start()
            self.addCleanup(timer.cancel)
            first = next(it for it in states if it.count == 1)
            self.assertAlmostEqual(first.ttl_s, 3600, delta=600)
            bucket.touch("c", 9000)
            self.assertEqual(next(it for it in states if it.ttl_s > 7200).count, 1)
        short = bucket.counter("short", window_s=0.2)
        short.add(9)
        until(lambda: short.get() == 0, "the end of the window")
        # The time of the leader may be a moment behind that of the node which has answered.
        time.sleep(0.2)
        self.assertEqual(short.add(), 1)
        bucket.map("text").assign("value", "many")
        self.assertRaisesRegex(dynkv.Error, "no whole number", bucket.counter("text").get)

    def test_field_counts_beyond_a_thousand_increments(self):
        cart = self.store.bucket("busy").map("cart")
        together(4, lambda _: [cart.increment("n") for _ in range(275)])
        self.assertEqual(cart.read().quantities["n"], 1100)

    def test_lost_answer_of_an_addition_is_final(self):
        lossy = self.lossy(self.dev.url).bucket("retried").counter("once")
        with self.assertRaises(dynkv.RequestError) as lost:
            lossy.add(5)
        self.assertEqual((lost.exception.outcome, lossy.add(1)), ("unknown", 6))

    def test_cache_recipe_becomes_equal_to_the_bucket(self):
        follow = self.recipe("A cache that follows a watch")["follow"]
        bucket, cache = self.store.bucket("cached"), {"k/stale": 0}
        bucket.put_many({"k/old": 1, "other": 1})
        with bucket.watch("k/") as watch:
            follower = threading.Thread(target=follow, args=(watch, cache))
            follower.start()
            until(lambda: cache == {"k/old": 1}, "the listing")

            def write(writer):
                for _ in range(5):
                    bucket.update("k/shared", lambda old: old + 1, default=0)
                bucket.put(f"k/{writer}", writer)
                if writer % 2:
                    bucket.delete(f"k/{writer}")

            together(4, write)
            until(lambda: cache == {"k/old": 1, "k/shared": 20, "k/0": 0, "k/2": 2}, "the changes")
        until(lambda: not follower.is_alive(), "the end of the watch")

    def test_asyncio_recipe_adds_everything(self):
        add_to_cart = self.recipe("asyncio")["add_to_cart"]
        connect = dynkv.aio.connect

        async def shop():
            await asyncio.gather(*(add_to_cart("bob", ["tea", "jam"]) for _ in range(8)))
            return await add_to_cart("bob", [])

        with mock.patch("dynkv.aio.connect", lambda: connect(self.dev.url, timeout_s=PATIENCE_S)):
            self.assertEqual(asyncio.run(shop()), {"tea": 8, "jam": 8})

    def test_asyncio_edits_lists_and_watches(self):
        async def use():
            async with dynkv.aio.connect(self.dev.url, timeout_s=PATIENCE_S) as store:
                bucket = store.bucket("awaited")
                await bucket.put_many({f"k{number}": {} for number in range(40)})
                self.assertEqual(len([key async for key in bucket.keys("k")]), 40)
                with self.assertRaises(ZeroDivisionError):
                    async with bucket.edit("k0") as value:
                        value["failed"] = True
                        raise ZeroDivisionError
                async for event in bucket.watch("k0", skip_existing=True):
                    if event.kind == "synced":
                        async with bucket.edit("k0") as value:
                            value["n"] = 1
                    elif event.kind == "change" and event.value:
                        return event.value

        self.assertEqual(asyncio.run(asyncio.wait_for(use(), PATIENCE_S)), {"n": 1})

    def test_watch_continues_behind_a_cursor(self):
        bucket = self.store.bucket("resumed")
        with bucket.watch() as watch:
            synced = next(event for event in watch if event.kind == "synced")
        self.assertIsNone(synced.value)
        cursor = synced.cursor
        bucket.map(b"\xff").increment("n", 3)
        with bucket.watch(cursor=cursor) as watch:
            event = next(event for event in watch if event.kind in ("change", "reset"))
        self.assertEqual((event.key, event.fields.quantities), (b"\xff", {"n": 3}))
        self.assertRaisesRegex(dynkv.RequestError, "cursor", next, bucket.watch(cursor="wrong"))

    def test_values_expire_and_tell_their_time(self):
        bucket = self.store.bucket("expiring")
        self.dev.send("PUT", "/v1/buckets/expiring", {"ttl": "1h"})
        bucket.put("short", 1, ttl_s=0.2)
        bucket.put("default", 1)
        bucket.put("endless", 1, ttl_s=math.inf)
        bucket.put_many({"long": 1}, ttl_s=7200)
        for key in ("long", "endless"):
            bucket.update(key, lambda old: old + 1)
        until(lambda: bucket.get("short") is None, "the expiry")
        self.assertAlmostEqual(bucket.read("default").ttl_s, 3600, delta=600)
        self.assertAlmostEqual(bucket.read_many(["long"])["long"].ttl_s, 7200, delta=600)
        self.assertIsNone(bucket.read("endless").ttl_s)
        bucket.update("endless", abs, ttl_s=3600)
        self.assertAlmostEqual(bucket.read("endless").ttl_s, 3600, delta=600)
        for wrong in (0, -1, math.nan, "30m"):
            self.assertRaisesRegex(ValueError, "ttl_s", bucket.put, "k", 1, ttl_s=wrong)
        self.assertRaisesRegex(dynkv.RequestError, "100 years", bucket.put, "k", 1, ttl_s=1e12)

    def test_one_of_several_conditional_writers_wins(self):
        bucket = self.store.bucket("claimed")

        def claim(number):
            with contextlib.suppress(dynkv.ConditionError):
                return bucket.put("k", number, if_absent=True).tag

        [tag] = filter(None, together(4, claim))
        self.assertEqual(bucket.read("k").tag, tag)
        later = bucket.put("k", 9, if_tag=tag).tag
        self.assertRaises(dynkv.ConditionError, bucket.delete, "k", if_tag=tag)
        self.assertRaises(dynkv.ConditionError, bucket.put, "k", 1, if_tag=tag, meta={"a": "b"})
        self.assertTrue(bucket.delete("k", if_tag=later))

    def test_metadata_survives_changes(self):
        bucket = self.store.bucket("described")
        meta = {f"N {number}": "Zoë\n" for number in range(150)}
        bucket.put("k", {}, meta=meta)
        with bucket.edit("k") as value:
            value["n"] = 1
        bucket.update("k", len)
        read = bucket.read("k", meta=True)
        self.assertEqual((read.values, read.meta), ([1], meta))

    def test_edit_and_update_do_not_undo_a_delete(self):
        self.dev.send("PUT", "/v1/buckets/lww", {"conflict": "lww"})
        for bucket in (self.store.bucket("ordinary"), self.store.bucket("lww")):
            bucket.put("s", {})
            with self.assertRaises(KeyError), bucket.edit("s") as session:
                bucket.delete("s")
                session["seen"] = 2
            self.assertIsNone(bucket.get("s"))
            bucket.put("s", {})
            self.assertRaises(KeyError, bucket.update, "s", lambda _, one=bucket: one.delete("s"))
            self.assertIsNone(bucket.get("s"))

    def test_concurrent_delete_is_reported_and_can_win(self):
        plain, strict = self.store.bucket("raced"), self.store.bucket("raced", delete_wins=True)
        context = plain.put("k", 1).context
        plain.delete("k")
        plain.put("k", 2, context=context)
        self.assertTrue(plain.read("k").concurrent_delete)
        self.assertEqual((plain.get("k"), strict.get("k")), (2, None))
        self.assertEqual(strict.get_many(["k"]), {"k": None})
        self.assertEqual(strict.update("k", lambda old: old + 1, default=10), 11)
        self.assertEqual(strict.get("k"), 11)
        # A delete also wins over a value that it could not read yet.
        self.assertFalse(strict.delete("late"))
        plain.put("late", 1, blind=True)
        self.assertIsNone(strict.get("late"))

    def test_changes_report_a_concurrent_delete(self):
        bucket = self.store.bucket("raced", delete_wins=True)
        first = bucket.put("followed", 1, w=3).context
        bucket.put("followed", 2, w=3)

        async def follow():
            async with dynkv.aio.connect(self.dev.url, timeout_s=PATIENCE_S) as store:
                changes = store.bucket("raced", delete_wins=True).changes("followed")
                before = await anext(changes)
                bucket.delete("followed", context=first)
                return before, await asyncio.wait_for(anext(changes), PATIENCE_S)

        self.assertEqual(asyncio.run(follow()), (2, None))

    def test_winning_delete_needs_no_codec(self):
        bucket = self.store.bucket("undecoded", delete_wins=True)
        for name in ("one", "many"):
            bucket.map(f"{name}-map").add("x")
            self.store.bucket("undecoded", codec=dynkv.BYTES).put(f"{name}-bytes", b"\xff")
        self.assertTrue(bucket.delete("one-map") and bucket.delete("one-bytes"))
        bucket.delete_many(["many-map", "many-bytes"])
        self.assertEqual(list(bucket.keys()), [])

    def test_keys_come_in_order_and_in_pages(self):
        bucket = self.store.bucket("sorted")
        keys = [f"k{number:02}" for number in range(30)]
        bucket.put_many(dict.fromkeys(keys, 1))
        self.assertEqual(list(bucket.keys(ordered=True)), keys)
        self.assertEqual(list(bucket.keys(start="k10", before="k20")), keys[10:20])
        self.assertEqual(list(bucket.keys(ordered=True, after="k04", limit=3)), keys[5:8])
        self.assertEqual(list(bucket.keys(start="", limit=9)), keys[:9])
        self.assertEqual(list(bucket.keys(before=b"")), keys)
        with self.assertRaisesRegex(dynkv.RequestError, "range"):
            list(bucket.keys(start="b", before="a"))

    def test_update_does_not_erase_a_delete_that_it_has_not_seen(self):
        bucket = self.store.bucket("raced", delete_wins=True)
        first = bucket.put("slow", 1).context
        bucket.put("slow", 2)
        # A slow logout has read the first value, and arrives within the update of the second.
        with self.assertRaises(KeyError):
            bucket.update("slow", lambda _: bucket.delete("slow", context=first))
        self.assertIsNone(bucket.get("slow"))

    def test_maps_hold_members_values_and_quantities(self):
        bucket = self.store.bucket("maps")
        one = bucket.map("a/b é")
        one.change(add=["new"], assign={"size": 40, "note": {"a": None}}, increment={"size": 2})
        seen = one.read()
        self.assertEqual(seen.members, {"new", "size", "note"})
        self.assertEqual(seen.values, {"size": 40, "note": {"a": None}})
        self.assertEqual(seen.quantities, {"size": 42})
        one.add("new")
        one.change(clear=True, context=seen.context)
        self.assertEqual(one.read().members, {"new"})
        self.assertRaisesRegex(dynkv.Error, r"use map\(key\)", bucket.get, "a/b é")
        self.assertRaises(TypeError, one.change, remove="new")
        files = self.store.bucket("maps", codec=dynkv.BYTES).map("files")
        unseen = files.read().context
        files.assign("f", b"\xff")
        files.change(assign={"f": b""}, context=unseen)
        self.assertEqual(sorted(files.read().siblings("f")), [b"", b"\xff"])

    def test_change_takes_effect_once_through_two_gateways(self):
        cart = self.store.bucket("retried").map("cart")
        cart.add("tea")
        lossy = self.lossy(self.dev.url, meanwhile=lambda: cart.add("tea"))
        with mock.patch("time.time", return_value=0):
            lossy.bucket("retried").map("cart").change(remove=["tea"], increment={"milk": 2})
        read = cart.read()
        self.assertEqual((read.members, read.quantities), ({"tea", "milk"}, {"milk": 2}))

    def test_caller_repeats_an_unknown_change(self):
        lossy = self.lossy().bucket("retried").map("later")
        # The first failure is the last one.
        with mock.patch("dynkv._http._PAUSE_S", 9e9), self.assertRaises(dynkv.RequestError) as lost:
            lossy.change(add=["tea"], increment={"milk": 2})
        error, cart = lost.exception, self.store.bucket("retried").map("later")
        self.assertEqual(error.outcome, "unknown")
        cart.remove("tea")
        cart.change(add=["tea"], increment={"milk": 2}, put_id=error.put_id, context=error.context)
        read = cart.read()
        self.assertEqual((read.members, read.quantities), ({"milk"}, {"milk": 2}))

    def test_lost_answers_repeat_no_update_and_no_batch(self):
        bucket = self.store.bucket("retried")
        self.lossy(self.dev.url).bucket("retried").update("n", lambda old: old + 1, default=0)
        self.assertEqual(bucket.get("n"), 1)
        lossy = self.lossy(self.dev.url, meanwhile=lambda: bucket.put("a", "later"))
        lossy.bucket("retried").put_many({"a": 1, "b": 2})
        self.assertEqual(bucket.get_many(["a", "b"]), {"a": "later", "b": 2})

    def test_batch_names_its_failures_and_does_the_rest(self):
        bucket = self.store.bucket("batched", codec=dynkv.BYTES)
        bucket.put("taken", b"old")
        in_parts = mock.patch("dynkv._batch._OPERATIONS_MAX", 2)
        with in_parts, self.assertRaises(dynkv.BatchError) as caught:
            bucket.put_many({"a": b"\xff", "taken": b"", b"\xfe": b"", "..": b"."}, if_absent=True)
        self.assertEqual(list(caught.exception.errors), ["taken"])
        self.assertIsInstance(caught.exception.errors["taken"], dynkv.ConditionError)
        bucket.put_many({"taken": b"new"}, if_tags={"taken": bucket.read("taken").tag})
        bucket.delete_many(["..", "absent"])
        found = bucket.get_many(["a", "taken", b"\xfe", ".."])
        self.assertEqual(found, {"a": b"\xff", "taken": b"new", b"\xfe": b"", "..": None})

    def test_context_beyond_the_head_of_a_request_is_accepted(self):
        self.dev.send("PUT", "/v1/buckets/tallied", {"delete_wins": True})
        bucket = self.store.bucket("tallied", delete_wins=True)
        names = [f"{number:0256}" for number in range(1000)]
        for first in range(0, len(names), 50):
            edits = [
                {"op": "increment", "field": name, "amount": amount}
                for name in names[first : first + 50]
                for amount in (3 << 40, -1 << 40)
            ]
            path = "/v1/map/tallied/k?timeout=60s"
            self.dev.send("POST", path, {"edits": edits, "without_id": True})
        counts = bucket.map("k")
        counts.assign(names[0], 5)
        counts.remove(names[1])
        self.assertEqual(len(counts.read().members), 999)
        self.assertTrue(bucket.delete("k"))
        context = bucket.read("k").context
        self.assertGreater(len(context), 64 << 10)
        bucket.put("k", "plain", context=context)
        self.assertEqual(bucket.get("k"), "plain")

    def test_buckets_are_listed_emptied_and_dropped(self):
        bucket, counts = self.store.bucket("doomed"), []
        self.dev.send("PUT", "/v1/buckets/doomed", {"r": 3})
        bucket.put_many({"a/1": 1, "a/2": 2, "b": 3})
        self.assertEqual(self.store.buckets()["doomed"]["r"], 3)
        self.assertRaisesRegex(ValueError, "confirm", bucket.empty, confirm="other")
        self.assertRaisesRegex(dynkv.RequestError, "prefix", bucket.empty, "", confirm="doomed")
        self.assertEqual(bucket.empty("a/", confirm="doomed", progress=counts.append), 2)
        self.assertEqual((counts[-1], list(bucket.keys())), (2, ["b"]))
        self.assertEqual(bucket.empty(confirm="doomed", drop=True), 1)
        self.assertNotEqual(self.store.buckets().get("doomed", {}).get("r"), 3)


if __name__ == "__main__":
    unittest.main()

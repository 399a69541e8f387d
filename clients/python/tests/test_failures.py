"""Refused writes, broken streams and cancelled tasks, against gateways that answer as told."""

import asyncio
import json
import threading
import unittest
from unittest import mock

import test_connections
import test_transport
from support import PATIENCE_S, dynkv, until
from test_connections import HEAD, Cut, whole
from test_transport import STORED

import dynkv.aio  # isort: skip

TAGGED = {"context": "c1", "siblings": [{"value": "[1]"}], "tag": "1" * 32}
EVENTS = HEAD + b"\r\n"


def change(key, cursor):
    data = json.dumps(TAGGED | {"key": key})
    return f"event: change\nid: {cursor}\ndata: {data}\n\n".encode()


def refusal(status, detail, outcome="not_done", **more):
    return status, {"status": status, "code": "x", "outcome": outcome, "detail": detail} | more


def has_no_threads():
    return not any(thread.name.startswith("dynkv") for thread in threading.enumerate())


class Writes(unittest.TestCase):
    gateway = test_transport.Repetition.gateway
    bucket = test_transport.Repetition.bucket

    def update(self, gateway):
        self.bucket(gateway.url).update("k", lambda value: [*value, 2])

    def test_update_drops_no_expiry_and_hides_no_refusal(self):
        invalid = refusal(400, "no", code="invalid")
        expiring = TAGGED | {"siblings": [{"value": "[1]", "expires_ms": 10**12}]}
        for ttl_s, *answers in (
            (1, (200, TAGGED), invalid),
            (None, (200, expiring), invalid),
            (None, (200, TAGGED), invalid),
            (None, (200, TAGGED), refusal(400, "no", code="context")),
        ):
            gateway = self.gateway(*answers, (200, STORED))
            with self.assertRaises(dynkv.RequestError):
                self.bucket(gateway.url).update("k", list, ttl_s=ttl_s)
            self.assertEqual(len(gateway.requests), len(answers))
            if answers[0][1] is expiring:
                self.assertIn(f"expires_ms={10**12}", gateway.requests[-1][1])
                self.assertIn("ttl=keep", gateway.requests[-1][1])

    def test_update_that_may_have_passed_is_not_applied_again(self):
        gateway = self.gateway((200, TAGGED), None, refusal(412, "changed", "unknown"))
        with self.assertRaises(dynkv.ConditionError) as caught:
            self.update(gateway)
        self.assertEqual((caught.exception.outcome, len(gateway.requests)), ("unknown", 3))

    def test_update_gives_up_after_its_conflicts_and_its_time(self):
        gateway = self.gateway(*[(200, TAGGED), refusal(412, "changed")] * 3)
        few = mock.patch("dynkv._bucket._CONFLICTS_MIN", 3)
        late = mock.patch("dynkv._bucket.time", **{"monotonic.side_effect": [0, 99]})
        with few, late, self.assertRaises(dynkv.ConditionError) as caught:
            self.update(gateway)
        self.assertEqual((caught.exception.outcome, gateway.answers), ("not_done", []))

    def test_batch_repeats_only_what_has_failed(self):
        _, late = refusal(504, "late", "unknown", context="c1")
        gateway = self.gateway((200, {"error": late}), (200, STORED))
        self.bucket(gateway.url).put_many({"k": 1})
        first, second = (json.loads(request[3]) for request in gateway.requests)
        self.assertEqual((second["idempotency_key"], second["context"]), (first["put_id"], "c1"))

    def test_batch_without_an_answer_is_unknown(self):
        gateway = self.gateway(None, refusal(401, "expired"))
        with self.assertRaises(dynkv.BatchError) as caught:
            self.bucket(gateway.url).put_many({str(number): 1 for number in range(1001)})
        outcomes = [error.outcome for error in caught.exception.errors.values()]
        self.assertEqual(outcomes, ["unknown"] * 1000 + ["not_done"])


class Streams(unittest.TestCase):
    gateway = test_connections.Connections.gateway
    bucket = test_connections.Connections.bucket

    def silent(self):
        """A gateway that sends one event, and keeps the connection open."""
        return self.gateway(EVENTS + change("a", "1"))

    def test_watch_reconnects_behind_its_last_whole_event(self):
        broken = Cut(EVENTS + b":\n\n" + change("a", "1") + change("b", "2")[:-1])
        busy = whole(b"", b"HTTP/1.1 503 Busy\r\n")
        problem = json.dumps(refusal(403, "expired")[1]).encode()
        last = EVENTS + change("b", "2") + b"event: problem\ndata: %s\n\n" % problem
        watch = self.bucket(self.gateway(broken, Cut(), busy, last)).watch()
        self.assertEqual([next(watch).key, next(watch).key], ["a", "b"])
        self.assertRaisesRegex(dynkv.RequestError, "expired", next, watch)
        cursors = [request.headers["Last-Event-ID"] for request in self.server.connections]
        self.assertEqual(cursors, [None, "1", "1", "1"])

    def test_cursor_of_1000_nodes_travels_in_the_body(self):
        cursor = "A" * 108_028
        with self.bucket(self.gateway(EVENTS + change("a", cursor))).watch() as watch:
            self.assertEqual(next(watch).cursor, cursor)
        gateway = test_transport.Repetition.gateway(self, refusal(403, "expired"))
        watch = self.bucket(gateway.url).watch(cursor=cursor)
        self.assertRaisesRegex(dynkv.RequestError, "expired", next, watch)
        [(method, path, headers, body)] = gateway.requests
        self.assertEqual((method, path, body), ("POST", "/v1/watch/b", cursor.encode()))
        self.assertNotIn("Last-Event-ID", headers)

    def test_watch_that_never_began_is_an_error(self):
        watch = self.bucket(self.gateway(), timeout_s=0.1).watch()
        self.assertRaises(dynkv.RequestError, next, watch)

    def test_emptying_without_its_last_line_is_incomplete(self):
        for lines in (b'{"deleted":1}\n', b'{"deleted":1,"complete":false,"reason":"n2"}\n'):
            bucket = self.bucket(self.gateway(whole(lines)))
            self.assertRaises(dynkv.IncompleteError, bucket.empty, confirm="b")

    def test_close_wakes_the_thread_of_a_watch(self):
        watch, keys = self.bucket(self.silent(), timeout_s=4 * PATIENCE_S).watch(), []
        reader = threading.Thread(target=lambda: keys.extend(e.key for e in watch), daemon=True)
        reader.start()
        until(lambda: keys, "the event")
        watch.close()
        until(lambda: not reader.is_alive(), "the end of the thread")

    def test_child_does_not_cut_the_watch_of_its_parent(self):
        url = self.gateway(EVENTS + change("a", "1"), EVENTS + change("reconnected", "2"))
        with self.bucket(url).watch() as watch:
            next(watch)
            self.assertTrue(test_connections.holds_in_child(lambda: watch.close() is None))
            self.server.connections[0].wfile.write(change("b", "2"))
            self.assertEqual(next(watch).key, "b")

    def test_streams_end_their_connections(self):
        async def cancel(stream):
            first = asyncio.Event()

            async def consume():
                async for _ in stream:
                    first.set()

            task = asyncio.create_task(consume())
            await first.wait()
            self.assertTrue(has_no_threads())
            task.cancel()

        async def leave(stream):
            async for _ in stream:
                break

        def has_no_readers():
            return all(handler.rfile.closed for handler in self.server.connections)

        async def check(end, url, begin):
            async with dynkv.aio.connect(url, timeout_s=4 * PATIENCE_S) as store:
                await end(begin(store.bucket("b")))
                await asyncio.to_thread(until, has_no_readers, "the end of the connection")

        for end in (cancel, leave):
            for answers in (
                [EVENTS + change("a", "1")],
                [EVENTS + change("a", "1") * 100],
                # The gateway fails from then on.
                [Cut(EVENTS + change("a", "1"))],
            ):
                asyncio.run(check(end, self.gateway(*answers), lambda bucket: bucket.watch()))
        url = self.gateway(whole(b"1"), b"")
        asyncio.run(check(cancel, url, lambda bucket: bucket.changes("k")))

    def test_asyncio_has_all_methods(self):
        def names(thing):
            return {name for name in dir(thing) if not name.startswith("_")}

        things = [
            (store, store.bucket("b"), store.bucket("b").map("k"), store.bucket("b").counter("k"))
            for store in (dynkv.connect(), dynkv.aio.connect())
        ]
        self.assertEqual(*([names(thing) for thing in row] for row in things))


if __name__ == "__main__":
    unittest.main()

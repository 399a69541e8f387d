"""Cancelled and failed asyncio calls, against gateways that answer as told."""

import asyncio
import contextlib
import socket
import threading
import unittest

import test_transport
from support import PATIENCE_S, dynkv, until
from test_failures import TAGGED, has_no_threads, refusal
from test_transport import STORED

import dynkv.aio  # isort: skip

BUSY = refusal(503, "busy")
MAP = {"context": "c1", "fields": {}, "next_id": "1" * 32}


async def edit(bucket):
    async with bucket.edit("k") as value:
        value.append(2)


# Each call, with the answers that lead it to its write.
CALLS = {
    "get": (lambda bucket: bucket.get("k"), []),
    "put": (lambda bucket: bucket.put("k", 1), []),
    "put with metadata": (lambda bucket: bucket.put("k", 1, meta={"a": "b"}), []),
    "delete": (lambda bucket: bucket.delete("k"), []),
    "put_many": (lambda bucket: bucket.put_many({str(key): 1 for key in range(1001)}), []),
    "delete_many": (lambda bucket: bucket.delete_many(["k"]), []),
    "empty": (lambda bucket: bucket.empty(confirm="b"), []),
    "update": (lambda bucket: bucket.update("k", list), [(200, TAGGED)]),
    "edit": (edit, [(200, TAGGED), (300, TAGGED)]),
    "increment": (lambda bucket: bucket.map("k").increment("f"), [(200, MAP)]),
}


def cancel(url, call, is_time, then=lambda: None):
    """Cancels `call` once `is_time()`, and returns when no thread of it is left."""

    async def run():
        async with dynkv.aio.connect(url, timeout_s=4 * PATIENCE_S) as store:
            task = asyncio.create_task(call(store.bucket("b")))
            await asyncio.to_thread(until, is_time, "the moment to cancel")
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
            assert task.cancelled()

    asyncio.run(run())
    then()
    until(has_no_threads, "the end of the thread")


class Held(list):
    """Answers, of which the one behind `before` is held back until `release` is set."""

    def __init__(self, before):
        super().__init__([*before, BUSY, (200, STORED)])
        self.reached, self.release = threading.Event(), threading.Event()

    def pop(self, index):
        if self[index] is BUSY:
            self.reached.set()
            self.release.wait(PATIENCE_S)
        return super().pop(index)


class Cancelled(unittest.TestCase):
    gateway = test_transport.Repetition.gateway

    def test_no_call_begins_another_attempt(self):
        for name, (call, before) in CALLS.items():
            with self.subTest(name):
                gateway = self.gateway()
                # Clients hang up on purpose.
                gateway.handle_error = lambda *_: None
                gateway.answers = held = Held(before)
                cancel(gateway.url, call, held.reached.is_set, held.release.set)
                self.assertEqual(len(gateway.requests), len(before) + 1)

    def test_update_does_not_write_what_its_function_returns_later(self):
        gateway = self.gateway((200, TAGGED), (200, STORED))
        called, release = threading.Event(), threading.Event()

        def change(value):
            called.set()
            release.wait(PATIENCE_S)
            return value

        cancel(gateway.url, lambda bucket: bucket.update("k", change), called.is_set, release.set)
        self.assertEqual(len(gateway.requests), 1)

    def test_request_that_is_stuck_on_its_way_never_arrives(self):
        with socket.socket() as listener:
            # The rest of the request waits in the system of the client, as during a cut.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
            listener.bind(("127.0.0.1", 0))
            listener.listen()
            listener.settimeout(PATIENCE_S)
            accepted = []

            def body_has_begun():
                accepted.append(listener.accept()[0])
                self.addCleanup(accepted[0].close)
                accepted[0].settimeout(PATIENCE_S)
                # The first write of a store asks for the time.
                self.assertIn(b"GET /livez", accepted[0].recv(512))
                accepted[0].sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                return until(lambda: b"xxx" in accepted[0].recv(512), "the body")

            url = f"127.0.0.1:{listener.getsockname()[1]}"
            cancel(url, lambda bucket: bucket.put("k", "x" * 30_000 + "end"), body_has_begun)
            rest = b""
            with contextlib.suppress(ConnectionResetError):
                while part := accepted[0].recv(65536):
                    rest += part
            self.assertFalse(b"end" in rest)


class Failed(unittest.TestCase):
    gateway = test_transport.Repetition.gateway

    def finish(self, answer, call, **options):
        async def run():
            async with dynkv.aio.connect(self.gateway(answer).url) as store:
                await asyncio.wait_for(call(store.bucket("b", **options)), PATIENCE_S)

        asyncio.run(run())

    def test_stop_iteration_of_a_function_ends_the_call(self):
        siblings = TAGGED | {"siblings": TAGGED["siblings"] * 2}

        def exhausted(_):
            return next(iter([]))

        for answer, call in (
            ((200, TAGGED), lambda bucket: bucket.update("k", exhausted)),
            ((300, siblings), lambda bucket: bucket.get("k")),
            ((300, siblings), lambda bucket: anext(bucket.changes("k"))),
        ):
            with self.assertRaises(RuntimeError) as caught:
                self.finish(answer, call, merge=exhausted)
            self.assertIsInstance(caught.exception.__cause__, StopIteration)

    def test_any_exception_of_a_function_ends_a_stream(self):
        class Abort(BaseException):
            pass

        def abort(_):
            raise Abort

        siblings = TAGGED | {"siblings": TAGGED["siblings"] * 2}
        with self.assertRaises(Abort):
            self.finish((300, siblings), lambda bucket: anext(bucket.changes("k")), merge=abort)


if __name__ == "__main__":
    unittest.main()

"""HTTP, TLS and time limits of both clients, and the sharing of an event loop."""

import asyncio
import gc
import inspect
import os
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from pathlib import Path
from unittest import mock

import test_connections
import test_delivery
import test_transport
from support import PATIENCE_S, dynkv, together, until
from test_connections import HEAD, LIST, Cut, whole
from test_failures import TAGGED, has_no_threads
from test_store import binary

import dynkv.aio  # isort: skip
from dynkv._connections import Pool, has_ended  # isort: skip
from dynkv._http import Request  # isort: skip
from dynkv._reader import Reader  # isort: skip

CHUNKED = HEAD + b"Transfer-Encoding: chunked\r\n\r\n2\r\nva\r\n3\r\nlue\r\n0\r\nA: b\r\n\r\n"
HINTS = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"
FOLDED = HEAD + b"Via: a,\r\n b,\r\n\tc\r\n"
STORED = whole(b'{"context":"c","possible_duplicate":false}')
TOO_LARGE = whole(b'{"code":"too_large","outcome":"not_done"}', b"HTTP/1.1 413 Large\r\n")
# More than the buffers of a connection hold.
HUGE = bytes(16 << 20)


class Awaited:
    """Lets a blocking test use an object of `dynkv.aio`. Each call gets a new event loop."""

    def __init__(self, inner):
        self._inner = inner

    def __getattr__(self, name):
        async def collect(items):
            return [item async for item in items]

        def call(*args, **kwargs):
            result = getattr(self._inner, name)(*args, **kwargs)
            if inspect.isasyncgen(result):
                return (item for _ in [0] for item in asyncio.run(collect(result)))
            return asyncio.run(result) if inspect.iscoroutine(result) else Awaited(result)

        return call


def awaited_bucket(test, *urls, codec=dynkv.JSON, **options):
    store = dynkv.aio.connect(*urls, **options)
    test.addCleanup(store.close)
    return Awaited(store.bucket("b", codec=codec))


class Wire(unittest.TestCase):
    gateway = test_connections.Connections.gateway
    bucket = test_connections.Connections.bucket

    def secure(self, *answers):
        """The URL of a gateway with TLS, and a context that trusts it."""
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        for words in ("ca --cluster t --dir ca", "node n --ca ca --out . --host localhost"):
            command = [os.path.abspath(binary()), "cert", *words.split()]
            subprocess.run(command, cwd=folder.name, check=True, capture_output=True)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(f"{folder.name}/n.pem", f"{folder.name}/n.key")
        port = self.gateway(*answers).split(":")[1]
        server, accept = self.server, self.server.get_request

        def accept_securely():
            accepted, peer = accept()
            return context.wrap_socket(accepted, server_side=True), peer

        server.get_request = accept_securely
        self.ca_file = f"{folder.name}/ca.pem"
        return f"https://localhost:{port}", ssl.create_default_context(cafile=self.ca_file)

    def test_all_framings_carry_a_value(self):
        closing = whole(b"value", HEAD + b"Connection: close\r\n")
        old = whole(b"value", b"HTTP/1.0 200 OK\r\n")
        kept = [whole(b"value"), CHUNKED, HINTS + whole(b"value"), whole(b"value", FOLDED)]
        for answer in [*kept, closing, old, Cut(HEAD + b"\r\nvalue")]:
            bucket = self.bucket(self.gateway(answer, answer))
            self.assertEqual([bucket.get("k"), bucket.get("k")], [b"value"] * 2)
            self.assertEqual(len(set(self.server.connections)), 1 if answer in kept else 2, answer)

    def test_bytes_behind_an_answer_reach_no_other_call(self):
        for more in (whole(b"stray", b"HTTP/1.1 408 Late\r\n"), b"HTTP/1.1 2"):
            bucket = self.bucket(self.gateway(whole(b"1") + more, whole(b"2")))
            self.assertEqual([bucket.get("k"), bucket.get("k")], [b"1", b"2"])
            self.assertIsNot(*self.server.connections)

    @unittest.skipUnless(hasattr(socket, "TCP_CORK"), "only Linux can join records in one packet")
    def test_record_behind_an_answer_reaches_no_other_call(self):
        def two_records_in_one_packet():
            accepted = self.server.connections[0].connection
            accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
            accepted.sendall(whole(b"1"))
            return whole(b"stray")

        url, trust = self.secure(two_records_in_one_packet, whole(b"2"))
        bucket = self.bucket(url, tls=trust, timeout_s=PATIENCE_S)
        self.assertEqual([bucket.get("k"), bucket.get("k")], [b"1", b"2"])

    def test_broken_answer_is_repeated(self):
        upgrade = b"HTTP/1.1 101 Go\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"
        endless = HEAD + b"a: " + b"b" * (2 << 20)
        short = Cut(HEAD + b"Content-Length : 3\r\n\r\nab")
        for broken in (b"SSH-2.0\r\n", upgrade, endless, Cut(HINTS), Cut(CHUNKED[:-2]), short):
            url = self.gateway(broken, whole(b"v"))
            self.assertEqual(self.bucket(url, url, timeout_s=4 * PATIENCE_S).get("k"), b"v")

    def with_idle_connections(self, count, answer):
        """A bucket and its idle connections, each of which has carried `answer`."""
        all_arrived = threading.Barrier(count, timeout=PATIENCE_S)

        def when_all_have_arrived():
            all_arrived.wait()
            return answer

        url = self.gateway(*[when_all_have_arrived] * count)
        bucket = self.bucket(url, timeout_s=PATIENCE_S)
        with mock.patch.object(Pool, "keep", autospec=True, side_effect=Pool.keep) as keep:
            together(count, lambda _: bucket.get("k"))
        return bucket, [call.args[1] for call in keep.call_args_list]

    def test_closed_idle_connections_cost_no_attempt(self):
        bucket, idle = self.with_idle_connections(20, Cut(whole(b"v")))
        until(lambda: all(map(has_ended, idle)), "the end of the connections")
        self.server.answers.append(STORED)
        bucket.put("k", b"v")
        self.assertIn("Dynkv-Put-Id", self.server.connections[-1].headers)

    def test_forgotten_idle_connections_cost_one_attempt(self):
        bucket, _ = self.with_idle_connections(5, whole(b"v"))
        old = list(self.server.connections)
        self.server.answers += [Cut(), whole(b"new")]
        self.assertEqual(bucket.get("k"), b"new")
        self.assertNotIn(self.server.connections[-1], old)

    def answering_early(self, answer):
        """Lets gateways send `answer` to a put without reading its body, and hang up."""

        def do_put(handler):
            handler.wfile.write(answer)
            handler.close_connection = True

        return mock.patch.object(test_connections.Handler, "do_PUT", do_put)

    def test_refusal_of_an_unsent_value_is_read(self):
        for url, trust in ((self.gateway(), None), self.secure()):
            bucket = self.bucket(url, tls=trust, timeout_s=PATIENCE_S)
            with self.answering_early(TOO_LARGE), self.assertRaises(dynkv.RequestError) as caught:
                bucket.put("k", HUGE)
            self.assertEqual((caught.exception.status, caught.exception.outcome), (413, "not_done"))

    def test_partly_sent_write_stays_unknown(self):
        for answer in (b"", STORED, TOO_LARGE[:-1]):
            bucket = self.bucket(self.gateway(whole(b"v")), timeout_s=1.0)
            bucket.get("k")
            self.server.shutdown()
            self.server.socket.close()
            with self.answering_early(answer), self.assertRaises(dynkv.RequestError) as caught:
                bucket.put("k", HUGE)
            self.assertEqual(caught.exception.outcome, "unknown")

    def test_silent_gateway_times_out(self):
        with self.assertRaisesRegex(dynkv.RequestError, "timed out") as caught:
            self.bucket(self.gateway(*[b""] * 9), timeout_s=0.2).counter("k").get()
        self.assertEqual(caught.exception.outcome, "not_done")

    def test_codec_may_return_a_buffer(self):
        body = memoryview(b"abcd").cast("H")
        encoded = Request("PUT", "/", body=body).encode("", "", 1.0)
        self.assertTrue(encoded.endswith(b"Length: 4\r\n\r\nabcd"))

    def test_blocked_loop_keeps_an_answer_that_has_arrived(self):
        value = b"v" * 100_000

        async def get(server):
            store = dynkv.aio.connect(f"127.0.0.1:{server.getsockname()[1]}", timeout_s=1.0)
            self.addCleanup(store.close)
            loop = asyncio.get_running_loop()
            call = asyncio.create_task(store.bucket("b", codec=dynkv.BYTES).get("k"))
            with (await loop.sock_accept(server))[0] as accepted:
                await loop.sock_recv(accepted, 1000)
                await loop.sock_sendall(accepted, whole(value)[:-1])
                time.sleep(1.0)  # noqa: ASYNC251 (the point of the test)
                await asyncio.sleep(0.01)
                await loop.sock_sendall(accepted, b"v")
                return await call

        with socket.create_server(("127.0.0.1", 0)) as server:
            server.setblocking(False)
            self.assertEqual(asyncio.run(get(server)), value)

    def test_line_break_in_a_header_is_refused(self):
        url = self.gateway()
        self.assertRaisesRegex(ValueError, "Authorization", self.bucket, url, token="a\nA: b")
        self.assertRaises(ValueError, self.bucket(url).put, "k", b"", context="c\r\nA: b")
        self.assertEqual(self.server.connections, [])

    def test_tls_carries_large_values_and_lists(self):
        large = os.urandom(3 << 20)
        url, trust = self.secure(STORED, whole(large), whole(LIST), Cut(HEAD + b"\r\nv"))
        bucket = self.bucket(url, tls=trust, timeout_s=PATIENCE_S)
        self.assertEqual(bucket.put("k", large).context, "c")
        self.assertTrue(bucket.get("k") == large)
        self.assertEqual((list(bucket.keys()), bucket.get("k")), (["a", "b"], b"v"))
        self.assertEqual(len(set(self.server.connections)), 1)

    def test_line_may_arrive_in_many_pieces(self):
        long = "k" * (1 << 20)
        url = self.gateway(whole(f'{{"key":"{long}"}}\n'.encode() * 2 + LIST))
        self.assertTrue(list(self.bucket(url).keys()) == [long, long, "a", "b"])

    def test_address_without_a_scheme_uses_the_given_tls(self):
        url, trust = self.secure(whole(b"v"))
        self.assertEqual(self.bucket(url.removeprefix("https://"), tls=trust).get("k"), b"v")

    def test_token_makes_an_address_without_a_scheme_https(self):
        url, _ = self.secure()
        bucket = self.bucket(url.removeprefix("https://"), token="secret")
        self.assertRaisesRegex(dynkv.RequestError, f"{url} has a certificate", bucket.get, "k")

    def test_plain_http_is_refused_with_tls(self):
        tls = ssl.create_default_context()
        with self.assertRaisesRegex(ValueError, "would not use the given tls"):
            self.bucket("https://localhost", "http://localhost", tls=tls)
        self.bucket(tls=tls)

    def test_token_in_clear_text_stays_on_this_host(self):
        # Making a store sends nothing.
        for host in ("db1.example", "192.0.2.1", "[2001:db8::1]", "localhost.example"):
            with self.assertRaisesRegex(ValueError, "token in clear text"):
                self.bucket("http://localhost", f"HTTP://{host}:7480", token="secret")
            self.bucket(f"http://{host}:7480", token="")
        self.bucket("http://localhost", "http://127.0.0.2", "http://[::1]", token="secret")

    @mock.patch("dynkv._fork._WAIT_MAX_S", PATIENCE_S)
    def test_fork_waits_for_a_step_of_a_handshake(self):
        url, trust = self.secure(whole(b"v"))
        wrap_bio, has_begun = trust.wrap_bio, threading.Event()
        lock_of_openssl = threading.Lock()

        def slowly(*args, **kwargs):
            with lock_of_openssl:
                has_begun.set()
                time.sleep(0.1)
            return wrap_bio(*args, **kwargs)

        trust.wrap_bio = slowly
        bucket = self.bucket(url, tls=trust, timeout_s=PATIENCE_S)
        call = threading.Thread(target=bucket.get, args=["k"])
        call.start()
        self.addCleanup(call.join)
        self.assertTrue(has_begun.wait(PATIENCE_S))
        self.assertTrue(test_connections.holds_in_child(lambda: not lock_of_openssl.locked()))

    def test_tls_checks_the_authority_and_the_name(self):
        url, trust = self.secure()
        for bucket in (self.bucket(url), self.bucket(url.replace("localhost", "127.1"), tls=trust)):
            self.assertRaisesRegex(dynkv.RequestError, "not trusted", bucket.get, "k")


class AwaitedWire(Wire):
    def bucket(self, *urls, **options):
        return awaited_bucket(self, *urls, codec=dynkv.BYTES, **options)

    _shared = test_connections.Connections
    test_part_of_an_answer_is_no_value = _shared.test_part_of_an_answer_is_no_value
    test_part_of_a_list_is_an_error = _shared.test_part_of_a_list_is_an_error
    test_list_asks_the_next_gateway = _shared.test_list_asks_the_next_gateway


class AwaitedRepetition(test_transport.Repetition):
    bucket = awaited_bucket
    _shared = test_delivery.Delivery
    test_change_is_never_sent_again = _shared.test_change_without_an_id_is_never_sent_again
    test_vain_addition_is_repeated = _shared.test_addition_that_had_no_effect_is_sent_again


class Parser(unittest.TestCase):
    def test_answer_may_arrive_byte_by_byte(self):
        reader = Reader()
        for byte in HINTS + CHUNKED:
            self.assertFalse(reader.is_whole)
            reader.feed(bytes([byte]))
        answer = reader.take_answer()
        self.assertEqual((reader.is_whole, answer.status, answer.body), (True, 200, b"value"))
        self.assertEqual(answer.headers()[b"dynkv-context"], "c")

    def test_exception_of_a_signal_handler_stays_itself(self):
        def interrupt(*_):
            raise KeyboardInterrupt

        self.addCleanup(signal.signal, signal.SIGVTALRM, signal.signal(signal.SIGVTALRM, interrupt))
        # Python would ignore the exception in a finalizer of the garbage that other tests leave.
        gc.disable()
        self.addCleanup(gc.enable)
        answers = whole(b"v") * 1000
        for _ in range(10):
            reader = Reader()
            with self.assertRaises(KeyboardInterrupt):
                signal.setitimer(signal.ITIMER_VIRTUAL, 0.001)
                for _ in range(100_000):
                    reader.feed(answers)

    def test_json_has_all_its_forms(self):
        for data in (b"[1]", b" [1]\n", b"\xef\xbb\xbf[1]", "[1]".encode("utf-16-le"), "[1]"):
            self.assertEqual(dynkv.JSON.decode(data), [1])
        self.assertEqual(dynkv.JSON.decode("12".encode("utf-16-le")), 12)
        for data in (b"", b"[1]x", b"[1]\x0c", b"\xff"):
            self.assertRaises(ValueError, dynkv.JSON.decode, data)

    def test_missing_parser_is_named(self):
        program = "import sys; sys.modules['httptools'] = None; import dynkv"
        sources = Path(dynkv.__file__).parents[1]
        command = [sys.executable, "-B", "-c", program]
        done = subprocess.run(command, cwd=sources, capture_output=True, text=True, check=False)
        self.assertIn("pip install httptools", done.stderr)


class Loop(unittest.TestCase):
    gateway = test_connections.Connections.gateway

    def test_burst_needs_no_thread_and_few_connections(self):
        async def burst():
            async with dynkv.aio.connect(url, timeout_s=PATIENCE_S) as store:
                values = await asyncio.gather(*(store.bucket("b").get("k") for _ in range(100)))
                return values, set(threading.enumerate()) - before

        url, before = self.gateway(*[whole(b"1")] * 100), set(threading.enumerate())
        self.server.socket.listen(128)
        values, threads = asyncio.run(burst())
        self.assertEqual(values, [1] * 100)
        self.assertEqual([one for one in threads if "process_request" not in one.name], [])
        self.assertLessEqual(len(set(self.server.connections)), 32)

    def test_functions_of_the_application_may_block(self):
        siblings = TAGGED | {"siblings": TAGGED["siblings"] * 2}
        answers = (300, siblings), (200, siblings), (200, test_transport.STORED)
        gateway = test_transport.Repetition.gateway(self, *answers)

        async def use():
            def wait_for_the_loop(value):
                waiting = asyncio.run_coroutine_threadsafe(asyncio.sleep(0, [value]), loop)
                return waiting.result(PATIENCE_S)

            loop = asyncio.get_running_loop()
            async with dynkv.aio.connect(gateway.url) as store:
                bucket = store.bucket("b", merge=lambda many: wait_for_the_loop(len(many)))
                return await bucket.get("k"), await bucket.update("k", wait_for_the_loop)

        self.assertEqual(asyncio.run(use()), ([2], [[2]]))
        until(has_no_threads, "the end of the threads")

    def test_coroutine_functions_are_refused(self):
        async def callback(_):
            pass

        bucket = awaited_bucket(self, self.gateway())
        for call in (
            lambda: dynkv.aio.connect().bucket("b", merge=callback),
            lambda: bucket.update("k", callback),
            lambda: bucket.empty(confirm="b", progress=callback),
        ):
            self.assertRaisesRegex(TypeError, "ordinary function", call)
        self.assertEqual(self.server.connections, [])

    def test_child_runs_functions_in_its_own_threads(self):
        gateway = test_transport.Repetition.gateway(
            self, *[(200, TAGGED), (200, test_transport.STORED)] * 2
        )
        bucket = awaited_bucket(self, gateway.url)
        self.assertEqual(bucket.update("k", len), 1)
        self.assertTrue(test_connections.holds_in_child(lambda: bucket.update("k", len) == 1))

    def test_blocking_list_outlives_an_event_loop(self):
        async def first():
            return next(keys)

        keys = test_connections.Connections.bucket(self, self.gateway(whole(LIST))).keys()
        self.assertEqual([asyncio.run(first()), *keys], ["a", "b"])

    def test_blocking_update_passes_on_stop_iteration(self):
        gateway = test_transport.Repetition.gateway(self, (200, TAGGED))
        bucket = test_transport.Repetition.bucket(self, gateway.url)
        self.assertRaises(StopIteration, bucket.update, "k", lambda _: next(iter([])))


if __name__ == "__main__":
    unittest.main()

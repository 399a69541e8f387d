"""Forks, interruptions and broken answers, against a gateway that sends given bytes."""

import http.server
import os
import signal
import socket
import ssl
import threading
import time
import unittest
from unittest import mock

from support import dynkv

HEAD = b"HTTP/1.1 200 OK\r\nDynkv-Context: c\r\n"
LIST = b'{"key":"a"}\n{"key":"b"}\n{"complete":true}\n'


def whole(body, head=HEAD):
    return head + b"Content-Length: %d\r\n\r\n" % len(body) + body


class Cut(bytes):
    """An answer after which the connection ends."""


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path == "/livez":
            self.wfile.write(whole(b""))
            return
        if self.path == "/readyz":
            self.wfile.write(whole(b"", b"HTTP/1.1 503 Not ready\r\n"))
            return
        self.server.connections.append(self)
        answer = self.server.answers.pop(0) if self.server.answers else Cut()
        answer = answer() if callable(answer) else answer
        self.wfile.write(answer)
        self.close_connection = isinstance(answer, Cut)

    do_GET = do_PUT = do_DELETE = answer


def holds_in_child(check):
    child = os.fork()
    if child == 0:
        try:
            signal.alarm(20)
            os._exit(0 if check() else 1)
        finally:
            os._exit(2)
    return os.waitpid(child, 0)[1] == 0


class Connections(unittest.TestCase):
    def gateway(self, *answers):
        self.server = server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        server.answers, server.connections = list(answers), []
        server.socket.listen(64)
        # Clients hang up on purpose.
        server.handle_error = lambda *_: None
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"127.0.0.1:{server.server_port}"

    def bucket(self, *urls, **options):
        store = dynkv.connect(*urls, **options)
        self.addCleanup(store.close)
        return store.bucket("b", codec=dynkv.BYTES)

    def test_child_opens_its_own_connection(self):
        bucket = self.bucket(self.gateway(whole(b"1"), whole(b"2"), whole(b"3")))
        bucket.get("k")
        self.assertTrue(holds_in_child(lambda: bucket.get("k") == b"2"))
        self.assertEqual(bucket.get("k"), b"3")
        before, child, after = self.server.connections
        self.assertNotIn(child, [before, after])

    def test_child_does_not_continue_a_list(self):
        keys = self.bucket(self.gateway(whole(LIST))).keys()
        next(keys)

        def is_refused():
            self.assertRaisesRegex(dynkv.RequestError, "fork", next, keys)
            return True

        self.assertTrue(holds_in_child(is_refused))
        self.assertEqual(list(keys), ["b"])

    def test_interrupted_request_leaves_no_answer_behind(self):
        taken = threading.Event()
        bucket = self.bucket(self.gateway(lambda: taken.set() or whole(b"first"), whole(b"second")))

        def interrupt(*_):
            # Otherwise the gateway could give its first answer to the second connection.
            self.assertTrue(taken.wait(60))
            raise KeyboardInterrupt

        with mock.patch("socket.socket.recv", interrupt), self.assertRaises(KeyboardInterrupt):
            bucket.get("first")
        self.assertEqual(bucket.get("second"), b"second")
        self.assertIsNot(*self.server.connections)

    def test_abandoned_list_leaves_no_answer_behind(self):
        bucket = self.bucket(self.gateway(whole(LIST), whole(b"v")))
        next(bucket.keys())
        self.assertEqual(bucket.get("k"), b"v")
        self.assertIsNot(*self.server.connections)

    def test_part_of_an_answer_is_no_value(self):
        answer = whole(b"value")
        url = self.gateway()
        bucket = self.bucket(url, url)
        for length in range(len(answer)):
            self.server.answers = [Cut(answer[:length]), answer]
            self.assertEqual(bucket.get("k"), b"value", length)

    def test_part_of_a_list_is_an_error(self):
        bucket = self.bucket(self.gateway())
        chunked = HEAD + b"Transfer-Encoding: chunked\r\n\r\n%x\r\n" % len(LIST) + LIST
        for answer in (whole(LIST), chunked):
            for missing in range(1, 30):
                self.server.answers = [Cut(answer[:-missing])]
                self.assertRaises(dynkv.Error, list, bucket.keys())

    def test_list_asks_the_next_gateway(self):
        busy = self.gateway(whole(b"", b"HTTP/1.1 503 Busy\r\n"))
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            down = f"127.0.0.1:{closed.getsockname()[1]}"
            bucket = self.bucket(down, busy, self.gateway(whole(LIST)))
            self.assertEqual(list(bucket.keys()), ["a", "b"])
            self.assertRaises(dynkv.RequestError, list, self.bucket(down, timeout_s=0.1).keys())

    def test_long_wait_leaves_time_for_the_next_gateway(self):
        clock, skipped = time.monotonic, []

        def end_after_20_s():
            skipped.append(20)
            return Cut()

        first = self.gateway(whole(b"1"), end_after_20_s)
        changes = self.bucket(first, self.gateway(whole(b"2"))).changes("k")
        with mock.patch("time.monotonic", lambda: clock() + sum(skipped)):
            self.assertEqual([next(changes), next(changes)], [b"1", b"2"])

    def test_value_with_much_metadata_is_read(self):
        meta = b"".join(b"dynkv-meta-%d: x\r\n" % number for number in range(500))
        self.assertEqual(self.bucket(self.gateway(whole(b"v", HEAD + meta))).get("k"), b"v")

    def test_untrusted_certificate_is_not_tried_again(self):
        bucket = self.bucket(f"https://{self.gateway()}")
        refusal = mock.patch("ssl.SSLContext.wrap_bio", side_effect=ssl.SSLCertVerificationError)
        with refusal as handshake:
            self.assertRaisesRegex(dynkv.RequestError, "tls=", bucket.get, "k")
        self.assertEqual(handshake.call_count, 1)

    def test_several_addresses_in_one_argument_show_the_right_call(self):
        urls = ["http://a:7480", "http://b:7480"]
        self.assertRaisesRegex(TypeError, r"connect\(\*urls\)", dynkv.connect, urls)
        self.assertRaisesRegex(ValueError, r"connect\(\*urls", dynkv.connect, ",".join(urls))

    def test_unanswered_write_keeps_its_context(self):
        with self.assertRaises(dynkv.RequestError) as caught:
            self.bucket(self.gateway(), timeout_s=0.2).put("k", b"v", context="read")
        self.assertEqual(caught.exception.context, "read")

    def test_refusal_after_a_lost_answer_is_unknown(self):
        refusal = whole(b'{"outcome":"not_done"}', b"HTTP/1.1 401 Expired\r\n")
        with self.assertRaises(dynkv.RequestError) as caught:
            self.bucket(self.gateway(Cut(), refusal)).put("k", b"v", context="read")
        self.assertEqual((caught.exception.outcome, caught.exception.context), ("unknown", "read"))


if __name__ == "__main__":
    unittest.main()

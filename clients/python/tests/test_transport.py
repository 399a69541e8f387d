"""Repetition of requests, against a gateway that fails as told."""

import http.server
import json
import threading
import time
import unittest

from support import dynkv

STORED = {"context": "c2", "possible_duplicate": False}


class Gateway(http.server.ThreadingHTTPServer):
    """Answers with the next of `answers`: (status, JSON), or None to close the connection."""

    daemon_threads = True

    def __init__(self, *answers):
        super().__init__(("127.0.0.1", 0), Handler)
        self.answers, self.requests = list(answers), []
        self.time_ms, self.probes = None, 0
        self.readiness = 503, {}
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        self.url = f"http://127.0.0.1:{self.server_port}"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path == "/livez":
            self.server.probes += 1
            answer = 200, {}
        elif self.path == "/readyz":
            answer = self.server.readiness
        else:
            self.server.requests.append((self.command, self.path, dict(self.headers), body))
            answer = self.server.answers.pop(0)
        if answer is None:
            self.close_connection = True
            return
        status, described = answer
        data = json.dumps(described).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        if self.server.time_ms is not None:
            self.send_header("Dynkv-Time", self.server.time_ms)
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_PUT = do_DELETE = do_POST = answer


class Repetition(unittest.TestCase):
    def gateway(self, *answers):
        gateway = Gateway(*answers)
        self.addCleanup(gateway.server_close)
        self.addCleanup(gateway.shutdown)
        return gateway

    def bucket(self, *urls, **options):
        store = dynkv.connect(*urls, **options)
        self.addCleanup(store.close)
        return store.bucket("b")

    def test_lost_answer_repeats_the_write_with_its_id(self):
        gateway = self.gateway(None, (200, STORED))
        self.bucket(gateway.url).put("k", 1, context="c1")
        (_, _, first, _), (_, _, second, body) = gateway.requests
        self.assertEqual(first["Dynkv-Put-Id"], second["Idempotency-Key"])
        self.assertNotIn("Dynkv-Put-Id", second)
        self.assertEqual((second["Dynkv-Context"], body), ("c1", b"1"))

    def test_token_may_end_with_the_line_break_of_its_file(self):
        gateway = self.gateway((200, STORED))
        self.bucket(gateway.url, token="abc\r\n").put("k", 1, context="c1")
        self.assertEqual(gateway.requests[0][2]["Authorization"], "Bearer abc")

    def test_attempts_have_times_of_the_cluster(self):
        gateway = self.gateway(None, (200, STORED), (200, STORED))
        gateway.time_ms = 5000
        bucket, begun = self.bucket(gateway.url, timeout_s=200), time.monotonic()
        bucket.put("k", 1)
        took_ms = (time.monotonic() - begun) * 1000
        bucket.put_many({"k": 2})
        self.assertEqual(gateway.probes, 1)
        first, second, batch = (
            (int(headers["Repeat-After"]), int(headers["Attempt-Deadline"]))
            for _, _, headers, _ in gateway.requests
        )
        self.assertTrue(5099 <= first[0] <= 5100 + took_ms, first)
        self.assertAlmostEqual(first[1] - first[0], 99_900, delta=2)
        # The repetition was sent only after the moment that the first attempt had named.
        self.assertGreaterEqual(second[0] - first[0], 99)
        self.assertLess(batch[0], batch[1])

    def test_large_body_has_time_to_be_sent(self):
        gateway = self.gateway((200, STORED))
        gateway.time_ms = 5000
        self.bucket(gateway.url, timeout_s=200).put("k", "x" * 100_000)
        self.assertGreaterEqual(int(gateway.requests[0][2]["Attempt-Deadline"]), 205_000)

    def test_time_that_makes_attempts_late_is_dropped(self):
        late = {"code": "late", "outcome": "not_done", "detail": "late"}
        gateway = self.gateway((200, STORED), (503, late), (200, STORED))
        gateway.time_ms, bucket = 5000, self.bucket(gateway.url)
        bucket.put("k", 1)
        gateway.time_ms = None
        bucket.put("k", 2)
        has_deadline = ["Attempt-Deadline" in headers for _, _, headers, _ in gateway.requests]
        self.assertEqual(has_deadline, [True, True, False])

    def test_refused_write_is_repeated_as_a_first_one(self):
        refusal = {"code": "overloaded", "outcome": "not_done", "detail": "too much"}
        gateway = self.gateway((503, refusal), (200, STORED))
        self.bucket(gateway.url).put("k", 1)
        ids = [headers.get("Dynkv-Put-Id") for _, _, headers, _ in gateway.requests]
        self.assertEqual(len(ids), 2)
        self.assertEqual(ids[0], ids[1])

    def test_unknown_outcome_stays_unknown(self):
        unknown = {"code": "timeout", "outcome": "unknown", "detail": "late", "context": "c1"}
        refusal = {"code": "quorum", "outcome": "unknown", "detail": "too few"}
        gateway = self.gateway((504, unknown), *[(503, refusal)] * 500)
        with self.assertRaises(dynkv.RequestError) as caught:
            self.bucket(gateway.url, timeout_s=2.0).put("k", 1)
        self.assertEqual((caught.exception.outcome, caught.exception.code), ("unknown", "quorum"))
        self.assertEqual(caught.exception.put_id, gateway.requests[-1][2]["Idempotency-Key"])
        self.assertEqual(gateway.requests[-1][2]["Dynkv-Context"], "c1")

    def test_next_gateway_is_asked(self):
        gateway = self.gateway((200, STORED))
        self.bucket("http://127.0.0.1:1", gateway.url).put("k", 1)
        self.assertEqual(len(gateway.requests), 1)

    def test_wrong_request_is_not_repeated(self):
        gateway = self.gateway((400, {"code": "invalid", "detail": "no", "advice": "Correct it."}))
        with self.assertRaisesRegex(dynkv.RequestError, "no. Correct it.") as caught:
            self.bucket(gateway.url).put("k", 1)
        self.assertEqual((caught.exception.outcome, len(gateway.requests)), ("not_done", 1))

    def test_silence_ends_in_time(self):
        with self.assertRaisesRegex(dynkv.RequestError, "does not answer") as caught:
            self.bucket("http://127.0.0.1:1", timeout_s=0.2).get("k")
        self.assertEqual(caught.exception.outcome, "not_done")


if __name__ == "__main__":
    unittest.main()

"""Leaving a silent gateway, in both clients. No attempt reaches its time limit in a good run."""

import contextlib
import http.client
import socket
import time
import unittest
from unittest import mock

import test_connections
import test_gateways
import test_runtimes
import test_transport
from support import PATIENCE_S, Dev, dynkv, until
from test_connections import whole
from test_delivery import DONE
from test_failures import refusal
from test_gateways import FAR, LATE, OK

from dynkv._connections import ticks  # isort: skip
from dynkv._silence import Liveness  # isort: skip


class Case(unittest.TestCase):
    connect = test_transport.Repetition.bucket
    gateway = test_gateways.Blocking.gateway
    patch = test_gateways.Blocking.patch

    def setUp(self):
        self.patch("dynkv._silence._QUIET_S", 0.02)
        self.patch("dynkv._silence._SILENT_S", 0.02)
        self.patch("dynkv._route._REST_MAX_S", PATIENCE_S)
        self.patch("dynkv._route._REST_MIN_S", PATIENCE_S)
        deadline = time.monotonic() + PATIENCE_S
        self.addCleanup(lambda: self.assertLess(time.monotonic(), deadline))

    def bucket(self, *urls):
        return self.connect(*urls, timeout_s=2 * PATIENCE_S)

    def paused(self, backlog=64):
        """The system accepts connections and bytes, but no process reads them."""
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=backlog)
        self.addCleanup(self.listener.close)
        return f"127.0.0.1:{self.listener.getsockname()[1]}"


class Blocking(Case):
    def test_unanswered_handshake_loses_no_addition(self):
        bucket = self.bucket(f"https://{self.paused()}", self.gateway(DONE).url)
        self.assertEqual(bucket.counter("k").add(), 7)

    def test_unanswered_connect_is_left(self):
        bucket = self.bucket(self.paused(backlog=0), self.gateway(FAR).url)
        with socket.create_connection(self.listener.getsockname()):
            self.assertEqual(bucket.get("k"), "far")

    def test_sent_addition_ends_as_unknown(self):
        self.patch("dynkv._http.Clock").return_value.headers.return_value = ""
        counter = self.bucket(self.paused(), self.gateway(DONE).url).counter("k")
        self.assertRaisesRegex(dynkv.RequestError, "count twice", counter.add)
        self.assertEqual(counter.add(), 7)

    def test_unread_body_is_sent_to_the_next_gateway(self):
        self.patch("dynkv._http.Clock").return_value.headers.return_value = ""
        spare, value = self.gateway(OK), "v" * len(test_runtimes.HUGE)
        self.bucket(self.paused(), spare.url).put("k", value)
        [(_, _, headers, body)] = spare.requests
        self.assertIn("Idempotency-Key", headers)
        self.assertEqual(len(body), len(value) + 2)

    def test_long_request_outlasts_answered_probes(self):
        self.patch("dynkv._silence._SILENT_S", PATIENCE_S)
        heard = self.patch("dynkv._silence.Liveness.note_answer")
        url = test_connections.Connections.gateway(
            self, lambda: until(lambda: heard.call_count > 2, "probes") and whole(b"1")
        )
        self.assertEqual(self.bucket(url, self.gateway(FAR).url).get("k"), 1)

    def test_late_touch_gets_the_usual_deadline(self):
        gateway = self.gateway(LATE, OK)
        self.bucket(gateway.url, self.paused()).touch("k", 1)
        self.assertGreater(int(gateway.requests[1][2]["Attempt-Deadline"]), PATIENCE_S * 1000)

    def test_slow_touch_gets_the_usual_deadline(self):
        for code in "timeout", "quorum", "no_answer":
            gateway = self.gateway(refusal(504, code, "unknown", code=code), OK)
            other = self.gateway(OK)
            self.bucket(gateway.url, other.url).touch("k", 1)
            self.assertEqual(other.requests, [], code)
            self.assertGreater(int(gateway.requests[1][2]["Attempt-Deadline"]), PATIENCE_S * 1000)

    def test_touch_after_slow_ones_gets_more_time(self):
        gateway = self.gateway(OK, OK)
        bucket = self.bucket(gateway.url, self.paused())
        self.patch("dynkv._silence.Liveness.is_silent").return_value = False
        exchange = dynkv._http._Gateway.exchange

        def delayed(*args):
            time.sleep(0.5)
            return exchange(*args)

        with mock.patch("dynkv._http._Gateway.exchange", delayed):
            bucket.touch("k", 1)
        bucket.touch("k", 1)
        self.assertGreater(int(gateway.requests[1][2]["Attempt-Deadline"]), gateway.time_ms + 700)


class Asyncio(Blocking):
    connect = test_runtimes.awaited_bucket


class LongPolls(Case):
    def test_idle_wait_causes_no_probe(self):
        asked = self.patch("dynkv._silence.Liveness.is_silent")
        asked.return_value = False

        def after_some_ticks():
            asked.reset_mock()
            time.sleep(0.2)
            return whole(b"%d" % asked.call_count)

        url = test_connections.Connections.gateway(self, whole(b"1"), after_some_ticks)
        changes = self.bucket(url, self.paused()).changes("k")
        self.assertEqual([next(changes), next(changes)], [1, 0])


class LateAttempts(Case):
    def test_woken_gateway_changes_no_later_write(self):
        url = Dev(type(self)).url
        direct = self.bucket(url)
        for key, call in {
            "put": lambda bucket: bucket.put("put", "old"),
            "delete": lambda bucket: bucket.delete("delete"),
            "absent": lambda bucket: bucket.delete("absent"),
            "touch": lambda bucket: bucket.touch("touch", 9000),
        }.items():
            if key != "absent":
                direct.put(key, "first")
            bucket = self.bucket(self.paused(), url)
            bucket._transport._clock = direct._transport._clock
            call(bucket)
            direct.put(key, "later", ttl_s=1000)
            self.assertIn(f"/b/{key}".encode(), self.wake(url))
            read = direct.read(key)
            self.assertEqual(list(read.values), ["later"], key)
            self.assertLess(read.ttl_s, 2000, key)

    def wake(self, url):
        """Delivers the first request that the paused gateway holds, and returns it."""
        with self.listener.accept()[0] as held, held.makefile("rb") as stream:
            request = stream.read()
        with contextlib.closing(http.client.HTTPConnection(url.removeprefix("http://"))) as real:
            real.send(request)
            real.sock.recv(1)
        return request


class Verdicts(Case):
    """The test sets the clock, and runs the ticks of the probe."""

    def setUp(self):
        self.patch("dynkv._silence._QUIET_S", 0.1)
        self.clock = self.patch("dynkv._silence.time").monotonic
        self.thread = self.patch("dynkv._silence.threading").Thread
        self.thread.return_value.is_alive.return_value = False
        self.gateway, self.other = Liveness(None), Liveness(None)
        self.gateway.others = [self.other]
        self.clock.return_value = 1

    def is_silent(self, answering, waits_s):
        self.gateway.is_silent(self.clock(), 0.1)
        _, gives_up = self.thread.call_args.kwargs["args"]
        since = self.clock()
        self.clock.return_value += 10
        for gateway in answering:
            gateway.note_answer()
        any(map(gives_up, waits_s))
        return self.gateway.is_silent(since, 0)

    def test_only_slow_calls_probe_and_they_share_it(self):
        for waited_s, probes in ((0.08, 0), (0.1, 1), (0.1, 1)):
            self.gateway.is_silent(0, waited_s)
            self.assertEqual(self.thread.return_value.start.call_count, probes)

    def test_silence_needs_the_lead_of_another_gateway(self):
        self.assertFalse(self.is_silent([], [1] * 9))
        self.assertFalse(self.is_silent([self.other], [1]))
        self.assertTrue(self.is_silent([self.other], [1] * 9))

    def test_gateway_that_answers_other_calls_is_alive(self):
        self.assertFalse(self.is_silent([self.gateway, self.other], [1] * 9))

    def test_far_gateway_is_alive(self):
        self.assertFalse(self.is_silent([self.other], [0.02, 0.04, 0.06, 0.08] * 3))
        with self.gateway.connecting():
            self.clock.return_value += 0.3
        self.assertFalse(self.is_silent([self.other], [0.3] * 9))

    def test_one_slow_connection_prevents_no_verdict(self):
        with self.gateway.connecting():
            self.clock.return_value += 3
        self.assertTrue(self.is_silent([self.other], [0.6] * 9))

    def test_own_pause_is_one_tick(self):
        self.patch("dynkv._connections.time").monotonic.side_effect = [0, 0, 3, 6]
        gives_up = mock.Mock(return_value=False)
        self.assertEqual(len(list(ticks(5, gives_up))), 3)
        gives_up.assert_called_with(0.04)


if __name__ == "__main__":
    unittest.main()

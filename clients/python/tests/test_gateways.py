"""Which gateway gets an attempt, and with which moments, in both clients."""

import itertools
import time
import unittest
from unittest import mock

import test_runtimes
import test_transport
from support import PATIENCE_S, dynkv
from test_delivery import DONE, READ
from test_failures import TAGGED, refusal
from test_transport import STORED

OK = 200, STORED
LATE = refusal(503, "late", code="late")
NEAR, FAR = (200, "near"), (200, "far")


class Blocking(unittest.TestCase):
    connect = test_transport.Repetition.bucket

    def gateway(self, *answers):
        gateway = test_transport.Repetition.gateway(self, *answers)
        gateway.time_ms = 5000
        return gateway

    def bucket(self, *gateways):
        return self.connect(*(gateway.url for gateway in gateways), timeout_s=PATIENCE_S)

    def patch(self, *args):
        patch = mock.patch(*args)
        self.addCleanup(patch.stop)
        return patch.start()

    def route_clock(self):
        self.patch("dynkv._http._PROBE_S", PATIENCE_S)
        clock = self.patch("dynkv._route.time").monotonic
        clock.return_value = 0
        return clock

    def test_every_change_has_a_deadline(self):
        for answer, call in (
            (OK, lambda bucket: bucket.touch("k", 1)),
            (OK, lambda bucket: bucket.get("k", touch_s=1)),
            (OK, lambda bucket: bucket.read("k", touch_s=1)),
            ((200, TAGGED), lambda bucket: bucket.read("k", touch_s=1, meta=True)),
            (READ, lambda bucket: bucket.map("k").read(touch_s=1)),
            (READ, lambda bucket: bucket.map("k").add("a")),
            (DONE, lambda bucket: bucket.counter("k").add()),
        ):
            gateway = self.gateway(answer, DONE)
            call(self.bucket(gateway))
            _, path, headers, _ = gateway.requests[-1]
            self.assertIn("Attempt-Deadline", headers, path)

    def test_late_is_repeated_at_the_same_gateway(self):
        spare = self.gateway(OK, OK)
        self.bucket(self.gateway(LATE, OK), spare).put("k", 1)
        self.bucket(self.gateway((200, {"error": LATE[1]}), OK), spare).put_many({"k": 1})
        self.assertEqual(spare.requests, [])

    def test_gateway_that_stays_late_is_left(self):
        gateway, spare = self.gateway(LATE, LATE), self.gateway(OK)
        self.bucket(gateway, spare).put("k", 1)
        self.assertEqual((len(gateway.requests), len(spare.requests)), (2, 1))

    def test_late_emptying_learns_the_time(self):
        gateway = self.gateway(OK, LATE, refusal(403, "no"))
        bucket = self.bucket(gateway)
        bucket.get("k")
        gateway.time_ms = 10**9
        self.assertRaises(dynkv.RequestError, bucket.empty, confirm="b")
        self.assertGreater(int(gateway.requests[-1][2]["Attempt-Deadline"]), 10**9)

    def test_call_outlasts_an_emptying_whose_connection_is_cut(self):
        gateway, begun = self.gateway(None, None), time.monotonic()
        bucket = self.connect(gateway.url, timeout_s=0.3)
        self.assertRaises(dynkv.RequestError, bucket.empty, confirm="b")
        self.assertGreaterEqual(time.monotonic() - begun, 0.29)
        self.assertLessEqual(len(gateway.requests), 1)

    def test_gateway_that_refuses_a_batch_is_kept(self):
        bucket = self.bucket(self.gateway(None, NEAR), self.gateway(refusal(400, "no"), FAR))
        self.assertRaises(dynkv.RequestError, bucket.get_many, ["k"])
        self.assertEqual(bucket.get("k"), "far")

    def test_client_returns_to_a_ready_gateway(self):
        clock, near = self.route_clock(), self.gateway(None, NEAR, NEAR)
        bucket = self.bucket(near, self.gateway(*[FAR] * 6))
        for now_s, readiness, expected in (
            (0, OK, "far"),
            (100, None, "far"),
            (200, (503, {}), "far"),
            (200, OK, "far"),
            (300, OK, "near"),
            (300, None, "near"),
        ):
            clock.return_value, near.readiness = now_s, readiness
            self.assertEqual(bucket.get("k"), expected, now_s)

    def test_failed_return_loses_no_request(self):
        clock, near, down = self.route_clock(), self.gateway(None, None, None), self.gateway(None)
        bucket = self.bucket(near, down, self.gateway(FAR, DONE, FAR))
        bucket.get("k")
        clock.return_value, near.readiness = 100, OK
        self.assertEqual(bucket.counter("k").add(), 7)
        clock.return_value = 200
        self.assertEqual(bucket.get("k"), "far")
        self.assertEqual((len(near.requests), len(down.requests)), (3, 1))

    def test_program_that_only_counts_returns(self):
        clock, near = self.route_clock(), self.gateway(None, OK, DONE)
        bucket = self.bucket(near, self.gateway(FAR))
        bucket.get("k")
        clock.return_value = 100
        self.assertEqual(bucket.counter("k").add(), 7)
        self.assertEqual([request[0] for request in near.requests], ["GET", "GET", "POST"])

    def test_slow_conditions_are_repeated_later(self):
        clock, gateway = self.patch("dynkv._http.time").monotonic, self.gateway(*[OK] * 7)
        self.patch("dynkv._clock.time").monotonic.return_value = 0
        bucket = self.bucket(gateway)
        for takes_s, options, expected_ms in (
            (2, {"if_absent": True}, 100),
            (0.2, {"if_absent": True}, 850),
            (2, {"if_absent": True, "meta": {"a": "b"}}, 400),
            (0.1, {}, 100),
            (0, {}, 250),
            (0, {"if_absent": True}, 400),
            (0, {"if_absent": True}, 100),
        ):
            clock.side_effect = itertools.count(0, takes_s)
            bucket.put("k", 1, **options)
            headers = gateway.requests[-1][2]
            sent_ms = int(headers["Attempt-Deadline"]) - PATIENCE_S * 500
            self.assertAlmostEqual(int(headers["Repeat-After"]) - sent_ms, expected_ms, delta=2)


class Asyncio(Blocking):
    connect = test_runtimes.awaited_bucket


if __name__ == "__main__":
    unittest.main()

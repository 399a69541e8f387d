"""When a change of a map has an id, and when it is sent again, against scripted gateways."""

import json
import socket
import unittest
from unittest import mock

import test_transport
from support import dynkv, until
from test_failures import refusal

from dynkv._connections import has_ended  # isort: skip

READ = (200, {"fields": {}, "context": "c1", "next_id": "i1", "ttl_ms": None})
DONE = (200, {"quantities": {"n": 7}, "value": 7})
BUSY = refusal(409, "busy", code="map_busy")
OFFER, STRICT, ONCE = {"id": "i1", "unless_busy": True}, {"id": "i1"}, {"without_id": True}


def deliveries(gateway):
    """The members of each change, apart from its edits."""
    bodies = [json.loads(body) for method, _, _, body in gateway.requests if method == "POST"]
    return [{name: body[name] for name in body if name != "edits"} for body in bodies]


class Delivery(unittest.TestCase):
    gateway = test_transport.Repetition.gateway
    bucket = test_transport.Repetition.bucket

    def test_busy_map_gets_no_id_for_a_while(self):
        gateway = self.gateway(READ, BUSY, DONE, DONE, READ, DONE, READ, DONE)
        bucket = self.bucket(gateway.url)
        with mock.patch("dynkv._busy.time", **{"monotonic.return_value": 0}) as clock:
            self.assertEqual([bucket.map("k").increment("n") for _ in range(2)], [7, 7])
            bucket.map("k").remove("n")
            clock.monotonic.return_value = 99
            bucket.map("k").increment("n")
        self.assertEqual(deliveries(gateway), [OFFER, ONCE, ONCE, ONCE | {"context": "c1"}, OFFER])

    def test_refused_context_is_read_again_unless_the_caller_gave_it(self):
        joined, again = refusal(400, "joined", code="context"), (200, READ[1] | {"context": "c2"})
        gateway = self.gateway(READ, joined, again, DONE, READ, joined)
        cart = self.bucket(gateway.url).map("k")
        cart.remove("n")
        with self.assertRaises(dynkv.RequestError):
            cart.remove("n", context="own")
        self.assertEqual([sent["context"] for sent in deliveries(gateway)], ["c1", "c2", "own"])

    def test_retry_keeps_its_id_whatever_the_answer(self):
        first, second = self.gateway(READ, None), self.gateway(BUSY)
        with self.assertRaises(dynkv.RequestError) as caught:
            self.bucket(first.url, second.url).map("k").increment("n")
        self.assertEqual((caught.exception.outcome, caught.exception.put_id), ("unknown", "i1"))
        self.assertEqual((deliveries(first), deliveries(second)), ([OFFER], [STRICT]))

    def test_change_without_an_id_is_never_sent_again(self):
        for failure in (None, refusal(504, "late", "unknown"), (502, "a proxy's words")):
            first, second = self.gateway(READ, BUSY, failure), self.gateway()
            cart = self.bucket(first.url, second.url).map("k")
            with self.assertRaises(dynkv.RequestError) as caught:
                cart.increment("n")
            error = caught.exception
            self.assertEqual((error.outcome, error.put_id), ("unknown", "none"))
            with self.assertRaisesRegex(dynkv.RequestError, "count twice"):
                cart.change(increment={"n": 1}, put_id=error.put_id, context=error.context)
            self.assertEqual((deliveries(first), second.requests), ([OFFER, ONCE], []))

    def test_addition_that_had_no_effect_is_sent_again(self):
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            urls = [f"127.0.0.1:{closed.getsockname()[1]}"]
            urls += [self.gateway(answer).url for answer in (refusal(503, "full"), DONE)]
            self.assertEqual(self.bucket(*urls).counter("k").add(), 7)

    def test_addition_avoids_a_closed_connection(self):
        gateway = self.gateway(DONE, DONE)
        bucket = self.bucket(gateway.url)
        # The gateway closes each connection after its answer, and does not announce that.
        handler = test_transport.Handler
        with mock.patch.object(handler, "handle", handler.handle_one_request):
            bucket.counter("k").add()
            [(_, idle)] = bucket._transport._gateways[0]._pool._idle
            until(lambda: has_ended(idle), "the end of the connection")
            self.assertEqual(bucket.counter("k").add(), 7)

    def test_addition_is_lost_with_a_kept_connection(self):
        gateway = self.gateway(DONE, None, DONE)
        counter = self.bucket(gateway.url).counter("k")
        counter.add()
        self.assertRaisesRegex(dynkv.RequestError, "count twice", counter.add)
        self.assertEqual(len(gateway.requests), 2)

    def test_old_id_is_replaced_once(self):
        late = refusal(409, "old", code="change_time")
        gateway = self.gateway(READ, late, READ, DONE, READ, late, READ, late)
        cart = self.bucket(gateway.url).map("k")
        self.assertEqual(cart.increment("n"), 7)
        self.assertRaisesRegex(dynkv.RequestError, "old", cart.increment, "n")


if __name__ == "__main__":
    unittest.main()

"""An argument of the wrong kind raises in every call of both clients, and nothing is sent."""

import array
import asyncio
import inspect
import math
import unittest

import test_transport
from support import dynkv

import dynkv.aio  # isort: skip

NAME = [5, True, b"a", ["a"]]
KEY = [0, 5, True, 1.5, ["k"]]
NUMBER = [True, 2.0, "2", math.nan]
FLAG = [1, "no", None]
SECONDS = [True, "30", math.nan, -1]
FUNCTION = [5, "max"]
NOT_JSON = [math.nan, math.inf, {"a": [-math.inf]}, {1}, b"a"]

# A right argument and some wrong ones, for the name of each parameter.
ARGUMENTS = {
    "key": ("k", [*KEY, None]),
    "keys": (["k"], ["key", b"key", 5, [5], [None], {"k", 5}]),
    "value": (1, NOT_JSON),
    "default": ({}, NOT_JSON),
    "values": ({"k": 1}, [["k"], "k", {5: 1}, {"k": math.nan}]),
    "if_tags": (None, ["t", {"k": 5}]),
    "meta": (None, ["a", 1, {"a": 1}, {1: "a"}]),
    "assign": ({"a": 1}, ["a", {1: 1}, {"a": math.inf}]),
    "increment": (None, [["a"], {1: 1}, {"a": 1.0}, {"a": True}]),
    "confirm": ("b", [*NAME, None]),
    "change": (len, [*FUNCTION, None]),
    "codec": (dynkv.JSON, ["json", None, bytes]),
    "tls": (None, [True, "ca.pem"]),
    "timeout_s": (1, [*SECONDS, math.inf, None]),
}
for names, right, wrong in [
    ("name field members fields urls", "b", [*NAME, None]),
    ("context put_id if_tag cursor token quorum", None, NAME),
    ("prefix after start before", None, KEY),
    ("r pr w dw pw limit", None, NUMBER),
    ("amount", 1, [*NUMBER, None]),
    ("blind if_absent ordered skip_existing drop clear delete_wins", False, FLAG),
    ("ttl_s touch_s window_s", None, SECONDS),
    ("merge progress", None, FUNCTION),
    ("add remove", [], ["name", b"name", 5, [5], [["a"]]]),
]:
    ARGUMENTS |= dict.fromkeys(names.split(), (right, wrong))


def calls_of(package, url):
    """Every public function. A new parameter fails the test until ARGUMENTS names it."""
    store = package.connect(url, timeout_s=0.01)
    bucket = store.bucket("b")
    yield package.connect
    for owner in store, bucket, bucket.map("k"), bucket.counter("k"):
        members = [getattr(owner, name) for name in dir(owner) if not name.startswith("_")]
        yield from filter(callable, members)


def wrong_uses(function):
    """The arguments of calls in which exactly one is wrong, and the name of that one."""
    parameters = inspect.signature(function).parameters.values()
    for changed in parameters:
        for wrong in ARGUMENTS[changed.name][1]:
            args, kwargs = [], {}
            for one in parameters:
                value = wrong if one is changed else ARGUMENTS[one.name][0]
                if one.kind is not one.KEYWORD_ONLY:
                    args.append(value)
                elif one is changed or one.default is one.empty:
                    kwargs[one.name] = value
            yield changed.name, args, kwargs


def begin(result):
    """Begins a call that has not done so by itself."""
    if inspect.iscoroutine(result):
        asyncio.run(result)
    elif hasattr(result, "__aenter__"):
        asyncio.run(result.__aenter__())
    elif isinstance(result, dynkv.Store | dynkv.Watch):
        result.close()
    elif hasattr(result, "__enter__"):
        result.__enter__()


class Arguments(unittest.TestCase):
    gateway = test_transport.Repetition.gateway

    def test_every_call_refuses_every_wrong_argument(self):
        gateway = self.gateway()
        for package in dynkv, dynkv.aio:
            for function in calls_of(package, gateway.url):
                for name, args, kwargs in wrong_uses(function):
                    shown = f"{package.__name__}: {function.__qualname__}"
                    with (
                        self.subTest(shown, wrong=name, args=args, kwargs=kwargs),
                        self.assertRaisesRegex((TypeError, ValueError), rf"\b({name}|JSON)\b"),
                    ):
                        begin(function(*args, **kwargs))
        self.assertEqual((gateway.requests, gateway.probes), ([], 0))

    def test_message_names_the_parameter_but_not_its_value(self):
        with self.assertRaisesRegex(TypeError, "^token must be str or None, not bytes$"):
            dynkv.connect(token=b"secret")

    def test_codecs_refuse_other_types(self):
        for value in 5, True, "text", [1, 2], None:
            self.assertRaises(TypeError, dynkv.BYTES.encode, value)
        for value in 5, b"bytes", None:
            self.assertRaises(TypeError, dynkv.TEXT.encode, value)
        for value in b"a", bytearray(b"a"), memoryview(b"a"), array.array("B", b"a"):
            self.assertEqual(dynkv.BYTES.encode(value), b"a")

    def test_only_a_stored_number_may_be_infinite(self):
        huge = dynkv.JSON.decode(b"1e400")
        self.assertEqual(dynkv.JSON.encode([huge, "NaN"]), b'[1e400,"NaN"]')
        for value in [huge, math.nan], huge + 1, dynkv.JSON.decode(b"NaN"):
            self.assertRaisesRegex(ValueError, "JSON has no number", dynkv.JSON.encode, value)

    def test_iterator_is_checked_and_still_used(self):
        gateway = self.gateway((200, {"quantities": {}}))
        bucket = test_transport.Repetition.bucket(self, gateway.url)
        self.assertRaises(TypeError, bucket.delete_many, iter(["k", 5]))
        bucket.map("k").change(add=iter(["tea"]), put_id="id")
        [(_, _, _, body)] = gateway.requests
        self.assertIn(b'"tea"', body)

    def test_first_page_may_come_after_none(self):
        gateway = self.gateway((400, {"detail": "arrived"}))
        keys = test_transport.Repetition.bucket(self, gateway.url).keys(None, after=None)
        self.assertRaisesRegex(dynkv.RequestError, "arrived", list, keys)


if __name__ == "__main__":
    unittest.main()

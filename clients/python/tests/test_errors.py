"""Errors and results arrive unchanged in copies and in other processes."""

import copy
import multiprocessing
import pickle
import unittest

import test_connections
from support import PATIENCE_S, dynkv
from test_connections import whole
from test_failures import EVENTS, change


def errors():
    """One error of each class."""
    fields = {"code": "quorum", "outcome": "unknown", "status": 503, "advice": "Repeat it."}
    request = dynkv.RequestError("too few answers", put_id="p", context="c", **fields)
    request.add_note("a note")
    return [
        dynkv.Error("a map"),
        request,
        dynkv.ConditionError("another tag", status=412),
        dynkv.SiblingsError("b/k", [1, {"a": 2}], "c"),
        dynkv.IncompleteError("keys may be missing"),
        dynkv.BatchError({"k": request, b"\xff": request}),
    ]


def fail(number):
    raise errors()[number]


def described(error):
    fields = dict(vars(error))
    fields["errors"] = {key: described(one) for key, one in fields.get("errors", {}).items()}
    return type(error), str(error), error.args, fields


def copies_of(thing):
    protocols = range(pickle.HIGHEST_PROTOCOL + 1)
    unpickled = [pickle.loads(pickle.dumps(thing, protocol)) for protocol in protocols]
    return [copy.copy(thing), copy.deepcopy(thing), *unpickled]


class Errors(unittest.TestCase):
    def test_every_class_has_an_example(self):
        items = [getattr(dynkv, name) for name in dynkv.__all__]
        classes = {it for it in items if isinstance(it, type) and issubclass(it, Exception)}
        self.assertEqual(set(map(type, errors())), classes)

    def test_copies_have_the_same_message_and_fields(self):
        for error in errors():
            for one in copies_of(error):
                self.assertEqual(described(one), described(error))

    def test_errors_arrive_in_the_parent_of_a_pool(self):
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            for number, error in enumerate(errors()):
                with self.assertRaises(dynkv.Error) as raised:
                    pool.map_async(fail, [number]).get(PATIENCE_S)
                self.assertEqual(described(raised.exception), described(error))


class Results(unittest.TestCase):
    gateway = test_connections.Connections.gateway

    def bucket(self, answer):
        store = dynkv.connect(f"http://{self.gateway(answer)}", token="secret")
        self.addCleanup(store.close)
        return store.bucket("b")

    def test_copies_of_a_map_have_its_values(self):
        answer = whole(b'{"context":"c","fields":{"f":{"values":["[1]"]}}}')
        fields = self.bucket(answer).map("k").read()
        for one in copies_of(fields):
            self.assertEqual((one, one.values), (fields, {"f": [1]}))

    def test_copies_of_an_event_have_no_token(self):
        with self.bucket(EVENTS + change("a", "1")).watch() as watch:
            event = next(watch)
        for one in copies_of(event):
            self.assertEqual((one.key, one.cursor, one.value), ("a", "1", [1]))
        self.assertNotIn(b"secret", pickle.dumps(event))


if __name__ == "__main__":
    unittest.main()

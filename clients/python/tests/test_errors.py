"""Errors arrive unchanged in copies and in other processes."""

import copy
import multiprocessing
import pickle
import unittest

from support import PATIENCE_S, dynkv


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


class Errors(unittest.TestCase):
    def test_every_class_has_an_example(self):
        items = [getattr(dynkv, name) for name in dynkv.__all__]
        classes = {it for it in items if isinstance(it, type) and issubclass(it, Exception)}
        self.assertEqual(set(map(type, errors())), classes)

    def test_copies_have_the_same_message_and_fields(self):
        for error in errors():
            copies = [copy.copy(error), copy.deepcopy(error)]
            for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
                copies.append(pickle.loads(pickle.dumps(error, protocol)))
            for one in copies:
                self.assertEqual(described(one), described(error))

    def test_errors_arrive_in_the_parent_of_a_pool(self):
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            for number, error in enumerate(errors()):
                with self.assertRaises(dynkv.Error) as raised:
                    pool.map_async(fail, [number]).get(PATIENCE_S)
                self.assertEqual(described(raised.exception), described(error))


if __name__ == "__main__":
    unittest.main()

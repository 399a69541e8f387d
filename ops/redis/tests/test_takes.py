"""Collectors lose no increment of another region. DYNKV_FULL=1 makes the runs longer."""

import itertools
import os
import random
import time
import unittest
from collections import defaultdict

from busy import Call, call, number
from servers import Dev, until
from takes import INCREMENTS_MAX, faults
from test_busy import insist, working

IS_FULL = bool(os.environ.get("DYNKV_FULL"))
ROUNDS = 4 if IS_FULL else 1

# An increment by `n`, the read, and the takes.
KINDS = [
    ("INCRBY k n", "GET k", ["GETDEL k", "GET k, DEL k", "GETEX k EX 9000, UNLINK k"]),
    ("HINCRBY k f n", "HGET k f", ["HGETALL k, DEL k", "HVALS k, EXPIRE k 0"]),
]
RUNS = itertools.count()


class Run:
    """Clients go on to the next key when one has got all its increments."""

    def __init__(self, kinds=KINDS):
        self.prefix = f"taken{next(RUNS)}"
        self.kinds = kinds
        self.numbers = itertools.count()
        self.latest = 0
        self.calls = defaultdict(list)
        self.takes = 0

    def send(self, wire, key, commands, **effects):
        return call(wire, f"{self.prefix}:{key}", commands, number, **effects)

    def kind(self, key):
        return self.kinds[key % len(self.kinds)]

    def add(self, wire):
        key, bit = divmod(next(self.numbers), INCREMENTS_MAX)
        self.latest = key
        command = self.kind(key)[0].replace(" n", f" {1 << bit}")
        self.calls[key] += filter(None, [self.send(wire, key, command, added=1 << bit)])
        # A key that never rests would refuse each take.
        time.sleep(random.random() * 0.1)

    def take(self, wire):
        key = self.latest
        if done := self.send(wire, key, random.choice(self.kind(key)[2])):
            self.calls[key].append(done)
            self.takes += bool(done.shown)
        time.sleep(random.random() * 0.05)

    def wait_for_takes(self, count):
        goal = self.takes + count
        until(lambda: self.takes >= goal)

    def faults(self, wire):
        found = []
        for key, calls in self.calls.items():
            last = insist(lambda key=key: self.send(wire, key, self.kind(key)[1]))
            found += [f"key {key}: {fault}" for fault in faults(calls, last.shown)]
        return found

    def working(self, adders, collectors):
        return working(
            *(lambda wire=wire: self.add(wire) for wire in adders),
            *(lambda wire=wire: self.take(wire) for wire in collectors),
        )


class TheJudge(unittest.TestCase):
    def test_each_increment_is_shown_once(self):
        added = [Call(0, 1, added=1), Call(2, 3, added=2), Call(2, 3, False, added=4)]
        take = Call(2, 3, shown=1)
        for calls, last, expected in (
            ([take], 2, []),
            ([take], 6, []),
            ([take], 0, ["2 is lost"]),
            ([take], 3, ["1 was shown 2 times"]),
            ([take], 10, ["8 was not added"]),
            ([Call(0, 1.5, False)], 0, ["2 is lost"]),
        ):
            self.assertEqual(faults([*added, *calls], last), expected)


class Regions(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dev = Dev(cls, "--regions east,west", real_limits=True)

    def heal(self):
        until(lambda: "are up to date" in self.dev.run("dev heal --dir dev"))

    def test_refill_after_a_take_begins_its_lifetime_anew(self):
        east, west = self.dev.connect("east"), self.dev.connect("west")
        self.assertEqual([east("INCR k"), east("EXPIRE k 900")], [1, 1])
        until(lambda: west("TTL k") > 0)
        for command in "MULTI", "GETDEL k", "INCRBY k 7":
            east(command)
        east.send("EXEC")
        # The take needs two long round trips.
        time.sleep(0.1)
        west("INCRBY k 100")
        taken, _ = east.reply()
        self.heal()
        self.assertEqual((int(taken) + int(east("GET k")), east("TTL k")), (108, -1))

    def test_increment_of_a_string_undoes_no_first_expiry(self):
        east, west = self.dev.connect("east"), self.dev.connect("west")
        self.assertEqual(west("SET limited 0"), "OK")
        until(lambda: east("EXISTS limited"))
        west.send("INCR limited")
        time.sleep(0.07)
        until(lambda: east("EXPIRE limited 900") == 1)
        west.reply()
        self.heal()
        self.assertGreater(east("TTL limited"), 0)

    def test_take_leaves_the_increments_of_the_other_region(self):
        self.dev.run("bucket set redis local_decisions=true")
        refilled = "INCRBY k n", "GET k", ["GETDEL k, INCRBY k 0"]
        for kinds in [KINDS, [refilled]] if IS_FULL else [KINDS]:
            run, east = Run(kinds), self.dev.connect("east")
            with run.working([self.dev.connect("west")], [east]):
                for _ in range(4 * ROUNDS):
                    run.wait_for_takes(1)
            self.heal()
            self.assertEqual(run.faults(east), [])

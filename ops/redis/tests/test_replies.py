"""Random commands get the same replies as from redis-server. DYNKV_FULL=1 tries more seeds."""

import os
import random
import re
import unittest

from servers import Dev

SEEDS = range(40 if os.environ.get("DYNKV_FULL") else 2)
COMMANDS = """
GET k, MGET k k k, GETEX k, GETEX k life, GETEX k PERSIST, GETDEL k, SET k v, SET k v life,
SET k v when, SET k v when when life, SET k v when KEEPTTL, SET k v EX 0, SETEX k s v,
PSETEX k ms v, SETNX k v, MSET k v k v, MSET k v k, INCR k, INCR k, DECR k, INCRBY k v, DECRBY k v,
DEL k, DEL k k k, UNLINK k, EXISTS k k, TYPE k, RENAME k k, EXPIRE k s, EXPIRE k s if,
PEXPIRE k ms if if, EXPIREAT k at if, PEXPIREAT k 5, EXPIRE k -1 if, PERSIST k, TTL k, TTL k,
PTTL k, KEYS glob, SCAN 0 MATCH glob, SCAN 0 COUNT 50 TYPE type, HSET k f v, HSET k f v f v,
HSET k f v f, HMSET k f v, HGET k f, HMGET k f f, HGETALL k, HDEL k f f, HEXISTS k f, HLEN k,
HKEYS k, HVALS k, HINCRBY k f v, HSCAN k 0 MATCH glob, PING, PING v, ECHO v, CLIENT SETNAME x, rare,
MSETNX k v, STRLEN k
"""
WORDS = {
    "k": ["a", "ab", "b*"],
    "f": ["a", "ab", "é"],
    "v": ["0", "1", "-7", "40", "01", "+1", "x", "", b"\xff\r\n", str(2**63 - 1), str(-(2**63))],
    "when": ["NX", "xx", "GET"],
    "if": ["NX", "XX", "gt", "LT"],
    "type": ["string", "HASH", "set"],
    "glob": ["*", "a*", "?", "*b", "[a-b]?", "[^a]*", "b\\*", "*a*b*", "[ba", "ab"],
    "rare": ["FLUSHDB", "GET", "EXEC", "DISCARD"],
}


class Replies(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dev = Dev(cls)
        cls.dev.start_redis()

    def draw(self):
        """A command. Lifetimes are far apart, so that the time of a test does not matter."""
        rng = self.rng
        seconds = rng.choice([1, 2, 4]) * 10**8 + self.step * 1000
        times = {"s": seconds, "ms": seconds * 1000, "at": 9 * 10**9 + self.step * 1000}
        text = rng.choice(COMMANDS.split(","))
        text = text.replace("life", rng.choice(["EX s", "px ms", "EXAT at"]))
        self.step += 1
        return [times.get(word) or rng.choice(WORDS.get(word, [word])) for word in text.split()]

    def differs(self, command, ours, theirs):
        """Whether the replies have a difference that the manual lists. Any other one fails."""
        name = command[0]
        if "WRONGTYPE" in str(theirs) and name[0] == "H" and ours != theirs:
            self.assertIn(command[1], self.counters, self.history[-20:])
            return True
        if name.endswith("TTL") and theirs > 0:
            delta = 100_000 if name == "PTTL" else 100
            self.assertAlmostEqual(ours, theirs, delta=delta, msg=self.history[-20:])
        else:
            self.assertEqual(unordered(name, ours), unordered(name, theirs), self.history[-20:])
        return False

    def note(self, command):
        """Keeps the keys that may be counters."""
        self.history.append(command)
        if re.match("INCR|DECR", command[0]):
            self.counters.add(command[1])
        elif command[0] == "RENAME" and command[1] in self.counters:
            self.counters.add(command[2])

    def test_random_commands(self):
        sides = self.dev.connect(), self.dev.wire(self.dev.folder / "socket")
        for seed in SEEDS:
            self.rng, self.step, is_apart = random.Random(seed), 0, True
            for side in sides:
                side("HELLO", 2 + seed % 2)
            while self.step < 600:
                if is_apart:
                    self.history, self.counters = [], set()
                    self.assertEqual([side("FLUSHDB") for side in sides], ["OK", "OK"])
                is_apart = self.compare(sides)

    def compare(self, sides):
        commands = [self.draw() for _ in range(self.rng.choice([1, 1, 1, 1, 2, 5]))]
        if is_multi := len(commands) > 1:
            commands = [it for it in commands if it[0] not in ("EXEC", "DISCARD")]
        sent = commands
        if is_multi:
            sent = [["MULTI"], *commands, [self.rng.choice(["EXEC"] * 9 + ["DISCARD"])]]
        for command in sent:
            self.note(command)
        ours, theirs = ([side(*command) for command in sent] for side in sides)
        if is_multi and isinstance(theirs[-1], list):
            self.assertEqual(ours[:-1], theirs[:-1])
            ours, theirs = ours[-1], theirs[-1]
        elif is_multi:
            self.assertEqual(ours, theirs)
            return False
        return any(self.differs(*one) for one in zip(commands, ours, theirs, strict=True))


def unordered(name, reply):
    if not isinstance(reply, list):
        return type(reply), reply
    if name.endswith("SCAN"):
        return reply[0], unordered("KEYS" if name == "SCAN" else "HGETALL", reply[1])
    if name == "HGETALL":
        return sorted(zip(reply[::2], reply[1::2], strict=True))
    return sorted(reply) if name in ("KEYS", "HKEYS", "HVALS") else reply

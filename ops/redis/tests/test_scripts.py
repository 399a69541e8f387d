"""Scripts give the replies of redis-server, within their limits. DYNKV_FULL=1 tries more seeds."""

import hashlib
import os
import random
import unittest

from servers import Dev, Error
from test_replies import COMMANDS, WORDS

SEEDS = range(2000 if os.environ.get("DYNKV_FULL") else 100)

# One script in each line. Both sides have the key `k` with "5", and the argument "a".
CONVERSIONS = r"""
return
return 3.99
return -3.99
return 2^53
return {1, 'a', true, false, {2, {}}, nil, 7}
return {a = 1}
return {KEYS, ARGV}
return {ok = 'FINE'}
return {err = 'MINE a\r\nb'}
return {{err = 'ERR inner'}, {ok = 'x'}}
return redis.status_reply('FINE')
return redis.error_reply('MINE too many')
return redis.error_reply('-MINE too many')
return redis.error_reply('word')
return redis.call('PING')
return redis.call('echo', 'a\0\255')
return redis.call('set', KEYS[1], 'b').ok
return type(redis.call('hget', 'k', 'f'))
redis.call('del', 'k') return {type(redis.call('get', 'k')), redis.call('hgetall', 'k')}
return {-2 ^ 2, 2 ^ 3 ^ 2, 2 ^ -1 * 8, 7 - 2 - 1, 7 % -3, - -1, 1 .. 2 + 3 .. 4, 1e+1 - #'a-b'}
return {1 < 2 == true, not 1 == 2, 'a' <= 'b', '2' * '3', [[a+b]] --[[ - ]] .. "\"-"}
local n = 0 for i = 3, 1, -1 do n = n * 10 + i end return n -- it's 321
local t = setmetatable({}, {__pow = function(_, b) return b + 1 end}) return t ^ 2
return 1 + {}
return {cjson.encode('a/b'), redis.call('get', 'k').err == nil, math.min('3', 2), string.char(97)}
return `a`
redis.call('set', 'k', 1700000000123) return redis.call('get', 'k')
redis.call('set', 'k', -0.25) return redis.call('get', 'k')
redis.call('pexpire', 'k', 60 * 1000) return redis.call('ttl', 'k')
redis.call('incr', 'k') return redis.error_reply('MINE after a write')
return redis.pcall('hset', 'k', 'f', 1)
return redis.pcall('incrby', 'k', 'x').err
return {pcall(redis.call, 'incrby', 'k', 'x')}
return {pcall(function() return 1, 2 end)}
return redis.call('get')
return redis.call()
return redis.call('set', 'k', {})
return redis.call('set', 'k', nil)
error('mine')
error({err = 'MINE raised'})
leak = 1
return 1 +
return #redis.call('time')
return redis.replicate_commands()
return {string.format('%d %.2f %s', 7, 1 / 3, 'x'), ('abc'):upper(), string.find('abc', 'c')}
local t = {3, 1, 2} table.sort(t) table.insert(t, 0) return {table.concat(t), unpack(t)}
local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return t
return {math.floor(7 / 2), math.ceil(-0.5), math.max(1, 2), tonumber('0x10'), tostring(10 / 2)}
return cjson.encode({1, 'a', true, cjson.null, {}, {b = 1.5}})
return {cjson.encode({[1] = 1, [3] = 3}), cjson.encode({[0] = 1}), cjson.encode(1700000000123)}
return (pcall(cjson.encode, {[100] = 1}))
return (pcall(cjson.encode, 0 / 0))
return (pcall(cjson.encode, type))
local t = cjson.decode('{"a":[1,null,"\\u00e9"]}') return {t.a[1], t.a[2] == cjson.null, t.a[3]}
return cjson.encode(cjson.decode('[[], 12, false]'))
return {(pcall(cjson.decode, '{')), (pcall(cjson.decode, false))}
return cjson.decode('1800000000.1428571') == 1800000000.1428571
"""

# Each tries to last for ever, or to take all memory. A is a string of a megabyte.
HOGS = r"""
while true do end
while true do pcall(function() while true do end end) end
return string.find(('a'):rep(200), ('a*'):rep(20) .. 'b')
return string.match(A, '^[' .. ('b'):rep(1e5) .. 'a]*')
return string.find(A .. A, A .. 'b', 1, true)
local t = {} for i = 1, 9000 do t[i] = A .. i end
local t = {A .. 1, A .. 2} for i = 3, 9000 do t[i] = t[i - 2] end table.sort(t)
pcall(string.rep, 'a', 1e9)
local t = {} for i = 1, 30 do t = {t, t} end return t
local t = {} t[1] = t return t
local t = {} t[1] = t pcall(cjson.encode, t)
return cjson.decode('[' .. ('0,'):rep(1e6) .. '0]')
local D, t = ('1'):rep(1e6), {} for i = 1, 7000 do t[i] = D end math.max(unpack(t))
local t = {} for i = 1, 7000 do t[i] = A end redis.pcall('hdel', 'k', unpack(t))
"""
# These hogs have no loop that goes round, and no call.
STATEMENTS = "B = A .. A ", "B = D < E ", "B = -D ", "for i = D, 0 do end "
DIGITS = "local B, D, E = 0, ('1'):rep(1e6), ('1'):rep(1e6 + 1)"

LARGE_HASH = "redis.call('del', 'k') for f = 1, 2 do redis.call('hset', 'k', f, ('a'):rep(6e5)) end"

# The replies of these commands have no order, or depend on the moment.
UNCOMPARED = ("HGETALL", "HKEYS", "HVALS", "HSCAN", "PTTL", "TTL")
NOT_IN_SCRIPTS = ("RENAME", "KEYS", "SCAN", "CLIENT", "rare")


def comparable(reply):
    """Redis adds the place in the script to most errors."""
    if isinstance(reply, list):
        return list(map(comparable, reply))
    if isinstance(reply, Error):
        return Error, reply if reply.startswith("MINE") and "raised" not in reply else reply[:4]
    # Lua rounds this number up to 2^63, whose conversion C leaves open. x86 makes it negative.
    return type(reply), -(2**63) if reply == 2**63 - 1 else reply


def random_script(rng):
    """Commands for one key, of which some depend on the reply before them."""
    arguments = []
    lines = ["local all, last = {}"]
    left_out = UNCOMPARED + NOT_IN_SCRIPTS
    commands = [it.split() for it in COMMANDS.split(",") if it.split()[0] not in left_out]
    for step in range(rng.randint(1, 8)):
        seconds = rng.choice([1, 2, 4]) * 10**8 + step * 1000
        times = {"k": "k", "s": seconds, "ms": seconds * 1000, "at": 9 * 10**9 + step * 1000}
        words = " ".join(rng.choice(commands)).replace("life", "EX s").split()
        first = len(arguments) + 1
        arguments += [times.get(word) or rng.choice(WORDS.get(word, [word])) for word in words]
        call = f"last = redis.pcall(unpack(ARGV, {first}, {len(arguments)}))"
        lines += [rng.choice([call, call, f"if last then {call} end"]), "all[#all + 1] = last"]
    return "\n".join([*lines, "return all"]), arguments


class Scripts(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dev = Dev(cls)
        cls.redis = cls.dev.wire(cls.dev.start_redis())

    def setUp(self):
        self.port = self.dev.connect()

    def compare(self, before, script, *arguments):
        """Runs a script on both sides, and compares the reply and the key."""
        found = []
        for side in self.redis, self.port:
            side("DEL k")
            side(before)
            types = {side("TYPE k")}
            replies = [side("EVAL", script, 1, "k", *arguments), side("TYPE k")]
            if str(replies[0]).startswith("UNSUPPORTED a script cannot turn"):
                self.assertEqual({replies[1]}, types)
                self.assertEqual(types | {self.redis("TYPE k")}, {"string", "hash"})
                return
            fields = side("HGETALL k") if replies[1] == "hash" else []
            replies += [side("GET k"), round(side("TTL k") / 500)]
            found.append((comparable(replies), dict(zip(fields[::2], fields[1::2], strict=True))))
        self.assertEqual(*found, (script, arguments))

    def test_conversions(self):
        for script in CONVERSIONS.strip().splitlines():
            with self.subTest(script):
                self.compare("SET k 5", script, "a")
        self.compare("HSET k f 1", "return redis.call('hgetall', 'k')")

    def test_random_scripts(self):
        compared = 0
        for seed in SEEDS:
            rng = random.Random(seed)
            script, arguments = random_script(rng)
            names = {it for it in arguments if isinstance(it, str) and it.isupper()}
            counts = names & {"INCR", "DECR", "INCRBY", "DECRBY"}
            # A counter also takes the commands of a hash.
            if counts and any(name.startswith("H") for name in names):
                continue
            self.compare(rng.choice(["PING", "SET k 5", "HSET k a 5"]), script, *arguments)
            compared += 1
        self.assertGreater(compared, len(SEEDS) // 2)

    def test_hashes_of_scripts(self):
        script = "return ARGV[1] -- for the cache"
        known = hashlib.sha1(script.encode()).hexdigest()
        for command in (
            ["EVALSHA", known, 0],
            ["SCRIPT EXISTS", known],
            ["SCRIPT LOAD", script],
            ["SCRIPT LOAD", "return 1 +"],
            ["SCRIPT EXISTS", known.upper(), "other"],
            ["EVALSHA", known.upper(), 0, "a"],
            ["EVALSHA", known, 2, "a"],
            ["EVALSHA", known, -1],
            ["MULTI"],
            ["SET k 1"],
            ["EVAL", "return redis.call('incr', KEYS[1])", 2, "k", "unused"],
            ["EVALSHA", known, 1, "k", "b"],
            ["EXEC"],
        ):
            ours, theirs = (comparable(side(*command)) for side in (self.port, self.redis))
            self.assertEqual(ours, theirs, command)

    def assert_changes_nothing(self, script, word):
        self.port("SET k 1")
        self.assertRegex(self.port("EVAL", f"redis.call('incr', 'k') {script}", 1, "k"), word)
        self.assertEqual([self.port("GET k"), self.port("GET other")], [b"1", None])

    def test_script_that_fails_changes_nothing(self):
        for script, word in (
            ("error('mine')", "^ERR user_script:1: mine"),
            ("redis.call('hset', 'k', 'f', 1)", "^WRONGTYPE"),
            ("local function f() return 1 + f() end f()", "^(ERR .*stack overflow|LIMIT)"),
            ("pcall(redis.pcall, 'set', 'other', 1)", "^UNSUPPORTED .*KEYS.1.*'other'"),
            ("redis.pcall('del', 'k', 'other')", "^UNSUPPORTED .*'other'"),
            ("redis.pcall('zadd', 'k', 1, 'a')", "^UNSUPPORTED unknown command 'zadd'"),
            ("redis.pcall('flushdb')", "^UNSUPPORTED a script cannot call"),
            ("redis.pcall('eval', 'return 1', 0)", "^UNSUPPORTED a script cannot call"),
            ("redis.pcall('set', 'k', ('a'):rep(2e6))", "^LIMIT .*value_bytes_max"),
            ("pcall(function() redis.log(1, 'a') end)", "^UNSUPPORTED .*'log'"),
            ("pcall(function() cmsgpack.pack(1) end)", "^UNSUPPORTED .*'cmsgpack'"),
            ("pcall(function() math.mod(1, 2) end)", "^UNSUPPORTED .*'mod'"),
            ("pcall(function() cjson.new() end)", "^UNSUPPORTED .*'new'"),
            ("return 1\0 + 1", "^UNSUPPORTED .*zero byte"),
            ("error(cjson.null)", "^ERR"),
            (
                "redis.call('del', 'k') redis.call('hset', 'k', 'f', 1)",
                "^UNSUPPORTED .*cannot turn",
            ),
            (LARGE_HASH, "^LIMIT .*value_bytes_max"),
            ("return {map = {a = 1}}", "^UNSUPPORTED .*'map'"),
            ("--" + "a" * 70_000, "^LIMIT .*64 KiB"),
            ("return " + "(" * 30_000, "^ERR Error compiling"),
            ("return " + "{" * 30_000, "^ERR Error compiling"),
            ("return " + "1+" * 30_000 + "1", "^ERR Error compiling"),
        ):
            with self.subTest(script[:60]):
                self.assert_changes_nothing(script, word)
        self.assertRegex(self.port("EVAL", "redis.call('get', 'k')", 0), "^UNSUPPORTED")

    def test_deep_script_crashes_no_gateway(self):
        for link in ".x", "()", " or x":
            chain = link * 400 + ")"
            count = 64_000 // (len(chain) + 1)
            script = f"local x return {'(' * count}x{chain * count}"
            known = hashlib.sha1(script.encode()).hexdigest()
            self.assertEqual(self.port("SCRIPT LOAD", script), known.encode(), link)

    def test_scripts_of_a_key_share_their_time(self):
        self.port("MULTI")
        for script in "while true do end", "return 1":
            self.port("EVAL", script, 1, "k")
        self.assertEqual([it.split()[0] for it in self.port("EXEC")], ["LIMIT", "LIMIT"])

    def test_every_script_ends(self):
        straight = [f"{DIGITS} {it * (60_000 // len(it))} error()" for it in STATEMENTS]
        for script in *HOGS.strip().splitlines(), *straight:
            with self.subTest(script[:100]):
                self.assert_changes_nothing(f"local A = ('a'):rep(1e6) {script}", "^LIMIT")

    def test_script_reaches_nothing_else(self):
        names = "_G os io debug require load loadstring dofile getfenv setfenv coroutine print"
        for name in names.split():
            self.assertRegex(self.port("EVAL", f"return {name}", 0), f"^UNSUPPORTED .*'{name}'")
        for table in "string", "math", "table", "cjson", "getmetatable('')", "getmetatable(redis)":
            self.assertIn("readonly", self.port("EVAL", f"rawset({table}, 'a', 1)", 0))
        self.assertIn("readonly", self.port("EVAL", "getmetatable('').__index.a = 1", 0))
        self.port("EVAL", "redis.a = 1", 0)
        self.assertIsNone(self.port("EVAL", "return rawget(redis, 'a')", 0))
        draws = set()
        for _ in range(3):
            self.port("EVAL", "math.randomseed(1)", 0)
            draws.add(self.port("EVAL", "return math.random(2 ^ 30)", 0))
        self.assertGreater(len(draws), 1)

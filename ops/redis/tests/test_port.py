"""Access, limits, and what other interfaces see."""

import json
import unittest
import urllib.request

from redis import Redis
from servers import Cluster, Dev, Unfounded, until


class Keys(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dev = Dev(cls)

    def bucket(self, name, properties=""):
        if properties:
            self.dev.run(f"bucket set {name} {properties}")
        redis = self.dev.connect()
        self.assertEqual(redis("AUTH", name, "any"), "OK")
        return redis

    def http(self, path):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{self.dev.ready['http']}{path}") as answer:
            return answer.headers, answer.read().decode()

    def test_key_has_one_meaning(self):
        redis, dyn = self.bucket("same"), self.dev.run
        for command in "SET s v", "HSET h f v", "INCRBY c 5":
            redis(command)
            self.assertEqual(redis("EXPIREAT", command.split()[1], 4102444800), 1)
        self.assertEqual((dyn("get same/s").strip(), dyn("map get same/h")), ("v", "f\tv\n"))
        self.assertEqual(json.loads(self.http("/v1/counter/same/c")[1])["value"], 5)
        self.assertEqual(sum("4102444800000" in it for it in dyn("export same").splitlines()), 3)
        dyn("put same/typed 7 --content-type text/csv --ttl 1000h")
        self.assertAlmostEqual(redis("TTL typed"), 3_600_000, delta=100)
        self.assertEqual((redis("EXPIRE typed 900"), redis("RENAME typed new")), (1, "OK"))
        self.assertEqual(self.http("/v1/kv/same/new")[0]["Content-Type"], "text/csv")
        self.assertIn('{operation="RedisWrite",answer="Ok"}', self.http("/metrics")[1])

    def test_unsuited_bucket_says_what_helps(self):
        lww = self.bucket("lww", "conflict=lww")
        self.assertIn("another bucket", until(lambda: lww("GET k")))
        redis = self.bucket("strict", "require_context=true")
        self.dev.run(until(lambda: redis("GET k")).split("`")[1].removeprefix("dyn "))
        self.assertEqual(redis("SET k w"), "OK")

    def test_port_changes_no_property(self):
        self.assertEqual(self.bucket("plain")("SET k v"), "OK")
        shown = json.loads(self.dev.run("bucket show plain --json"))
        self.assertEqual((shown["delete_wins"], shown["one_life"]), (False, False))

    def test_read_discards_no_sibling_of_a_native_client(self):
        redis = self.bucket("carts")
        redis("SET k port")
        self.dev.run("put carts/k lasting --blind")
        self.dev.run("put carts/k brief --blind --ttl 1h")
        self.assertEqual([redis("GET k"), redis("SET k other NX")], [b"brief", None])
        self.assertEqual(len(json.loads(self.dev.run("get carts/k --json", (4,)))["siblings"]), 3)

    def test_delete_wins_over_no_put_of_a_native_client(self):
        redis = self.bucket("mixed")
        redis("SET k port")
        context = json.loads(self.dev.run("get mixed/k --json"))["context"]
        self.assertEqual(redis("DEL k"), 1)
        self.dev.run(f"put mixed/k native --context {context}")
        self.assertEqual([redis("GET k"), redis("DEL k"), redis("GET k")], [b"native", 1, None])

    def test_ttl_of_the_bucket_does_not_slide(self):
        redis = self.bucket("brief", "ttl=1000s")
        self.dev.run("map increment brief/short value 1 --ttl 500s")
        for command in "SET s v", "INCR c", "INCR short", "INCR p", "PERSIST p", "INCR p":
            self.assertIn(redis(command), ("OK", 1, 2))
        for key, ttl in ("s", 1000), ("c", -1), ("short", 500), ("p", -1):
            self.assertAlmostEqual(redis("TTL", key), ttl, delta=100, msg=key)

    def test_refusal_changes_nothing_and_keeps_the_connection(self):
        redis = self.bucket("limits")
        redis("HSET h f v")
        for command, expected in (
            (["ZADD h 1 a"], "UNSUPPORTED unknown command 'ZADD'"),
            (["CLIENT TRACKING on"], "ERR unknown command 'client tracking'"),
            (["CONFIG GET *"], "ERR unknown command 'CONFIG'"),
            (["", b"A\r\n+OK"], r"UNSUPPORTED unknown command 'A\r\n+OK'"),
            (["SET h", "x" * (2 << 20)], "LIMIT the value has 2097152 bytes"),
            (["SET h", "x" * (18 << 20)], "17 MiB"),
            (["SET h v EX", 10**11], "100 years"),
            (["HSET h", *range(2000)], "1000 fields"),
            (["HSET h", b"\xff", 1], "UTF-8"),
            (["SET", "", 1], "UNSUPPORTED the key is empty"),
            (["SCAN 77"], "invalid cursor"),
            (["SELECT 16"], "out of range"),
        ):
            self.assertIn(expected, redis(*command))
        self.assertEqual(redis("HGETALL h"), [b"f", b"v"])
        self.assertRegex(redis("MSET big", "x" * (1 << 20), "", 1), "^UNKNOWN some of the keys")
        self.assertIn("32 MiB", redis("MGET" + " big" * 40))
        redis.socket.sendall((b"MGET" + b" big" * 20 + b"\n") * 2)
        self.assertEqual((len(redis.reply()), len(redis.reply())), (20, 20))
        redis("HSET slow", *(f"{'a' * 250}{number // 2}" for number in range(1000)))
        self.assertIn("too long", redis("HSCAN slow 0 MATCH", "*" + "[a]" * 125 + "b"))

    def test_refusals_reach_the_log_and_the_diagnosis(self):
        redis = self.bucket("unseen")
        for _ in range(12):
            redis("ZADD k 1 a")
        for command in "CONFIG GET save", "MULTI", "GET k", f"setex k 5 {'a' * 2**21}", "EXEC":
            redis(command)
        self.assertRaises(ConnectionError, self.bucket("tags"), "ZSCAN tag 0")

        def problems():
            found = json.loads(self.dev.run("diag --json", (0, 7)))["problems"]
            return [it for it in found if "in bucket 'unseen'" in it["problem"]]

        until(lambda: len(problems()) == 2 and "12 times" in problems()[0]["problem"])
        unknown, large = problems()
        self.assertEqual([unknown["severity"], large["severity"]], ["warning", "advice"])
        self.assertRegex(unknown["problem"], "ZADD in .* UNSUPPORTED unknown command")
        self.assertRegex(large["problem"], "SETEX in .* 1 time, .* LIMIT .*value_bytes_max")
        self.assertIn("dyn bucket set", large["help"])
        self.assertRegex((self.dev.folder / "dev.log").read_text(), "has refused ZADD .*unseen")

    def test_small_commands_need_no_shared_memory(self):
        redis, uploads = self.bucket("memory"), [self.dev.connect() for _ in range(4)]
        self.assertEqual((redis("MULTI"), redis("SET k", "x" * 31_896)), ("OK", "QUEUED"))
        for upload in uploads:
            self.addCleanup(upload.close)
            upload.socket.sendall(b"*1\r\n$%d\r\n" % ((16 << 20) + 20_000))
        until(lambda: f"body_bytes {64 << 20}" in self.http("/metrics")[1])
        self.assertEqual(redis("EXEC"), ["OK"])
        self.assertRegex(redis("SET k", "y" * 100_000), "^TRYAGAIN")
        self.assertEqual(redis("GETDEL k"), b"x" * 31_896)

    def test_pipeline_keeps_its_order(self):
        redis = self.bucket("pipe")
        redis.socket.sendall(b"GET k\r\nSET k 'a b'\nGET k\nPING\nSELECT 3\nGET k\nINCR k\nQUIT\n")
        expected = [None, "OK", b"a b", "PONG", "OK", None, 1, "OK"]
        self.assertEqual([redis.reply() for _ in expected], expected)
        self.assertEqual(self.dev.run("map get pipe-3/k"), "value\t1\n")

    def test_nothing_runs_after_garbage_or_http(self):
        for start in b"*1\r\n:1\r\n", b"POST / HTTP/1.1\r\n":
            redis = self.dev.connect()
            redis.socket.sendall(start + b"SET page 1\r\n")
            self.assertRegex(redis.reply(), "^ERR")
            self.assertRaises(ConnectionError, redis.reply)
        self.assertIsNone(self.dev.connect()("GET page"))

    def test_scan_returns_each_key_once(self):
        redis, keys = self.bucket("many"), [b"k%03d" % number for number in range(250)]
        for at in range(0, 250, 50):
            self.assertEqual(redis("MSET other 1", *sorted(keys[at : at + 50] * 2)), "OK")
        pages = [redis("SCAN 0 MATCH k*")]
        while pages[-1][0] != b"0" and len(pages) < 9:
            pages.append(redis("SCAN", pages[-1][0], "MATCH", "k*"))
        self.assertEqual([key for _, page in pages for key in page], keys)
        self.assertGreater(len(pages), 1)


class Access(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.nodes = Cluster(cls)

    def test_rights_are_those_of_the_token(self):
        nodes = self.nodes
        self.assertIn("rediss://", nodes.wire(nodes.address())("PING"))
        redis = nodes.wire(nodes.address(), nodes.tls)
        token = nodes.run("cert token r --ca ca --role reader --bucket app").strip()
        second = nodes.run("cert token r --ca ca --role reader --bucket app-1").strip()
        writes = "SET k v", "GETEX k EX 5", "GETDEL k", "RENAME k l", "FLUSHDB", "EXPIRE k 1"
        for command, expected in (
            *[([it], "NOAUTH") for it in ("GET k", "INFO", "MULTI", "HELLO 3", "KEYS *")],
            (["AUTH app", ""], "NOAUTH"),
            (["AUTH app", "x" * 40_000], "NOAUTH"),
            (["AUTH app wrong"], "WRONGPASS"),
            (["AUTH redis", token], "NOPERM"),
            *[([it], "NOAUTH") for it in ("PING", "SCRIPT LOAD return")],
            (["HELLO 3 AUTH app", token], "'proto': 3"),
            (["GET k"], "None"),
            *[([it], "NOPERM") for it in writes],
            (["EVAL", "redis.call('set', KEYS[1], 1)", 1, "k"], "NOPERM"),
            (["EVAL", "return 1", 0], "NOPERM"),
            (["SELECT 1"], "NOPERM"),
            (["GET k"], "NOPERM"),
            (["SELECT 0"], "OK"),
            (["AUTH app", second], "OK"),
            *[([it], "NOPERM") for it in ("GET k", "KEYS *", "SCAN 0", "PING")],
            (["SELECT 1"], "OK"),
            (["PING"], "PONG"),
        ):
            self.assertIn(expected, str(redis(*command)), command[0])
        nodes.run("cert revoke r")
        self.assertRaises(ConnectionError, redis.reply)
        self.assertIn("revoked", nodes.wire(nodes.address(), nodes.tls)("AUTH", token))

    def test_only_bucket_of_a_token_is_its_default(self):
        nodes = self.nodes
        rights = "--role writer --bucket app --bucket app-1"
        token = nodes.run(f"cert token one --ca ca {rights}").strip()
        redis = nodes.wire(nodes.address(), nodes.tls)
        self.assertEqual([redis("AUTH", token), redis("SET only 1")], ["OK", "OK"])
        self.assertEqual(nodes.run("get app/only").strip(), "1")

    def test_url_reaches_all_databases_of_its_bucket(self):
        nodes = self.nodes
        command = f"cert token url --role writer --bucket é@:1 --redis {nodes.address()} --ca ca"
        url = nodes.run(command).strip()
        for database in 0, 15:
            with Redis.from_url(f"{url}/{database}", ssl_ca_certs=nodes.ca) as client:
                self.assertTrue(client.set("k", database))
        self.assertEqual(nodes.run("get é@:1-15/k").strip(), "15")

    def test_database_needs_no_setup(self):
        redis = self.nodes.connect()
        self.assertEqual([redis("SELECT 2"), redis("SET k v")], ["OK", "OK"])

    def test_node_without_a_cluster_says_so(self):
        redis = Unfounded(type(self)).connect()
        self.assertRegex(redis("SET k v"), "^TRYAGAIN .*dyn cluster create")

    def test_gateway_has_its_limit_of_connections(self):
        nodes = self.nodes
        words = "--http-certificate certs/n1.pem --http-key certs/n1.key --http-connections-max 1"
        ports = "--http 127.0.0.1:0 --redis 127.0.0.1:0"
        nodes.spawn("g", f"gateway --json --cluster admin.toml {ports} {words}")
        address = nodes.event("g", "listening")["redis"]
        busy = nodes.wire(address, nodes.tls)
        busy.socket.sendall(f"AUTH {nodes.password}\r\nEXISTS".encode())
        self.assertEqual(busy.reply(), "OK")
        self.assertEqual(
            nodes.wire(address, nodes.tls)("PING"), "ERR max number of clients reached"
        )
        busy.socket.sendall(b" nothing\r\n")
        self.assertEqual(busy.reply(), 0)

    def test_port_is_not_opened_by_mistake(self):
        files = "--ca certs/ca.pem --certificate certs/n1.pem --key certs/n1.key"
        with self.assertRaisesRegex(RuntimeError, "add --http"):
            self.nodes.run(f"node start {files} --redis 127.0.0.1:0")
        with self.assertRaisesRegex(RuntimeError, "this machine only"):
            self.nodes.run("dev --dir dev --redis 0.0.0.0:0", timeout_s=60)

"""Pipelines, commands that overlap, and the commands about the server."""

import random
import re
import subprocess
import time
import unittest
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from servers import PATIENCE_S, Cluster, Dev, until


class Pipelines(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dev = Dev(cls)

    def test_client_may_send_all_before_it_reads(self):
        redis, value = self.dev.connect(), b"x" * 10_000
        for _ in range(1200):
            redis.send("ECHO", value)
        self.assertTrue(all(redis.reply() == value for _ in range(1200)))

    def test_client_that_keeps_sending_gets_its_replies(self):
        redis, value = self.dev.connect(), b"x" * 500_000
        self.assertEqual(redis("SET large", value), "OK")
        redis.socket.sendall(b"GET large\n" * 40)
        time.sleep(0.5)
        with ThreadPoolExecutor() as pool:
            replies = pool.submit(lambda: [redis.reply() for _ in range(40)])
            deadline = time.monotonic() + PATIENCE_S
            while not replies.done():
                self.assertLess(time.monotonic(), deadline)
                redis.socket.sendall(b"\n")
                time.sleep(0.001)
        self.assertTrue(replies.result() == [value] * 40)

    def test_pipeline_beyond_the_memory_fails(self):
        redis = self.dev.connect()
        with self.assertRaises(ConnectionError):
            for _ in range(10_000):
                redis.send("ECHO", b"x" * 10_000)
        self.assertEqual(self.dev.connect()("ECHO", b"x" * (15 << 20))[:1], b"x")

    def test_commands_about_the_server(self):
        redis = self.dev.connect()
        redis("AUTH server any")
        self.assertEqual([redis("DBSIZE"), redis("MSETNX a 12"), redis("MSETNX a 3")], [0, 1, 0])
        self.assertIn("one key", redis("MSETNX b 1 c 2"))
        self.assertEqual([redis("HSET h f v"), redis("STRLEN a"), redis("STRLEN b")], [1, 2, 0])
        until(lambda: redis("DBSIZE") == 2)
        seconds, microseconds = map(int, redis("TIME"))
        self.assertTrue(abs(seconds - time.time()) < 600 and microseconds < 10**6)
        url = f"redis://server:any@{self.dev.ready['redis']}"
        command = ["redis-cli", "--no-auth-warning", "-u", url, "--bigkeys"]
        told = subprocess.check_output(command, text=True)
        self.assertIn("1 strings with 2 bytes", told)


class Overlap(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dev = Dev(cls, "--redis-overlap")

    def test_replies_are_those_of_one_command_at_a_time(self):
        rng = random.Random(1)
        forms = "SET k v|GET k|INCR k|DEL k|DEL k k|MGET k k|GETDEL k|ECHO v|SETNX k v|wrong|PING"
        forms = [*forms.split("|"), "MULTI;INCR k;GET k;EXEC", "RENAME k k", "MULTI;SET k;EXEC"]
        words = {"k": [f"k{number}" for number in range(12)], "v": "0123456789"}
        lines = [line for _ in range(400) for line in rng.choice(forms).split(";")]
        lines = [" ".join(rng.choice(words.get(it, [it])) for it in line.split()) for line in lines]
        alone, together = self.dev.connect(), self.dev.connect()
        self.assertEqual([alone("AUTH alone any"), together("AUTH together any")], ["OK"] * 2)
        together.socket.sendall("".join(f"{line}\n" for line in [*lines, "QUIT"]).encode())
        for line in lines:
            self.assertEqual(together.reply(), alone(line), line)
        self.assertEqual(together.reply(), "OK")

    def test_writes_of_different_keys_run_at_the_same_time(self):
        self.dev.run("bucket set all r=3")
        redis = self.dev.connect()
        self.assertEqual(redis("AUTH all any"), "OK")
        self.dev.run("dev slow n3 --by 100ms --dir dev")
        self.addCleanup(self.dev.run, "dev heal --dir dev")
        before, begun = self.write_seconds(), time.monotonic()
        redis.socket.sendall(b"".join(b"SET k%d 1\nGET k%d\n" % (it, it) for it in range(15)))
        self.assertEqual([redis.reply() for _ in range(30)], ["OK", b"1"] * 15)
        # On any machine, the durations of writes that take turns add up to less than the whole.
        self.assertLess(time.monotonic() - begun, self.write_seconds() - before)

    def write_seconds(self):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{self.dev.ready['http']}/metrics") as answer:
            found = re.search(r'seconds_sum{operation="RedisWrite"} (\S+)', answer.read().decode())
        return float(found[1]) if found else 0.0


class Health(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.nodes = Cluster(cls, real_limits=True)

    def test_ping_fails_while_the_gateway_is_not_ready(self):
        nodes = self.nodes
        until(lambda: nodes.connect()("PING") == "PONG")
        # A node that has not joined does not serve.
        nodes.start("n4")
        self.assertRegex(nodes.connect("n4")("PING"), "^TRYAGAIN the gateway is not ready")
        redis = nodes.connect()
        for node in "n2", "n3":
            nodes.pause(node)
            self.addCleanup(nodes.resume, node)
        until(lambda: redis("PING").startswith("TRYAGAIN"))
        self.doCleanups()
        until(lambda: redis("PING") == "PONG")

"""Stock Django and Express, with the settings of docs/redis.md. .ci/tools installs them."""

import os
import re
import socket
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import django.conf
from django.contrib import auth
from django.core.cache import cache
from django.core.management import call_command
from django.http import HttpResponse
from django.test import Client, override_settings
from django.urls import path
from redis.backoff import ConstantBackoff
from redis.exceptions import TryAgainError
from redis.retry import Retry
from servers import PATIENCE_S, ROOT, Cluster, Dev, Servers, until

NODE_MODULES = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "tools/node_modules"
STREAM_MODULE = Path("/usr/lib/nginx/modules/ngx_stream_module.so")
EXPRESS = """
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";
const client = createClient({ url: process.env.REDIS_URL });
client.on("error", () => {});
const app = express();
app.use(session({
  store: new RedisStore({ client }), secret: "test", resave: false, saveUninitialized: false,
}));
app.get("/login", (req, res, next) => { req.session.user = "ada"; next(); });
app.get("/cycle", (req, res, next) => {
  const { user } = req.session;
  req.session.regenerate((error) => { req.session.user = user; next(error); });
});
app.get("/logout", (req, res, next) => req.session.destroy(next));
app.use((req, res) => res.send(req.session?.user ?? ""));
client.connect().then(() => {
  const server = app.listen(0, "127.0.0.1", () => console.log(server.address().port));
});
"""


def view(request, action):
    match action:
        case "login":
            auth.login(request, auth.get_user_model().objects.get_or_create(username="ada")[0])
        case "cycle":
            request.session.cycle_key()
        case "logout":
            auth.logout(request)
    return HttpResponse(request.user.username)


urlpatterns = [path("<action>", view)]


def setUpModule():
    django.conf.settings.configure(
        ALLOWED_HOSTS=["testserver"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        ROOT_URLCONF=__name__,
        SECRET_KEY="test",
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
    )
    django.setup()
    call_command("migrate", verbosity=0)


def needs(file):
    if not file.exists() and not os.environ.get("CI"):
        raise unittest.SkipTest(f"{file} is missing: see .ci/tools")


def copy_keys(source, target):
    env = os.environ | {"FROM_URL": source, "TO_URL": target}
    script = [sys.executable, ROOT / "ops/redis/copy_keys.py"]
    return subprocess.run(script, env=env, capture_output=True, text=True, check=False)


class Frameworks:
    """The tests for both kinds of server. A subclass sets `url`, `ca` and `wire`."""

    def spawn(self, *words, **options):
        process = subprocess.Popen(words, **options)
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def django(self, url):
        """Returns a browser: a function that requests a path, and returns the user's name."""
        default = {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": url,
            "OPTIONS": {"retry": Retry(ConstantBackoff(0.1), 5), "retry_on_error": [TryAgainError]},
        }
        if self.ca:
            default["OPTIONS"]["ssl_ca_certs"] = self.ca
        changed = override_settings(CACHES={"default": default})
        changed.enable()
        self.addCleanup(changed.disable)
        client = Client()
        return lambda page: client.get(page).text

    def express(self, url):
        """Returns a browser, as `django` does."""
        needs(NODE_MODULES / "connect-redis")
        env = os.environ | {"REDIS_URL": url, "NODE_EXTRA_CA_CERTS": self.ca}
        app = self.spawn("node", "-e", EXPRESS, env=env, cwd=NODE_MODULES, stdout=subprocess.PIPE)
        site = f"http://127.0.0.1:{int(app.stdout.readline())}"
        opener = build_opener(HTTPCookieProcessor(), ProxyHandler({}))
        return lambda page: opener.open(site + page, timeout=PATIENCE_S).read().decode()

    def check_session(self, visit):
        self.assertEqual(self.wire("FLUSHDB"), "OK")
        self.assertEqual([visit("/me"), visit("/login"), visit("/me")], ["", "ada", "ada"])
        [old] = self.wire("KEYS *")
        self.assertEqual([visit("/cycle"), visit("/me")], ["ada", "ada"])
        [new] = self.wire("KEYS *")
        self.assertNotEqual(new, old)
        self.assertGreater(self.wire("TTL", new), 3600)
        self.assertEqual([visit("/logout"), visit("/me")], ["", ""])
        self.assertEqual(self.wire("KEYS *"), [])

    def test_django_logs_in_and_out(self):
        self.check_session(self.django(self.url))

    def test_express_logs_in_and_out(self):
        self.check_session(self.express(self.url))

    def test_django_caches(self):
        self.django(self.url)
        values = {"list": [1, "é"], "count": 1}
        cache.set_many(values, 600)
        self.assertEqual(cache.get_many([*values, "absent"]), values)
        self.assertEqual([cache.add("new", 1), cache.add("new", 2)], [True, False])
        self.assertEqual([cache.incr("count", 5), cache.decr("count")], [6, 5])
        self.assertRaises(ValueError, cache.incr, "absent")
        for life in 6000, 300, None:
            self.assertTrue(cache.touch("count", life))
            self.assertAlmostEqual(self.wire("TTL :1:count"), life or -1, delta=PATIENCE_S)
        self.assertFalse(cache.touch("absent"))
        self.assertEqual([cache.delete("new"), cache.delete("new")], [True, False])
        cache.delete_many(["list", "absent"])
        self.assertEqual(cache.get_many(values), {"count": 5})
        cache.clear()
        self.assertEqual(self.wire("KEYS *"), [])


class OnDev(Frameworks, unittest.TestCase):
    options = ""

    @classmethod
    def setUpClass(cls):
        cls.dev = dev = Dev(cls, cls.options)
        cls.url, cls.ca, cls.wire = f"redis://{dev.ready['redis']}", "", dev.connect()

    def test_django_moves_in_from_redis(self):
        path = self.dev.start_redis()
        old, new = self.dev.wire(path), self.wire
        visit = self.django(f"unix://{path}")
        self.assertEqual([new("FLUSHDB"), visit("/login")], ["OK", "ada"])
        [session] = old("KEYS *")
        old("HSET hash", "f", b"\xff\x00"), old("EXPIRE hash 5000"), old("SET", b"\xfe", b"\x80")
        old("RPUSH list 1"), old("HSET wide", *range(2002))
        told = copy_keys(f"unix://{path}", self.url)
        self.assertEqual((told.returncode, told.stdout), (1, "3 copied, 2 left out\n"), told)
        self.assertRegex(told.stderr, "'list': dynkv has no type list")
        self.assertRegex(told.stderr, "'wide': .*1000 fields")
        self.assertIn("the target has keys", copy_keys(f"unix://{path}", self.url).stderr)
        self.assertIn("must name a Redis", copy_keys(self.url, f"unix://{path}").stderr)
        for command in ["HGETALL hash"], ["GET", b"\xfe"], ["TTL", b"\xfe"], ["GET", session]:
            self.assertEqual(new(*command), old(*command))
        for key in "hash", session:
            self.assertAlmostEqual(new("TTL", key), old("TTL", key), delta=PATIENCE_S)
        old("FLUSHDB")
        self.django(self.url)
        self.assertEqual([visit("/me"), visit("/logout"), visit("/me")], ["ada", "", ""])

    def test_copy_refuses_one_shard_of_a_redis_cluster(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            bus = f"--bind 127.0.0.1 --cluster-port {free.getsockname()[1]}"
        path = Servers(type(self)).start_redis(f"--cluster-enabled yes {bus}")
        told = copy_keys(f"unix://{path}", self.url)
        self.assertEqual((told.returncode, told.stdout), (2, ""), told)
        self.assertIn("Redis Cluster", told.stderr)


class InRegions(unittest.TestCase):
    ca = ""
    django = Frameworks.django

    def test_django_logs_in_and_counts_on_both_sides_of_a_cut(self):
        dev = Dev(type(self), "--regions east,west", real_limits=True)
        dev.run("bucket set redis local_decisions=true")
        dev.run("dev cut east west --dir dev")
        for address in dev.ready["redis_ports"].values():
            visit = self.django(f"redis://{address}")
            pages = "/login", "/cycle", "/me", "/logout"
            self.assertEqual([visit(page) for page in pages], ["ada", "ada", "ada", ""])
            self.assertEqual([cache.add("hits", 0), cache.add("hits", 9)], [True, False])
            self.assertEqual([cache.incr("hits"), cache.incr("hits")], [1, 2])
        until(lambda: "are up to date" in dev.run("dev heal --dir dev"))
        self.assertEqual(cache.incr("hits"), 5)


class WithOverlap(OnDev):
    options = "--redis-overlap"


class WithTls(Frameworks, unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(cls)
        cls.url = f"rediss://app:{cls.cluster.password}@{cls.cluster.address()}"
        cls.ca = str(cls.cluster.ca)

    def setUp(self):
        self.wire = self.cluster.connect()
        self.assertEqual(self.wire("AUTH app", self.cluster.password), "OK")

    def balancer(self):
        """Starts nginx with the configuration of the manual, and returns its URL."""
        needs(STREAM_MODULE)
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = f"127.0.0.1:{free.getsockname()[1]}"
        text = (ROOT / "docs/redis.md").read_text().split("```nginx")[1].split("```")[0]
        text = re.sub(r"(n\d)\.example\.com:6379", lambda it: self.cluster.address(it[1]), text)
        text, listens = re.subn("listen 6379", f"listen {address}", text)
        assert listens == 1 and "example" not in text, text
        folder = self.cluster.folder
        (folder / "nginx.conf").write_text(
            f"load_module {STREAM_MODULE}; daemon off; master_process off; pid nginx.pid;"
            f" error_log stderr crit; {text}"
        )
        self.spawn("nginx", "-p", folder, "-c", "nginx.conf")
        until((folder / "nginx.pid").exists)
        return self.url.replace(self.cluster.address(), address)

    def test_logins_survive_the_stop_of_each_node(self):
        url, cluster = self.balancer(), self.cluster
        browsers = [self.django(url), self.express(url)]

        def check(page):
            self.assertEqual([visit(page) for visit in browsers], ["ada", "ada"])

        check("/login")
        for node in list(cluster.processes):
            # The node must return at the address that nginx knows.
            same = f"--redis {cluster.address(node)}"
            cluster.options = re.sub(r"--redis \S+", same, cluster.options)
            # node-redis does not repeat a command that crosses the close of its connection.
            # That request fails, but the next one must find the session.
            with ThreadPoolExecutor() as pool, suppress(HTTPError):
                stopping = pool.submit(cluster.stop, node)
                while not stopping.done():
                    check("/me")
                    time.sleep(0.02)
            stopping.result()
            check("/cycle")
            cluster.start(node)
            cluster.event(node, "serving")
            check("/me")

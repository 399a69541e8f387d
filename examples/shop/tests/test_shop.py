"""The shop with forked workers, while a node crashes and the network is cut."""

import http.client
import itertools
import os
import re
import socket
import subprocess
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlencode

SHOP = Path(__file__).parents[1]
CLIENT = SHOP.parents[1] / "clients" / "python"
sys.path.insert(0, str(CLIENT / "tests"))

from support import PATIENCE_S, Dev, dynkv, together, until

SESSION_S = 5
# Nodes compare clocks by messages, which a busy machine delays.
CLOCK_ERROR_S = 2
ROUNDS_IN_A_PHASE = 6


class Browser:
    """Keeps its cookie whatever the shop says, so that only the store can end its session."""

    def __init__(self, port, customer=None, remember=True):
        self.port, self.cookie = port, ""
        if customer:
            form = {"customer": customer} | ({"remember": "on"} if remember else {})
            until(lambda: self.send("/login", **form)[0] == 303, "a login")

    def send(self, path, **form):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_S)
        headers = {"Cookie": self.cookie, "Content-Type": "application/x-www-form-urlencoded"}
        try:
            connection.request("GET" if path == "/" else "POST", path, urlencode(form), headers)
            answer = connection.getresponse()
            if path == "/login" and answer.status == 303:
                self.cookie = answer.headers.get_all("Set-Cookie")[-1].split(";")[0]
            return answer.status, answer.read().decode()
        finally:
            connection.close()

    def look(self):
        """The cart and its context, or None without a session."""
        _, page = until(lambda: (got := self.send("/"))[0] == 200 and got, "the page")
        context = re.search('name="context" value="(.*?)"', page)
        items = {item: int(count) for count, item in re.findall(r"<li>(\d+) × (.*?) <", page)}
        return context and (items, context[1])


class Device(Browser):
    """Adds items, and removes those that the other device of its customer has added."""

    def __init__(self, port, customer, side):
        super().__init__(port, customer)
        self.customer, self.side, self.rounds = customer, side, 0
        self.added, self.removed, self.uncertain = set(), set(), set()
        self.milk_min = self.milk_max = 0

    def shop(self, done):
        for number in itertools.count():
            item = f"{self.side}{number}"
            status, _ = self.send("/add", item=item)
            (self.added if status == 303 else self.uncertain).add(item)
            if self.milk_max < 200:
                self.milk_min += self.send("/add", item="milk")[0] == 303
                self.milk_max += 1
            items, context = self.look() or ({}, "")
            for item in items:
                # Each third item stays.
                if item[0] not in (self.side, "m") and int(item[1:]) % 3:
                    removed = self.send("/remove", item=item, context=context)[0] == 303
                    (self.removed if removed else self.uncertain).add(item)
            self.rounds += status == 303
            if done.wait(0.2):
                return


class Shop(unittest.TestCase):
    real_limits = False

    @classmethod
    def setUpClass(cls):
        cls.dev = Dev(cls, "--nodes", "4", real_limits=cls.real_limits)
        cls.dev.send("PUT", "/v1/buckets/shop-sessions", {"delete_wins": True})
        listener = socket.create_server(("127.0.0.1", 0))
        cls.addClassCleanup(listener.close)
        cls.port = listener.getsockname()[1]
        command = [sys.executable, "-B", "-m", "gunicorn", "--chdir", SHOP, "--preload"]
        command += ["--workers=4", "--threads=2", "--timeout=0", "--no-control-socket"]
        command += ["--log-level=warning", f"--bind=fd://{listener.fileno()}", "shop:app"]
        settings = {
            "PYTHONPATH": str(CLIENT / "src"),
            "SHOP_GATEWAYS": cls.dev.url,
            "SHOP_SESSION_S": str(SESSION_S),
        }
        server = subprocess.Popen(command, env=os.environ | settings, pass_fds=[listener.fileno()])
        cls.addClassCleanup(server.wait)
        cls.addClassCleanup(server.terminate)

    def session_expires(self, is_healthy):
        """Requests prolong the session beyond its first end. Without them it ends."""
        touched = time.monotonic()
        browser = Browser(self.port, f"guest {touched}", remember=False)
        first_end = time.monotonic() + SESSION_S + CLOCK_ERROR_S
        while is_healthy and touched < first_end:
            begun = time.monotonic()
            page = browser.look()
            # A busy machine can delay a request until the session has rightly ended.
            if time.monotonic() > touched + SESSION_S - CLOCK_ERROR_S:
                break
            self.assertIsNotNone(page, "the session has ended early")
            touched = begun
            time.sleep(0.5)
        browser.send("/add", item="tea")
        time.sleep(SESSION_S + CLOCK_ERROR_S)
        self.assertIsNone(browser.look(), "the session has ended late")

    def logout_amid_requests(self, is_healthy):
        browser = Browser(self.port, f"guest {time.monotonic()}")
        with ThreadPoolExecutor(3) as pool:
            adding = [pool.submit(browser.send, "/add", item=f"item {n}") for n in range(9)]
            adding[0].result()
            until(lambda: browser.send("/logout")[0] == 303, "a logout")
        if is_healthy:
            self.assertIsNone(browser.look())
        return browser


class Faults(Shop):
    real_limits = True

    def test_carts_and_sessions_outlast_a_crash_and_a_cut(self):
        devices = [Device(self.port, name, side) for name in ("ann", "bob") for side in "ab"]
        done, ended = threading.Event(), []
        with ThreadPoolExecutor(12) as pool:
            try:
                running = [pool.submit(device.shop, done) for device in devices]

                def phase():
                    goal = max(device.rounds for device in devices) + ROUNDS_IN_A_PHASE
                    running.append(pool.submit(self.session_expires, False))
                    ended.extend(self.logout_amid_requests(False) for _ in range(2))
                    until(lambda: all(device.rounds >= goal for device in devices), "shopping")

                self.dev.act(action="stop", node="n3")
                phase()
                self.dev.act(action="start", node="n3")
                for one, other in itertools.product(["n1", "n2"], ["n3", "n4"]):
                    self.dev.act(action="cut", **{"from": one, "to": other})
                phase()
                self.dev.act(action="heal")
            finally:
                done.set()
            for task in running:
                task.result()
        self.dev.heal()
        # Otherwise a node that is merely slow is replaced by a fallback, and reads can be stale.
        for bucket in ("shop-sessions", "shop-carts", "shop-views"):
            self.dev.send("PUT", f"/v1/buckets/{bucket}", {"pr": 2, "pw": 2})

        for first, second in (devices[:2], devices[2:]):
            self.check_cart(first, second)
        self.assertEqual([browser.look() for browser in ended], [None] * len(ended))

    def check_cart(self, first, second):
        items, _ = first.look()
        milk = items.pop("milk")
        added, removed = first.added | second.added, first.removed | second.removed
        uncertain = first.uncertain | second.uncertain
        self.assertEqual(added - removed - uncertain - items.keys(), set(), "lost")
        self.assertEqual(removed & items.keys(), set(), "back")
        self.assertEqual(items.keys() - added - uncertain, set(), "of another cart")
        self.assertEqual(set(items.values()), {1}, "added twice")
        self.assertGreaterEqual(milk, first.milk_min + second.milk_min)
        self.assertLessEqual(milk, first.milk_max + second.milk_max)
        self.assertGreaterEqual(len(removed), ROUNDS_IN_A_PHASE)


class Healthy(Shop):
    def test_sessions_end_on_time_and_with_a_logout(self):
        with ThreadPoolExecutor(1) as pool:
            expiry = pool.submit(self.session_expires, True)
            for _ in range(5):
                self.logout_amid_requests(True)
            expiry.result()

    def test_a_look_prolongs_the_cart_and_a_remembered_session(self):
        browser = Browser(self.port, "fay")
        self.assertEqual(browser.send("/add", item="tea")[0], 303)
        with dynkv.connect(self.dev.url, timeout_s=PATIENCE_S) as store:
            cart, key = store.bucket("shop-carts").map("fay"), browser.cookie.split("=")[1]
            self.assertAlmostEqual(cart.read().ttl_s, 30 * 24 * 3600, delta=600)
            for read in (cart.read, lambda: store.bucket("shop-sessions").read(key)):
                first = read().expires_ms
                until(lambda r=read, ms=first: browser.look() and r().expires_ms > ms, "a touch")

    def test_each_view_counts_once(self):
        with dynkv.connect(self.dev.url, timeout_s=PATIENCE_S) as store:
            views = store.bucket("shop-views").counter("home")
            before = views.get()
            pages = together(4, lambda _: [Browser(self.port).send("/")[1] for _ in range(10)])
            shown = sum("Views of this page" in page for part in pages for page in part)
            self.assertEqual((shown, views.get() - before), (40, 40))

    def test_login_replaces_the_session(self):
        old = Browser(self.port, "eve")
        new = Browser(self.port)
        new.cookie = old.cookie
        new.send("/login", customer="eve")
        self.assertEqual((old.look(), new.look()[0]), (None, {}))

    def test_bad_input_is_refused_or_stays_text(self):
        browser = Browser(self.port, "<i>")
        for item in ("", "x" * 41, "a\nb"):
            self.assertEqual(browser.send("/add", item=item)[0], 400)
        self.assertEqual(browser.send("/add", item='"><i>')[0], 303)
        self.assertEqual(browser.send("/remove", item="x", context="?")[0], 400)
        self.assertNotIn("<i>", browser.send("/")[1])
        self.assertEqual(Browser(self.port).send("/add", item="x")[0], 401)
        with dynkv.connect(self.dev.url) as store:
            cart = store.bucket("shop-carts").map("<i>")
            self.assertEqual(cart.read().quantities, {'"><i>': 1})


if __name__ == "__main__":
    unittest.main()

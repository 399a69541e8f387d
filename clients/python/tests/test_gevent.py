"""HTTPS in a process whose sockets gevent has patched, against gateways that answer as told."""

import importlib.util
import os
import socket
import subprocess
import sys
import textwrap
import threading
import time
import unittest
from pathlib import Path

import test_runtimes
from support import PATIENCE_S, dynkv
from test_connections import LIST, whole
from test_failures import EVENTS, change
from test_runtimes import STORED

PATCH = """
import gevent.monkey
gevent.monkey.patch_all()
"""
CONNECT = f"""
import ssl, sys, dynkv
tls = ssl.create_default_context(cafile=sys.argv[1])
store = dynkv.connect(*sys.argv[2:], token="t", tls=tls, timeout_s={4 * PATIENCE_S})
bucket = store.bucket("b", codec=dynkv.BYTES)
"""


@unittest.skipUnless(
    importlib.util.find_spec("gevent") or os.environ.get("CI"),
    "gevent is not installed: see .ci/tools",
)
class PatchedFirst(unittest.TestCase):
    gateway = test_runtimes.Wire.gateway
    secure = test_runtimes.Wire.secure
    beginning = PATCH + CONNECT

    def printed(self, program, *urls):
        program = self.beginning + textwrap.dedent(program)
        command = [sys.executable, "-B", "-c", program, self.ca_file, *urls]
        sources = Path(dynkv.__file__).parents[1]
        done = subprocess.run(
            command, cwd=sources, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.strip()

    def test_https_carries_large_values_and_lists(self):
        url, _ = self.secure(STORED, whole(bytes(3 << 20)), whole(LIST))
        program = """
            print(bucket.put("k", bytes(3 << 20)).context, len(bucket.get("k")), *bucket.keys())
        """
        self.assertEqual(self.printed(program, url), f"c {3 << 20} a b")
        self.assertEqual(len(set(self.server.connections)), 1)

    def test_waiting_call_lets_other_greenlets_run(self):
        all_arrived = threading.Barrier(3, timeout=PATIENCE_S)

        def when_all_have_arrived():
            all_arrived.wait()
            return whole(b"v")

        url, _ = self.secure(*[when_all_have_arrived] * 3)
        program = """
            calls = [gevent.spawn(bucket.get, "k") for _ in range(3)]
            print(*(call.get().decode() for call in calls))
        """
        self.assertEqual(self.printed(program, url), "v v v")

    def test_unanswered_handshake_is_left(self):
        url, _ = self.secure(whole(b"v"))
        with socket.create_server(("127.0.0.1", 0)) as paused:
            silent = f"https://localhost:{paused.getsockname()[1]}"
            self.assertEqual(self.printed("print(bucket.get('k'))", silent, url), "b'v'")

    def test_close_wakes_the_greenlet_of_a_watch(self):
        url, _ = self.secure(EVENTS + change("a", "1"))
        program = """
            watch = bucket.watch()
            print(next(watch).key)
            rest = gevent.spawn(list, watch)
            gevent.sleep(0)
            watch.close()
            print(rest.get())
        """
        self.assertEqual(self.printed(program, url), "a\n[]")

    def test_child_takes_no_event_of_its_parent(self):
        def send_event():
            self.server.connections[0].wfile.write(change("b", "2"))
            return whole(b"v")

        # The watch of the child may use up answers when it reconnects.
        url, _ = self.secure(EVENTS + change("a", "1"), send_event, *[whole(b"v")] * 9)
        program = """
            import os
            watch = bucket.watch()
            next(watch)
            waiting = gevent.spawn(next, watch)
            gevent.sleep(0)
            if (child := os.fork()) == 0:
                bucket.get("k")
                gevent.sleep(0.05)
                os._exit(0)
            # The greenlets of the parent rest meanwhile.
            gevent.monkey.get_original("os", "waitpid")(child, 0)
            print(waiting.get(timeout=10).key)
        """
        self.assertEqual(self.printed(program, url), "b")

    def test_thread_of_the_system_shares_the_store(self):
        def late():
            # The call must wait, because only a wait needs the event loop of the thread.
            time.sleep(0.1)
            return whole(b"2")

        url, _ = self.secure(whole(b"1"), late)
        program = """
            print(bucket.get("k"), gevent.get_hub().threadpool.apply(bucket.get, ["k"]))
        """
        self.assertEqual(self.printed(program, url), "b'1' b'2'")

    def test_name_of_the_gateway_is_checked(self):
        url, _ = self.secure()
        program = """
            try:
                bucket.get("k")
            except dynkv.RequestError as error:
                print(error)
        """
        self.assertIn("not trusted", self.printed(program, url.replace("localhost", "127.1")))


class PatchedLater(PatchedFirst):
    """The order of `gunicorn --preload --worker-class gevent`."""

    beginning = CONNECT + PATCH


if __name__ == "__main__":
    unittest.main()

"""Calls work in a process that can start no thread, or no daemon thread."""

import asyncio
import threading
import time
import unittest
from unittest import mock

import test_connections
import test_runtimes
import test_transport
from support import PATIENCE_S, until
from test_connections import whole
from test_failures import TAGGED, has_no_threads

from dynkv._asyncio import Asyncio  # isort: skip


class Unstartable(threading.Thread):
    """Fails like a thread beyond the limit of the system. Those of the test's gateways start."""

    def start(self):
        if "dynkv" in self.name:
            raise RuntimeError("can't start new thread")
        super().start()


class NoDaemon(threading.Thread):
    """Fails like a thread of an isolated subinterpreter."""

    def __init__(self, *args, **options):
        if options.get("daemon") and "dynkv" in options.get("name", ""):
            raise RuntimeError("daemon threads are disabled in this (sub)interpreter")
        super().__init__(*args, **options)


class Threadless(unittest.TestCase):
    gateway = test_transport.Repetition.gateway

    def test_slow_call_needs_no_probe(self):
        def slowly():
            time.sleep(0.2)
            return whole(b"1")

        self.enterContext(mock.patch("dynkv._silence._QUIET_S", 0.02))
        for connect in test_transport.Repetition.bucket, test_runtimes.awaited_bucket:
            for thread in NoDaemon, Unstartable:
                url = test_connections.Connections.gateway(self, slowly)
                with mock.patch("threading.Thread", thread):
                    self.assertEqual(connect(self, url, url, timeout_s=PATIENCE_S).get("k"), 1)

    def test_lookups_and_functions_run_on_the_loop(self):
        gateway = self.gateway((200, TAGGED), (200, test_transport.STORED), (200, TAGGED))
        bucket = test_runtimes.awaited_bucket(self, f"localhost:{gateway.server_port}")
        with mock.patch("threading.Thread", Unstartable):
            self.assertEqual(bucket.update("k", len), 1)
            self.assertRaises(ZeroDivisionError, bucket.update, "k", lambda _: 1 / 0)

    def test_function_runs_once_if_the_pool_cannot_grow(self):
        runtime = Asyncio()
        self.addCleanup(runtime.close)
        release = threading.Event()
        calls = []

        async def use():
            busy = asyncio.create_task(runtime.call(release.wait, PATIENCE_S))
            await asyncio.sleep(0)
            try:
                with mock.patch("threading.Thread", Unstartable):
                    await runtime.call(calls.append, "once")
            finally:
                release.set()
                await busy

        asyncio.run(use())
        until(has_no_threads, "the end of the threads")
        self.assertEqual(calls, ["once"])


if __name__ == "__main__":
    unittest.main()

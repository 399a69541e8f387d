"""A real cluster for tests. DYN names the binary, if it is not in target/."""

import json
import subprocess
import tempfile
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from test_store import WITH_SLACK, binary, dynkv

__all__ = ["PATIENCE_S", "Dev", "dynkv", "together", "until"]

# Only a test that fails waits this long.
PATIENCE_S = 120

# On a busy machine, any gateway can seem silent. Only test_silence.py lets calls probe.
dynkv._silence._QUIET_S = float("inf")


class Dev:
    """`dyn dev`, until the tests of a class have ended. Tests of cuts need `real_limits`."""

    def __init__(self, tests, *options, real_limits=False):
        if not binary():
            raise AssertionError("there is no `dyn`: run `cargo build`, or set DYN")
        folder = tempfile.TemporaryDirectory()
        tests.addClassCleanup(folder.cleanup)
        self._dir = folder.name
        command = [binary(), "dev", "--json", "--dir", self._dir, "--http-port", "0", *options]
        variables = None if real_limits else WITH_SLACK
        process = subprocess.Popen(command, stdout=subprocess.PIPE, env=variables)
        tests.addClassCleanup(process.stdout.close)
        tests.addClassCleanup(process.wait)
        tests.addClassCleanup(process.kill)
        watch = threading.Timer(PATIENCE_S, process.kill)
        watch.start()
        ready = process.stdout.readline()
        watch.cancel()
        if not ready:
            raise AssertionError("dyn dev has not become ready")
        self.url = f"http://{json.loads(ready)['http']}"
        self._cluster_file = json.loads(ready)["cluster_file"]

    def run(self, *words):
        """Runs a subcommand of `dyn dev`, and returns its output."""
        return subprocess.check_output([binary(), "dev", *words, "--dir", self._dir])

    def homes(self, address):
        """The home replicas of a key."""
        command = [binary(), "ring", "locate", address, "--json", "--cluster", self._cluster_file]
        place = json.loads(subprocess.check_output(command))
        return {home["node"] for home in place["home_replicas"]}

    def act(self, **action):
        """Causes or ends a fault. The nodes notice it later."""
        self.send("POST", "/v1/dev", action)

    def heal(self):
        """Ends all cuts, and waits until the replicas are equal."""
        until(lambda: b"are up to date" in self.run("heal"), "equal replicas")

    def send(self, method, path, body):
        """Returns the JSON of the answer, if it has a body."""
        request = urllib.request.Request(self.url + path, json.dumps(body).encode(), method=method)
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(request, timeout=PATIENCE_S) as answer:
            return json.loads(answer.read() or "null")


def until(check, what):
    """Returns the first true result of `check`."""
    deadline = time.monotonic() + PATIENCE_S
    while not (result := check()):
        if time.monotonic() > deadline:
            raise AssertionError(f"waited in vain for {what}")
        time.sleep(0.05)
    return result


def together(count, work):
    """Returns `work(number)` of this many threads."""
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(work, range(count)))

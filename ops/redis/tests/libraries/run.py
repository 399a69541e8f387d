"""Runs the command in the arguments on both kinds of server, with REDIS_URL and REDIS_CA."""

import os
import subprocess
import sys
import unittest

from servers import DYN, PATIENCE_S, Cluster, Dev


class Program(unittest.TestCase):
    def check(self, **env):
        subprocess.run(sys.argv[1:], env=os.environ | env, timeout=3 * PATIENCE_S, check=True)

    def test_on_dev(self):
        self.check(REDIS_URL=f"redis://{Dev(self).ready['redis']}", REDIS_CA="")

    def test_with_tls(self):
        cluster = Cluster(self)
        # The token is for the bucket `app` and its databases. Laravel's cache uses database 1.
        rights = "--role writer --bucket app"
        url = cluster.run(f"cert token app {rights} --redis {cluster.address()} --ca ca").strip()
        ca = str(cluster.ca)
        self.check(REDIS_URL=url, REDIS_CA=ca, NODE_EXTRA_CA_CERTS=ca)

    def check_in_two_regions(self):
        dev = Dev(self, "--regions east,west", real_limits=True)
        dev.run("bucket set redis quorum=local")
        east, west = (f"redis://{dev.ready['redis_ports'][it]}" for it in ("east", "west"))
        folder = str(dev.folder / "dev")
        self.check(REDIS_URL=east, WEST_URL=west, REDIS_CA="", DYN=str(DYN), DEV=folder)


if sys.argv[-1].endswith("check_cut.py"):
    tests = ["Program.check_in_two_regions"]
elif sys.argv[1] == "java":
    # Only Spring keeps its sessions in hashes.
    tests = ["Program", "Program.check_in_two_regions"]
else:
    tests = ["Program"]
unittest.main(argv=[sys.argv[0], *tests])

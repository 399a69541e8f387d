"""Runs the command in the arguments on both kinds of server, with REDIS_URL and REDIS_CA."""

import os
import subprocess
import sys
import unittest

from servers import PATIENCE_S, Cluster, Dev


class Program(unittest.TestCase):
    def check(self, **env):
        subprocess.run(sys.argv[1:], env=os.environ | env, timeout=3 * PATIENCE_S, check=True)

    def test_on_dev(self):
        self.check(REDIS_URL=f"redis://{Dev(self).ready['redis']}", REDIS_CA="")

    def test_with_tls(self):
        cluster = Cluster(self)
        # With this token, a library fails if it leaves out the user.
        token = cluster.run("cert token app --role writer --bucket app --ca ca").strip()
        url, ca = f"rediss://app:{token}@{cluster.address()}", str(cluster.ca)
        self.check(REDIS_URL=url, REDIS_CA=ca, NODE_EXTRA_CA_CERTS=ca)


unittest.main(argv=sys.argv[:1])

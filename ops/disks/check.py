#!/usr/bin/env python3
"""Cuts the power of nodes on real file systems, and lets their syncs fail.

Needs Linux, the root user, loop devices and 6 GB of free memory. DYN names the program; the default
is target/optimised/dyn. DYN_OLD names that of the latest release, which one scene upgrades from.
Exit code 1: a scene has failed. 77: this machine cannot run the scenes.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

from deletes import CELLS
from disk import run
from machines import Machines
from nodes import ROOT
from rewrites import REWRITES, readers
from scenes import SCENES

#: Most of these scenes take minutes, so they run on the first file system only.
FULL_DISKS = {scene.name: scene for scene in (*CELLS, *REWRITES)} | {"readers": readers}
KINDS = ("ext4", "xfs")
PROGRAMS = ("cc", "fstrim", "ip", "setpriv", "unshare")
CANNOT_RUN = 77
#: Mounts, loop devices and processes end with these namespaces, also if this command is killed.
ISOLATED = "setpriv --pdeathsig KILL unshare --mount --net --pid --mount-proc --kill-child=TERM"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()


def obstacle(kinds: list[str]) -> str | None:
    """Why this machine cannot run the scenes."""
    for program in (*PROGRAMS, *(f"mkfs.{kind}" for kind in kinds)):
        if not shutil.which(program):
            return f"{program} is not installed: see .ci/tools"
    if not os.access("/dev/loop-control", os.W_OK) or subprocess.call([*ISOLATED.split(), "true"]):
        return "it needs the root user, loop devices and namespaces"
    return None


def play(name: str, kind: str, is_short: bool, top: Path) -> bool:
    """Runs a scene in a new folder, and prints its result. Returns whether it has passed."""
    folder, begun = top / f"{name}-{kind}", time.monotonic()
    folder.mkdir()
    dyn = Path(os.environ.get("DYN", TARGET / "optimised/dyn"))
    with closing(Machines(dyn, folder, kind)) as it:
        try:
            done = (FULL_DISKS.get(name) or SCENES[name])(it, is_short)
        except RuntimeError as error:
            print(f"FAILED: {name} on {kind}: {error}")
            for log in sorted(folder.glob("*.log")):
                print(f"  the end of {log.name}:", *log.read_text().splitlines()[-5:], sep="\n    ")
            return False
    print(f"passed: {name} on {kind} in {time.monotonic() - begun:.0f} s ({done})")
    return True


def main() -> int:
    """Starts itself again as the first process of new namespaces, and runs the scenes there."""
    known = [*SCENES, *FULL_DISKS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenes", nargs="*", help=f"default: {' '.join(known)}")
    parser.add_argument("--fs", choices=KINDS, action="append", help="default: both")
    parser.add_argument("--short", action="store_true", help="cut at only some of the steps")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    names = args.scenes or (known[: len(SCENES) + 1] if args.short else known)
    kinds = args.fs or list(KINDS)
    if unknown := [name for name in names if name not in known]:
        parser.error(f"there is no scene {unknown[0]}: choose from {', '.join(known)}")
    if not args.isolated or os.getpid() != 1:
        if why := obstacle(kinds):
            print(f"the disks cannot be tested: {why}", file=sys.stderr)
            return CANNOT_RUN
        again = [sys.executable, "-Bu", __file__, "--isolated", *sys.argv[1:]]
        return subprocess.call([*ISOLATED.split(), *again])
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    top = TARGET / "disks"
    top.mkdir(parents=True, exist_ok=True)
    run("mount", "-t", "tmpfs", "none", top)
    run("ip", "link", "set", "lo", "up")
    run("cc", "-shared", "-fPIC", "-o", top / "trap.so", Path(__file__).with_name("trap.c"))
    plays = [(name, kind) for kind in kinds for name in names if name in SCENES or kind == kinds[0]]
    passed = [play(name, kind, args.short, top) for name, kind in plays]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())

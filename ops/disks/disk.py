"""A real file system on a loop device that can lose power and refuse writes.

The device is a file in a volume of memory. It detaches itself with its last unmount.
"""

import fcntl
import os
import shutil
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

#: The ioctl with which ext4 and xfs stop all writing. Both of its modes drop the cached data.
SHUTDOWN = 0x8004587D
COMMIT_NAMES, COMMIT_NOTHING = 1, 2
BYTES = 640 << 20
#: The nodes run as root, so ext4 must keep no blocks for root that a usual node could not use.
MKFS_OPTIONS = {"ext4": "-b 4096 -m 0", "xfs": "-b size=4096"}
REMOUNTS_MAX = 50
#: xfs refuses to allocate all free bytes in one call.
ALLOCATION_MARGIN = 8 << 20


def run(*words: object) -> None:
    """Runs a program that must succeed."""
    subprocess.run(list(map(str, words)), check=True)


class Disk:
    """A new file system of the type `kind`, mounted at the new folder `path`."""

    def __init__(self, path: Path, kind: str, size: int) -> None:
        self.path = path
        self.size = size
        self.volume = path.with_suffix(".volume")
        self.image = self.volume / "image"
        self.path.mkdir()
        self.volume.mkdir()
        run("mount", "-t", "tmpfs", "-o", f"size={size}", "none", self.volume)
        run("truncate", "-s", size, self.image)
        run(f"mkfs.{kind}", "-q", *MKFS_OPTIONS[kind].split(), self.image)
        run("mount", "-o", "loop", self.image, path)
        # The image has holes only where the file system has free blocks.
        run("fallocate", "-l", size, self.image)
        run("fstrim", path)

    def cut(self, mode: int) -> None:
        """Cuts the power: nothing reaches the disk until `remount`."""
        folder = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(folder, SHUTDOWN, struct.pack("I", mode))
        finally:
            os.close(folder)

    def remount(self) -> None:
        """Forgets the cache, as a reboot does."""
        run("umount", self.path)
        run("mount", "-o", "loop", self.image, self.path)

    @contextmanager
    def failing(self) -> Iterator[None]:
        """Fills the volume, so that each write to a block that was never used fails."""
        device = self.path.stat().st_dev
        limit = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/queue/max_sectors_kb")
        usual = limit.read_text()
        try:
            # A loop device confirms a request of several pages if it could write the first one.
            limit.write_text("4")
            self.shrink_volume()
            yield
        finally:
            limit.write_text(usual)
            run("mount", "-o", f"remount,size={self.size}", self.volume)

    def shrink_volume(self) -> None:
        """Leaves no free space in the volume. An attempt fails if a write has come in between."""
        for _ in range(REMOUNTS_MAX):
            size = f"remount,size={shutil.disk_usage(self.volume).used}"
            if subprocess.call(["mount", "-o", size, self.volume], stderr=subprocess.DEVNULL) == 0:
                return
        raise RuntimeError(f"{self.volume} keeps growing, and cannot be filled")

    def leave_free(self, free_bytes: int) -> None:
        """Resizes a file that takes the other space. With 0, no block is left."""
        with (self.path / "ballast").open("ab", buffering=0) as ballast:
            left = max(free_bytes, ALLOCATION_MARGIN)
            growth = shutil.disk_usage(self.path).free - left
            if growth > 0:
                os.posix_fallocate(ballast.fileno(), ballast.tell(), growth)
            else:
                ballast.truncate(max(ballast.tell() + growth, 0))
            os.fsync(ballast.fileno())
            # A sync can release further blocks.
            for _ in range(3 if free_bytes == 0 else 0):
                with suppress(OSError):
                    while True:
                        ballast.write(bytes(4096))
                os.fsync(ballast.fileno())

    def close(self) -> None:
        """Frees the loop device and the memory."""
        run("umount", "--lazy", self.path, self.volume)

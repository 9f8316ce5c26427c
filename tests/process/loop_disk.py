"""A real file system that can lose power. It lives in an image file, on a loop device that `mount` allocates and frees.

The image has only the blocks that the kernel has sent to the device, so a copy of it lacks the page cache. A drive that
reorders or tears the writes in its own cache is not modeled.
"""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.calls import wait_for
from tests.harness.tiers import Unavailable, require

MKFS_OPTIONS = {"ext4": ("-E", "lazy_itable_init=0,lazy_journal_init=0"), "xfs": ()}
_IMAGE_BYTES = 1 << 30  # sparse
_IN_FLIGHT = 8  # a field of the device's statistics


class LoopDisk:
    def __init__(self, folder: Path) -> None:
        self.path = folder / "disk"
        self.image = folder / "image"

    def mount(self) -> None:
        _run("mount", "-o", "loop,X-mount.mkdir", self.image, self.path)

    def commit_journal(self) -> None:
        """Sync an unrelated file, as another program would. That persists other files' names, but not their data."""
        with (self.path / "neighbor").open("ab", buffering=0) as file:
            file.write(b"x")
            os.fsync(file)

    def cut_power(self) -> None:
        """Discard everything that has not reached the device. The processes that used the disk must be dead."""
        survivor = wait_for(self._copy_if_idle, "an idle loop device", seconds_max=120)
        _run("umount", self.path)
        survivor.replace(self.image)
        self.mount()

    def _copy_if_idle(self) -> Path | None:
        """A copy during writeback could mix blocks in a way that no power failure does."""
        device, copy = self.path.stat().st_dev, self.image.with_name("survivor")
        statistics = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        before = statistics.read_text().split()
        _run("cp", "--sparse=always", self.image, copy)
        return copy if before[_IN_FLIGHT] == "0" and statistics.read_text().split() == before else None


@contextmanager
def loop_disk(folder: Path, kind: str) -> Iterator[LoopDisk]:
    """Create and mount an empty file system, or raise `Unavailable`. Use a private mount namespace."""
    disk = LoopDisk(folder)
    with disk.image.open("xb") as image:
        image.truncate(_IMAGE_BYTES)
    _run(f"mkfs.{kind}", "-q", *MKFS_OPTIONS[kind], disk.image)
    try:
        disk.mount()
    except subprocess.CalledProcessError as error:
        raise Unavailable(f"there are no loop devices, or the kernel lacks {kind}") from error
    try:
        yield disk
    finally:
        _run("umount", disk.path)


def _run(program: str, *arguments: str | Path) -> None:
    subprocess.run([require(program), *arguments], check=True)

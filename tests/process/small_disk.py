"""A small disk that a test can fill."""

import errno
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.harness.tiers import Unavailable, require

_DISK_BYTES = 512 << 20  # several WAL segments


@contextmanager
def small_disk(mount_point: Path, size_bytes: int = _DISK_BYTES, *, inodes: int = 100_000) -> Iterator[Path]:
    """Mount a tmpfs in a private namespace, and yield a path that reaches it from outside. It ends with the block."""
    mount_point.mkdir()
    script = f'mount -t tmpfs -o size={size_bytes},nr_inodes={inodes} tmpfs "$1" && echo mounted && exec cat'
    command = [require("unshare"), "--map-root-user", "--mount", "sh", "-c", script, "sh", mount_point]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        if not holder.stdout.readline():
            raise Unavailable("this machine does not allow mounting a tmpfs in a user namespace")
        yield Path(f"/proc/{holder.pid}/root{mount_point}")


def removed_bytes(disk: Path) -> int:
    """Return the space on a `small_disk` that is taken by deleted files, which are freed once they are closed."""
    used_bytes = shutil.disk_usage(disk).used
    for path in disk.rglob("*"):
        with suppress(FileNotFoundError):
            used_bytes -= path.stat().st_blocks * 512
    return used_bytes


@contextmanager
def filled(disk: Path, left_bytes: int = 0) -> Iterator[None]:
    """Take all free space on a `small_disk`, except for `left_bytes`."""
    filler = disk / "filler"
    with filler.open("wb") as file:
        while (free_bytes := shutil.disk_usage(disk).free - left_bytes) > 0:
            try:
                os.posix_fallocate(file.fileno(), filler.stat().st_size, free_bytes)
            except OSError as error:
                if error.errno != errno.ENOSPC:  # the member may have taken some of the space first
                    raise
    yield
    filler.unlink()


@contextmanager
def without_inodes(disk: Path, left: int = 0) -> Iterator[None]:
    """Take all free inodes of a `small_disk`, except for `left`."""
    (folder := disk / "empty files").mkdir()
    for number in range(os.statvfs(disk).f_favail - left):
        (folder / str(number)).touch()
    yield
    shutil.rmtree(folder)

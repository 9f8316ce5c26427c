"""Tells a container's volumes from its own file system, which is deleted with it."""

import os
import re
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final

from trioetcd.config.layout import Layout
from trioetcd.util import file_checks

MOUNT_TABLE: Final = Path("/proc/self/mountinfo")
"""Unlike a comparison of devices, it also shows a bind mount within one file system."""
_ESCAPE: Final = re.compile(rb"\\([0-7]{3})")


def mount_points(read: Callable[[Path], bytes] = Path.read_bytes) -> set[str]:
    """Return every mount point but the root. Raises `OSError`."""
    fields = (line.split(b" ")[4] for line in read(MOUNT_TABLE).split(b"\n") if line)
    return {os.fsdecode(_ESCAPE.sub(lambda match: bytes([int(match[1], 8)]), field)) for field in fields} - {"/"}


def explain_unreadable(error: OSError) -> str:
    return f"cannot read {MOUNT_TABLE} to look for a data volume: {error.strerror}"


def is_on_volume(path: Path, mounted: Collection[str]) -> bool:
    """Links are followed, and the path need not exist. Raises `OSError`."""
    real = file_checks.real_path(path)
    return any(str(one) in mounted for one in (real, *real.parents))


def volume_warnings(layout: Layout, mounted: Collection[str]) -> Iterator[str]:
    """Yield a warning for each of a member's directories that would be lost with the container."""
    for flag, directory, content in (
        ("data-dir", layout.data_dir, layout.member),
        ("wal-dir", layout.wal_dir, layout.wal),
    ):
        try:
            if directory is not None and not is_on_volume(content, mounted):
                yield (
                    f"{directory.absolute()} is not on a volume, so its data is lost with this container; to keep the "
                    f"data, move it to a volume while the member is stopped, and set {flag} to its new path"
                )
        except OSError as error:
            yield f"cannot tell whether {directory} is on a volume: {error.strerror}"

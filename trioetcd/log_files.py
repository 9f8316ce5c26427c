"""Files that lines are appended to: opened anew when asked (SIGHUP), and rotated by size where that is configured.

A file that has reached its size is renamed to one with the time in its name, as etcd does it: `a.log` becomes
`a-2026-12-18T09-30-00.125.log`. Compressing and deleting old files can take long, so `tidy` does that, in a thread.
"""

from __future__ import annotations

import gzip
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from trioetcd.config.log_rotation import Rotation

_MEGABYTE: Final = 1 << 20
_STAMP: Final = "%Y-%m-%dT%H-%M-%S"
_COMPRESSED: Final = ".gz"


class LogFile:
    """One file, its owner's alone. `now` is the wall clock.

    With `follows`, a file that another program has renamed is noticed at the next line, which costs each a look.
    """

    def __init__(
        self,
        path: Path,
        *,
        rotation: Rotation | None = None,
        follows: bool = False,
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        self.path = path
        self._rotation = rotation
        self._size_max = rotation.size_mb * _MEGABYTE if rotation is not None else None
        self._follows = follows
        self._now = now
        self.wants_tidying = rotation is not None
        self._open()

    def _open(self) -> None:
        self._descriptor = os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        status = os.fstat(self._descriptor)
        self._size, self._identity = status.st_size, (status.st_dev, status.st_ino)

    @property
    def is_rotated(self) -> bool:
        """True if it is replaced when it is large."""
        return self._rotation is not None

    def write(self, line: bytes) -> None:
        """Append a line, whole. Raises `OSError`; the file in use stays in use then."""
        if self._size_max is not None and self._size and self._size + len(line) > self._size_max:
            self._rotate()
        if self._follows and not self._is_in_place():
            self.reopen()
        self._size += os.write(self._descriptor, line)

    def _is_in_place(self) -> bool:
        try:
            status = self.path.stat()
        except FileNotFoundError:
            return False
        return self._identity == (status.st_dev, status.st_ino)

    def reopen(self) -> None:
        """Go on in the file that has the path now: another program has renamed the one in use."""
        old = self._descriptor
        self._open()
        os.close(old)

    def close(self) -> None:
        os.close(self._descriptor)

    def _rotate(self) -> None:
        assert self._rotation is not None
        now = self._now().astimezone() if self._rotation.localtime else self._now()
        stamp = f"{now:{_STAMP}}.{now.microsecond // 1000:03}"
        self.path.rename(self.path.with_name(f"{self.path.stem}-{stamp}{self.path.suffix}"))
        self.reopen()
        self.wants_tidying = True

    def tidy(self) -> None:
        """Compress and delete old files, as configured. Blocks for as long as that takes; may run in a thread."""
        rotation = self._rotation
        self.wants_tidying = False
        if rotation is None:
            return
        kept = self._old_files()
        oldest = self._now() - timedelta(days=rotation.maxage) if rotation.maxage else None
        for number, path in enumerate(kept):
            is_aged = oldest is not None and datetime.fromtimestamp(path.stat().st_mtime, UTC) < oldest
            if is_aged or (rotation.maxbackups and number >= rotation.maxbackups):
                path.unlink()
            elif rotation.compress and path.suffix != _COMPRESSED:
                _compress(path)

    def _old_files(self) -> list[Path]:
        """List the rotated files, the newest first. Other files beside the log are left alone."""
        found = {}
        for path in self.path.parent.iterdir():
            name = path.name.removesuffix(_COMPRESSED)
            if name.startswith(f"{self.path.stem}-") and name.endswith(self.path.suffix):
                stamp = name.removeprefix(f"{self.path.stem}-").removesuffix(self.path.suffix)
                with suppress(ValueError):
                    found[path] = datetime.strptime(stamp.partition(".")[0], _STAMP), stamp  # noqa: DTZ007 # compared among themselves
        return sorted(found, key=found.__getitem__, reverse=True)


def _compress(path: Path) -> None:
    target = path.with_name(path.name + _COMPRESSED)
    partial = path.with_name(path.name + ".part")
    with path.open("rb") as plain, gzip.open(partial, "wb") as packed:
        shutil.copyfileobj(plain, packed)
    shutil.copystat(path, partial)
    partial.rename(target)
    path.unlink()

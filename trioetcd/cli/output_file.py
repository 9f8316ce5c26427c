"""Atomic replacement of a command's output file."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from io import BufferedIOBase
from pathlib import Path

from trioetcd.storage.filesystem import OsFile, OsFileSystem


def require_new(path: Path) -> None:
    """Raise FileExistsError if writing to `path` would replace something. A pipe or device is not replaced."""
    if path.is_file() or path.is_dir():
        raise FileExistsError(f"{path} already exists")


def is_stdout(path: Path) -> bool:
    """Return True if `path` names standard output, which then must not carry messages."""
    try:
        return os.path.samestat(path.stat(), os.fstat(1))
    except OSError:  # a file that does not exist yet, or a closed standard output
        return False


@contextmanager
def output_file(path: Path, *, keep_mode: bool = False, streams: bool = False) -> Iterator[BufferedIOBase]:
    """Yield a file that durably replaces `path` if the block succeeds. Otherwise `path` is unchanged.

    Only its owner can read the new file, unless `keep_mode` copies the permissions of the file it replaces. Symlinks
    are followed. A pipe or device gets the content once it is complete or, with `streams`, as it is written.
    """
    if path.exists() and not path.is_file():
        with path.open("wb") as stream:
            if streams:
                yield stream
                return
            with tempfile.TemporaryFile() as staged:
                yield staged
                staged.seek(0)
                shutil.copyfileobj(staged, stream)
        return
    path = path.resolve()
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f"{path.name}.", suffix=".part")
    temporary = Path(name)
    try:
        with os.fdopen(descriptor, "w+b") as file:
            yield file
            file.flush()
            OsFile(descriptor).sync()
        if keep_mode and path.exists():
            shutil.copymode(path, temporary)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
    OsFileSystem().sync_directory(path.parent)

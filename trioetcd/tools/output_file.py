"""Atomic replacement of a command's output file."""

import errno
import os
import secrets
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from io import BufferedIOBase
from pathlib import Path
from typing import Final

from trioetcd.storage.disk.filesystem import OsFile, OsFileSystem
from trioetcd.storage.disk.syscalls import UNSUPPORTED_ERRNOS
from trioetcd.util import file_checks
from trioetcd.util.fatal_signals import removed_if_killed

_CREATE: Final = os.O_RDWR | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0)


def require_new(path: Path) -> None:
    """Raise FileExistsError if writing to `path` would replace something. A stream is not replaced."""
    if file_checks.is_directory(path) or (file_checks.is_file(path) and not is_stdout(path)):
        raise FileExistsError(f"{path} already exists")


def is_stdout(path: Path) -> bool:
    """Return True if `path` is `-` or names standard output, which then must not carry messages."""
    if str(path) == "-":
        return True
    status = file_checks.status_of(path)
    try:
        return status is not None and os.path.samestat(status, os.fstat(1))
    except OSError as error:
        if error.errno != errno.EBADF:  # standard output is closed
            raise
        return False


@contextmanager
def output_file(path: Path, *, keep_mode: bool = False, streams: bool = False) -> Iterator[BufferedIOBase]:
    """Yield a file that durably replaces `path` if the block succeeds. Otherwise `path` is unchanged.

    Only its owner can read the new file, unless `keep_mode` copies the owner and permissions of the file it
    replaces. Symlinks are followed. Standard output, a pipe or a device gets the content once it is complete or, with
    `streams`, as it is written.
    """
    if (is_piped := is_stdout(path)) or (file_checks.exists(path) and not file_checks.is_file(path)):
        # Opening /dev/stdout again would truncate a file that the shell appends to.
        with os.fdopen(os.dup(1), "wb") if is_piped else path.open("wb") as stream:
            if streams:
                yield stream
                return
            with tempfile.TemporaryFile() as staged:
                yield staged
                staged.seek(0)
                shutil.copyfileobj(staged, stream)
        return
    path = file_checks.real_path(path)
    # Unlike with mkstemp, the name is known before the file exists, so no signal can come too early to remove it.
    temporary = path.with_name(f"{path.name}.{secrets.token_hex(4)}.part")
    with removed_if_killed(temporary), os.fdopen(os.open(temporary, _CREATE, 0o600), "w+b") as file:
        try:
            yield file
            file.flush()
            OsFile(file.fileno()).sync()
            file.close()  # Windows cannot rename an open file
            if keep_mode and file_checks.exists(path):
                _copy_access(path, temporary)
            temporary.replace(path)
        finally:
            with suppress(OSError):  # flushing has already failed, and that error is the one to report
                file.close()
            temporary.unlink(missing_ok=True)
    _sync_name(path)


def _sync_name(path: Path) -> None:
    """The file is complete, so a folder that may not be read, or that has no such operation, is not a failure."""
    try:
        OsFileSystem().sync_directory(path.parent)
    except OSError as error:
        if not isinstance(error, PermissionError) and error.errno not in UNSUPPORTED_ERRNOS:
            raise


def _copy_access(source: Path, target: Path) -> None:
    """After `sudo`, a file with mode 0600 would otherwise be unreadable for the service that owned it."""
    if hasattr(os, "chown"):
        status = source.stat()
        with suppress(OSError):  # only root may give a file away, and only to an ID that its namespace maps
            os.chown(target, status.st_uid, status.st_gid)
    shutil.copymode(source, target)

"""Listening at a path of the file system, for `unix://` URLs."""

from __future__ import annotations

import errno
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

PATH_BYTES_MAX: Final = 107
"""The longest path of a socket: Linux has 108 bytes for it, with a zero at the end. Python's error for a longer one has
no number."""


class UnixListener(trio.abc.Listener[trio.SocketStream]):
    """Listens at a path, and removes it when it closes.

    A socket that a killed process has left there is replaced. One that answers is not: etcd would take its path.
    """

    def __init__(self, path: str, *, backlog: int) -> None:
        """Raises `OSError`; EADDRINUSE when somebody listens there, or a file is in the way."""
        self._path = Path(path)
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            if len(os.fsencode(path)) > PATH_BYTES_MAX:
                raise OSError(errno.ENAMETOOLONG, f"a socket's path has at most {PATH_BYTES_MAX} bytes")
            _remove_stale(self._path)
            sock.bind(path)
            sock.listen(backlog)
            self._inode = self._path.stat().st_ino
            sock.setblocking(False)
            self._listener = trio.SocketListener(trio.socket.from_stdlib_socket(sock))
        except OSError:
            sock.close()
            raise

    async def accept(self) -> trio.SocketStream:
        """Wait for a connection."""
        return await self._listener.accept()

    async def aclose(self) -> None:
        """Close it and remove the path, unless that is another's by now."""
        with suppress(OSError):  # it is gone, or its directory is
            if self._path.stat().st_ino == self._inode:
                self._path.unlink()
        await self._listener.aclose()


def _remove_stale(path: Path) -> None:
    if not path.is_socket():
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            path.unlink()
        except BlockingIOError:
            return  # its queue is full: somebody listens

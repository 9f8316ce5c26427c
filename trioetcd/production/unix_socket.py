"""Unix socket listeners for `unix://` URLs."""

import errno
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from trioetcd.util import file_checks

PATH_BYTES_MAX: Final = 107
"""Linux allows 108 bytes, including the trailing NUL. Python's own error for a longer path has no errno."""


class UnixListener(trio.abc.Listener[trio.SocketStream]):
    """Listens on a Unix socket and removes the socket file on close.

    A stale socket left by a killed process is replaced. Unlike etcd, this never replaces a socket that is in use.
    """

    def __init__(self, path: str, *, backlog: int) -> None:
        """Raises `OSError`, with EADDRINUSE if the path is an active socket or another kind of file."""
        self._path = Path(path)
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            if len(os.fsencode(path)) > PATH_BYTES_MAX:
                raise OSError(errno.ENAMETOOLONG, f"a Unix socket path must be at most {PATH_BYTES_MAX} bytes")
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
        return await self._listener.accept()

    async def aclose(self) -> None:
        """Close the listener and remove the socket file, unless another process has replaced it."""
        with suppress(OSError):  # the file or its directory was already removed
            if self._path.stat().st_ino == self._inode:
                self._path.unlink()
        await self._listener.aclose()


def _remove_stale(path: Path) -> None:
    if not file_checks.is_socket(path):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            path.unlink()
        except BlockingIOError:
            return  # the backlog is full, so the socket is in use

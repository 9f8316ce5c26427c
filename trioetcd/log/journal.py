"""Sends log lines to the systemd journal using its "Native Journal Protocol".

Each entry is one datagram of fields. A field is either `NAME=value`, or the name, a newline, an 8-byte length and a
value that may span several lines.
"""

import errno
import socket
from typing import Final

SOCKET: Final = "/run/systemd/journal/socket"
_MESSAGE_BYTES_MAX: Final = 60_000
"""Messages are truncated to this size if they do not fit in a datagram."""

PRIORITIES: Final = {"debug": 7, "info": 6, "warning": 4, "error": 3, "exception": 3, "critical": 2}
"""The syslog priority for each logger method."""


class Journal:
    """A connection to the journal. The constructor raises `OSError` if the journal is unavailable."""

    def __init__(self, path: str = SOCKET) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            self._socket.connect(path)
        except OSError:
            self._socket.close()
            raise
        self._socket.setblocking(False)

    def send(self, line: bytes, priority: int) -> None:
        """Send one line. Raises `OSError`."""
        head = b"PRIORITY=%d\nSYSLOG_IDENTIFIER=trioetcd\nMESSAGE\n" % priority
        text = line.rstrip(b"\n")
        try:
            self._socket.send(head + len(text).to_bytes(8, "little") + text + b"\n")
        except OSError as error:
            if error.errno != errno.EMSGSIZE:
                raise
            text = text[:_MESSAGE_BYTES_MAX]
            self._socket.send(head + len(text).to_bytes(8, "little") + text + b"\n")

    def close(self) -> None:
        self._socket.close()

"""Accepts connections and recovers from transient errors."""

import errno
import os
import socket
from collections import deque
from collections.abc import Callable
from typing import Final

import trio

_FATAL_ERRNOS: Final = {errno.EBADF, errno.EFAULT, errno.EINVAL, errno.ENOTSOCK, errno.EOPNOTSUPP}
"""Errors from `accept` that mean the listener itself is broken.

All others are transient, such as resource exhaustion, an early disconnect or a network error (see accept(2)).
"""
_PAUSE_SECONDS: Final = 0.1


async def accept[StreamT: trio.abc.Stream](
    listener: trio.abc.Listener[StreamT], *, report: Callable[[OSError], object]
) -> StreamT:
    """Return the next connection. Transient errors are reported and retried; listener errors are raised.

    `trio.serve_listeners` only retries on resource exhaustion, and raises if a client disconnects early.
    """
    while True:
        try:
            return await listener.accept()
        except OSError as error:
            if error.errno in _FATAL_ERRNOS:
                raise
            report(error)
            await trio.sleep(_PAUSE_SECONDS)


_BURST: Final = 64


class BurstListener(trio.abc.Listener[trio.SocketStream]):
    """A listener that accepts up to 64 pending connections at a time.

    `trio.SocketListener` accepts one per event loop iteration, which delays a burst of new clients on a busy member.
    """

    def __init__(self, listener: trio.SocketListener) -> None:
        """Take ownership of the listener's socket."""
        self._socket = socket.socket(fileno=os.dup(listener.socket.fileno()))
        listener.socket.close()
        self._socket.setblocking(False)
        self._accepted: deque[socket.socket] = deque()

    async def accept(self) -> trio.SocketStream:
        """Return the next connection, or raise `OSError`. This is a checkpoint only if no connection is queued."""
        while not self._accepted:
            await self._wait()
            self._accept_waiting()
        return trio.SocketStream(trio.socket.from_stdlib_socket(self._accepted.popleft()))

    async def _wait(self) -> None:
        if self._socket.fileno() < 0:
            raise trio.ClosedResourceError("this listener is closed")
        await trio.lowlevel.wait_readable(self._socket)

    def _accept_waiting(self) -> None:
        try:
            while len(self._accepted) < _BURST:
                self._accepted.append(self._socket.accept()[0])
        except BlockingIOError:
            return  # the backlog is empty
        except OSError:
            if not self._accepted:  # return those first; a persistent error will recur
                raise

    async def aclose(self) -> None:
        """Close the listener and all queued connections."""
        trio.lowlevel.notify_closing(self._socket)
        self._socket.close()
        while self._accepted:
            self._accepted.popleft().close()
        await trio.lowlevel.checkpoint()

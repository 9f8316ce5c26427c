"""A connected socket as a Trio stream that costs less than Trio's."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from trioetcd.sockets.epoll_reader import EpollReader
from trioetcd.sockets.inline import InlineCalls, InlineReceiver, InlineStream
from trioetcd.sockets.outbox import Gathered

_RECEIVE_BYTES = 65_536
_PROBE_SECONDS: Final = 15
_REST_SECONDS: Final = 1.0
"""The time for the rest of what is peeked at: without epoll's edges, a socket with something unread stays readable."""
_GATHERED_BYTES_MAX: Final = 16 << 10
"""Larger answers are sent at once: reading them keeps the client awake for long enough."""


def _nobody_receives(_: bytes) -> bool:
    raise AssertionError("served before `receive_inline`")


class LeanSocketStream(InlineStream):
    """A connected socket, read after waiting and written without waiting.

    `trio.SocketStream` first tries to receive, which for a client that waits for its response fails each time, and
    runs the scheduler once after each send. Without the two a request costs a third less of the loop
    (measured at 64 connections: 16 instead of 23 microseconds of CPU for one receive and one send).
    So `send_all` is a checkpoint only when the socket is full; every `receive_some` is one. With a `reader`, which
    many connections share, a wait costs less still.
    """

    def __init__(self, sock: socket.socket, *, reader: EpollReader | None = None) -> None:
        assert sock.getblocking() is False, "a LeanSocketStream needs a non-blocking socket"
        self._sock = sock
        self._fd = sock.fileno()
        self._receive = sock.recv
        self._reader = reader
        self.calls = InlineCalls() if reader is None else reader.calls
        self._gathered: list[Gathered] = [] if reader is None else reader.outbox.streams  # none once it is closed
        self._send = sock.send
        self.unsent: bytes | memoryview = b""  # handed over by `send_soon`, and not yet to the socket
        self._finishing = trio.Lock()
        self._data_received: Callable[[bytes], bool] = _nobody_receives
        self._is_enough = False  # `receive_inline` is to return
        self._closed = False
        if reader is not None:
            reader.add(self._fd)

    @classmethod
    def take_over(cls, stream: trio.SocketStream, *, reader: EpollReader | None = None) -> LeanSocketStream:
        """Take the socket of a stream that was just accepted or dialled; the options that Trio set on it stay.

        Raises `OSError` for one that broke already; it is closed then. The kernel probes a silent peer every 15
        seconds, as Go's listener has it do: a watch whose client lost its power would otherwise never end.
        """
        sock = take_socket(stream)
        try:
            return cls(sock, reader=reader)
        except OSError:
            sock.close()
            raise

    @property
    def is_shared(self) -> bool:
        """True if a reader waits for it, so that requests may be started and answered without waking its task."""
        return self._reader is not None

    def fileno(self) -> int:
        """The descriptor of the socket; -1 once it is closed."""
        return self._sock.fileno()

    @property
    def peer_name(self) -> str:
        """The address of the other side, for logs; empty once it is gone."""
        try:
            name = self._sock.getpeername()
        except OSError:
            return ""
        if not isinstance(name, tuple):
            return str(name)
        host = name[0].removeprefix("::ffff:")  # IPv4 at a listener for both families
        return f"[{host}]:{name[1]}" if ":" in host else f"{host}:{name[1]}"

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Wait for data; empty when the other side has ended its."""
        while True:
            self._raise_if_closed()
            try:
                await self._wait_input()
                data = self._receive(max_bytes or _RECEIVE_BYTES)
                if self._reader is not None and len(data) == (max_bytes or _RECEIVE_BYTES):
                    self._reader.more_may_be_there(self._fd)
                return data
            except BlockingIOError:
                continue  # woken for nothing, which epoll may do
            except OSError as error:
                self._raise_if_closed()
                raise trio.BrokenResourceError(f"the connection broke: {error}") from error

    async def peek(self, size: int) -> bytes:
        """Wait for so many bytes, and leave them to be received; fewer when no more come."""
        data = b""
        while True:
            self._raise_if_closed()
            try:
                await self._wait_input()
                seen, data = len(data), self._sock.recv(size, socket.MSG_PEEK)
            except BlockingIOError:
                continue
            except OSError as error:
                self._raise_if_closed()
                raise trio.BrokenResourceError(f"the connection broke: {error}") from error
            if len(data) in (size, seen):
                if self._reader is not None:
                    self._reader.more_may_be_there(self._fd)
                return data
            if self._reader is None:
                await trio.sleep(_REST_SECONDS)

    async def _wait_input(self) -> None:
        """Wait until a read is worth trying."""
        if self._reader is None:
            await trio.lowlevel.wait_readable(self._sock)
        else:
            await self._reader.wait(self._fd)

    async def receive_inline(self, receiver: InlineReceiver) -> None:
        """Give what comes to `receiver`, in the turn in which it comes, until that returns True.

        `stop_receiving` ends it as well. An empty piece is the end of what the other side sends. Needs a reader.
        Exceptions of the receiver are raised here.
        """
        reader = self._reader
        assert reader is not None, "a connection without a reader has only its own task to read it"
        self._raise_if_closed()
        self._data_received, self._is_enough = receiver.data_received, False
        while not self._is_enough:
            await reader.wait(self._fd, self._serve)
            if not self._is_enough:
                self._serve()

    def _serve(self) -> bool:
        """Read once; True when the connection's task must go on."""
        try:
            data = self._receive(_RECEIVE_BYTES)
        except BlockingIOError:
            return False
        except OSError as error:
            self._raise_if_closed()
            raise trio.BrokenResourceError(f"the connection broke: {error}") from error
        if self._data_received(data):
            self._is_enough = True
        if len(data) == _RECEIVE_BYTES:  # there will be no other edge for what is left
            assert self._reader is not None
            self._reader.more_may_be_there(self._fd)
            self._is_enough = True
        return self._is_enough

    def stop_receiving(self) -> None:
        """Let `receive_inline` return."""
        self._is_enough = True
        if self._reader is not None:
            self._reader.wake(self._fd)

    def send_nowait(self, data: bytes | memoryview) -> int:
        """Hand over as many bytes as fit, and return their number."""
        if self._closed:
            self._raise_if_closed()
        if self.unsent and (self._finishing.locked() or not self.flush()):
            return 0  # the task that waits with the rest goes first: a second one must not wait too
        try:
            return self._send(data)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise trio.BrokenResourceError(f"the connection broke: {error}") from error

    def send_soon(self, data: bytes) -> int:
        """As `send_nowait`, but while many answers are made they leave together, in the next turn."""
        reader = self._reader
        if reader is None or not reader.is_gathering() or self.unsent or len(data) > _GATHERED_BYTES_MAX:
            return self.send_nowait(data)
        self._raise_if_closed()
        self.unsent = data
        reader.outbox.add(self)
        return len(data)

    def send_whole(self, data: bytes) -> None:
        """As `send_soon`, for callers that cannot wait: the outbox sends what the socket does not take.

        That is one answer at most: no request is started before it is gone. Needs a reader.
        """
        if self._gathered and not self.unsent and len(data) <= _GATHERED_BYTES_MAX:
            self.unsent = data
            self._gathered.append(self)
            return
        reader = self._reader
        assert reader is not None, "the outbox is that of the reader"
        try:
            sent = self.send_soon(data) if reader.is_gathering() else self.send_nowait(data)
        except trio.BrokenResourceError:
            return  # the next read says so
        if sent < len(data):
            rest = memoryview(data)[sent:]
            self.unsent = b"".join((self.unsent, rest)) if self.unsent else rest
            reader.outbox.add(self)

    def flush_soon(self, sender: Gathered) -> None:
        """Let `sender` flush now, or with others while many answers are made. Needs a reader."""
        reader = self._reader
        assert reader is not None, "the outbox is that of the reader"
        if reader.is_gathering():
            reader.outbox.add_to_group(sender)
        elif not sender.flush():
            reader.outbox.add(sender)

    def gather(self, sender: Gathered) -> None:
        """Let `sender` flush in the next turn. Needs a reader."""
        assert self._reader is not None, "the outbox is that of the reader"
        self._reader.outbox.add(sender)

    def flush(self) -> bool:
        """Send what `send_soon` took; False when the socket did not take all."""
        unsent = self.unsent
        try:
            sent = self._send(unsent) if unsent else 0
        except BlockingIOError:
            return False
        except OSError:
            sent = len(unsent)  # it broke: the next read says so
        if sent == len(unsent):
            self.unsent = b""
            return True
        self.unsent = memoryview(unsent)[sent:]  # not copied: of a large answer that is often
        return False

    async def finish_sending(self) -> None:
        """Send the rest of what `send_soon` took, waiting while the socket is full."""
        async with self._finishing:  # a socket has one writer that waits
            while not self._closed and not self.flush():
                with suppress(trio.ClosedResourceError):
                    await trio.lowlevel.wait_writable(self._sock)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send everything, waiting while the socket is full."""
        if self.unsent:
            await self.finish_sending()
        view = memoryview(data)
        while view:
            sent = self.send_nowait(view)
            view = view[sent:]
            if view:
                await self.wait_send_all_might_not_block()

    async def wait_send_all_might_not_block(self) -> None:
        """Wait until the socket takes more."""
        self._raise_if_closed()
        await trio.lowlevel.wait_writable(self._sock)

    async def send_eof(self) -> None:
        """Tell the other side that nothing more comes, once it was sent what is gathered."""
        self._raise_if_closed()
        if self.unsent:
            await self.finish_sending()
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError as error:
            raise trio.BrokenResourceError(f"the connection broke: {error}") from error
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        """Flush and close the socket; tasks that wait on it are woken with ClosedResourceError."""
        try:
            if self.unsent and not self._closed:
                await self.finish_sending()
        finally:
            self._close()
        await trio.lowlevel.checkpoint()

    def _close(self) -> None:
        if not self._closed:
            self._closed, self._gathered = True, []
            self._data_received = _nobody_receives  # the receiver knows this stream: leave no cycle to the collector
            if self._reader is not None:
                self._reader.remove(self._fd)
            trio.lowlevel.notify_closing(self._sock)
            self._sock.close()

    def _raise_if_closed(self) -> None:
        if self._closed:
            raise trio.ClosedResourceError("this connection was closed by this program")


def take_socket(stream: trio.SocketStream) -> socket.socket:
    """The non-blocking socket of a Trio stream, which cannot be used any more. Raises `OSError` for one that broke."""
    fd = stream.socket.detach()
    try:
        sock = socket.socket(fileno=fd)
    except OSError:
        os.close(fd)
        raise
    try:
        sock.setblocking(False)
        _probe_when_silent(sock)
    except OSError:
        sock.close()
        raise
    return sock


def _probe_when_silent(sock: socket.socket) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if sock.family in (socket.AF_INET, socket.AF_INET6):
        for name in ("TCP_KEEPIDLE", "TCP_KEEPINTVL"):
            if hasattr(socket, name):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), _PROBE_SECONDS)

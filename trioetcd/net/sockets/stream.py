"""A socket stream with less overhead than `trio.SocketStream`."""

import operator
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import outcome
import trio

from trioetcd.net.sockets.epoll_reader import EpollReader
from trioetcd.net.sockets.inline import InlineCalls, InlineReceiver, InlineStream
from trioetcd.net.sockets.outbox import BufferedOutput
from trioetcd.scheduling.fairness.flows import STEP_COST, current_flow

_RECEIVE_BYTES = 65_536
_KEEPALIVE_SECONDS: Final = 15
_PEEK_RETRY_SECONDS: Final = 1.0
"""The delay between incomplete peeks without epoll, where unread data keeps the socket readable."""
_GATHERED_BYTES_MAX: Final = 16 << 10
"""Larger responses gain nothing from batching and are sent immediately."""


def _no_receiver(_: bytes) -> bool:
    raise AssertionError("served before `receive_inline`")


class LeanSocketStream(InlineStream):
    """A socket stream that waits before reading and does not yield after writing.

    `trio.SocketStream` tries to read before it waits, which nearly always fails in request/response traffic, and yields
    after every send. Avoiding both saves about a third of the event loop's cost per request. A shared `reader` reduces
    the cost further.

    This is not a drop-in `trio.abc.Stream`. Unless the socket's buffer is full, `send_all` is not a checkpoint and does
    not detect concurrent senders, so a loop that only sends must yield by itself. Sending after `send_eof` raises
    `BrokenResourceError` instead of `ClosedResourceError`.
    """

    def __init__(self, sock: socket.socket, *, reader: EpollReader | None = None) -> None:
        assert sock.getblocking() is False, "a LeanSocketStream needs a non-blocking socket"
        self._sock = sock
        self._fd = sock.fileno()
        self._receive = sock.recv
        self._reader = reader
        self.calls = InlineCalls() if reader is None else reader.calls
        self._gathered: list[BufferedOutput] = [] if reader is None else reader.outbox.streams  # empty after closing
        self._send = sock.send
        self.unsent: bytes | memoryview = b""  # buffered by `send_soon`
        self._finishing = trio.Lock()
        self._data_received: Callable[[bytes], bool] = _no_receiver
        self._should_return = False  # `receive_inline` should return
        self._flow = current_flow.get()  # inline reads wait for its turns
        self._is_deferred = False  # a read is waiting for its turn
        self._closed = False
        if reader is not None:
            reader.add(self._fd)

    @classmethod
    def take_over(cls, stream: trio.SocketStream, *, reader: EpollReader | None = None) -> LeanSocketStream:
        """Take ownership of a new stream's socket, keeping the options that Trio set.

        If the socket is already broken, close it and raise `OSError`. TCP keepalive is set to 15 seconds, as in Go;
        otherwise a watch would stay open forever after its client lost power.
        """
        sock = take_socket(stream)
        try:
            return cls(sock, reader=reader)
        except OSError:
            sock.close()
            raise

    @property
    def is_shared(self) -> bool:
        return self._reader is not None

    def fileno(self) -> int:
        """Return the file descriptor, or -1 after closing."""
        return self._sock.fileno()

    @property
    def peer_name(self) -> str:
        """The remote address for logging, or an empty string after a disconnect."""
        try:
            name = self._sock.getpeername()
        except OSError:
            return ""
        if not isinstance(name, tuple):
            return str(name)
        host = name[0].removeprefix("::ffff:")  # an IPv4 client of a dual-stack listener
        return f"[{host}]:{name[1]}" if ":" in host else f"{host}:{name[1]}"

    def has_hung_up(self) -> bool:
        """Return True if the remote side is known to have stopped sending. Nothing is consumed."""
        if self._closed:
            return True
        if self._reader is not None:
            return self._reader.has_ended(self._fd)
        try:
            return not socket.socket.recv(self._sock, 1, socket.MSG_PEEK)  # below TLS, whose peek would consume input
        except OSError as error:
            return not isinstance(error, BlockingIOError)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        size = _RECEIVE_BYTES if max_bytes is None else operator.index(max_bytes)
        if size < 1:
            raise ValueError("max_bytes must be >= 1")
        while True:
            self._raise_if_closed()
            try:
                await self._wait_input()
                data = self._receive(size)
                if self._reader is not None and len(data) == size:
                    self._reader.mark_readable(self._fd)
                return data
            except BlockingIOError:
                continue  # spurious wakeup
            except OSError as error:
                self._raise_if_closed()
                raise trio.BrokenResourceError(f"connection lost: {error}") from error

    async def peek(self, size: int) -> bytes:
        """Return the next `size` bytes without consuming them, or fewer if no more arrive."""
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
                raise trio.BrokenResourceError(f"connection lost: {error}") from error
            if len(data) in (size, seen):
                if self._reader is not None:
                    self._reader.mark_readable(self._fd)
                return data
            if self._reader is None:
                await trio.sleep(_PEEK_RETRY_SECONDS)

    async def _wait_input(self) -> None:
        if self._reader is None:
            await trio.lowlevel.wait_readable(self._sock)
        else:
            await self._reader.wait(self._fd)

    async def receive_inline(self, receiver: InlineReceiver) -> None:
        reader = self._reader
        assert reader is not None, "inline reads require a reader"
        self._raise_if_closed()
        self._data_received, self._should_return = receiver.data_received, False
        while not self._should_return:
            await reader.wait(self._fd, self._serve)
            if not self._should_return:
                if self._flow.take_turn(2 * STEP_COST):
                    self._read()
                else:
                    await self._read_in_turn()

    async def _read_in_turn(self) -> None:
        """Read as a deferred step. `wait_turn` would admit hundreds of reads before any is charged for its requests."""
        done = trio.Event()
        result: outcome.Outcome[bool] = outcome.Value(False)

        def read() -> None:
            nonlocal result
            if not done.is_set():  # otherwise the task was canceled
                self._flow.charge(2 * STEP_COST)
                result = outcome.capture(self._read)
                done.set()

        self._flow.defer(read)
        try:
            await done.wait()
        finally:
            done.set()
        result.unwrap()

    def _serve(self) -> bool:
        """Read once, now or in the connection's turn. Return True to wake the connection's task."""
        if self._flow.take_turn(STEP_COST):
            return self._read()
        if not self._is_deferred:
            self._is_deferred = True
            self._flow.defer(self._serve_deferred)
        return False

    def _serve_deferred(self) -> None:
        self._is_deferred = False
        if not self._closed:  # or the descriptor may belong to another connection
            assert self._reader is not None
            self._reader.serve_deferred(self._fd)

    def _read(self) -> bool:
        try:
            data = self._receive(_RECEIVE_BYTES)
        except BlockingIOError:
            return False
        except OSError as error:
            self._raise_if_closed()
            raise trio.BrokenResourceError(f"connection lost: {error}") from error
        if self._data_received(data):
            self._should_return = True
        if len(data) == _RECEIVE_BYTES:  # epoll will not report the remaining data again
            assert self._reader is not None
            self._reader.mark_readable(self._fd)
            self._should_return = True
        return self._should_return

    def stop_receiving(self) -> None:
        self._should_return = True
        if self._reader is not None:
            self._reader.wake(self._fd)

    def send_nowait(self, data: bytes | memoryview) -> int:
        if self._closed:
            self._raise_if_closed()
        if self.unsent and (self._finishing.locked() or not self.flush()):
            return 0  # buffered data must be sent first
        try:
            return self._send(data)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise trio.BrokenResourceError(f"connection lost: {error}") from error

    def send_soon(self, data: bytes) -> int:
        reader = self._reader
        if reader is None or not reader.is_gathering() or self.unsent or len(data) > _GATHERED_BYTES_MAX:
            return self.send_nowait(data)
        self._raise_if_closed()
        self.unsent = data
        reader.outbox.add(self)
        return len(data)

    def send_or_buffer(self, data: bytes) -> None:
        """Like `send_soon`, but leave any remainder to the outbox. Requires a reader.

        At most one response is buffered, because the next request does not start until it has been sent.
        """
        if self._gathered and not self.unsent and len(data) <= _GATHERED_BYTES_MAX:
            self.unsent = data
            self._gathered.append(self)
            return
        reader = self._reader
        assert reader is not None, "batched sends require a reader"
        try:
            sent = self.send_soon(data) if reader.is_gathering() else self.send_nowait(data)
        except trio.BrokenResourceError:
            return  # the next read reports the error
        if sent < len(data):
            rest = memoryview(data)[sent:]
            self.unsent = b"".join((self.unsent, rest)) if self.unsent else rest
            reader.outbox.add(self)

    def flush_soon(self, sender: BufferedOutput) -> None:
        """Flush `sender` now, or in a batch when under load. Requires a reader."""
        reader = self._reader
        assert reader is not None, "batched sends require a reader"
        if reader.is_gathering():
            reader.outbox.add_to_group(sender)
        elif not sender.flush():
            reader.outbox.add(sender)

    def gather(self, sender: BufferedOutput) -> None:
        assert self._reader is not None, "batched sends require a reader"
        self._reader.outbox.add(sender)

    def flush(self) -> bool:
        """Send buffered data without blocking. Return False if some remains."""
        unsent = self.unsent
        try:
            sent = self._send(unsent) if unsent else 0
        except BlockingIOError:
            return False
        except OSError:
            sent = len(unsent)  # the next read reports the error
        if sent == len(unsent):
            self.unsent = b""
            return True
        self.unsent = memoryview(unsent)[sent:]  # avoids copying a large response repeatedly
        return False

    async def finish_sending(self) -> None:
        async with self._finishing:  # Trio allows only one waiting writer per socket
            while not self._closed and not self.flush():
                with suppress(trio.ClosedResourceError):
                    await trio.lowlevel.wait_writable(self._sock)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        if self.unsent:
            await self.finish_sending()
        view = memoryview(data)
        if not view:
            self._raise_if_closed()
        while view:
            sent = self.send_nowait(view)
            view = view[sent:]
            if view:
                await self.wait_send_all_might_not_block()

    async def wait_send_all_might_not_block(self) -> None:
        self._raise_if_closed()
        await trio.lowlevel.wait_writable(self._sock)

    async def send_eof(self) -> None:
        """Flush buffered data, then shut down the sending side."""
        self._raise_if_closed()
        if self.unsent:
            await self.finish_sending()
        try:
            self._sock.shutdown(socket.SHUT_WR)
        except OSError as error:
            raise trio.BrokenResourceError(f"connection lost: {error}") from error
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        """Flush and close the socket; tasks that wait on it are woken with ClosedResourceError."""
        try:
            if self.unsent and not self._closed:
                await self.finish_sending()
        finally:
            self.close()
        await trio.lowlevel.checkpoint()

    def close(self) -> None:
        if not self._closed:
            self._closed, self._gathered = True, []
            self._data_received = _no_receiver  # break the reference cycle
            if self._reader is not None:
                self._reader.remove(self._fd)
            trio.lowlevel.notify_closing(self._sock)
            self._sock.close()

    def _raise_if_closed(self) -> None:
        if self._closed:
            raise trio.ClosedResourceError("this connection is closed")


def has_hung_up(stream: trio.abc.Stream) -> bool:
    """Call the stream's `has_hung_up`, which sockets and the simulated network have. Other streams cannot tell."""
    check = getattr(stream, "has_hung_up", None)
    return check is not None and bool(check())


def remote_host(stream: trio.abc.Stream) -> str:
    """Return the IP address of an accepted connection, or an empty string if it has none.

    Raises `OSError` if the connection has been reset, although its data may still be readable.
    """
    name = stream.socket.getpeername() if isinstance(stream, trio.SocketStream) else None
    return str(name[0]).removeprefix("::ffff:") if isinstance(name, tuple) else ""


def take_socket(stream: trio.SocketStream) -> socket.socket:
    """Detach and return a Trio stream's non-blocking socket. Raises `OSError` if the socket is broken."""
    fd = stream.socket.detach()
    try:
        sock = socket.socket(fileno=fd)
    except OSError:
        os.close(fd)
        raise
    try:
        sock.setblocking(False)
        enable_keepalive(sock)
    except OSError:
        sock.close()
        raise
    return sock


def enable_keepalive(sock: socket.socket | trio.socket.SocketType) -> None:
    """Let the kernel break the connection if the remote host vanishes. Raises `OSError`."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if sock.family in (socket.AF_INET, socket.AF_INET6):
        for name in ("TCP_KEEPIDLE", "TCP_KEEPALIVE", "TCP_KEEPINTVL"):  # the second is macOS's name for the first
            if hasattr(socket, name):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), _KEEPALIVE_SECONDS)

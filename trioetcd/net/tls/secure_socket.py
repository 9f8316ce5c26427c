"""A non-blocking TLS socket whose `recv` and `send` carry plaintext and raise the usual socket errors.

`LeanSocketStream` and the epoll reader rely on two properties of a socket: a short `recv` means that no more data is
available, and `send` returns the number of bytes accepted. This class preserves both, so a TLS request takes the same
path as a plaintext one. OpenSSL works on memory buffers, and each `recv` or `send` normally makes one system call.

An encrypted record must be sent in full. If the socket accepts only part of it, `send` reports the last plaintext byte
as unsent, so the caller retries as after any partial send. The retry flushes the record and skips that byte.
"""

import select
import socket
from contextlib import suppress
from typing import Any, Final

from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.net.tls.session import ENCRYPT_BYTES_MAX, TlsSession

_RECEIVE_BYTES: Final = 65_536
_UNSENT_BYTES_MAX: Final = 2 * ENCRYPT_BYTES_MAX + 16_384
"""Bounds the protocol messages, such as replies to key updates, queued for a remote side that does not read."""

_receive: Final = socket.socket.recv
_send: Final = socket.socket.send


class SecureSocket(socket.socket):
    """Takes ownership of a connected, non-blocking socket and of the session that completed its handshake on it."""

    __slots__ = ("_decrypted", "_owed", "_unsent", "has_received", "session")

    def __init__(self, sock: socket.socket, session: TlsSession) -> None:
        """Raises `TlsFailure`, without taking the socket, if an alert arrived with the last handshake message."""
        self._decrypted = session.decrypt(b"")  # plaintext that `recv` has not returned yet
        super().__init__(sock.family, sock.type, sock.proto, fileno=sock.detach())
        self.setblocking(False)
        self.session = session
        self.has_received = bool(self._decrypted) or session.is_ended
        """Whether `recv` may return data even though the socket is not readable."""
        self._unsent: bytes | memoryview = b""  # ciphertext that the socket has not accepted yet
        self._owed = 0  # plaintext bytes in `_unsent` that were reported as unsent
        if session.is_ended:
            self._end_input()

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Return `size` bytes, or fewer if no more are available. Raises `BlockingIOError` if there are none."""
        if flags:
            assert flags == socket.MSG_PEEK, "only MSG_PEEK is supported"
            self._decrypted = self.recv(size) + self._decrypted
            self.has_received = True
            return self._decrypted[:size]
        session, data = self.session, self._decrypted
        while len(data) < size and not session.is_ended:
            try:
                received = _receive(self, _RECEIVE_BYTES)
                data += session.decrypt(received)
            except BlockingIOError:
                break
            except TlsFailure:
                self._send_alert()
                raise
            if output := session.take_output():
                self._send_protocol_messages(output)
            if len(received) < _RECEIVE_BYTES:
                if not received:  # many clients close without close_notify; HTTP framing detects truncation
                    session.is_ended = True
                break
        if session.is_ended:
            self._end_input()
        if len(data) >= size:
            self._decrypted, self.has_received = data[size:], True
            return data[:size]
        self._decrypted, self.has_received = b"", session.is_ended
        if not data and not session.is_ended:
            raise BlockingIOError
        return data

    def _end_input(self) -> None:
        """Make the socket report EOF. The sender of a close_notify may wait for ours before it sends its FIN."""
        with suppress(OSError):  # the connection is already closed in both directions
            super().shutdown(socket.SHUT_RD)

    def send(self, data: Any, flags: int = 0) -> int:
        """Return the number of bytes accepted. Raises `BlockingIOError` if the socket is full.

        After a partial send, the next call must start with the remaining bytes.
        """
        assert not flags, "flags are not supported"
        if self._unsent and not self._flush():
            raise BlockingIOError
        owed, size = 0, len(data)
        if self._owed or not 1 < size <= ENCRYPT_BYTES_MAX:
            owed, self._owed = self._owed, 0
            size = min(size - owed, ENCRYPT_BYTES_MAX)
            if not size:
                return owed
            if size == 1 and not owed and not self._is_writable():
                raise BlockingIOError  # a single byte cannot be reported as partially sent
            data = memoryview(data)[owed : owed + size]
        encrypted = self.session.encrypt(data)
        try:
            sent = _send(self, encrypted)
        except BlockingIOError:
            sent = 0
        if sent < len(encrypted):
            self._unsent = memoryview(encrypted)[sent:]
            self._owed = 1
        return owed + size - self._owed

    def _send_protocol_messages(self, output: bytes) -> None:
        if len(self._unsent) + len(output) > _UNSENT_BYTES_MAX:
            raise TlsFailure("the remote side keeps sending TLS control messages without reading the replies")
        self._unsent = bytes(self._unsent) + output
        self._flush()

    def _send_alert(self) -> None:
        with suppress(OSError):  # the connection is ending, and the remote side may already be gone
            self._send_protocol_messages(self.session.take_output())

    def _flush(self) -> bool:
        """Send buffered ciphertext. Return False if some remains."""
        try:
            while self._unsent:
                self._unsent = memoryview(self._unsent)[super().send(self._unsent) :]
        except BlockingIOError:
            return False
        return True

    def _is_writable(self) -> bool:
        if not hasattr(select, "poll"):  # Windows
            return bool(select.select((), (self,), (), 0)[1])
        poll = select.poll()
        poll.register(self.fileno(), select.POLLOUT)
        return bool(poll.poll(0))

    def shutdown(self, how: int) -> None:
        self._send_close_notify()
        super().shutdown(how)

    def close(self) -> None:
        if self.fileno() >= 0:
            self._send_close_notify()
        super().close()

    def _send_close_notify(self) -> None:
        """Let the remote side distinguish a clean close from truncation. Does not wait for a reply."""
        if not self._unsent:  # otherwise the data really is truncated
            self.session.close()
            self._send_alert()

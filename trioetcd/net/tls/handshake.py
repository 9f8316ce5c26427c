"""The TLS handshake on a connected socket, and the resulting stream."""

import socket
from contextlib import suppress
from typing import Final

import trio

from trioetcd.net.sockets import EpollReader, LeanSocketStream
from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.net.tls.secure_socket import SecureSocket
from trioetcd.net.tls.session import TlsSession
from trioetcd.scheduling.fairness.lock import FairLock

_RECEIVE_BYTES: Final = 16_384
_HANDSHAKE_BYTES_MAX: Final = 256 * 1024
"""Well above the 100 KiB of certificates that OpenSSL accepts."""

HANDSHAKE_RECORD: Final = b"\x16"
_LINGER_SECONDS: Final = 0.5
"""How long a rejected client has to read the alert before the connection is reset."""

# The same response as Go's net/http, which users recognize and search for.
PLAIN_HTTP_RESPONSE: Final = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"


class SecureStream(LeanSocketStream):
    """A TLS connection with the same interface as a plaintext one, including inline reads.

    `protocol` is the result of ALPN: "h2", "http/1.1" or None. With `--client-cert-auth`, `user` is the common name of
    the client certificate. As in etcd, it authenticates gRPC calls, but not JSON requests by default.
    """

    def __init__(self, sock: SecureSocket, *, user: str | None = None, reader: EpollReader | None = None) -> None:
        super().__init__(sock, reader=reader)
        self.protocol: Final = sock.session.protocol
        self.user: Final = user
        self.certificate: Final = sock.session.certificate
        self.secure_socket: Final = sock
        if reader is not None and sock.has_received:
            reader.mark_readable(self._fd)  # data arrived with the last handshake message

    async def _wait_input(self) -> None:
        if self.secure_socket.has_received:
            await trio.lowlevel.checkpoint()
        else:
            await super()._wait_input()


async def send_last(secure: SecureSocket, message: bytes) -> None:
    """Send a short message on a new connection, and give the client time to read it and to close the connection."""
    with trio.move_on_after(_LINGER_SECONDS), suppress(OSError):
        secure.send(message)
        while True:
            await trio.lowlevel.wait_readable(secure)
            if not socket.socket.recv(secure, _RECEIVE_BYTES):  # closing with unread data would reset the connection
                return


class Handshake:
    """Runs either side of a handshake on a non-blocking socket. `cpu_lock` is held during each computation step."""

    def __init__(self, sock: socket.socket, session: TlsSession, *, cpu_lock: FairLock | None = None) -> None:
        self._socket = sock
        self._session = session
        self._cpu_lock = cpu_lock or FairLock()

    async def run(self, *, is_server: bool) -> SecureSocket:
        """Complete the handshake. Raises `TlsFailure` if it fails, or another `OSError` if the connection breaks."""
        received = await self._receive_first() if is_server else b""
        received_bytes = len(received)
        while not await self._step(received):
            await trio.lowlevel.wait_readable(self._socket)  # the remote side has not seen our messages yet
            received = await self._receive()
            if not received:
                raise ConnectionResetError("the remote side closed the connection during the TLS handshake")
            received_bytes += len(received)
            if received_bytes > _HANDSHAKE_BYTES_MAX:
                raise TlsFailure(f"the handshake exceeds the limit of {_HANDSHAKE_BYTES_MAX} bytes")
        return SecureSocket(self._socket, self._session)

    async def refuse(self) -> None:
        """Give the client time to read the alert. Closing with unread data would reset the connection."""
        with trio.move_on_after(_LINGER_SECONDS), suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
            while await self._receive():
                await trio.lowlevel.checkpoint()

    async def _step(self, received: bytes) -> bool:
        """Compute one step (about a millisecond with RSA) and send its output. Return True when done."""
        try:
            async with self._cpu_lock:
                is_done = self._session.handshake(received)
        except TlsFailure:
            await self._send_error(self._session.take_output())
            raise
        await self._send(self._session.take_output())
        return is_done

    async def _receive_first(self) -> bytes:
        first = await self._receive()
        if not first:
            raise ConnectionAbortedError("the client closed the connection without sending anything")
        if not first.startswith(HANDSHAKE_RECORD):
            if first[:1].isalpha():
                await self._send_error(PLAIN_HTTP_RESPONSE)
            raise TlsFailure("the client does not speak TLS: its first bytes are not a handshake")
        return first

    async def _send_error(self, output: bytes) -> None:
        with suppress(OSError):  # a broken connection must not hide the original failure
            await self._send(output)

    async def _receive(self) -> bytes:
        while True:
            try:
                return self._socket.recv(_RECEIVE_BYTES)
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self._socket)

    async def _send(self, output: bytes) -> None:
        data = memoryview(output)
        while data:
            try:
                data = data[self._socket.send(data) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._socket)

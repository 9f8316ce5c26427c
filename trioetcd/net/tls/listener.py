"""TLS listeners, and the conversion of accepted connections into streams."""

import socket

import trio

from trioetcd.net.sockets import EpollReader, LeanSocketStream
from trioetcd.net.tls.handshake import HANDSHAKE_RECORD
from trioetcd.net.tls.server import HTTP1, TlsServer


class TlsListener(trio.abc.Listener[trio.SocketStream]):
    """Pairs a socket listener with its `TlsServer`.

    Servers call `open_accepted` in each connection's task, so a slow handshake does not delay other connections. With
    `accepts_plaintext`, the port also accepts plaintext, as in etcd when an http and an https URL share an address.
    """

    def __init__(
        self, below: trio.abc.Listener[trio.SocketStream], tls: TlsServer, *, accepts_plaintext: bool = False
    ) -> None:
        self.below = below
        self.tls = tls
        self.accepts_plaintext = accepts_plaintext

    async def accept(self) -> trio.SocketStream:
        """Return the next connection, before its handshake."""
        return await self.below.accept()

    async def aclose(self) -> None:
        await self.below.aclose()


async def open_accepted(
    stream: trio.abc.Stream,
    *,
    listener: TlsListener | None,
    protocols: tuple[str, ...] = HTTP1,
    reader: EpollReader | None = None,
) -> trio.abc.Stream:
    """Return the stream for an accepted connection, after a TLS handshake if `listener` requires one.

    `protocols` is `HTTP1` or `HTTP1_OR_2`. If the connection fails or is rejected, closes it and raises `OSError`.
    """
    if not isinstance(stream, trio.SocketStream):
        return stream
    if listener is None or (
        listener.accepts_plaintext and not await _begins_handshake(stream, listener.tls.handshake_seconds)
    ):
        return LeanSocketStream.take_over(stream, reader=reader)
    return await listener.tls.secure(stream, protocols=protocols, reader=reader)


async def _begins_handshake(stream: trio.SocketStream, seconds: float) -> bool:
    """Peek at the first byte. The client sends first in both TLS and plaintext HTTP."""
    try:
        with trio.fail_after(seconds):
            return await stream.socket.recv(1, socket.MSG_PEEK) in (HANDSHAKE_RECORD, b"")
    except trio.TooSlowError:
        await trio.aclose_forcefully(stream)
        raise TimeoutError(f"the client sent nothing within {seconds:g} s") from None
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise

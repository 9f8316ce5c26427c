"""Detects an http:// URL that points to a TLS port, or an https:// URL that points to a plaintext port.

Some servers just close the connection in that case, which looks like a server that is still starting. If a probe with
the other scheme gets a response, the client reports the correct scheme instead of retrying.
"""

import ssl
from contextlib import suppress
from typing import Final

import trio

from trioetcd.client.transport.endpoints import Endpoint, OpenStream

_REQUEST: Final = b"GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
_BAD_REQUEST: Final = b" 400"
"""The status that a TLS port returns for a plaintext request."""
_TLS_RECORDS: Final = (b"\x15\x03", b"\x16\x03")  # an alert, a handshake


class WrongScheme(ConnectionError):
    """The URL's scheme does not match the server's use of TLS."""


async def refuse_wrong_scheme(endpoint: Endpoint, open_stream: OpenStream, *, seconds: float) -> None:
    """Probe the endpoint with the other scheme, and raise WrongScheme if it responds within `seconds`."""
    response = b""
    with trio.move_on_after(seconds):
        try:
            async with await open_stream(endpoint._replace(tls=False)) as stream:
                await stream.send_all(_REQUEST if endpoint.tls else _client_hello())
                response = bytes(await stream.receive_some())
        except OSError, trio.BrokenResourceError:
            return  # neither scheme works; the server may be starting
    if endpoint.tls and response.startswith(b"HTTP/") and response[8:12] != _BAD_REQUEST:
        raise WrongScheme("the server does not use TLS: use http://, not https://")
    if not endpoint.tls and response.startswith(_TLS_RECORDS):
        raise WrongScheme("the server uses TLS: use https://, not http://")


def _client_hello() -> bytes:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):  # only the ClientHello is needed
        context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()

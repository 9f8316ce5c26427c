"""Presents a certificate chain to a dialer, and returns its verdict."""

import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import trio

from tests.net.tls.authority import connected
from tests.net.tls.matrix import Case
from trioetcd.config.tls import KeyPair, TlsConfig
from trioetcd.log import null_logger
from trioetcd.net.tls.client import TlsClient
from trioetcd.net.tls.reasons import TlsFailure


def presenting(pair: KeyPair, *, server: bool, version: str = "TLSv1_3") -> ssl.SSLContext:
    """A context that presents any certificate, however weak, and verifies nothing."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.maximum_version = ssl.TLSVersion[version]
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(pair.certificate.path, pair.key.path)
    return context


async def present(stream: trio.SocketStream, context: ssl.SSLContext) -> None:
    async with stream:
        with suppress(trio.BrokenResourceError):  # the verdict is taken from the other end
            await trio.SSLStream(
                stream, context, server_side=context.protocol == ssl.PROTOCOL_TLS_SERVER
            ).receive_some()


async def rejection(handshake: Awaitable[trio.abc.Stream]) -> str:
    try:
        await (await handshake).aclose()
    except TlsFailure as error:
        return str(error)
    return ""


async def verdict(secure: Callable[[trio.SocketStream], Awaitable[trio.abc.Stream]], other: ssl.SSLContext) -> str:
    ours, theirs = await connected()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(present, theirs, other)
        return await rejection(secure(ours))


async def dialer_verdict(case: Case, folder: Path, version: str) -> str:
    pair, ca = case.write(folder)
    client = TlsClient(TlsConfig(trusted_ca=ca), log=null_logger())
    context = presenting(pair, server=True, version=version)
    return await verdict(lambda stream: client.secure(stream, host=case.host), context)

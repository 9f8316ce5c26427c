"""Opens TCP connections to host names. `trio.open_tcp_stream` alone would bypass `resolver` and `steps`."""

import errno
from collections.abc import Callable, Sequence
from typing import Final

import trio

from trioetcd.net.sockets.resolver import addresses_of
from trioetcd.net.sockets.steps import begin_step
from trioetcd.util.error_groups import first_error

_NEXT_ADDRESS_SECONDS: Final = 0.25
"""How long an attempt may take before the next address is also tried (RFC 8305, section 5)."""
_FAMILY_DISABLED: Final = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
"""The errors for an IPv6 address on a host without IPv6, where `localhost` often still resolves to `::1` too."""


async def connect(
    host: str,
    port: int,
    *,
    arrange: Callable[[Sequence[str]], Sequence[str]] = tuple,
    on_connect: Callable[[str], None] = lambda _: None,
) -> trio.SocketStream:
    """Open a TCP connection. Raises `ConnectionRefusedError` if all usable addresses refuse, or else `OSError`.

    `arrange` orders the host's addresses, and `on_connect` gets the address of the connection.
    """
    begin_step(f"the DNS lookup of {host}", is_lookup=True)
    addresses = arrange(await addresses_of(host))
    begin_step(f"the TCP connection to {' or '.join(addresses)}")
    streams: list[tuple[str, trio.SocketStream]] = []
    try:
        failures = await _race(addresses, port, streams)
        if streams:
            on_connect(streams[0][0])
            return streams.pop(0)[1]
    finally:
        for _, stream in streams:
            stream.socket.close()
    tried = [one for one in failures if one.errno not in _FAMILY_DISABLED]
    is_refused = tried and all(isinstance(one, ConnectionRefusedError) for one in tried)
    kind = ConnectionRefusedError if is_refused else OSError
    raise kind(", ".join(one.strerror or str(one) for one in failures) or f"{host} has no address")


async def _race(addresses: Sequence[str], port: int, streams: list[tuple[str, trio.SocketStream]]) -> list[OSError]:
    """Try the addresses until one connects. Add the connections to `streams`, and return the failures."""
    failures: list[OSError] = []

    async def attempt(address: str, failed: trio.Event) -> None:
        try:
            streams.append((address, await trio.open_tcp_stream(address, port)))
        except OSError as error:
            cause = first_error(error.__cause__ or error)  # Trio wraps the system's error, possibly in a group
            failures.append(cause if isinstance(cause, OSError) else error)
            failed.set()
        else:
            attempts.cancel_scope.cancel()

    async with trio.open_nursery() as attempts:
        for address in addresses:
            attempts.start_soon(attempt, address, failed := trio.Event())
            with trio.move_on_after(_NEXT_ADDRESS_SECONDS):
                await failed.wait()
    return failures

"""Chooses among the addresses of a host name, which may belong to different members."""

from collections.abc import Sequence

import trio

from trioetcd.net.sockets import connect


class Addresses:
    """A frozen member still accepts connections, so connecting alone never gets past its address."""

    def __init__(self) -> None:
        self._used: dict[tuple[str, int], str] = {}  # by the latest connection
        self._avoided: dict[tuple[str, int], list[str]] = {}  # the latest one last

    async def connect(self, host: str, port: int) -> trio.SocketStream:
        """Open a TCP connection. Addresses that were avoided come last. Raises OSError."""
        avoided = self._avoided.setdefault((host, port), [])

        def arrange(addresses: Sequence[str]) -> list[str]:
            avoided[:] = [address for address in avoided if address in addresses]
            return [address for address in addresses if address not in avoided] + avoided

        def note(address: str) -> None:
            self._used[host, port] = address

        return await connect(host, port, arrange=arrange, on_connect=note)

    def avoid(self, host: str, port: int) -> None:
        """Try the other addresses before that of the latest connection."""
        if (used := self._used.pop((host, port), None)) is not None:
            avoided = self._avoided[host, port]
            avoided[:] = [*(address for address in avoided if address != used), used]

"""Relays between real members, which can partition and delay their traffic."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import trio

from tests.harness.servers import Server, free_ports

_POLL_SECONDS = 0.02
_CHUNKS_IN_TRANSIT = 1000


class Relays:
    """Forwards each member's advertised peer port to the port on which it listens.

    `cuts` contains (sender, receiver) pairs of member names. Their data is held until the pair is removed, while the
    other direction keeps working. A packet filter cannot do that, because it would drop TCP's acknowledgements too.
    All data is delayed by `delay_seconds` in each direction.
    """

    def __init__(self, servers: list[Server], *, delay_seconds: float = 0.0) -> None:
        self.cuts: set[tuple[str, str]] = set()
        self._servers = servers
        self._delay_seconds = delay_seconds
        self._ports = dict(zip((server.name for server in servers), free_ports(len(servers)), strict=True))
        for server in servers:
            old, new = f":{server.peer_port}", f":{self._ports[server.name]}"
            server.command = [one.replace(old, new) if "--listen-peer-urls" in one else one for one in server.command]

    @contextmanager
    def running(self) -> Iterator[None]:
        stop = threading.Event()
        thread = threading.Thread(target=trio.run, args=(self._run, stop))
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    async def _run(self, stop: threading.Event) -> None:
        async with trio.open_nursery() as nursery:
            for server in self._servers:
                nursery.start_soon(self._listen, server)
            await trio.to_thread.run_sync(stop.wait)
            nursery.cancel_scope.cancel()

    async def _listen(self, server: Server) -> None:
        """Listen only while the member's process exists. Peers fail over sooner if their connections are refused."""
        while True:
            async with trio.open_nursery() as nursery:
                if is_alive := _is_alive(server):
                    listeners = await trio.open_tcp_listeners(server.peer_port, host="127.0.0.1")
                    nursery.start_soon(trio.serve_listeners, partial(self._forward, server), listeners)
                while _is_alive(server) == is_alive:  # noqa: ASYNC110 # another thread starts and stops the process
                    await trio.sleep(_POLL_SECONDS)
                nursery.cancel_scope.cancel()

    async def _forward(self, target: Server, accepted: trio.SocketStream) -> None:
        try:
            source = await self.source_of(accepted)
            dialed = await trio.open_tcp_stream("127.0.0.1", self._ports[target.name])
        except OSError:
            return  # one of the members is starting or has just exited
        async with dialed, trio.open_nursery() as nursery:
            nursery.start_soon(self._copy, accepted, dialed, (source, target.name), nursery.cancel_scope)
            nursery.start_soon(self._copy, dialed, accepted, (target.name, source), nursery.cancel_scope)

    async def _copy(
        self, source: trio.SocketStream, target: trio.SocketStream, link: tuple[str, str], both: trio.CancelScope
    ) -> None:
        sender, in_transit = trio.open_memory_channel[tuple[float, bytes]](
            _CHUNKS_IN_TRANSIT if self._delay_seconds else 0
        )

        async def receive() -> None:
            with sender, suppress(trio.BrokenResourceError):
                async for data in source:
                    await sender.send((trio.current_time() + self._delay_seconds, data))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            with suppress(trio.BrokenResourceError):
                async for due, data in in_transit:
                    await trio.sleep_until(due)
                    while link in self.cuts:  # noqa: ASYNC110 # another thread changes the cuts
                        await trio.sleep(_POLL_SECONDS)
                    await target.send_all(data)
            both.cancel()

    async def source_of(self, accepted: trio.SocketStream) -> str:
        """Return the name under which a connection's sender appears in `cuts`."""
        return self._owner(accepted.socket.getpeername()[1])

    def _owner(self, port: int) -> str:
        """Return the name of the member that connected from a port. All members have the same address."""
        rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
        for server in filter(_is_alive, self._servers):
            for descriptor in Path(f"/proc/{server.pid}/fd").iterdir():
                with suppress(FileNotFoundError):  # closed since it was listed
                    if str(descriptor.readlink()) in sockets:
                        return server.name
        raise ConnectionResetError(f"no member owns port {port}")


def _is_alive(server: Server) -> bool:
    return server.process is not None and server.exit_code() is None

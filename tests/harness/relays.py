"""Relays in front of real members, which can partition, delay and throttle the traffic of peers and clients."""

import math
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import trio

from tests.harness.servers import START_SECONDS_MAX, Server, ServerError, free_ports

_POLL_SECONDS = 0.02
_CHUNKS_IN_TRANSIT = 1000
_CHUNK_BYTES_MAX = 1 << 16
_CHUNK_SECONDS_MAX = 0.01


@dataclass(frozen=True, kw_only=True)
class Link:
    """Describes each direction of each connection. There is no loss or congestion window, and excess data queues up."""

    delay_seconds: float = 0.0
    bytes_per_second: float = math.inf


class Relays:
    """Forwards each member's advertised peer port to the port on which it listens.

    `cuts` contains (sender, receiver) pairs of member names. Their data is held until the pair is removed, while the
    other direction keeps working. A packet filter cannot do that, because it would drop TCP's acknowledgements too.
    All data is delayed by `delay_seconds` in each direction, and a new connection by `connect_seconds` more.
    """

    def __init__(self, servers: list[Server], *, delay_seconds: float = 0.0, connect_seconds: float = 0.0) -> None:
        self.cuts: set[tuple[str, str]] = set()
        self._servers = servers
        self._peer_link = Link(delay_seconds=delay_seconds)
        self._connect_seconds = connect_seconds
        self._client_links: dict[int, tuple[Server, Link]] = {}  # by the relay's port
        self._ports = dict(zip((server.name for server in servers), free_ports(len(servers)), strict=True))
        for server in servers:
            old, new = f":{server.peer_port}", f":{self._ports[server.name]}"
            server.command = [one.replace(old, new) if "--listen-peer-urls" in one else one for one in server.command]

    def client_url(self, server: Server, link: Link) -> str:
        """Return a URL that reaches any member over `link`, with "client" as the sender. Call this before `running`."""
        (port,) = free_ports(1)
        self._client_links[port] = server, link
        return server.client_url.replace(f":{server.client_port}", f":{port}")

    @contextmanager
    def running(self) -> Iterator[None]:
        started, stop = threading.Event(), threading.Event()
        thread = threading.Thread(target=trio.run, args=(self._run, started, stop))
        thread.start()
        try:
            if not started.wait(START_SECONDS_MAX):
                raise ServerError("the relays did not start")
            yield
        finally:
            stop.set()
            thread.join()

    async def _run(self, started: threading.Event, stop: threading.Event) -> None:
        async with trio.open_nursery() as nursery:
            for server in self._servers:
                nursery.start_soon(self._listen, server)
            for port, (server, link) in self._client_links.items():
                listeners = await trio.open_tcp_listeners(port, host="127.0.0.1")
                forward = partial(self._join, port=server.client_port, pair=("client", server.name), link=link)
                nursery.start_soon(trio.serve_listeners, forward, listeners)
            started.set()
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
        except OSError:
            return  # the sender has just exited
        await trio.sleep(self._connect_seconds)
        await self._join(accepted, port=self._ports[target.name], pair=(source, target.name), link=self._peer_link)

    async def _join(self, accepted: trio.SocketStream, *, port: int, pair: tuple[str, str], link: Link) -> None:
        try:
            dialed = await trio.open_tcp_stream("127.0.0.1", port)
        except OSError:
            return  # the member is starting or has just exited
        async with dialed, trio.open_nursery() as nursery:
            nursery.start_soon(self._copy, accepted, dialed, pair, link, nursery.cancel_scope)
            nursery.start_soon(self._copy, dialed, accepted, pair[::-1], link, nursery.cancel_scope)

    async def _copy(
        self,
        source: trio.SocketStream,
        target: trio.SocketStream,
        pair: tuple[str, str],
        link: Link,
        both: trio.CancelScope,
    ) -> None:
        sender, in_transit = trio.open_memory_channel[tuple[float, bytes]](
            _CHUNKS_IN_TRANSIT if link.delay_seconds else 0
        )

        async def receive() -> None:
            chunk_bytes = math.ceil(min(_CHUNK_BYTES_MAX, link.bytes_per_second * _CHUNK_SECONDS_MAX))
            busy_until = -math.inf
            with sender, suppress(trio.BrokenResourceError):
                while data := await source.receive_some(chunk_bytes):
                    busy_until = max(busy_until, trio.current_time()) + len(data) / link.bytes_per_second
                    await sender.send((busy_until + link.delay_seconds, data))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            with suppress(trio.BrokenResourceError):
                async for due, data in in_transit:
                    await trio.sleep_until(due)
                    while pair in self.cuts:  # noqa: ASYNC110 # another thread changes the cuts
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

"""A TCP relay on loopback that delays and records the traffic to one port."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from threading import Event, Thread

import trio


@contextmanager
def link(port: int, target_port: int, *, delay_seconds: float = 0.0) -> Iterator[list[bytearray]]:
    """Yield the bytes that have passed, for each connection and direction. Each 16 kB take `delay_seconds`."""
    streams: list[bytearray] = []
    stop, started = Event(), SimpleQueue[None]()

    async def copy(source: trio.SocketStream, target: trio.SocketStream, both: trio.CancelScope) -> None:
        streams.append(seen := bytearray())
        try:
            while data := await source.receive_some(16_000):
                seen += data
                await trio.sleep(delay_seconds)
                await target.send_all(data)
            await target.send_eof()
        except trio.BrokenResourceError:
            both.cancel()

    async def forward(accepted: trio.SocketStream) -> None:
        with suppress(OSError):  # the member is not running
            async with await trio.open_tcp_stream("127.0.0.1", target_port) as dialed, trio.open_nursery() as nursery:
                nursery.start_soon(copy, accepted, dialed, nursery.cancel_scope)
                nursery.start_soon(copy, dialed, accepted, nursery.cancel_scope)

    async def serve() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, forward, await trio.open_tcp_listeners(port, host="127.0.0.1"))
            started.put(None)
            await trio.to_thread.run_sync(stop.wait)
            nursery.cancel_scope.cancel()

    thread = Thread(target=trio.run, args=(serve,))
    thread.start()
    try:
        started.get(timeout=60)
        yield streams
    finally:
        stop.set()
        thread.join()

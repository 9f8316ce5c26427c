"""A gRPC proxy that answers pings itself and chooses a member for each request, as nginx and Traefik do."""

from contextlib import suppress

import trio
from trio.testing import memory_stream_pair

from tests.client.disturbances import CLOSED, Reader
from trioetcd.net.http2 import frames as f


class StreamBalancer:
    """`dial` opens a connection to the member for the next request.

    A stream whose member has closed it ends only when the client sends more on it, as with Traefik. Frames pass
    unchanged, which works because neither side compresses its headers. Only small messages fit the windows.
    """

    def __init__(self, nursery, dial):
        self._nursery, self._dial = nursery, dial

    async def open_stream(self, _endpoint):
        ours, theirs = memory_stream_pair()
        self._nursery.start_soon(_Connection(ours, self._dial).run)
        return theirs


class LeastConnections:
    """Chooses the member that has the fewest open connections, as nginx does with `least_conn`."""

    def __init__(self, dial_member, members):
        self._dial_member, self._counts = dial_member, dict.fromkeys(members, 0)

    async def dial(self, _endpoint=None):
        member = min(self._counts, key=self._counts.get)
        self._counts[member] = self._counts.pop(member) + 1  # it loses the next tie
        return _Counted(await self._dial_member(member), self._counts, member)


class _Counted(trio.abc.Stream):
    def __init__(self, stream, counts, member):
        self._stream, self._counts, self._member = stream, counts, member
        self._is_open = True

    async def send_all(self, data):
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self):
        await self._stream.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes=None):
        return await self._stream.receive_some(max_bytes)

    async def aclose(self):
        self._counts[self._member] -= self._is_open
        self._is_open = False
        await self._stream.aclose()


class _Connection:
    def __init__(self, client, dial):
        self._client, self._dial = client, dial
        self._sending = trio.StrictFIFOLock()
        self._requests = {}  # by stream
        self._orphans = set()

    async def run(self):
        reader = Reader(self._client)
        async with trio.open_nursery() as nursery:
            with suppress(*CLOSED):
                await reader.take(len(f.PREFACE))
                await self._send(f.settings({}) + f.frame(f.WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4)))
                while True:
                    kind, number, frame = await reader.take_frame()
                    if kind in (f.PING, f.SETTINGS) and not frame[4]:
                        await self._send(f.frame(kind, f.ACK, 0, frame[9:] if kind == f.PING else b""))
                    if kind == f.HEADERS:
                        self._requests[number], frames = trio.open_memory_channel(1000)
                        nursery.start_soon(self._forward, number, frames)
                    if number in self._orphans:
                        await self._send(f.rst_stream(number, f.ErrorCode.INTERNAL_ERROR))
                    elif number:
                        self._requests[number].send_nowait(frame)
            nursery.cancel_scope.cancel()

    async def _send(self, data):
        async with self._sending:
            await self._client.send_all(data)

    async def _forward(self, number, frames):
        async def send_requests():
            with suppress(*CLOSED):
                await member.send_all(f.PREFACE + f.settings({}))
                async for frame in frames:
                    await member.send_all(frame)

        async with await self._dial() as member, trio.open_nursery() as nursery:
            nursery.start_soon(send_requests)
            reader = Reader(member)
            with suppress(*CLOSED):
                while True:
                    kind, _, frame = await reader.take_frame()
                    if kind in (f.HEADERS, f.DATA, f.RST_STREAM):
                        await self._send(frame)
                    if kind == f.HEADERS and frame[4] & f.END_STREAM:
                        break
            self._orphans.add(number)
            nursery.cancel_scope.cancel()

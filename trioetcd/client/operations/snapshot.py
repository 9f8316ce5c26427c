"""Streams a member's state for backups."""

from collections import deque
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.client.blocks import Reads, pop_nowait
from trioetcd.client.errors import EtcdError, Unavailable
from trioetcd.client.transport import BROKEN, Messages, Untouched
from trioetcd.client.transport.channel import Caller


class Snapshot:
    """An async iterator over the chunks of a backup. The last 32 bytes are the SHA-256 of the preceding data.

    Reading after the block has exited raises RuntimeError, so that a truncated backup never looks complete.
    """

    def __init__(self, messages: Messages) -> None:
        self.remaining_bytes: int = 0
        """The number of bytes remaining, as reported with the latest chunk."""
        self.version: str = ""
        """The storage version, which etcd 3.6 and later report with the first chunk."""
        self._messages = messages
        self._chunks: deque[bytes] = deque()
        self._failure: EtcdError | None = None  # raised again, because the end of the stream would look like success
        self._reads = Reads("snapshot")

    def __aiter__(self) -> Snapshot:
        return self

    async def __anext__(self) -> bytes:
        await self.wait_ready()
        return self.next_nowait()

    async def wait_ready(self) -> None:
        """Wait until `next_nowait` has a chunk. Raises StopAsyncIteration after the last one."""
        await self._reads.run(self._receive)

    def next_nowait(self) -> bytes:
        """Return a chunk that has been received, or raise `trio.WouldBlock`."""
        return pop_nowait(self._chunks)

    async def _receive(self) -> None:
        if self._failure is not None:
            raise self._failure
        if self._chunks:
            return
        try:
            with _breaks_as_unavailable():
                piece: m.SnapshotResponse | None = await self._messages.receive()
        except EtcdError as error:
            self._failure = error
            raise
        if piece is None:
            if self.remaining_bytes:
                raise Unavailable(Code.UNAVAILABLE, f"the snapshot ended {self.remaining_bytes} bytes too early")
            raise StopAsyncIteration
        self.remaining_bytes = piece.remaining_bytes
        self.version = self.version or piece.version
        self._chunks.append(piece.blob)

    async def _close(self) -> None:
        await self._reads.aclose()
        self._chunks.clear()
        self._failure = None  # its traceback refers to this snapshot


@asynccontextmanager
async def open_snapshot(channel: Caller) -> AsyncIterator[Snapshot]:
    """Stream the connected member's current state during the block."""
    async with AsyncExitStack() as stack:
        with _breaks_as_unavailable():
            snapshot = Snapshot(await stack.enter_async_context(channel.stream(m.SnapshotRequest())))
        try:
            yield snapshot
        finally:
            await snapshot._close()  # noqa: SLF001 # the snapshot's own block


@contextmanager
def _breaks_as_unavailable() -> Iterator[None]:
    try:
        yield
    except (*BROKEN, Untouched) as error:
        raise Unavailable(Code.UNAVAILABLE, f"the connection broke during the snapshot: {error}") from error

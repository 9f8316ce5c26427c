"""Streams a member's state for backups."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.client.blocks import Reads
from trioetcd.client.errors import Unavailable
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
        self._reads = Reads("snapshot")

    def __aiter__(self) -> Snapshot:
        return self

    async def __anext__(self) -> bytes:
        with _breaks_as_unavailable():
            piece: m.SnapshotResponse | None = await self._reads.run(self._messages.receive)
        if piece is None:
            if self.remaining_bytes:
                raise Unavailable(Code.UNAVAILABLE, f"the snapshot ended {self.remaining_bytes} bytes too early")
            raise StopAsyncIteration
        self.remaining_bytes = piece.remaining_bytes
        self.version = self.version or piece.version
        return piece.blob


@asynccontextmanager
async def open_snapshot(channel: Caller) -> AsyncIterator[Snapshot]:
    """Stream the connected member's current state during the block."""
    async with AsyncExitStack() as stack:
        with _breaks_as_unavailable():
            snapshot = Snapshot(await stack.enter_async_context(channel.stream(m.SnapshotRequest())))
        try:
            yield snapshot
        finally:
            await snapshot._reads.aclose()  # noqa: SLF001 # the snapshot's own block


@contextmanager
def _breaks_as_unavailable() -> Iterator[None]:
    try:
        yield
    except (*BROKEN, Untouched) as error:
        raise Unavailable(Code.UNAVAILABLE, f"the connection broke during the snapshot: {error}") from error

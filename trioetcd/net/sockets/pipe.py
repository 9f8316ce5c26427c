"""An in-process connection that uses no file descriptors."""

from typing import Final

import trio

_PIECES: Final = 4
"""Chunks buffered before a sender blocks. A small response must fit even if the client is not reading yet."""


def open_pipe() -> tuple[trio.abc.Stream, trio.abc.Stream]:
    """Return a pair of connected streams."""
    to_far, from_near = trio.open_memory_channel[bytes](_PIECES)
    to_near, from_far = trio.open_memory_channel[bytes](_PIECES)
    return (
        trio.StapledStream(_SendHalf(to_far), _ReceiveHalf(from_far)),
        trio.StapledStream(_SendHalf(to_near), _ReceiveHalf(from_near)),
    )


class _SendHalf(trio.abc.SendStream):
    def __init__(self, channel: trio.MemorySendChannel[bytes]) -> None:
        self._channel = channel

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send `data`, unless it is empty and would be mistaken for EOF."""
        if data:
            await self._channel.send(bytes(data))
        else:
            await trio.lowlevel.checkpoint()

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        await self._channel.aclose()


class _ReceiveHalf(trio.abc.ReceiveStream):
    def __init__(self, channel: trio.MemoryReceiveChannel[bytes]) -> None:
        self._channel = channel
        self._unread = b""

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if self._unread:
            await trio.lowlevel.checkpoint()
        else:
            try:
                self._unread = await self._channel.receive()
            except trio.EndOfChannel:
                return b""
        data = self._unread[:max_bytes]
        self._unread = self._unread[len(data) :]
        return data

    async def aclose(self) -> None:
        await self._channel.aclose()

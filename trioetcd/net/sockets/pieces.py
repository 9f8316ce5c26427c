"""Sends a long message in pieces, without ever joining it.

Many connections may be sending the same large value. If each built its own message first, it would hold that copy for
as long as its client took to read it.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Final, NamedTuple

import trio

PIECE_BYTES: Final = 64 << 10
_PIECES_PER_ITERATION: Final = 16

type Piece = bytes | memoryview


class Parts(NamedTuple):
    """A message of `size` bytes, given as consecutive parts that can be iterated over once."""

    size: int
    parts: Iterable[bytes]


def in_pieces(parts: Iterable[Piece]) -> Iterator[Piece]:
    """Yield the same bytes in pieces of `PIECE_BYTES`, except for the last. One that lies within a part is no copy."""
    gathered: list[Piece] = []
    free_bytes = PIECE_BYTES
    for part in parts:
        while len(part) > free_bytes:
            view = memoryview(part)
            yield b"".join((*gathered, view[:free_bytes])) if gathered else view[:free_bytes]
            part, gathered, free_bytes = view[free_bytes:], [], PIECE_BYTES
        gathered.append(part)
        free_bytes -= len(part)
    yield b"".join(gathered)


async def send_pieces(pieces: Iterable[Piece], send: Callable[[Piece], Awaitable[None]]) -> None:
    """Send each piece, and yield to the event loop now and then, because `send` may never block."""
    for number, piece in enumerate(pieces, 1):
        await send(piece)
        if not number % _PIECES_PER_ITERATION:
            await trio.lowlevel.checkpoint()

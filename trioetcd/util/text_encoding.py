"""Turns bytes into text, as people save it: UTF-8, perhaps with a byte order mark, or PowerShell's UTF-16.

Files and pipes are both decoded here, so the same bytes mean the same in either. The byte order mark is skipped.
"""

import io
from collections.abc import Callable
from json import detect_encoding
from typing import IO, Final

START_BYTES: Final = 4
"""The number of bytes that decide the encoding."""


def decode(content: bytes, errors: str = "strict") -> str:
    """Raises `UnicodeDecodeError`."""
    return content.decode(detect_encoding(content), errors)


def decode_stream(
    start: bytes, read: Callable[[int], bytes], errors: str = "strict", newline: str | None = None
) -> IO[str]:
    """Return the text of a stream whose `start` has been read. `read` is called only when more text is needed."""
    return io.TextIOWrapper(_Resumed(start, read), detect_encoding(start), errors, newline)


class _Resumed(io.BufferedIOBase):
    """Returns `start`, and then the rest of the stream from which that was taken, because a pipe cannot seek."""

    name = ""

    def __init__(self, start: bytes, read: Callable[[int], bytes]) -> None:
        self._start: bytes | None = start
        self._read = read

    def readable(self) -> bool:
        return True

    def read1(self, size: int = -1) -> bytes:
        start, self._start = self._start, None
        return self._read(size) if start is None else start

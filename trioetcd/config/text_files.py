"""Decodes text files as people save them: UTF-8, or whichever encoding a byte order mark names."""

from __future__ import annotations

import codecs
from typing import Final

from trioetcd.config.errors import ConfigError

_BYTE_ORDER_MARKS: Final = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",  # must come first, because it starts with the UTF-16 BOM
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
MARK_BYTES_MAX: Final = 4


def encoding_of(start: bytes) -> str:
    """Return the codec for a file that starts with these bytes. It skips the byte order mark."""
    return next((name for mark, name in _BYTE_ORDER_MARKS.items() if start.startswith(mark)), "utf-8")


def decode_text(content: bytes, origin: str) -> str:
    """Raises `ConfigError`, which starts with `origin` and quotes none of the content."""
    try:
        text = content.decode(encoding_of(content))
    except UnicodeDecodeError as error:
        line = content[: error.start].count(b"\n") + 1
        raise ConfigError(f"{origin} is not valid UTF-8 (line {line}); save it as UTF-8") from error
    if "\0" in text:
        raise ConfigError(f"{origin} is not valid UTF-8 (it contains NUL bytes); save it as UTF-8")
    return text

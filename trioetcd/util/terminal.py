"""Escaping of keys, values and names, so that a terminal displays them instead of interpreting them."""

import re
import sys
from typing import Final

# Control characters, Unicode line separators, bidirectional overrides, and the surrogates that stand for invalid UTF-8.
_CONTROLS: Final = r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\udc80-\udcff]"
_IN_LINE: Final = re.compile(_CONTROLS)
_IN_TEXT: Final = re.compile(rf"(?!\t|\r?\n){_CONTROLS}")
_QUOTED_CHARACTERS_MAX: Final = 80
_QUOTED_KEY_CHARACTERS_MAX: Final = 1000


def decode_key(key: bytes) -> str:
    """Decode as `os.fsdecode` does on Unix. On Windows, that function rejects invalid UTF-8."""
    return key.decode(sys.getfilesystemencoding(), "surrogateescape")


def escape_line(text: str) -> str:
    """Escape all control characters, for text that must stay on one line or in one table cell."""
    return text if text.isprintable() else _IN_LINE.sub(_escape, text)


def escape_text(text: str) -> str:
    """Escape control characters other than tabs and line endings. Valid JSON stays valid and keeps its meaning."""
    return _IN_TEXT.sub(_escape, text)


def quote(name: bytes | str, characters_max: int = _QUOTED_CHARACTERS_MAX) -> str:
    """Format a name from a file for an error message."""
    text = name if isinstance(name, str) else name.decode(errors="surrogateescape")
    return f"'{escape_line(text[:characters_max])}{'...' * (len(text) > characters_max)}'"


def quote_key(key: bytes) -> str:
    """Keys are longer than names, and often differ only at the end."""
    return quote(key, _QUOTED_KEY_CHARACTERS_MAX)


def _escape(match: re.Match[str]) -> str:
    code = ord(match[0])
    return f"\\u{code:04x}" if 0x7F <= code < 0xDC80 else f"\\x{code & 0xFF:02x}"

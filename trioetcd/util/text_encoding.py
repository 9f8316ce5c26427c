"""Finds the encoding of text as people save it: UTF-8, perhaps with a byte order mark, or PowerShell's UTF-16."""

import json
from typing import Final

START_BYTES: Final = 4
"""All that `encoding_of` examines."""


def encoding_of(start: bytes) -> str:
    """Return the codec for text that starts with these bytes. It skips the byte order mark."""
    return json.detect_encoding(start)

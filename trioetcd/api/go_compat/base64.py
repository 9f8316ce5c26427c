"""A base64 decoder that accepts the same input as Go's encoding/base64.

Padding is either required or forbidden. CR and LF are skipped anywhere, and unused trailing bits are ignored.
"""

from typing import Final

import pybase64

_FROM_URLS: Final = bytes.maketrans(b"-_+/", b"+/!!")
"""Translates the URL-safe alphabet to the standard one, mapping `+` and `/` to an invalid character."""


def decode(text: bytes, *, padded: bool = True) -> bytes:
    """Decode `text`, or raise ValueError."""
    text = text.translate(None, b"\r\n")
    if not padded:
        if b"=" in text:
            raise ValueError("unexpected padding")
        text += b"=" * (-len(text) % 4)
    return pybase64.b64decode(text, None, validate=True)


def decode_any(text: bytes) -> bytes:
    """Decode any base64 variant that etcd accepts, or raise ValueError.

    Since 3.6, etcd uses protojson, which also allows the URL-safe alphabet and missing padding.
    """
    try:
        return decode(text)
    except ValueError:
        is_for_urls = b"-" in text or b"_" in text
        return decode(text.translate(_FROM_URLS) if is_for_urls else text, padded=len(text) % 4 == 0)

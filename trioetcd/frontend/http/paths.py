"""Decodes, normalizes and redirects paths as Go's ServeMux does."""

import posixpath
import re
import string
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, unquote_to_bytes

_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")
_UNESCAPED_IN_PATH: Final = "/$&+,:;=@-_.~"  # Go: net/url, shouldEscape for a path
_ESCAPED_IN_HTML: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "'": "&#39;"})


class BadPathError(ValueError):
    """A path has invalid percent-encoding."""


def decode_path(path: str) -> str:
    """Percent-decode a path for routing, so that `/v3/kv%2Frange` matches `/v3/kv/range`."""
    if "%" not in path:
        return path if path.isascii() else path.encode("latin-1").decode("utf-8", "surrogateescape")
    if _BAD_ESCAPE.search(path):
        raise BadPathError(f"a percent sign in the path {path!r} is not followed by two hexadecimal digits")
    return unquote_to_bytes(path.encode("latin-1")).decode("utf-8", "surrogateescape")


def clean_path(path: str) -> str:
    """Resolve `//`, `.` and `..` in a path. The router redirects requests to the result if it differs.

    The result starts with exactly one slash, because a client would read `//name` as another host.
    """
    if not path:
        return "/"
    cleaned = posixpath.normpath("/" + path.lstrip("/"))
    return cleaned + "/" if path.endswith("/") and cleaned != "/" else cleaned


def location(path: str, query: str) -> str:
    """Build the value of a Location header."""
    encoded = quote(path.encode("utf-8", "surrogateescape"), safe=_UNESCAPED_IN_PATH)
    query = quote(query, safe=string.punctuation, encoding="latin-1")
    return f"{encoded}?{query}" if query else encoded


def redirect_body(target: str, status: HTTPStatus) -> bytes:
    """Return the HTML body that Go sends with a redirect."""
    return f'<a href="{target.translate(_ESCAPED_IN_HTML)}">{status.phrase}</a>.\n\n'.encode()

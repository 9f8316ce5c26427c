"""Parses v2 request parameters. As in Go, form values take precedence over the query string."""

import re
from binascii import a2b_qp
from typing import Final

from trioetcd.api.go_compat.text import quote
from trioetcd.net.http11 import Request
from trioetcd.storage.v2.errors import V2Error, V2ErrorKind
from trioetcd.util.go_values import BOOLEANS

FORM_TYPE: Final = b"application/x-www-form-urlencoded"

_BAD_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_PARAMETERS_MAX: Final = 10_000  # as in Go
_UINT64_MAX: Final = 2**64 - 1
_DIGITS_MAX: Final = 1_000  # allows leading zeros while staying below Python's integer digit limit


def has_form(request: Request) -> bool:
    """Return True if the body is a form. Other bodies are ignored."""
    kind = request.headers.get(b"content-type", b"").partition(b";")[0].strip().lower()
    return request.method in {"PUT", "POST"} and kind == FORM_TYPE


class Parameters:
    """Request parameters by name. The first of any duplicates wins, and invalid values raise `V2Error`."""

    def __init__(self, query: str, body: bytes) -> None:
        self._values: dict[bytes, bytes] = {}
        for text in (body, query.encode("latin-1")):
            if text.count(b"&") >= _PARAMETERS_MAX:
                raise V2Error(V2ErrorKind.INVALID_FORM, b"number of URL query parameters exceeded limit")
            if b";" in text:  # Go took it for a separator until 1.17, which silently truncated values
                raise V2Error(V2ErrorKind.INVALID_FORM, b"invalid semicolon separator in query")
            for pair in text.split(b"&"):
                if pair:
                    name, _, value = pair.partition(b"=")
                    self._values.setdefault(_unescape(name), _unescape(value))

    def __contains__(self, name: bytes) -> bool:
        return name in self._values

    def text(self, name: bytes) -> bytes:
        """Return a parameter's value, which defaults to empty."""
        return self._values.get(name, b"")

    def boolean(self, name: bytes, *, is_quoted: bool = True) -> bool:
        """Return a boolean parameter, which defaults to False."""
        boolean = BOOLEANS.get(self._values.get(name, b"0").decode("latin-1"))
        if boolean is None:
            cause = b'invalid value for "%b"' if is_quoted else b"invalid value for %b"
            raise V2Error(V2ErrorKind.INVALID_FIELD, cause % name)
        return boolean

    def number(self, name: bytes, kind: V2ErrorKind = V2ErrorKind.INDEX_NOT_A_NUMBER) -> int:
        """Return an unsigned integer parameter, which defaults to 0."""
        value = self._values.get(name, b"0")
        if not value.isdigit() or len(value) > _DIGITS_MAX or int(value) > _UINT64_MAX:
            raise V2Error(kind, b'invalid value for "%b"' % name)
        return int(value)


def _unescape(text: bytes) -> bytes:
    if bad := _BAD_ESCAPE.search(text):
        escape = quote(text[bad.start() : bad.start() + 3]).encode("utf-8", "replace")
        raise V2Error(V2ErrorKind.INVALID_FORM, b"invalid URL escape " + escape)
    # Quoted-printable has the same escapes after "=". `unquote_to_bytes` would block for seconds on a large form.
    return a2b_qp(text.replace(b"=", b"=3D").translate(bytes.maketrans(b"%+", b"= ")))

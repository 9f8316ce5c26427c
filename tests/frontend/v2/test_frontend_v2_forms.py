"""The parameters of v2 requests are parsed as by current releases of Go, without a step per escape."""

import sys
from urllib.parse import quote_from_bytes, quote_plus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from trioetcd.frontend.v2.forms import Parameters
from trioetcd.storage.v2.errors import V2Error, V2ErrorKind


@given(st.binary() | st.text("=%+ _\\\r\n3Dx").map(str.encode), st.sampled_from(["", "=\\ _\r\n\t"]))
def test_a_value_survives_encoding(value: bytes, unescaped: str) -> None:
    for encoded in (quote_plus(value), quote_from_bytes(value, safe=unescaped)):
        assert Parameters("", b"value=" + encoded.encode()).text(b"value") == value


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("value=host=a;port=1", b"invalid semicolon separator in query"),
        ("value=%4", b'invalid URL escape "%4"'),
        ("value=%41%zz1", b'invalid URL escape "%zz"'),
        pytest.param("a&" * 10_000, b"number of URL query parameters exceeded limit", id="many"),
    ],
)
def test_an_invalid_form_is_rejected_instead_of_truncated(text: str, cause: bytes) -> None:
    for query, body in ((text, b""), ("", text.encode())):
        with pytest.raises(V2Error) as raised:
            Parameters(query, body)
        assert (raised.value.kind, raised.value.cause) == (V2ErrorKind.INVALID_FORM, cause)


def test_escapes_are_decoded_without_a_python_step_for_each() -> None:
    steps = []
    sys.setprofile(lambda *_: steps.append(None))
    try:
        value = Parameters("", b"value=" + b"%7b%2C" * 10_000).text(b"value")
    finally:
        sys.setprofile(None)
    assert value == b"{," * 10_000
    assert len(steps) < 1_000

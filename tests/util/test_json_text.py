"""Plain JSON: the cases in which msgspec differs from what callers expect."""

import json
from http import HTTPStatus

import pytest

from trioetcd.util import json_text


@pytest.mark.parametrize("text", [b"", b"{", b'"\xff"', b"1e999", b"[" * 1_000_000], ids=lambda text: repr(text[:6]))
def test_invalid_json_raises_value_error(text):
    with pytest.raises(ValueError, match=r"\w"):
        json_text.loads(text)


def test_dumps_any_converts_bytes_inside_nested_containers():
    record = {"a": [{"key": b"k"}, (b"x", 1)], "status": HTTPStatus.OK, None: "\udcff"}
    assert json.loads(json_text.dumps_any(record, bytes.decode)) == {
        "a": [{"key": "k"}, ["x", 1]],
        "status": 200,
        "null": "\udcff",
    }

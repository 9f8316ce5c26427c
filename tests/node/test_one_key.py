"""The key is found in the usual request alone; whatever else a request may be is left to the codecs."""

from __future__ import annotations

import re
from itertools import product

import pytest

from trioetcd.api import messages as m
from trioetcd.api.encoding import Encoding
from trioetcd.api.proto_codec import encode
from trioetcd.node.service.one_key import front_bytes, key_of_json


def key_of(request: bytes) -> bytes | None:
    front = front_bytes(request, Encoding.JSON)
    return key_of_json(request[front:]) if front else None


@pytest.mark.parametrize("request_", [b'{"key":"YQ=="}', b'{"key": "YQ=="}'])
def test_the_key_of_the_usual_json(request_: bytes) -> None:
    assert key_of(request_) == b"a"


@pytest.mark.parametrize(
    "request_",
    [
        b"",
        b"{}",
        b'{"key":"YQ=="} ',
        b'{"key":"YQ"}',
        b'{"key":"YQ==="}',
        b'{"key":"Zm9v="}',
        b'{"key":"Zm9v===="}',
        b'{"key":"_w=="}',
        b'{"key":"YQ==","limit":"1"}',
        b'{"key":"YQ==","range_end":"Yg=="}',
        b'{"key":"Y\\u0051=="}',
        b'{"kex":"YQ=="}',
        b'{"key":  "YQ=="}',
        b'{"key":"YQ==',
        b'{"key":"}',
    ],
)
def test_json_out_of_the_ordinary_is_left_alone(request_: bytes) -> None:
    assert not key_of(request_)


def test_the_key_of_protobuf() -> None:
    assert front_bytes(encode(m.RangeRequest(key=b"a" * 127)), Encoding.PROTOBUF) == 2
    for request in (m.RangeRequest(), m.RangeRequest(key=b"a" * 128), m.RangeRequest(key=b"a", limit=1)):
        assert not front_bytes(encode(request), Encoding.PROTOBUF)


def test_no_key_is_taken_with_a_byte_that_is_no_base64_or_out_of_its_place() -> None:
    well_formed = re.compile(rb"([AR]{4})*([AR]{2}==|[AR]{3}=)?")
    for size in range(9):
        for letters in product(b'AR="', repeat=size):
            encoded = bytes(letters)
            assert (key_of_json(encoded + b'"}') is not None) == bool(well_formed.fullmatch(encoded)), encoded

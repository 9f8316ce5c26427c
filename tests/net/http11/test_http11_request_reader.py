"""The reader yields the same requests however the input is split, and raises only BadRequest for garbage."""

from contextlib import suppress
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.net.http11.readers import body_of, make_reader, read
from trioetcd.net.http11 import HttpError

bodies = st.binary(max_size=40)
requests = st.lists(
    st.tuples(st.sampled_from(["/a", "/v3/kv/put?x=1"]), st.one_of(bodies, st.lists(bodies))), max_size=5
)
fragments = st.lists(
    st.one_of(
        st.binary(max_size=20),
        st.sampled_from(
            [
                b"GET / HTTP/1.1\r\n",
                b"POST /x HTTP/1.1\r\nHost: a\r\n",
                b"Content-Length: 3\r\n",
                b"Transfer-Encoding: chunked\r\n",
                b"Connection: Upgrade\r\nUpgrade: h2c\r\n",
                b"Connection: Upgrade\r\nUpgrade: websocket\r\n",
                b"Connection: close\r\n",
                b"\r\n",
                b"3\r\nabc\r\n",
                b"0\r\n\r\n",
            ]
        ),
    ),
    max_size=12,
)


def written(target: str, body: bytes | list[bytes]) -> bytes:
    head = b"POST %b HTTP/1.1\r\nHost: a\r\n" % target.encode()
    if isinstance(body, bytes):
        return head + b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
    chunks = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in body if piece)
    return head + b"Transfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"


@given(sent=requests, cuts=st.sets(st.integers(1, 600), max_size=8))
def test_requests_are_parsed_identically_however_input_is_split(
    sent: list[tuple[str, bytes | list[bytes]]], cuts: set[int]
) -> None:
    data = b"".join(written(target, body) for target, body in sent)
    reader = make_reader()
    received = []
    places = [0, *sorted(cut for cut in cuts if cut < len(data)), len(data)]
    for start, end in pairwise(places):
        reader.feed(data[start:end])
        while (request := reader.take()) is not None:
            received.append(request)
    assert reader.error is None
    assert not reader.in_head
    assert all(request.complete for request in received)
    whole = [(one.target, body_of(one)) for one in received]
    assert whole == [(target, body if isinstance(body, bytes) else b"".join(body)) for target, body in sent]


@given(pieces=fragments)
def test_random_input_raises_no_exception_other_than_http_error(pieces: list[bytes]) -> None:
    reader = make_reader()
    with suppress(HttpError):
        for piece in pieces:
            if piece:
                reader.feed(piece)
            while reader.take() is not None:
                continue


def test_the_connect_method_is_parsed_like_any_other_method() -> None:
    reader = make_reader()
    reader.feed(b"CONNECT /x HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
    request = reader.take()
    assert request is not None
    assert (request.method, request.target, request.body, request.keep_alive) == ("CONNECT", "/x", b"", False)
    reader.feed(b"CONNECT a:1 HTTP/1.1\r\nHost: a\r\nUpgrade: x\r\nConnection: Upgrade\r\n\r\n")
    assert reader.take() is not None
    assert reader.error is None


@pytest.mark.parametrize("ends", [[b"\r\n"], [b"\r", b"\n"], [b"\r\n\r\n"]])
def test_line_ends_are_skipped_only_after_a_post(ends: list[bytes]) -> None:
    reader, post, get = make_reader(), written("/a", b"{}"), b"GET /b HTTP/1.1\r\nHost: a\r\n\r\n"
    assert [one.target for one in read(reader, post + b"".join(ends) + get)] == ["/a", "/b"]
    assert reader.take_known(post) is not None
    assert not any(read(reader, end) for end in ends)
    assert not reader.in_head, "the connection is idle"
    assert [one.target for one in read(reader, get)] == ["/b"]
    with pytest.raises(HttpError):
        read(reader, b"".join(ends) + get)

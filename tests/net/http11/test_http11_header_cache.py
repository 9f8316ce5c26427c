"""The header cache yields the same request as the parser, and never matches in the middle of a message."""

from random import Random

import pytest

from tests.net.http11.readers import body_of, make_reader, read
from trioetcd.net.http11 import BadRequest, HeaderCache, Request
from trioetcd.net.http11.header_cache import HEADS_MAX
from trioetcd.net.http11.request_reader import parse_head


def post(body: bytes, *, path: str = "/v3/kv/put", fields: str = "") -> bytes:
    head = f"POST {path} HTTP/1.1\r\nHost: a\r\n{fields}Content-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


def facts(request: Request) -> tuple[object, ...]:
    return (request.method, request.target, request.headers, body_of(request), request.keep_alive, request.complete)


def test_headers_that_differ_only_in_content_length_are_parsed_once(monkeypatch) -> None:
    parsed = []

    def parse(head: bytes) -> Request:
        parsed.append(head)
        return parse_head(head)

    monkeypatch.setattr("trioetcd.net.http11.request_reader.parse_head", parse)
    known = HeaderCache()
    for _ in range(2):
        reader = make_reader(header_cache=known)
        for body in (b"first", b"", b"third" * 100):
            [request] = read(reader, post(body))
            assert facts(request) == ("POST", "/v3/kv/put", {b"host": b"a"}, body, True, True)
            assert request.body_bytes == len(body)
    assert len(parsed) == 1


@pytest.mark.parametrize("other", ["Content-Length: 1", "CONTENT-LENGTH:1"])
@pytest.mark.parametrize("is_first", [False, True])
def test_conflicting_content_length_headers_are_rejected_even_after_a_similar_valid_request(other, is_first) -> None:
    def request(body):
        fields = [f"Content-Length: {len(body)}", other][:: -1 if is_first else 1]
        return "\r\n".join(["POST / HTTP/1.1", "Host: a", *fields, "", body]).encode()

    reader = make_reader()
    assert len(read(reader, request("x"))) == 1
    assert reader.take_known(request("xy")) is None
    with pytest.raises(BadRequest):
        read(reader, request("xy"))


@pytest.mark.parametrize(
    "data",
    [
        post(b"x", fields="Connection: close\r\n"),
        post(b"x", fields="Expect: 100-continue\r\n"),
        b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
        post(b"x").replace(b"HTTP/1.1", b"HTTP/1.0"),
        post(b"x", fields=f"X: {'y' * 3000}\r\n"),
        b"GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
    ],
    ids=["close", "expect", "chunked", "HTTP/1.0", "long header", "upgrade"],
)
def test_long_headers_and_close_expect_chunked_upgrade_or_http_1_0_requests_are_not_cached(data: bytes) -> None:
    known = HeaderCache()
    assert len(read(make_reader(header_cache=known), data)) == 1
    assert make_reader(header_cache=known).take_known(data) is None


def test_the_header_cache_hits_only_if_the_input_is_exactly_one_complete_request() -> None:
    known = HeaderCache()
    reader = make_reader(header_cache=known)
    read(reader, post(b"four"))
    read(reader, post(b""))
    partial = (post(b"four")[:-1], post(b"")[:-1], post(b"")[:-4])
    for data in (*partial, post(b"four") + b"x", post(b"four") * 2, post(b"four", path="/"), b"", b"\r\n\r\n"):
        assert reader.take_known(data) is None
    taken = reader.take_known(post(b"body"))
    assert taken is not None
    assert taken[1] == b"body"
    reader.feed(post(b"four")[:-1])
    assert reader.take_known(post(b"four")) is None, (
        "the header cache must miss while an earlier request is only partly received"
    )


def test_a_body_that_looks_like_cached_headers_is_read_as_a_body() -> None:
    reader = make_reader()
    inner = post(b"inner")
    read(reader, inner)
    outer = post(inner)
    split = outer.index(inner)
    [request] = read(reader, outer[:split])  # headers only; the body is identical to a cached request
    assert reader.take_known(inner) is None
    assert read(reader, inner) == []
    assert body_of(request) == inner


def test_the_header_cache_is_not_used_after_a_parse_error_on_the_connection() -> None:
    reader = make_reader()
    read(reader, post(b"known"))
    reader.feed(b"no HTTP at all\r\n\r\n")
    assert reader.take_known(post(b"known")) is None
    for _ in range(2):
        with pytest.raises(BadRequest):
            reader.take()
        assert reader.take_known(post(b"known")) is None


def test_pipelined_requests_are_not_cached_as_a_single_request() -> None:
    """Go accepts bare LF line endings, so the first CRLF CRLF here belongs to the second request."""
    known = HeaderCache()
    data = post(b"").replace(b"\r\n", b"\n") + b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n"
    requests = read(make_reader(header_cache=known), data)
    assert [request.target for request in requests] == ["/v3/kv/put", "/version"]
    assert make_reader(header_cache=known).take_known(data) is None


def test_a_bad_http_version_gets_505_whether_or_not_the_previous_request_was_a_cache_hit() -> None:
    """Only a connection's first line can indicate another protocol. A later bad line gets an HTTP error."""
    known = HeaderCache()
    for _ in range(2):
        reader = make_reader(header_cache=known)
        if reader.take_known(post(b"x")) is None:
            read(reader, post(b"x"))
        with pytest.raises(BadRequest, match="505"):
            read(reader, post(b"x").replace(b"HTTP/1.1", b"HTTP/2.0"))


def test_the_cache_is_bounded() -> None:
    reader = make_reader()
    for number in range(HEADS_MAX + 1):
        assert len(read(reader, post(b"x", path=f"/{number}"))) == 1
    assert reader.take_known(post(b"x", path="/0")) is None
    assert reader.take_known(post(b"x", path=f"/{HEADS_MAX}")) is not None


@pytest.mark.parametrize("seed", range(20))
def test_parsing_does_not_depend_on_how_input_is_split(seed: int) -> None:
    random = Random(seed)
    kinds = [
        post(b"abc"),
        post(b"abcd"),
        post(post(b"abc")),
        b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
        post(b"h2c", fields="Connection: Upgrade\r\nUpgrade: h2c\r\n"),
    ]
    messages = random.choices(kinds, k=30)
    pieces: list[bytes] = []
    for message in messages:
        cuts = sorted(random.sample(range(1, len(message)), random.choice((0, 0, 0, 1, 3))))
        pieces += [message[a:b] for a, b in zip((0, *cuts), (*cuts, len(message)), strict=True)]
    reader = make_reader()
    taken: list[Request] = []
    for piece in pieces:
        if (known := reader.take_known(piece)) is not None:
            taken.append(known[0].again(len(known[1]), known[1]))
            continue
        reader.feed(piece)
        while random.random() < 0.9 and (request := reader.take()) is not None:
            taken.append(request)
    taken += iter(reader.take, None)
    alone = [read(make_reader(), message)[0] for message in messages]
    assert [facts(request) for request in taken] == [facts(request) for request in alone]

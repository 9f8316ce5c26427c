"""Requests are accepted or rejected as by Go's server, unless only Go accepts a malformed one."""

import time

import pytest

from tests.net.http11.readers import body_of, make_reader, read
from trioetcd.net.http11 import BadBody, BadRequest, NotHttp
from trioetcd.net.http11.request_reader import RequestReader

LINE = b"GET / HTTP/1.1\r\n"
HOST = b"Host: a\r\n"
UNSUPPORTED = "505 HTTP Version Not Supported: unsupported protocol version"
CHUNKED = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"


@pytest.fixture
def reader() -> RequestReader:
    return make_reader(head_bytes_max=4096)


@pytest.mark.parametrize(
    ("data", "method", "target", "body"),
    [
        (b"FOO /x HTTP/1.1\r\nHost: a\r\n\r\n", "FOO", "/x", b""),
        (b"get /x HTTP/1.1\r\nHost: a\r\n\r\n", "get", "/x", b""),
        (b"GET /x HTTP/1.2\r\nHost: a\r\n\r\n", "GET", "/x", b""),
        (b"GET /x HTTP/1.1\nHost: a\n\n", "GET", "/x", b""),
        (b"GET /x HTTP/1.1\r\nHost: a\r\nA: b\r\n c\r\n\r\n", "GET", "/x", b""),
        (b"GET /\xff HTTP/1.1\r\nHost: a\r\n\r\n", "GET", "/%FF", b""),
        (b"PUT /x HTTP/1.1\nHost: a\nContent-Length: 3\n\nabc", "PUT", "/x", b"abc"),
        (b"PUT /x HTTP/1.1\nHost: a\nContent-Length: 3\nContent-Length: 3\n\nabc", "PUT", "/x", b"abc"),
        (CHUNKED.replace(b"POST", b"FOO") + b"3;x=y\r\nabc\r\n1 \r\nd\r\n0\r\nT: u\r\n\r\n", "FOO", "/", b"abcd"),
        (CHUNKED[:-2] + b"Content-Length: 9\r\n\r\n1\r\nd\r\n0\r\n\r\n", "POST", "/", b"d"),
    ],
)  # fmt: skip
def test_requests_accepted_by_go_net_http_are_accepted(
    reader: RequestReader, data: bytes, method: str, target: str, body: bytes
) -> None:
    after = b"GET /after HTTP/1.1\r\nHost: a\r\n\r\n"
    first, second = read(reader, data + after)
    assert (first.method, first.target, first.body) == (method, target, body)
    assert (first.keep_alive, first.complete, second.target) == (True, True, "/after")
    assert not reader.in_head


@pytest.mark.parametrize("size", [1, 7])
def test_pipelined_standard_and_nonstandard_requests_are_parsed_however_input_is_split(
    reader: RequestReader, size: int
) -> None:
    good = b"PUT /good HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc"
    odd = b"FOO /odd HTTP/1.1\nHost: a\nContent-Length: 3\n\ndef"
    data = good + odd + good + CHUNKED.replace(b"POST", b"FOO") + b"2\r\ngh\r\n0\r\n\r\n" + good
    found = []
    for start in range(0, len(data), size):
        found += read(reader, data[start : start + size])
    assert [request.target for request in found] == ["/good", "/odd", "/good", "/", "/good"]
    assert [body_of(request) for request in found] == [b"abc", b"def", b"abc", b"gh", b"abc"]
    assert not reader.in_head


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (LINE + HOST + b"A b: c\r\n\r\n", "400 Bad Request: illegal header line"),
        (LINE + HOST + b"A: \x01\r\n\r\n", "400 Bad Request: invalid header value"),
        (LINE + HOST + b"A\r\n\r\n", "400 Bad Request: illegal header line"),
        (LINE + b" A: b\r\n\r\n", "400 Bad Request: continuation line at start of headers"),
        (LINE + HOST + HOST + b"\r\n", "400 Bad Request: Found multiple Host: headers"),
        (LINE + b"Host: a b\r\n\r\n", "400 Bad Request: malformed Host header"),
        (LINE + b"\r\n", "400 Bad Request: Missing mandatory Host: header"),
        (b"G(T / HTTP/1.1\r\nHost: a\r\n\r\n", "400 Bad Request: illegal request line"),
        (b"GET /\x01 HTTP/1.1\r\nHost: a\r\n\r\n", "400 Bad Request: illegal request line"),
        (b"GET nope HTTP/1.1\r\nHost: a\r\n\r\n", "400 Bad Request"),
        (b"GET /%zz HTTP/1.1\r\nHost: a\r\n\r\n", "400 Bad Request"),
        (LINE + HOST + b"Content-Length: x\r\n\r\n", "400 Bad Request: bad Content-Length"),
        (LINE + HOST + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n",
         "400 Bad Request: conflicting Content-Length headers"),
        (LINE + HOST + b"Transfer-Encoding: gzip\r\n\r\n",
         "501 Not Implemented: Only Transfer-Encoding: chunked is supported"),
        (LINE + HOST + b"Expect: magic\r\n\r\n", "417 Expectation Failed"),
        (LINE + HOST + b"A: " + b"b" * 5000, "431 Request Header Fields Too Large"),
        (b"FOO / HTTP/1.1\r\nA: " + b"b" * 5000, "431 Request Header Fields Too Large"),
        (LINE + HOST + b"\r\nGET / HTTP/2.0\r\nHost: a\r\n\r\n", UNSUPPORTED),
    ],
)  # fmt: skip
def test_requests_rejected_by_go_net_http_are_rejected(reader: RequestReader, data: bytes, text: str) -> None:
    with pytest.raises(BadRequest) as caught:
        read(reader, data)
    assert caught.value.text == text


@pytest.mark.parametrize(
    "data",
    [b"hello\r\n", b"\r\n" + LINE, b"GET / HTTP/2.0\r\n", b"GET  / HTTP/1.1\r\n", b"GET /\r\n", b"x" * 5000],
)
def test_non_http_input_is_rejected(reader: RequestReader, data: bytes) -> None:
    with pytest.raises(NotHttp):
        read(reader, data)


def test_the_first_request_may_have_a_long_target() -> None:
    """The v2 client sends the previous value of a compare-and-swap in the query."""
    reader, target = make_reader(), "/v2/keys/a?prevValue=" + "x" * 5000
    assert read(reader, b"PUT " + target.encode()) == []
    assert [request.target for request in read(reader, b" HTTP/1.1\r\n" + HOST + b"\r\n")] == [target]


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"zz\r\n", "invalid byte in chunk length"),
        (b"f" * 17 + b"\r\n", "http chunk length too large"),
        (b"1\r\nabc\r\n", "malformed chunked encoding"),
        (b"1\na\r\n", "chunked line ends with bare LF"),
        (b"1;x\na\r\n", "chunked line ends with bare LF"),
        (b"1\r\na\r\n0\n\r\n", "chunked line ends with bare LF"),
        (b"1;x\ry\r\na\r\n", "invalid CR in chunked line"),
        (b"1\r\r\na\r\n", "invalid CR in chunked line"),
        (b"1\r\na\r\n0\r\n\n", "chunked line ends with bare LF"),
        (b"1\r\na\r\n0\r\nA: b\n\nGET / HTTP/1.1\r\n\r\n", "chunked line ends with bare LF"),
        (b"1\r\na\r\n0\r\nA: b\rc\r\n\r\n", "invalid CR in chunked line"),
        (b"1\r\na\r\n\r\n\r\n", "empty hex number for chunk length"),
        (b"1 ;x\r\na\r\n", "invalid byte in chunk length"),
        pytest.param(
            b"0\r\n" + b"A: b\r\n" * 1000, "http: suspiciously long trailer after chunked body", id="trailers"
        ),
        pytest.param((b"1;%b\r\na\r\n" % bytes(4000)) * 5, "chunked encoding contains too much non-data", id="padding"),
        (b"1;" + b"x" * 5000, "header line too long"),
        (b"1\r\na\r\n0\r\nA b\r\n\r\n", 'malformed MIME header: missing colon: "A b"'),
    ],
)
def test_invalid_bodies_are_rejected(reader: RequestReader, body: bytes, text: str) -> None:
    [request] = read(reader, CHUNKED)
    assert not request.complete
    reader.feed(body)
    assert isinstance(reader.error, BadBody)
    assert str(reader.error) == text


def test_an_invalid_chunk_received_with_the_headers_yields_the_request_and_a_body_error(
    reader: RequestReader,
) -> None:
    reader.feed(CHUNKED + b"1\r\na\r\nzz\r\n")
    request = reader.take()
    assert request is not None
    assert request.body is None
    assert isinstance(reader.error, BadBody)
    assert str(reader.error) == "invalid byte in chunk length"


def test_a_body_that_is_invalid_after_its_first_chunk_is_rejected(reader: RequestReader) -> None:
    [request] = read(reader, CHUNKED + b"1\r\na\r\n")
    reader.feed(b"zz\r\n")
    assert isinstance(reader.error, BadBody)
    assert not request.complete


@pytest.mark.parametrize("blank", [b"\r\n", b"\n"])
def test_a_blank_line_before_a_later_request_is_refused(reader: RequestReader, blank: bytes) -> None:
    assert len(read(reader, LINE + HOST + b"\r\n")) == 1
    with pytest.raises(BadRequest, match="400"):
        read(reader, blank + LINE + HOST + b"\r\n")


def test_chunked_transfer_encoding_is_ignored_in_http_1_0_requests(reader: RequestReader) -> None:
    head = CHUNKED.replace(b"HTTP/1.1", b"HTTP/1.0")
    [request] = read(reader, head)
    assert (request.version_1_0, request.complete, request.body) == (True, True, b"")


def test_headers_are_not_rescanned_for_every_byte() -> None:
    """Rescanning a megabyte of headers for each arriving byte would block the event loop for minutes."""
    reader = make_reader(head_bytes_max=1 << 20)
    began = time.process_time()
    reader.feed(b"GET / HTTP/1.1\nHost: a\nX: " + b"a\t" * 400_000)
    for _ in range(50_000):
        reader.feed(b"a")
        assert reader.take() is None
    reader.feed(b"\n\r\n")
    request = reader.take()
    assert request is not None
    assert len(request.headers[b"x"]) == 850_000
    assert time.process_time() - began < 5

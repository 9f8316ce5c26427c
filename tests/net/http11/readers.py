"""Helpers for creating and feeding request readers."""

from trioetcd.net.http11 import HeaderCache, Request
from trioetcd.net.http11.request_reader import RequestReader


def make_reader(*, head_bytes_max: int = 65_536, header_cache: HeaderCache | None = None) -> RequestReader:
    return RequestReader(header_cache=header_cache or HeaderCache(), head_bytes_max=head_bytes_max)


def read(reader: RequestReader, data: bytes) -> list[Request]:
    """Feed `data` and return the available requests. Their bodies may still be incomplete."""
    reader.feed(data)
    return list(iter(reader.take, None))


def body_of(request: Request) -> bytes:
    return b"".join(request.parts) if request.body is None else request.body

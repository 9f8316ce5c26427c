"""Fetches the plain HTTP pages of an endpoint, such as `/metrics` and `/health`."""

from http import HTTPStatus
from typing import Final

import trio

from trioetcd.client import Tls
from trioetcd.client.environment import read_proxy
from trioetcd.client.transport.endpoints import network, parse_endpoint
from trioetcd.net.http11 import ClientConnection, HeaderList, HttpError, Response

UNREADABLE: Final = (OSError, trio.BrokenResourceError, trio.TooSlowError, HttpError)
"""The errors that `fetch_page` raises."""


class PageMissing(OSError):
    """The endpoint returned HTTP 404."""


async def fetch_page(
    tls: Tls | None,
    endpoint: str,
    path: str,
    *,
    seconds: float,
    headers: HeaderList = (),
    uses_proxy: bool = False,
) -> Response:
    place = parse_endpoint(endpoint, scheme="https" if tls else "http")
    with trio.fail_after(seconds):
        open_stream = network(tls, has_grpc=False, proxy=read_proxy() if uses_proxy else None)
        connection = ClientConnection(await open_stream(place), host=place.authority)
        try:
            response = await connection.request("GET", path, headers)
        finally:
            await connection.aclose()
    if response.status == HTTPStatus.NOT_FOUND:
        raise PageMissing(f"{path} returned HTTP 404; a member with --listen-client-http-urls serves it only there")
    return response

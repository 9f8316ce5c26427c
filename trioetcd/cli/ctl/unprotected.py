"""Finds the ports and APIs that stay open when authentication is enabled. Only each member knows its own."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec
import trio

from trioetcd.api import messages as m
from trioetcd.cli.ctl.command import Invocation
from trioetcd.client import EtcdError
from trioetcd.tools.pages import UNREADABLE, fetch_page

_PATH: Final = "/debug/unprotected"
_SECONDS_MAX: Final = 5.0
_UNKNOWN: Final = (
    "could not be checked; make sure that its peer port needs a certificate, and that its v2 API is closed"
)


class _Report(msgspec.Struct):
    id: str
    warnings: list[str]


async def find_unprotected(call: Invocation) -> list[str]:
    """Return a warning for each opening, and for each member that has started but gives no report.

    Call this before authentication is enabled, because only root may read the reports afterwards.
    """
    settings = call.settings
    members = (await call.client.member_list()).members
    token = await _log_in(call)
    seconds = min(settings.dial_seconds, _SECONDS_MAX)
    reports: dict[str, list[str]] = {}

    async def fetch(endpoint: str) -> None:
        with suppress(*UNREADABLE, ValueError, msgspec.DecodeError):  # another endpoint may lead to that member
            headers = ((b"Authorization", token.encode()),) if token and not settings.exposes_login(endpoint) else ()
            page = await fetch_page(
                settings.tls, endpoint, _PATH, seconds=seconds, headers=headers, uses_proxy=settings.uses_proxy
            )
            report = msgspec.json.decode(page.body, type=_Report)
            reports[report.id] = report.warnings

    async def fetch_all(endpoints: Iterable[str]) -> None:
        async with trio.open_nursery() as nursery:
            for endpoint in endpoints:
                nursery.start_soon(fetch, endpoint)

    with call.outside_timeout():
        await fetch_all(settings.endpoints)  # first, because the advertised URLs may be unreachable from this host
        await fetch_all({url for one in members if f"{one.ID:x}" not in reports for url in one.clientURLs})
    started = sorted((one for one in members if one.name), key=lambda one: one.name)
    return [f"member {one.name}: {text}" for one in started for text in reports.get(f"{one.ID:x}", [_UNKNOWN])]


async def _log_in(call: Invocation) -> str | None:
    """Return a token, which the reports need if authentication is already on."""
    if credentials := call.settings.credentials:
        with suppress(EtcdError):  # authentication is off, or the request to enable it reports the same error
            request = m.AuthenticateRequest(name=credentials[0], password=credentials[1])
            response: m.AuthenticateResponse = await call.client.call(request)
            return response.token
    return call.settings.token

"""Keeps a promotion from dropping the source's v2 keys, which no standby replicates."""

from __future__ import annotations

from http import HTTPStatus

import trio

from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.pages import UNREADABLE, fetch_page
from trioetcd.cli.ctl.settings import Settings


async def refuse_v2_keys(source: Settings) -> None:
    """Raise `Refusal` if a member serves v2 keys, or requires a v2 login. Only that API reveals them."""
    serving = []

    async def check(endpoint: str) -> None:
        try:
            response = await fetch_page(
                source.tls, endpoint, "/v2/keys/", seconds=source.dial_seconds, uses_proxy=source.uses_proxy
            )
        except UNREADABLE:  # the API is off, or this member is down, which does not prevent a promotion
            return
        if response.status == HTTPStatus.UNAUTHORIZED or b'"nodes":[{' in response.body:
            serving.append(endpoint)

    async with trio.open_nursery() as nursery:
        for endpoint in source.endpoints:
            nursery.start_soon(check, endpoint)
    if serving:
        raise Refusal(
            f"the source has v2 keys at {min(serving)}, whose changes the standby lacks: copy them with a v2 client "
            "after the promotion, and pass --ignore-v2-keys"
        )

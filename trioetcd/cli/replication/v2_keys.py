"""Keeps a promotion from dropping the source's v2 keys, which no standby replicates."""

from http import HTTPStatus

import trio

from trioetcd.api.standby import V2Keys
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.settings import Settings
from trioetcd.client import Client
from trioetcd.tools.pages import UNREADABLE, fetch_page
from trioetcd.tools.standby.ancestry import read_any_status


async def refuse_v2_keys(client: Client, source: Settings) -> None:
    """Raise `Refusal` if a member serves v2 keys.

    A source that does not report them, such as etcd, is judged by the listing of its root. That omits the names that
    begin with `_`, and may require a v2 login, which then counts as keys.
    """
    reported = (await read_any_status(client)).v2_keys
    if reported == V2Keys.NONE:
        return
    serving = []

    async def check(endpoint: str) -> None:
        try:
            response = await fetch_page(
                source.tls, endpoint, "/v2/keys/", seconds=source.dial_seconds, uses_proxy=source.uses_proxy
            )
        except UNREADABLE:  # the API is off, or this member is down, which does not prevent a promotion
            return
        has_keys = reported == V2Keys.SOME or b'"nodes":[{' in response.body
        if response.status == HTTPStatus.UNAUTHORIZED or (response.status == HTTPStatus.OK and has_keys):
            serving.append(endpoint)

    async with trio.open_nursery() as nursery:
        for endpoint in source.endpoints:
            nursery.start_soon(check, endpoint)
    if serving:
        raise Refusal(
            f"the source has v2 keys at {min(serving)}, whose changes the standby lacks: copy them with a v2 client "
            "after the promotion, including those whose names begin with _, which are not listed, and pass "
            "--ignore-v2-keys"
        )

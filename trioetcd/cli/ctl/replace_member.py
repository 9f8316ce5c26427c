"""Implements `trioetcd member replace`. The algorithm is in `join/replace.py`."""

from __future__ import annotations

import shlex
from functools import partial
from typing import Final

import click
import trio

from trioetcd.api import messages as m
from trioetcd.cli.ctl.command import Invocation, open_client
from trioetcd.cli.ctl.exits import Refusal, bad_arguments
from trioetcd.cli.ctl.output.terminal import escape_text
from trioetcd.client import EtcdError
from trioetcd.join.membership import Added, ChangeRefused
from trioetcd.join.replace import UnknownMember, replace_member

RESPONSE_SECONDS: Final = 3.0
"""The timeout after which the old member is considered down."""


class _Progress:
    """Prints a line when it differs from the last one."""

    def __init__(self) -> None:
        self._last = ""

    def __call__(self, line: str) -> None:
        if line != self._last:
            click.echo(escape_text(line))
            self._last = line


async def replace(call: Invocation, old: str, peer_urls: list[str]) -> None:
    """Replace the member whose ID or name is `old`."""
    report = _Progress()
    try:
        await replace_member(
            call.client,
            old,
            peer_urls,
            is_running=partial(_is_reachable, call),
            request_start=lambda added, leaving: report(_how_to_start(call, peer_urls, added, leaving)),
            report=report,
        )
    except UnknownMember as error:
        raise bad_arguments(str(error)) from error
    except ChangeRefused as error:
        raise Refusal(str(error)) from error


def _how_to_start(call: Invocation, peer_urls: list[str], added: Added, leaving: m.Member | None) -> str:
    endpoints = ",".join(url for one in added.members for url in one.clientURLs if one != leaving)
    return (
        "start the new member on its host, unless it is already running:\n"
        f"  trioetcd join {shlex.quote(endpoints or ','.join(call.settings.endpoints))} --name NAME "
        f"--initial-advertise-peer-urls {shlex.quote(','.join(peer_urls))} ...\n"
        "if it reuses the old member's address, the old start command also works with an empty data directory, "
        "provided that it uses `join` or its --initial-cluster lists a running member"
    )


async def _is_reachable(call: Invocation, member: m.Member) -> bool:
    if not member.clientURLs:
        return False
    with trio.move_on_after(RESPONSE_SECONDS):
        try:
            async with open_client(call.settings, member.clientURLs) as client:
                await client.status()
        except EtcdError:
            return False
        return True
    return False

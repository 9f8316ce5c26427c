"""Implements `trioetcd member replace`.

    add a learner --> wait for it to start and catch up --> promote it --> remove the old member

This order never reduces the number of voters. If the old member is unreachable, it is removed first: a cluster rejects
new members while one is down, and the replacement may reuse its address.
"""

from __future__ import annotations

import shlex
from typing import Final

import click
import trio

from trioetcd.api import messages as m
from trioetcd.cli.ctl.command import Invocation, open_client
from trioetcd.cli.ctl.exits import Refusal, bad_arguments
from trioetcd.cli.ctl.output.terminal import escape_text
from trioetcd.client import EtcdError
from trioetcd.join.membership import RETRY_SECONDS, ChangeRefused, add_learner, promote, remove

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
    try:
        await _replace(call, old, peer_urls)
    except ChangeRefused as error:
        raise Refusal(str(error)) from error


async def _replace(call: Invocation, old: str, peer_urls: list[str]) -> None:
    client, report = call.client, _Progress()
    members = tuple((await client.member_list()).members)
    leaving = _find(members, old, peer_urls)
    started = next((one for one in members if one.name and one != leaving and _is_at(one, peer_urls)), None)
    if started is not None and not started.isLearner and leaving is not None:
        # A promoted replacement looks the same as a mistyped URL, which must not shrink the cluster.
        raise Refusal(
            f"{started.name} ({started.ID:x}) is already a voter at {','.join(started.peerURLs)}. Choose another URL "
            f"or, if that member is the replacement, finish with: trioetcd member remove {leaving.ID:x}"
        )
    if leaving is None:
        report(f"{old} is not a member, so there is nothing to remove")
    elif reason := await _reason_to_go_first(call, leaving, peer_urls):
        if len([one for one in members if not one.isLearner]) == 1:
            raise Refusal(
                f"{old} is the only voter, and {reason}: it must be running until the new member has copied its data"
            )
        await remove(client, leaving.ID, report)
        report(f"removed {leaving.ID:x} ({leaving.name}) because {reason}")
        leaving = None
    new = started or await _add_and_wait(call, peer_urls, leaving, report)
    await promote(client, new.ID, report)
    report(f"{new.ID:x} is a voter")
    if leaving is not None:
        await remove(client, leaving.ID, report)
        report(f"removed {leaving.ID:x} ({leaving.name})")


def _is_at(member: m.Member, peer_urls: list[str]) -> bool:
    return not set(member.peerURLs).isdisjoint(peer_urls)


async def _add_and_wait(
    call: Invocation, peer_urls: list[str], leaving: m.Member | None, report: _Progress
) -> m.Member:
    """Add the learner, print its start command and wait until it has started."""
    added = await add_learner(call.client, peer_urls, report)
    report(f"added {added.member.ID:x} as a learner")
    endpoints = ",".join(url for one in added.members for url in one.clientURLs if leaving is None or one != leaving)
    report(
        "start the new member on its host, unless it is already running:\n"
        f"  trioetcd join {shlex.quote(endpoints or ','.join(call.settings.endpoints))} --name NAME "
        f"--initial-advertise-peer-urls {shlex.quote(','.join(peer_urls))} ...\n"
        "if it reuses the old member's address, the old start command also works with an empty data directory, "
        "provided that it uses `join` or its --initial-cluster lists a running member"
    )
    await _wait_started(call, added.member.ID)
    report("the new member has started")
    return added.member


async def _reason_to_go_first(call: Invocation, leaving: m.Member, peer_urls: list[str]) -> str:
    """Return why the old member must be removed before the new one is added, or an empty string."""
    if not leaving.clientURLs:
        return "it has never started"
    if not await _is_reachable(call, leaving):
        return f"it does not respond at {','.join(leaving.clientURLs)}"
    if _is_at(leaving, peer_urls):
        raise Refusal(
            f"{leaving.name} ({leaving.ID:x}) is still running at {','.join(leaving.peerURLs)}: give the new member "
            "another URL, "
            f"or stop {leaving.name} first to discard its data"
        )
    return ""


async def _is_reachable(call: Invocation, member: m.Member) -> bool:
    with trio.move_on_after(RESPONSE_SECONDS):
        try:
            async with open_client(call.settings, member.clientURLs) as client:
                await client.status()
        except EtcdError:
            return False
        return True
    return False


def _find(members: tuple[m.Member, ...], old: str, peer_urls: list[str]) -> m.Member | None:
    """Return the old member, or None if an earlier run has already removed it."""
    found = [one for one in members if old in (one.name, f"{one.ID:x}")]
    if len(found) == 1:
        return found[0]
    if found:
        raise bad_arguments(f"{len(found)} members are named {old}: use an ID from `trioetcd member list`")
    if any(_is_at(one, peer_urls) for one in members):
        return None
    names = ", ".join(f"{one.ID:x} ({one.name or 'not started'})" for one in members)
    raise bad_arguments(f"member {old} not found; the members are {names}. To add a member, use trioetcd join")


async def _wait_started(call: Invocation, member_id: int) -> None:
    """Wait until the member publishes its name, which it does when it starts serving."""
    while True:
        try:
            members = (await call.client.member_list()).members
        except EtcdError:  # for example during an election
            members = []
        if any(one.name and member_id == one.ID for one in members):
            return
        await trio.sleep(RETRY_SECONDS)

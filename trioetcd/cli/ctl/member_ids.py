"""Parses the member ID of a command, and names the ID to use if the argument is a member's name."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.cli.ctl.command import Invocation, open_client
from trioetcd.cli.ctl.exits import Refusal, bad_arguments
from trioetcd.client import EtcdError

_UNKNOWN_ID: Final = (ErrorKind.MEMBER_NOT_FOUND.message, ErrorKind.BAD_LEADER_TRANSFEREE.message)


@asynccontextmanager
async def member_id(call: Invocation, text: str) -> AsyncIterator[int]:
    """Provide the hexadecimal ID in `text` to a block that sends it.

    A name is not accepted in its place, because names need not be unique, and one such as `db1` is a valid ID too.
    """
    try:
        number = int(text, 16)
    except ValueError as error:
        remedy = _name_remedy(await _members(call), text)
        remedy = remedy or f"`{call.settings.command_line('member', 'list')}` shows the IDs"
        raise bad_arguments(f"bad member ID arg {text!r}, expecting ID in Hex; {remedy}") from error
    try:
        yield number
    except EtcdError as error:
        if error.message in _UNKNOWN_ID and (remedy := _name_remedy(await _members(call), text)):
            raise Refusal(f"{error.message}; {remedy}") from error
        raise


async def _members(call: Invocation) -> Sequence[m.Member]:
    """Return no members if the lookup fails, because its error must not replace the one about the argument."""
    call.lift_timeout()
    with trio.move_on_after(call.settings.short_command_seconds), suppress(EtcdError):
        async with open_client(call.settings, call.settings.endpoints, retries=False) as client:
            return (await client.member_list(linearizable=False)).members
    return ()


def _name_remedy(members: Sequence[m.Member], text: str) -> str:
    """Return nothing unless `text` names exactly one member, and is not also its ID."""
    ids = [f"{one.ID:x}" for one in members if text and text == one.name != f"{one.ID:x}"]
    return f"{text!r} is a member's name, so use its ID instead: {ids[0]}" if len(ids) == 1 else ""

"""Shell completion of keys and values."""

import os
from collections.abc import Awaitable, Callable, Iterable

import click
import trio
from click.shell_completion import CompletionItem

from trioetcd.api import messages as m
from trioetcd.cli.ctl.command import open_client, with_discovered
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.settings import OPTIONS, Settings, take_settings
from trioetcd.client import Client, EtcdError
from trioetcd.tools.keys.folders import Listing
from trioetcd.util.terminal import decode_key

_SECONDS_MAX = 0.7
_ENTRIES_MAX = 1000

type _Read = Callable[[Client], Awaitable[None]]


def complete_key(context: click.Context, _: click.Parameter, begun: str) -> list[CompletionItem]:
    """Return the keys and folders that start with `begun`, or the first of them if time runs out."""
    names: list[str] = []

    async def read(client: Client) -> None:
        listing = Listing(client.call, os.fsencode(begun), serializable=True)
        while len(names) < _ENTRIES_MAX and (entries := await listing.next_page()):
            names.extend(decode_key(entry.name) for entry in entries)

    _run(context, read)
    return _candidates(names)


def complete_value(context: click.Context, _: click.Parameter, begun: str) -> list[CompletionItem]:
    """Return the current value of the key argument, so that the user can edit it."""
    values: list[str] = []

    async def read(client: Client) -> None:
        request = m.RangeRequest(key=os.fsencode(context.params.get("key") or ""), serializable=True)
        values.extend(decode_key(pair.value) for pair in (await client.call(request)).kvs)

    _run(context, read)
    return _candidates(value for value in values if value.startswith(begun))


def _candidates(words: Iterable[str]) -> list[CompletionItem]:
    """Omit the words that quoting cannot make safe.

    Control characters would break the line-based completion protocol or reach the terminal. A leading `-` would turn
    the word into an option, and fish does not quote a leading `~`.
    """
    return [CompletionItem(word) for word in words if word and word.isprintable() and word[0] not in "-~"]


def _run(context: click.Context, read: _Read) -> None:
    """Call `read` if that is safe, and give up after an error or timeout, because completion cannot display errors."""
    if "powershell_complete" in os.environ.values():  # the variable's name depends on the program's
        return  # click's script for PowerShell inserts candidates unquoted, so the shell would execute them
    given = dict(context.params)
    if any(given.get(str(option.name)) is None for option in OPTIONS):  # Click stores None for an invalid value
        return
    if given["global_user"] and ":" not in given["global_user"] and not given["global_password"]:
        return  # completion must never prompt
    try:
        with context.scope(cleanup=False):
            settings = take_settings(given)
        trio.run(_connect, settings, read)
    except EtcdError, Refusal, OSError, ValueError:
        return


async def _connect(settings: Settings, read: _Read) -> None:
    with trio.move_on_after(_SECONDS_MAX):
        if settings.srv is not None:
            settings = await with_discovered(settings)
        async with open_client(settings, settings.endpoints, retries=False) as client:
            await read(client)

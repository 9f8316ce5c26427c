"""Shell completion of keys and values."""

from __future__ import annotations

import os
from collections.abc import Iterable

import click
import trio
from click.shell_completion import CompletionItem

from trioetcd.api import messages as m
from trioetcd.cli.ctl.command import open_client, with_discovered
from trioetcd.cli.ctl.du import up_to_slash
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.settings import OPTIONS, Settings, take_settings
from trioetcd.client import FROM_KEY, EtcdError, prefix_end

_SECONDS_MAX = 0.7
_KEYS_MAX = 1000


def complete_key(context: click.Context, _: click.Parameter, begun: str) -> list[CompletionItem]:
    """Return the keys that start with `begun`, each truncated after its next slash."""
    start = os.fsencode(begun)
    request = m.RangeRequest(
        key=start or FROM_KEY, range_end=prefix_end(start), limit=_KEYS_MAX, keys_only=True, serializable=True
    )
    keys = [up_to_slash(pair.key, len(start)) for pair in _fetch(context, request)]
    return _candidates(map(os.fsdecode, dict.fromkeys(keys)))


def complete_value(context: click.Context, _: click.Parameter, begun: str) -> list[CompletionItem]:
    """Return the current value of the key argument, so that the user can edit it."""
    request = m.RangeRequest(key=os.fsencode(context.params.get("key") or ""), serializable=True)
    values = [os.fsdecode(pair.value) for pair in _fetch(context, request)]
    return _candidates(value for value in values if value.startswith(begun))


def _candidates(words: Iterable[str]) -> list[CompletionItem]:
    """Omit the words that quoting cannot make safe.

    Control characters would break the line-based completion protocol or reach the terminal. A leading `-` would turn
    the word into an option, and fish does not quote a leading `~`.
    """
    return [CompletionItem(word) for word in words if word and word.isprintable() and word[0] not in "-~"]


def _fetch(context: click.Context, request: m.RangeRequest) -> list[m.KeyValue]:
    """Return the matching keys, or none after an error or timeout, because completion cannot display errors."""
    if os.environ.get("_TRIOETCD_COMPLETE", "").startswith("powershell"):
        return []  # click's script for PowerShell inserts candidates unquoted, so the shell would execute them
    given = dict(context.params)
    if any(given.get(str(option.name)) is None for option in OPTIONS):  # Click stores None for an invalid value
        return []
    if given["global_user"] and ":" not in given["global_user"] and not given["global_password"]:
        return []  # completion must never prompt
    try:
        with context.scope(cleanup=False):
            settings = take_settings(given)
        return trio.run(_read, settings, request)
    except (EtcdError, Refusal, OSError, ValueError):
        return []


async def _read(settings: Settings, request: m.RangeRequest) -> list[m.KeyValue]:
    with trio.move_on_after(_SECONDS_MAX):
        if settings.srv is not None:
            settings = await with_discovered(settings)
        async with open_client(settings, settings.endpoints, retries=False) as client:
            found: list[m.KeyValue] = (await client.call(request)).kvs
            return found
    return []

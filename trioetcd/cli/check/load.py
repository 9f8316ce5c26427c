"""Workload sizes, setup and cleanup shared by `check perf` and `check datascale`."""

from functools import partial
from random import Random
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.cli.ctl.arguments import OneOf
from trioetcd.cli.ctl.command import Invocation
from trioetcd.cli.ctl.exits import Exit, Refusal
from trioetcd.client.transport.failures import persist

_DELETE_SECONDS_MAX: Final = 60
_RETRY_SECONDS: Final = 20

LOAD_NAMES: Final = {"small": "s", "medium": "m", "large": "l", "xLarge": "xl"} | {
    name: name for name in ("s", "m", "l", "xl")
}
"""Maps the long and short workload names to the short ones."""
LOAD: Final = OneOf("unknown load option {}", tuple(LOAD_NAMES))


async def refuse_used_prefix(call: Invocation, prefix: str) -> None:
    """Reject a prefix that already has keys, because cleanup would delete them."""
    if (await call.client.get(prefix, prefix=True, limit=1)).kvs:
        command = call.settings.command_line("del", "--prefix", prefix)
        message = f"prefix {prefix!r} has keys. Delete with `{command}` first"
        raise Refusal(message, Exit.INVALID_INPUT)


async def clean_up(call: Invocation, prefix: str, *, compacts: bool, defragments: bool) -> None:
    """Delete the check's keys, even if the check was interrupted."""
    delete, deadline = partial(call.client.delete, prefix, prefix=True), trio.current_time() + _RETRY_SECONDS
    with call.failing_as("{}; the test's keys may remain"):
        with trio.move_on_after(_DELETE_SECONDS_MAX, shield=True) as timeout:
            deleted = await persist(delete, Random(0), repeatable=True, deadline=deadline)  # noqa: S311 # only jitter
        if timeout.cancelled_caught:
            raise call.refusal(f"no response to the deletion within {_DELETE_SECONDS_MAX} s")
    if compacts and deleted.header is not None:
        await call.client.compact(deleted.header.revision, physical=True)
    for endpoint in call.settings.endpoints if defragments else ():
        async with call.at(endpoint) as client:
            await client.call(m.DefragmentRequest())

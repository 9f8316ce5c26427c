"""`du`: space used by each key prefix."""

import json
import os
from collections import Counter
from typing import Final

import click

from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, printing
from trioetcd.client import EtcdError
from trioetcd.tools.keys.folders import entry_of
from trioetcd.tools.keys.lines import bytes_field
from trioetcd.util.terminal import decode_key, escape_line

_HISTORY_BYTES_MIN: Final = 64 << 10  # above the size of an empty store
_KEY_OVERHEAD_BYTES: Final = 36  # the revisions, version and lease that are stored with each value


@command("du")
@click.argument("prefix", default="")
@printing
async def usage(call: Invocation, prefix: str) -> None:
    """Print the bytes and keys in each folder under PREFIX, largest first. Supports -w json.

    Only current keys and values are listed. Without PREFIX, a note on stderr gives the size of the history, if it is a
    large part of the store.
    """
    start = os.fsencode(prefix)
    sizes: Counter[bytes] = Counter()
    counts: Counter[bytes] = Counter()
    async for pair in call.client.scan(start, prefix=True):
        group = entry_of(pair.key, start).name
        sizes[group] += len(pair.key) + len(pair.value)
        counts[group] += 1
    _print(call, sizes, counts)
    if not start:
        await _note_history(call, sizes.total() + _KEY_OVERHEAD_BYTES * counts.total())


async def _note_history(call: Invocation, live_bytes: int) -> None:
    """Keep an operator from deleting live keys when it is history that fills the quota."""
    try:
        status = await call.client.status()
    except EtcdError as error:  # this user may be allowed to read all keys, but not the status
        click.echo(f"History is not listed, and its size is unknown: {escape_line(str(error))}", err=True)
        return
    history_bytes = status.dbSizeInUse - live_bytes
    if status.header is not None and history_bytes > max(_HISTORY_BYTES_MIN, live_bytes // 10):
        command = call.settings.command_line("compaction", str(status.header.revision))
        click.echo(
            f"The quota counts about {history_bytes:,} bytes more, in old versions, deleted keys, leases and v2 keys. "
            f"`{command}` frees the old versions and deleted keys, and deletes no current key.",
            err=True,
        )


def _print(call: Invocation, sizes: Counter[bytes], counts: Counter[bytes]) -> None:
    if call.settings.write_out == "json":
        groups = [{**bytes_field("prefix", one), "bytes": n, "keys": counts[one]} for one, n in sizes.most_common()]
        click.echo(json.dumps({"bytes": sizes.total(), "keys": counts.total(), "prefixes": groups}))
        return
    for group, size in sizes.most_common():
        click.echo(f"{size:>14,} {counts[group]:>10,}  {escape_line(decode_key(group))}")
    click.echo(f"{sizes.total():>14,} {counts.total():>10,}  all")

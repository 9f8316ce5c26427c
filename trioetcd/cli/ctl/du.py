"""`du`: which keys fill the cluster."""

from __future__ import annotations

import os
from collections import Counter
from typing import Final

import click

from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Call, unbounded
from trioetcd.cli.ctl.output.terminal import escape_line

_SEPARATOR: Final = b"/"


def up_to_slash(key: bytes, start: int) -> bytes:
    """A key up to the next slash behind its first bytes; one right behind them divides nothing."""
    end = key.find(_SEPARATOR, start + 1)
    return key if end < 0 else key[: end + 1]


@command("du")
@click.argument("prefix", default="")
@unbounded
async def usage(call: Call, prefix: str) -> None:
    """Print the size of what is below PREFIX, up to the next slash, the largest first: bytes, keys, prefix.

    Counted are keys and values as they are now; history takes more.
    """
    start = os.fsencode(prefix)
    sizes: Counter[bytes] = Counter()
    counts: Counter[bytes] = Counter()
    async for pair in call.client.scan(start, prefix=True):
        group = up_to_slash(pair.key, len(start))
        sizes[group] += len(pair.key) + len(pair.value)
        counts[group] += 1
    for group, size in sizes.most_common():
        click.echo(f"{size:>14,} {counts[group]:>10,}  {escape_line(os.fsdecode(group))}")
    click.echo(f"{sizes.total():>14,} {counts.total():>10,}  all")

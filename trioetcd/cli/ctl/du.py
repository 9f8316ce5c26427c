"""`du`: space used by each key prefix."""

from __future__ import annotations

import base64
import json
import os
from collections import Counter
from typing import Final

import click

from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, unbounded
from trioetcd.cli.ctl.output.terminal import escape_line

_SEPARATOR: Final = b"/"


def up_to_slash(key: bytes, start: int) -> bytes:
    """Return the key up to and including the first slash after position `start`."""
    end = key.find(_SEPARATOR, start + 1)
    return key if end < 0 else key[: end + 1]


@command("du")
@click.argument("prefix", default="")
@unbounded
async def usage(call: Invocation, prefix: str) -> None:
    """Print the bytes and keys in each folder under PREFIX, largest first. Supports -w json.

    Only current keys and values are counted, not their history.
    """
    start = os.fsencode(prefix)
    sizes: Counter[bytes] = Counter()
    counts: Counter[bytes] = Counter()
    async for pair in call.client.scan(start, prefix=True):
        group = up_to_slash(pair.key, len(start))
        sizes[group] += len(pair.key) + len(pair.value)
        counts[group] += 1
    if call.settings.write_out == "json":
        groups = [{**_prefix_field(group), "bytes": size, "keys": counts[group]} for group, size in sizes.most_common()]
        click.echo(json.dumps({"bytes": sizes.total(), "keys": counts.total(), "prefixes": groups}))
        return
    for group, size in sizes.most_common():
        click.echo(f"{size:>14,} {counts[group]:>10,}  {escape_line(os.fsdecode(group))}")
    click.echo(f"{sizes.total():>14,} {counts.total():>10,}  all")


def _prefix_field(prefix: bytes) -> dict[str, str]:
    try:
        return {"prefix": prefix.decode()}
    except UnicodeDecodeError:
        return {"prefix_base64": base64.b64encode(prefix).decode()}

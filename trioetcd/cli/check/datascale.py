"""The `check datascale` command, which measures a member's memory use for a number of keys."""

import sys
from random import Random
from typing import Final, NamedTuple

import click
import trio

from trioetcd.cli.check.load import LOAD, LOAD_NAMES, clean_up, refuse_used_prefix
from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, unbounded
from trioetcd.cli.ctl.exits import Exit
from trioetcd.cli.ctl.member_metrics import read_metrics
from trioetcd.cli.ctl.progress import StatusLine
from trioetcd.client import EtcdError
from trioetcd.tools.pages import UNREADABLE
from trioetcd.util.terminal import escape_line

_KEY_BYTES: Final = 512
_VALUE: Final = bytes(512)
_PAIR_BYTES: Final = 1024


class _Scale(NamedTuple):
    keys: int
    clients: int


_SCALES: Final = {
    "s": _Scale(10_000, 50),
    "m": _Scale(100_000, 200),
    "l": _Scale(1_000_000, 500),
    "xl": _Scale(3_000_000, 1000),
}


@command(ignores_more=True)
@click.option("--load", type=LOAD, default="s", show_default=True, help="Workload size.")
@click.option("--prefix", default="/etcdctl-check-datascale/", show_default=True, help="Prefix of the test keys.")
@click.option("--auto-compact", is_flag=True, help="Compact the history after the test.")
@click.option("--auto-defrag", is_flag=True, help="Defragment after the test.")
@unbounded
async def datascale(call: Invocation, load: str, prefix: str, *, auto_compact: bool, auto_defrag: bool) -> None:
    """Write keys and report how much memory they use.

    Memory is measured on the first endpoint. The keys are deleted afterwards.
    """
    call.lift_timeout()
    scale = _SCALES[LOAD_NAMES[load]]
    await refuse_used_prefix(call, prefix)
    before = await _memory_bytes(call, "before")
    click.echo(
        f"Start data scale check for work load [{scale.keys} key-value pairs, {_PAIR_BYTES} bytes per key-value, "
        f"{scale.clients} concurrent clients]."
    )
    try:
        errors = await _write(call, prefix.encode(), scale)
        after = await _memory_bytes(call, "after")
    finally:
        await clean_up(call, prefix, compacts=auto_compact, defragments=auto_defrag)
    if errors:
        click.echo("FAIL: too many errors")
        for message in dict.fromkeys(errors):
            click.echo(f"FAIL: ERROR({escape_line(message)}) -> {errors.count(message)}")
        sys.exit(Exit.ERROR)
    click.echo(f"PASS: Approximate system memory used : {(after - before) / 2**20:.2f} MB.")


async def _memory_bytes(call: Invocation, when: str) -> float:
    try:
        metrics = await read_metrics(call.settings, call.settings.endpoints[0])
        return metrics.values["process_resident_memory_bytes"]
    except (*UNREADABLE, KeyError) as error:
        click.echo(f"FAIL: Could not read process_resident_memory_bytes {when} the put operations.")
        click.echo(escape_line(f"Error: {error!s}" if str(error) else "Error: timed out"), err=True)
        sys.exit(Exit.ERROR)


async def _write(call: Invocation, prefix: bytes, scale: _Scale) -> list[str]:
    """Write the keys, and return the error messages of failed writes."""
    errors: list[str] = []
    random = Random()  # noqa: S311 # only for test keys
    numbers = iter(range(scale.keys))
    progress = StatusLine()

    async def write() -> None:
        for number in numbers:
            try:
                await call.client.put(prefix + random.randbytes(_KEY_BYTES - 8) + number.to_bytes(8, "big"), _VALUE)
            except EtcdError as error:
                errors.append(error.message)
            progress.update(f"{number:,} of {scale.keys:,} keys")

    async with trio.open_nursery() as nursery:
        for _ in range(scale.clients):
            nursery.start_soon(write)
    progress.clear()
    return errors
